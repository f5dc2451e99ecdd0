#ifndef SERVER_NET_PKI_CERTIFICATE_H
#define SERVER_NET_PKI_CERTIFICATE_H

/* The steps of creating an X.509 certificate (RFC 5280) that the `tls` commands and auto_encrypt
 * share. A function that fails leaves its reason in OpenSSL's error queue. */

#include <openssl/x509v3.h>
#include <stdbool.h>
#include <stdint.h>

/* Generates an ECDSA P-256 key, as Consul does. Returns an owned key, or NULL on failure. */
EVP_PKEY *certificate_key_new(void);
/* Creates an unsigned certificate for `key` with the common name `name`, which is cut to the 64
 * bytes that X.509 allows. `issuer` is NULL for a self-signed certificate. The certificate is valid
 * for `seconds`, at most 100 years, and from one minute in the past to allow for clock skew.
 * Borrows its arguments. Returns an owned certificate, or NULL on failure or if `key` is NULL. */
X509 *certificate_new(EVP_PKEY *key, X509 *issuer, const char *name, uint64_t seconds);
/* Adds an extension. `value` has OpenSSL's x509v3_config syntax. Returns false on failure. */
bool certificate_extend(X509 *certificate, int nid, const char *value);
/* Adds the extensions that make the certificate a CA. Returns false on failure. */
bool certificate_mark_ca(X509 *certificate);
/* Adds the extensions of a certificate that is not a CA. That of an `agent` is marked for use by
 * both TLS servers and TLS clients. Returns false on failure. */
bool certificate_mark_leaf(X509 *certificate, bool agent);

#endif
