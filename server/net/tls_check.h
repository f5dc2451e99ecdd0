#ifndef SERVER_NET_TLS_CHECK_H
#define SERVER_NET_TLS_CHECK_H

/* The rules for the certificate of a health check's target. Agents do not use them for each
 * other. */

#include <openssl/x509_vfy.h>

/* A verification callback for OpenSSL. Returns 1 for a step that has passed, or that Go would
 * accept, and otherwise 0. Borrows `store`. */
int tls_check_verify_step(int verified, X509_STORE_CTX *store);

#endif
