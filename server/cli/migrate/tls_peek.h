#ifndef SERVER_CLI_MIGRATE_TLS_PEEK_H
#define SERVER_CLI_MIGRATE_TLS_PEEK_H

/* Reads a TLS server's certificate without trusting the server. */

#include <openssl/x509.h>

/* Performs a client handshake on the blocking socket `fd`, which is borrowed and should have
 * timeouts. Returns the server's unverified certificate, to be freed with X509_free, or NULL if the
 * server presents none. May raise SIGPIPE. */
X509 *tls_peek_certificate(int fd);

#endif
