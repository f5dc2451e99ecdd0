#ifndef SERVER_NET_TLS_TICKET_H
#define SERVER_NET_TLS_TICKET_H

/* Lets clients resume TLS 1.3 sessions (RFC 8446, section 2.2). Only tls.c uses this header.
 *
 * OpenSSL does not verify a certificate again when it resumes a session. A ticket therefore ends
 * before any certificate of the client's chain, and a resumption earns no new ticket. The sessions
 * stay in the SSL_CTX, so a reload of the certificates discards them. */

#include <openssl/ssl.h>

enum { TLS_TICKET_LIFETIME_S = 300, TLS_TICKETS_MAX = 128 };

/* Prepares the server session `ssl`, whose verification mode is final, for its handshake. */
void tls_ticket_accept(SSL *ssl);
/* Sends a ticket after a full handshake. `valid_s` is how long the client's certificates are still
 * valid. After a failure, the client merely has no usable ticket. */
void tls_ticket_issue(SSL *ssl, int64_t valid_s);

#endif
