#ifndef SERVER_NET_PORT_H
#define SERVER_NET_PORT_H

/* The server port: one listener for all protocols between servers and agents. The first byte of a
 * connection says which one it speaks, as on Consul's port; who serves a protocol gets the
 * connection from there on. Everything runs on the loop. */

#include <stdint.h>
#include <uv.h>

#include "kv/util/errmsg.h"
#include "server/base/cidr.h"
#include "server/net/stream.h"
#include "server/net/tls.h"

enum {
    PORT_SILENT_MS = 5000,  /* for the first byte, TLS included */
    PORT_SILENT_MAX = 128,  /* connections that wait for theirs; another one ends the oldest */
    PORT_PER_ADDRESS = 100, /* connections from one address, if the configuration does not say it
                               (limits.rpc_max_conns_per_client) */
};

/* First bytes; Consul's are 0 to 8. */
enum {
    PORT_BYTE_TLS = 3,      /* Consul's: TLS follows, and in it another first byte */
    PORT_BYTE_CALLS = 0,    /* Consul's RPC (server/rpc), */
    PORT_BYTE_YAMUX = 4,    /* the same on channels, */
    PORT_BYTE_SNAPSHOT = 5, /* and its way of saving and restoring */
    PORT_BYTE_KEY = 'K',    /* the same by the gossip key; within TLS: tls_prove's mark */
    PORT_BYTE_LINK = 'P',   /* link.h: between servers */
    PORT_BYTE_AGENT = 'A',  /* mux_conn.h: a client agent's requests */
};

/* How agents know each other on this port. It may change between two turns of the loop. */
struct trust {
    struct tls_context *certified; /* NULL: there is no certificate, and no authority */
    bool verify_incoming;          /* callers need a certificate */
    bool verify_outgoing;          /* we call in TLS */
    bool verify_server_hostname;   /* servers need one for server_name */
    char server_name[512];         /* "server.dc1.consul" */
    struct tls_context *keyed;     /* for tls_keyed_new; NULL: gossip has no key */
    struct tls_keys keys;
    bool key_incoming;        /* callers need the key, unless they need a certificate */
    bool key_outgoing;        /* we call with it */
    struct cidr_list allowed; /* where callers may come from */
    struct cidr_list keyless; /* from where Consul's protocols need no key */
    /* Outgoing connections leave from this address (bind_addr); see stream_connect_from. */
    struct sockaddr_storage source;
};

/* As stream_connect, to a server port: on_connect comes when the server is known as `trust`
 * (borrowed) demands, and the protocol's first byte is due. NULL: plain. */
int port_connect(const struct trust *trust, struct stream *stream, uv_loop_t *loop,
                 const struct sockaddr *address, const struct stream_handlers *handlers,
                 void *context);

struct port;

/* Takes the connection over with stream_take, within the call; else it is closed. `stream` has read
 * nothing but the first byte. */
typedef void (*port_take)(void *context, struct stream *stream);

/* Listens. An error names address and port. */
int port_new(uv_loop_t *loop, const char *ip, uint16_t port, struct port **out, struct errmsg *err);
/* Connections that begin with this byte go to `take` from now on; NULL: to nobody. */
void port_serve(struct port *port, uint8_t first_byte, port_take take, void *context);
/* Who is let in from now on; before, anybody is. Borrowed until the loop has ended. */
void port_guard(struct port *port, const struct trust *trust);
/* How many connections one address may have; 0: any number. */
void port_limit(struct port *port, uint32_t per_address_max);
/* The number of the port: tests listen on port 0. */
uint16_t port_number(const struct port *port);
/* Nobody is served any more; connections that were taken over go on. NULL is accepted. */
void port_free(struct port *port);

#endif
