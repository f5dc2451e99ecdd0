#ifndef SERVER_NET_TLS_H
#define SERVER_NET_TLS_H

/* TLS 1.2 and 1.3 between bytes and bytes. A session is made here and given to stream_secure
 * (stream.h), which does the rest: nobody else calls what stands below the line. */

#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"

struct tls_context; /* who is believed; costs some milliseconds, so it is made once */
struct tls;         /* one connection */

/* Files in PEM; each may be NULL. */
struct tls_options {
    const char *ca_file;   /* who is believed; */
    const char *ca_folder; /* all files in it; with neither of them the system's authorities */
    const char
        *certificate_file; /* who we are: what a server needs and a client may be asked for */
    const char *key_file;
    const char *cipher_suites; /* of TLS 1.2: Go's names, with commas; NULL: the usual ones */
    bool only_1_3;
    bool own_authorities; /* never the system's; the usual suites are ECDHE with AEAD alone */
};

/* Returns 0 or -1 with `err`. */
int tls_context_new(const struct tls_options *options, struct tls_context **out,
                    struct errmsg *err);
/* Gives `context` the settings of `from`, which is freed: who has borrowed it goes on with these.
 */
void tls_context_replace(struct tls_context *context, struct tls_context *from);
void tls_context_free(struct tls_context *context); /* NULL is accepted */

/* When our certificate, or the last of the authorities, ends: seconds from now, negative if it has.
 * INT64_MAX: there is none. */
int64_t tls_context_seconds_left(const struct tls_context *context, bool authorities);
/* Whether our certificate is for this host name. */
bool tls_context_is_for(const struct tls_context *context, const char *name);

/* The side that connects. `server_name` is a host name or an IP address: what the certificate must
 * be for, unless `skip_verify`, and what is asked for (SNI); NULL: any name will do. The context
 * may be freed before the session. NULL without memory. */
struct tls *tls_client_new(struct tls_context *context, const char *server_name, bool skip_verify);
/* What the side that accepts does about the caller's certificate. */
enum tls_callers { TLS_CALLERS_ANY, TLS_CALLERS_ASKED, TLS_CALLERS_VERIFIED };
/* NULL without memory. */
struct tls *tls_server_new(struct tls_context *context, enum tls_callers callers);
/* Whether the other side has shown a certificate of our authorities; for this host name, unless
 * that is NULL. False for no session. */
bool tls_peer_is(const struct tls *tls, const char *name);
void tls_free(struct tls *tls); /* NULL is accepted */

/* --- keys that both sides have --- */

struct tls_keys {
    void *context;
    /* The first is the one that we use, all are accepted. Empty behind the last. */
    struct slice (*at)(void *context, size_t position);
};

/* TLS 1.3 without certificates: each side proves that it has a key (RFC 8446, 2.2). `context` must
 * believe nobody; `keys` is borrowed until the handshake ends. NULL without memory. */
struct tls *tls_keyed_new(struct tls_context *context, const struct tls_keys *keys, bool connects);

enum { TLS_PROOF_BYTES = 32 };
/* Has a session with certificates begin with `mark`, and a proof that we have the first key: good
 * for this session alone (RFC 5705). `keys` as above. */
void tls_prove(struct tls *tls, uint8_t mark, const struct tls_keys *keys);
/* Whether this is the proof for one of the keys. */
bool tls_proof_valid(const struct tls *tls, const struct tls_keys *keys,
                     const char proof[TLS_PROOF_BYTES]);

/* --- for stream.c --- */

/* 0: secure; UV_EAGAIN: more must come; UV_EPROTO: failed, see tls_problem. */
int tls_shake_hands(struct tls *tls);
/* Takes what the socket gave. 0, UV_ENOMEM or UV_EPROTO. */
int tls_put(struct tls *tls, const char *bytes, size_t size);
/* Whether tls_read may find something without another tls_put. */
bool tls_holds_input(const struct tls *tls);
/* How many bytes it wrote to `to`; UV_EAGAIN; UV_EOF: the other side has said that it sends no
 * more; UV_EPROTO. */
ssize_t tls_read(struct tls *tls, char *to, size_t size);
/* Encrypts all. 0 or UV_EPROTO. */
int tls_write(struct tls *tls, const char *bytes, size_t size);
/* Says that no more will come. */
void tls_end(struct tls *tls);
/* Appends what is to be sent: to be called after each of the above. */
void tls_take_output(struct tls *tls, struct buffer *cipher);
/* After UV_EPROTO: what went wrong, in Go's words where there are such. Valid until tls_free. */
const char *tls_problem(const struct tls *tls);

#endif
