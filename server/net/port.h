#ifndef SERVER_NET_PORT_H
#define SERVER_NET_PORT_H

/* The server port, a single listener for all protocols between servers and agents. As in Consul,
 * the first byte of a connection selects the protocol. The connection is then passed to the handler
 * that is registered for that byte. All code runs on the event loop thread. */

#include <stdint.h>
#include <uv.h>

#include "kv/util/errmsg.h"
#include "server/base/cidr.h"
#include "server/net/stream.h"
#include "server/net/tls.h"

enum {
    /* Time allowed for each stage of a new connection: until its first byte, until its TLS
     * handshake begins, and from then until its protocol byte. */
    PORT_STAGE_MS = 5000,
    /* Maximum number of new connections in each of the first two stages, and in the third. A
     * further one closes the oldest. No stage takes over an eighth of the limit of open files. */
    PORT_WAITING_MAX = 4096,
    PORT_HANDSHAKES_MAX = 512,
    /* Default maximum number of connections from one IP address
     * (limits.rpc_max_conns_per_client). */
    PORT_PER_ADDRESS = 100,
};

/* The values of a connection's first byte, which selects the protocol. Consul uses the values 0 to
 * 8. */
enum {
    PORT_BYTE_TLS = 3,      /* Consul's TLS. Another protocol byte follows inside TLS. */
    PORT_BYTE_CALLS = 0,    /* Consul's RPC (server/api/consul/rpc). */
    PORT_BYTE_YAMUX = 4,    /* Consul's RPC over yamux. */
    PORT_BYTE_SNAPSHOT = 5, /* Consul's snapshot save and restore. */
    /* Starts TLS without a client certificate, for one request for a certificate (auto_encrypt).
     * No further protocol byte follows. */
    PORT_BYTE_SIGN = 7,
    PORT_BYTE_GRPC = 8, /* Consul's gRPC (server/api/consul/subscribe). */
    /* Starts TLS that is authenticated with the gossip key. If this byte is sent inside TLS
     * instead, it is followed by proof that the peer has the key (see tls_prove). */
    PORT_BYTE_KEY = 'K',
    PORT_BYTE_LINK = 'P',   /* A link between servers (link.h). */
    PORT_BYTE_AGENT = 'A',  /* The requests of a client agent (mux_conn.h). */
    PORT_BYTE_REMOTE = 'D', /* The requests of a server in another datacenter (mux_conn.h). */
};

/* The settings with which agents authenticate each other on the server port. They may change
 * between event loop iterations. */
struct trust {
    /* The TLS context for connections that authenticate with certificates. NULL if no certificate
     * and no CA is configured. */
    struct tls_context *certified;
    bool verify_incoming;        /* Incoming connections need a certificate. */
    bool verify_outgoing;        /* Outgoing connections use TLS with certificates. */
    bool verify_server_hostname; /* A server's certificate must be valid for server_name. */
    /* This agent uses auto_encrypt without a configured CA, and has not learned one yet. */
    bool lacks_ca;
    /* The name that servers' certificates are issued for, for example "server.dc1.consul". */
    char server_name[512];
    /* The TLS context for connections that authenticate with the gossip key instead of a
     * certificate (tls_keyed_new). NULL if there is no gossip key. */
    struct tls_context *keyed;
    struct tls_keys keys;
    /* Incoming connections must authenticate with the gossip key. If verify_incoming is set, this
     * applies neither to Consul's protocols nor to peers with a server's certificate. With
     * verify_server_hostname as well, it applies to nobody. */
    bool key_incoming;
    bool key_outgoing;        /* Outgoing connections authenticate with the gossip key. */
    struct cidr_list allowed; /* Networks that may connect. */
    /* Networks that may use Consul's own protocols without proving that they have the gossip key,
     * which Consul agents cannot do (consul_agent_cidrs). */
    struct cidr_list keyless;
    /* Consul's RPC and gRPC connections are handed over even if they fail to authenticate, with
     * stream.admitted unset. The handler must refuse all their calls. A Consul agent retries a
     * refused call on another server, but reports a closed connection to its client. */
    bool redirects;
    /* The local address of outgoing connections (bind_addr). The kernel chooses one instead if this
     * address is a wildcard or cannot reach the destination. */
    struct sockaddr_storage source;
    /* Stream repair for links and the connections of client agents (repair.h), or NULL. */
    struct repairs *repairs;
};

