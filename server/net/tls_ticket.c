/* Issues TLS session tickets. A ticket only names a session in the server's memory. One that
 * contained the session would save little, because decoding its certificate is the largest cost of
 * a handshake in OpenSSL 3.0. */

#include "server/net/tls_ticket.h"

#include <openssl/err.h>

void tls_ticket_accept(SSL *ssl)
{
    /* A session that had no certificate to show must not be resumed where one is required. */
    const unsigned char mode = (unsigned char)SSL_get_verify_mode(ssl);

    (void)SSL_set_session_id_context(ssl, &mode, sizeof(mode)); /* It fails only for a long one. */
}

void tls_ticket_issue(SSL *ssl, int64_t valid_s)
{
    /* OpenSSL counts whole seconds, and accepts a ticket throughout its last one. */
    const long lifetime_s =
        valid_s > TLS_TICKET_LIFETIME_S + 1 ? TLS_TICKET_LIFETIME_S : (long)valid_s - 2;
    SSL_CTX *context = SSL_get_SSL_CTX(ssl);

    if (SSL_version(ssl) != TLS1_3_VERSION || SSL_session_reused(ssl) == 1 || lifetime_s <= 0) {
        return;
    }
    /* The context stores no session by itself, so it resumes only those that are added here. */
    if (SSL_SESSION_set_timeout(SSL_get0_session(ssl), lifetime_s) != 0 &&
        SSL_new_session_ticket(ssl) == 1 && SSL_do_handshake(ssl) == 1) {
        (void)SSL_CTX_sess_set_cache_size(context, TLS_TICKETS_MAX);
        (void)SSL_CTX_add_session(context, SSL_get0_session(ssl));
    }
    ERR_clear_error();
}
