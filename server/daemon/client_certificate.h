#ifndef SERVER_DAEMON_CLIENT_CERTIFICATE_H
#define SERVER_DAEMON_CLIENT_CERTIFICATE_H

/* The client agent's side of auto_encrypt.tls: it asks a server for a certificate, and asks again
 * when about half of the certificate's lifetime has passed. The request is Consul's RPC
 * AutoEncrypt.Sign, on a TLS connection of its own without a client certificate.
 *
 * The key exists only in memory. Any server can sign without a leader, so an agent that can reach a
 * server at all can also get a certificate. A renewal does not affect open connections. */

#include "server/config/config.h"
#include "server/gossip/membership.h"
#include "server/net/pki/pki.h"
#include "server/net/port.h"
#include "server/net/stream.h"

/* A server's reply to a client agent's request for a certificate. The slices are PEM text. */
struct issued_certificate {
    struct slice certificate, key, server_cas, agent_cas;
    bool verify_server_hostname;
};

/* A parsed reply to AutoEncrypt.Sign. */
struct certificate_reply {
    /* Why there is no certificate. The other members are valid if it is empty. */
    struct slice error;
    struct issued_certificate issued; /* without the key */
    struct pki_facts facts;
    uint64_t lifetime_ms;
    struct buffer server_cas, agent_cas; /* private */
};
/* Parses the untrusted bytes that a server has sent so far. Returns false if they are not a
 * complete reply. Otherwise `out` borrows from `bytes`, and the caller frees it with
 * certificate_reply_deinit. */
bool certificate_reply_parse(struct slice bytes, struct certificate_reply *out);
void certificate_reply_deinit(struct certificate_reply *reply);

/* All pointers are borrowed until client_certificate_stop. */
struct client_certificate_options {
    uv_loop_t *loop;
    const struct config *config;
    const struct trust *trust;
    const struct membership *membership;
    struct errmsg *error; /* receives why requests keep failing, and is emptied by a success */
    void *context;
    /* Installs a certificate, which is borrowed for the call. Returns 0, or -1 with `err` set. */
    int (*install)(void *context, const struct issued_certificate *issued, struct errmsg *err);
    /* Called after each new certificate has been installed. */
    void (*on_issued)(void *context);
};

/* A zeroed struct means that auto_encrypt is off, and all functions accept that state. It must not
 * move or be freed until the event loop has closed its handles. */
struct client_certificate {
    struct client_certificate_options options;
    bool issued; /* This agent has a certificate. */
    /* The remaining members are private. */
    bool running;
    bool requesting;        /* `stream` is in use. */
    bool complained;        /* The current series of failures has been logged as an error. */
    bool refused;           /* A server has refused a connection since the last request. */
    unsigned refused_tries; /* requests for that reason since the agent was last connected */
    uint8_t spread;         /* a random number that spreads agents over the servers and over time */
    unsigned failures;      /* failed requests in a row, up to CERTIFICATE_QUICK_TRIES */
    uint64_t requested_ms;  /* when the last request started (uv_now) */
    uint64_t renew_ms;      /* when to ask for the next certificate (uv_now) */
    uint64_t renew_wall_ms; /* the same by the wall clock, which also counts a suspension */
    uint64_t pause_ms;      /* the pause between renewals that keep failing */
    uint64_t started_ms;    /* when client_certificate_start was called (uv_now) */
    size_t next_saved;      /* selects among the saved servers if gossip knows no live one */
    size_t attempts;        /* counts the choices of a server */
    size_t next_server;     /* selects the server for the next request */
    struct buffer key, call, reply;
    struct stream stream;
};

/* Starts the work, or does nothing without auto_encrypt.tls. */
void client_certificate_start(struct client_certificate *certificate,
                              const struct client_certificate_options *options);
/* Asks for a certificate if one is due, and ends a request that takes too long. Call it once a
 * second and when the members change. `connected` says whether the agent has a connection to a
 * server. */
void client_certificate_tick(struct client_certificate *certificate, bool connected);
/* Reports that a server has responded, but that the connection to it has not succeeded. The cluster
 * may have been rebuilt with another CA. Unless the agent is connected, the next tick therefore
 * asks for a new certificate. The pause between such requests grows until the agent is connected.
 */
void client_certificate_note_refusal(struct client_certificate *certificate);
/* Abandons a request in progress. */
void client_certificate_stop(struct client_certificate *certificate);

#endif