/* Like stream_connect, but for connecting to the server port of a server of `datacenter`. NULL
 * stands for this agent's own datacenter. on_connect is called once the server has been
 * authenticated as `trust` requires, and a certificate must be for that datacenter's server name.
 * The caller then sends its protocol byte. `trust` is borrowed, and NULL means no encryption.
 * Returns 0 or a libuv error code. The caller must call stream_close in both cases. */
int port_connect_to(const struct trust *trust, const char *datacenter, struct stream *stream,
                    uv_loop_t *loop, const struct sockaddr *address,
                    const struct stream_handlers *handlers, void *context);

/* Like port_connect_to, but for a server that runs Consul and so cannot use the gossip key. If the
 * key is the only authentication, the address must be in trust->keyless. Otherwise the function
 * returns UV_EACCES and leaves `stream` untouched. */
int port_connect_to_consul(const struct trust *trust, const char *datacenter, struct stream *stream,
                           uv_loop_t *loop, const struct sockaddr_storage *address,
                           const struct stream_handlers *handlers, void *context);

/* Like port_connect_to, but for the protocol PORT_BYTE_SIGN, so the caller sends no protocol byte.
 * trust->certified must not be NULL. The server is not verified if trust->lacks_ca is set. */
int port_connect_to_sign(const struct trust *trust, struct stream *stream, uv_loop_t *loop,
                         const struct sockaddr *address, const struct stream_handlers *handlers,
                         void *context);

/* Returns why the certificate of the peer on `stream` rules out a link between servers, as a static
 * string. Returns NULL if it does not, or if the peer has no certificate. `keyed` says that the
 * gossip key also authenticates the peer. */
const char *port_link_objection(const struct trust *trust, const struct stream *stream, bool keyed);

/* Like port_link_objection, for a peer that claims to be a server of another `datacenter`. */
const char *port_remote_objection(const struct trust *trust, const struct stream *stream,
                                  struct slice datacenter);

struct handshake_queue;
struct port;

/* Receives a new connection. Only the protocol byte has been read from it. The callback must take
 * over the connection with stream_take before returning. Otherwise the connection is closed. */
typedef void (*port_take)(void *context, struct stream *stream);

/* Starts listening. Returns 0 and stores the port in `*out`, to be freed with port_free. On
 * failure, returns a libuv error code and fills `err`. */
int port_new(uv_loop_t *loop, const char *ip, uint16_t port, struct port **out, struct errmsg *err);
/* Registers `take` for connections that start with `first_byte`. If `take` is NULL, such
 * connections are closed. */
void port_serve(struct port *port, uint8_t first_byte, port_take take, void *context);
/* Sets the authentication requirements for incoming connections. Before this call, or with NULL,
 * everyone is admitted. `trust` is borrowed until the loop has ended. */
void port_guard(struct port *port, const struct trust *trust);
/* Makes TLS handshakes wait in `queue` (handshake.h), which is borrowed until port_free. Without a
 * queue, they run at once. Call it before the loop runs. */
void port_queue_handshakes(struct port *port, struct handshake_queue *queue);
/* Calls handshake_queue_note_stall if the port has a queue. */
void port_note_stall(struct port *port);
/* Lets the connections from the IP addresses for which `is_server` returns true bypass the queue of
 * handshakes. They must authenticate like any other. `context` is borrowed until port_free. */
void port_prefer(struct port *port, bool (*is_server)(void *context, const char *ip),
                 void *context);
/* Returns the settings from port_guard, never NULL. */
const struct trust *port_trust(const struct port *port);
/* Sets the maximum number of connections per client address. 0 means no limit. */
void port_limit(struct port *port, uint32_t per_address_max);
/* Returns the bound port number. Tests need it because they listen on port 0. */
uint16_t port_number(const struct port *port);
/* Stops listening and closes the connections that no protocol handler has taken over yet. The other
 * connections stay open. The port's memory is released after the last of them has closed. Accepts
 * NULL. */
void port_free(struct port *port);

#endif
