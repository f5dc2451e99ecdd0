/* Accepts and authenticates connections on the server port, and dispatches them by their first
 * byte. */

#include "server/net/port.h"

#include <assert.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>
#include <sys/resource.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/rate.h"
#include "server/net/address.h"
#include "server/net/budget.h"
#include "server/net/handshake.h"

#define LOG_MODULE "agent.server"

static const struct trust anybody;

enum {
    PORT_BACKLOG = PORT_WAITING_MAX,
    PORT_BUCKETS = 64,
    PORT_NAME_BYTES = 1024,
};

/* Each stage has its own limit, so that idle connections cannot displace those that have come
 * further. */
enum guest_stage {
    GUEST_SILENT,    /* The first byte has not arrived. */
    GUEST_QUEUED,    /* The guest waits for its TLS handshake, and has no TLS session yet. */
    GUEST_HANDSHAKE, /* The handshake has begun. */
    GUEST_SERVER,    /* The guest has a server's address. It stays in this stage. */
    GUEST_STAGES,
    GUEST_ENDED = GUEST_STAGES,
};

/* The guests in one stage, with the oldest first. */
struct guest_list {
    TAILQ_HEAD(, port_guest) guests;
    size_t count;
    size_t count_max;
};

/* A client address with at least one open connection. */
struct port_client {
    /* Every stream from this address points to this lease, through which it reports that it has
     * closed and checks that it is still authorized. */
    struct stream_lease lease;
    LIST_ENTRY(port_client) entry;
    struct port *port;
    unsigned char address[16]; /* An IPv4 address occupies the first four bytes. */
    uint32_t count;
    /* A connection from this address has been refused for exceeding the per-address limit. Further
     * refusals are not logged. */
    bool refused;
};

/* A "guest" is a new connection to the server port that has not yet sent the byte that selects its
 * protocol. */
struct port_guest {
    TAILQ_ENTRY(port_guest) entry;
    struct port *port;
    struct stream stream;
    enum guest_stage stage;
    uint64_t since_ms; /* When the stage began. */
    struct handshake handshake;
    bool keyed;  /* The peer has proved that it has the gossip key. */
    size_t size; /* Number of bytes in `greeting`. */
    /* The connection's first byte. If that byte is PORT_BYTE_KEY, it is followed by proof that the
     * peer has the gossip key. */
    char greeting[1 + TLS_PROOF_BYTES];
};

struct port {
    uv_loop_t *loop;
    struct stream_listener listener;
    /* Closes the connections that do not send their protocol byte in time. */
    uv_timer_t timer;
    struct guest_list stages[GUEST_STAGES];
    struct handshake_queue *handshakes;               /* See port_queue_handshakes. May be NULL. */
    bool (*is_server)(void *context, const char *ip); /* See port_prefer. May be NULL. */
    void *is_server_context;
    LIST_HEAD(, port_client) clients[PORT_BUCKETS];
    uint32_t per_address_max;
    const struct trust *trust;
    struct rate_bucket refusals; /* Limits the rate at which refusals are logged. */
    struct {
        /* Takes over the connections for this protocol. NULL if the protocol is not served. */
        port_take take;
        void *context;
    } protocols[UINT8_MAX + 1]; /* Indexed by protocol byte. */
    size_t references; /* Reference count: one for each libuv handle, port_guest and port_client. */
};

static void port_release(struct port *port)
{
    assert(port->references > 0);
    if (--port->references == 0) {
        free(port);
    }
}

static void port_log_refusal(struct port *port, const struct stream *stream, const char *reason)
{
    static const struct rate lines = {.limited = true, .per_second = 0.2, .burst = 20};
    struct sockaddr_storage from;
    char ip[INET6_ADDRSTRLEN] = "";

    if (rate_take(&port->refusals, &lines, uv_hrtime())) {
        if (stream_peer(stream, &from) == 0) {
            (void)address_format_ip((const struct sockaddr *)&from, ip, sizeof(ip));
        }
        log_write(LOG_WARN, LOG_MODULE,
                  "refused a connection to the server port: from=%s reason=\"%s\"", ip, reason);
    }
}

/* --- addresses --- */

/* Returns whether an open connection is still authorized. A connection without a certificate is no
 * longer authorized once a reload has enabled verify_incoming. Without this check, such a
 * connection could stay open for months. */
static bool client_holds(const struct stream_lease *lease, const struct stream *stream)
{
    const struct port_client *client = (const struct port_client *)(const void *)lease;

    return !client->port->trust->verify_incoming || tls_peer_is(stream->tls, NULL);
}

static void client_on_end(struct stream_lease *lease)
{
    struct port_client *client = (struct port_client *)(void *)lease;

    static_assert(offsetof(struct port_client, lease) == 0, "the cast above");
    if (--client->count == 0) {
        LIST_REMOVE(client, entry);
        budget_unref(lease->budget);
        budget_unref(lease->link_budget);
        port_release(client->port);
        free(client);
    }
}

/* Counts one more connection from this address. Returns NULL if memory runs out. */
static struct port_client *port_count(struct port *port, const struct sockaddr_storage *from)
{
    unsigned char address[16] = {0};
    unsigned hash = 0;
    struct port_client *client;

    stream_address_bytes(from, address);
    for (size_t i = 0; i < sizeof(address); i++) {
        hash = hash * 31 + address[i];
    }
    LIST_FOREACH(client, &port->clients[hash % PORT_BUCKETS], entry)
    {
        if (memcmp(client->address, address, sizeof(address)) == 0) {
            client->count++;
            return client;
        }
    }
    client = calloc(1, sizeof(*client));
    if (client != NULL) {
        client->lease.on_end = client_on_end;
        client->lease.holds = client_holds;
        client->port = port;
        client->count = 1;
        memcpy(client->address, address, sizeof(address));
        LIST_INSERT_HEAD(&port->clients[hash % PORT_BUCKETS], client, entry);
        port->references++;
        client->lease.budget = budget_new(BUDGET_SERVER, address);
        client->lease.link_budget = budget_new(BUDGET_LINK, address);
        if (client->lease.budget == NULL || client->lease.link_budget == NULL) {
            client_on_end(&client->lease);
            return NULL;
        }
    }
    return client;
}

/* Returns false if the connection's address is not allowed or has too many connections. */
static bool port_admit(struct port *port, struct stream *stream)
{
    struct sockaddr_storage from;
    char ip[INET6_ADDRSTRLEN] = "";

    if (stream_peer(stream, &from) != 0) {
        return false; /* The peer has already disconnected. */
    }
    if (!cidr_list_admits(&port->trust->allowed, &from)) {
        port_log_refusal(port, stream, "the address is not in rpc_allowed_cidrs");
        return false;
    }
    struct port_client *client = port_count(port, &from);

    if (client == NULL) {
        return false;
    }
    stream->lease = &client->lease;
    if (port->per_address_max == 0 || client->count <= port->per_address_max) {
        return true;
    }
    if (!client->refused) {
        client->refused = true;
        (void)address_format_ip((const struct sockaddr *)&from, ip, sizeof(ip));
        log_write(LOG_WARN, LOG_MODULE,
                  "refused a connection to the server port, the address exceeds "
                  "limits.rpc_max_conns_per_client: from=%s limit=%u",
                  ip, port->per_address_max);
    }
    return false;
}

/* --- the first byte --- */

static void guest_leave(struct port_guest *guest)
{
    handshake_cancel(&guest->handshake);
    if (guest->stage != GUEST_ENDED) {
        struct guest_list *list = &guest->port->stages[guest->stage];

        TAILQ_REMOVE(&list->guests, guest, entry);
        list->count--;
        guest->stage = GUEST_ENDED;
    }
}

static void guest_end(struct port_guest *guest)
{
    guest_leave(guest);
    stream_close(&guest->stream);
}

/* Moves the guest to `stage`. If that is full, its oldest guest is closed. */
static void guest_enter(struct port_guest *guest, enum guest_stage stage)
{
    struct guest_list *list = &guest->port->stages[stage];

    guest_leave(guest);
    if (list->count > 0 && list->count >= list->count_max) {
        guest_end(TAILQ_FIRST(&list->guests));
    }
    guest->stage = stage;
    guest->since_ms = uv_now(guest->port->loop);
    TAILQ_INSERT_TAIL(&list->guests, guest, entry);
    list->count++;
}

static void guest_on_close(struct stream *stream)
{
    struct port_guest *guest = stream->context;

    port_release(guest->port);
    free(guest);
}

static uv_buf_t guest_on_alloc(struct stream *stream)
{
    struct port_guest *guest = stream->context;

    /* Read only the protocol byte, or the rest of a proof of the gossip key. Any input after that
     * belongs to the protocol's handler and must stay unread. */
    return uv_buf_init(guest->greeting + guest->size,
                       guest->size == 0 ? 1 : (unsigned)(sizeof(guest->greeting) - guest->size));
}

static void guest_refuse(struct port_guest *guest, const char *reason)
{
    port_log_refusal(guest->port, &guest->stream, reason);
    guest_end(guest);
}

/* Passes the connection to the protocol's handler, and releases the guest. If the handler has moved
 * the connection to its own stream, the connection stays open. Otherwise it is closed. */
static void guest_take(struct port_guest *guest, uint8_t protocol)
{
    const struct port *port = guest->port;

    stream_read_stop(&guest->stream);
    if (port->protocols[protocol].take != NULL) {
        port->protocols[protocol].take(port->protocols[protocol].context, &guest->stream);
    }
    guest_end(guest);
}

static void guest_on_secure(struct stream *stream, int status)
{
    struct port_guest *guest = stream->context;

    guest->keyed = guest->greeting[0] == PORT_BYTE_KEY;
    if (status == UV_EOF || status == UV_ECONNRESET || status == UV_EPIPE) {
        guest_end(guest); /* An agent closes its other attempts when one has succeeded. */
    } else if (status != 0) {
        guest_refuse(
            guest, guest->keyed
                       ? "the peer has none of this server's gossip keys; check its encrypt setting"
                       : stream_strerror(stream, status));
    } else if (guest->greeting[0] == PORT_BYTE_SIGN) {
        guest_take(guest, PORT_BYTE_SIGN);
    } else if (stream_read_start(stream) != 0) {
        guest_end(guest);
    }
}

static void guest_secure(struct port_guest *guest)
{
    const struct trust *trust = guest->port->trust;
    const bool by_key = guest->greeting[0] == PORT_BYTE_KEY;

    if ((by_key ? trust->keyed : trust->certified) == NULL) {
        guest_refuse(guest,
                     by_key ? "the peer uses a gossip key, but encrypt is not set on this server"
                            : "the peer uses TLS, but cert_file is not set on this server");
        return;
    }
    const enum tls_callers callers = guest->greeting[0] == PORT_BYTE_SIGN ? TLS_CALLERS_ANY
                                     : trust->redirects                   ? TLS_CALLERS_UNCHECKED
                                     : trust->verify_incoming             ? TLS_CALLERS_VERIFIED
                                                                          : TLS_CALLERS_REQUESTED;
    struct tls *tls = by_key ? tls_keyed_new(trust->keyed, &trust->keys, false)
                             : tls_server_new(trust->certified, callers);

    if (tls == NULL || stream_secure(&guest->stream, tls) != 0) {
        guest_end(guest);
    }
}

static bool guest_uses_queue(const struct port_guest *guest)
{
    return guest->port->handshakes != NULL && guest->stage != GUEST_SERVER;
}

static void guest_begin_handshake(struct stream *stream)
{
    guest_enter(stream->context, GUEST_HANDSHAKE);
    guest_secure(stream->context);
}

/* Begins a server's handshake at once, and queues any other. */
static void guest_request_handshake(struct port_guest *guest)
{
    stream_read_stop(&guest->stream);
    if (!guest_uses_queue(guest)) {
        guest_secure(guest);
        return;
    }
    guest_enter(guest, GUEST_QUEUED);
    handshake_queue_start(guest->port->handshakes, HANDSHAKE_SERVER_PORT, &guest->handshake,
                          &guest->stream, guest_begin_handshake);
}

static bool guest_defers_handshake(struct stream *stream)
{
    struct port_guest *guest = stream->context;

    if (!guest_uses_queue(guest)) {
        return false;
    }
    handshake_queue_step(guest->port->handshakes, HANDSHAKE_SERVER_PORT, &guest->handshake, stream);
    return true;
}

/* Returns the domain of trust->server_name with its leading dot, such as ".consul". */
static const char *trust_domain(const struct trust *trust)
{
    const char *datacenter = trust->server_name + strcspn(trust->server_name, ".");

    return *datacenter == '\0' ? datacenter : datacenter + 1 + strcspn(datacenter + 1, ".");
}

/* Writes the name for which the servers of `datacenter` have their certificates. */
static void trust_server_name(const struct trust *trust, struct slice datacenter,
                              char out[static PORT_NAME_BYTES])
{
    (void)snprintf(out, PORT_NAME_BYTES, "server.%.*s%s", (int)datacenter.size, datacenter.data,
                   trust_domain(trust));
}

/* Returns true if the peer's certificate was issued for a server, a client agent or the command
 * line, in any datacenter. */
static bool peer_has_role(const struct trust *trust, const struct tls *tls)
{
    const char *domain = trust_domain(trust);

    return tls_peer_is_between(tls, "server.", domain) ||
           tls_peer_is_between(tls, "client.", domain) || tls_peer_is_between(tls, "cli.", domain);
}

/* Returns why the peer cannot be the server that has its certificate for `name`, or NULL. */
static const char *server_objection(const struct trust *trust, const struct stream *stream,
                                    const char *name, bool keyed)
{
    if (!tls_peer_is(stream->tls, NULL) || tls_peer_is(stream->tls, name)) {
        return NULL;
    }
    /* Some sites give all hosts certificates without a role. Only this server's own certificate
     * shows whether the other servers can be expected to have the server name. */
    const bool named = tls_context_is_for(trust->certified, trust->server_name);

    if (!trust->verify_server_hostname && !tls_peer_is_agent(stream->tls) &&
        !(named && ((trust->verify_incoming && !keyed) || peer_has_role(trust, stream->tls)))) {
        return NULL;
    }
    return tls_peer_is_between(stream->tls, "server.", trust_domain(trust))
               ? "the peer connects as a server, but its certificate is for another datacenter"
               : "the peer connects as a server, but its certificate is not a server certificate";
}

const char *port_link_objection(const struct trust *trust, const struct stream *stream, bool keyed)
{
    return server_objection(trust, stream, trust->server_name, keyed);
}

const char *port_remote_objection(const struct trust *trust, const struct stream *stream,
                                  struct slice datacenter)
{
    char name[PORT_NAME_BYTES];

    trust_server_name(trust, datacenter, name);
    /* If the gossip key is required, the peer has it, or verify_server_hostname is set. */
    return server_objection(trust, stream, name, trust->key_incoming);
}

/* Returns the reason why the connection may not use this protocol, or NULL if it may. */
static const char *guest_objection(const struct port_guest *guest, uint8_t protocol)
{
    const struct trust *trust = guest->port->trust;
    const bool certified = tls_peer_is(guest->stream.tls, NULL);

    if (trust->verify_incoming && !certified) {
        return "Non-TLS connection attempted with VerifyIncoming set";
    }
    /* A required certificate replaces the gossip key, which Consul's protocols cannot prove and any
     * member can change. For Proconsul's own protocols, the certificate's role must be clear. */
    const bool vouched =
        trust->verify_incoming &&
        (protocol <= PORT_BYTE_GRPC || trust->verify_server_hostname ||
         (protocol != PORT_BYTE_REMOTE && tls_peer_is(guest->stream.tls, trust->server_name)));

    if (trust->key_incoming && !guest->keyed && !vouched) {
        struct sockaddr_storage from;

        if (protocol > PORT_BYTE_GRPC) {
            return "the peer did not authenticate with the gossip key; check its encrypt setting";
        }
        if (trust->keyless.count == 0 || stream_peer(&guest->stream, &from) != 0 ||
            !cidr_list_admits(&trust->keyless, &from)) {
            return "Consul agents cannot authenticate with the gossip key, and this address is not "
                   "in consul_agent_cidrs";
        }
    }
    return protocol == PORT_BYTE_LINK ? port_link_objection(trust, &guest->stream, guest->keyed)
                                      : NULL;
}

static void guest_hand_over(struct port_guest *guest, uint8_t protocol)
{
    const char *objection = guest_objection(guest, protocol);

    if (objection != NULL) {
        port_log_refusal(guest->port, &guest->stream, objection);
        if (!guest->port->trust->redirects ||
            (protocol != PORT_BYTE_CALLS && protocol != PORT_BYTE_YAMUX &&
             protocol != PORT_BYTE_GRPC)) {
            guest_end(guest);
            return;
        }
    }
    guest->stream.admitted = objection == NULL;
    guest_take(guest, protocol);
}

static void guest_on_read(struct stream *stream, ssize_t count)
{
    struct port_guest *guest = stream->context;
    const struct trust *trust = guest->port->trust;
    const uint8_t first = (uint8_t)guest->greeting[0];

    if (count == 0) {
        return;
    }
    if (count < 0) {
        guest_end(guest);
    } else if (first == PORT_BYTE_SIGN &&
               (stream->tls != NULL || guest->port->protocols[first].take == NULL)) {
        guest_refuse(guest,
                     "the peer asks for a certificate, but auto_encrypt.allow_tls is not set "
                     "on this server");
    } else if (stream->tls == NULL &&
               (first == PORT_BYTE_TLS || first == PORT_BYTE_KEY || first == PORT_BYTE_SIGN)) {
        guest_request_handshake(guest);
    } else if (first != PORT_BYTE_KEY) {
        guest_hand_over(guest, first);
    } else if ((guest->size += (size_t)count) == sizeof(guest->greeting)) {
        guest->size = 0;
        guest->keyed =
            trust->keyed != NULL && tls_proof_valid(stream->tls, &trust->keys, guest->greeting + 1);
    }
}

static const struct stream_handlers guest_handlers = {
    .on_secure = guest_on_secure,
    .defers_handshake = guest_defers_handshake,
    .on_alloc = guest_on_alloc,
    .on_read = guest_on_read,
    .on_close = guest_on_close,
};

static void port_on_timer(uv_timer_t *timer)
{
    struct port *port = timer->data;
    const uint64_t now_ms = uv_now(port->loop);
    uint64_t oldest_ms = UINT64_MAX;

    for (size_t stage = 0; stage < GUEST_STAGES; stage++) {
        struct port_guest *guest;

        while ((guest = TAILQ_FIRST(&port->stages[stage].guests)) != NULL &&
               duration_since_ms(guest->since_ms, now_ms) >= PORT_STAGE_MS) {
            guest_end(guest);
        }
        if (guest != NULL && guest->since_ms < oldest_ms) {
            oldest_ms = guest->since_ms;
        }
    }
    if (oldest_ms != UINT64_MAX) {
        (void)uv_timer_start(timer, port_on_timer, oldest_ms + PORT_STAGE_MS - now_ms, 0);
    }
}

/* Only the address counts, because nothing that a peer sends before the handshake is authentic. */
static bool guest_has_server_address(const struct port_guest *guest)
{
    const struct port *port = guest->port;
    struct sockaddr_storage from;
    char ip[INET6_ADDRSTRLEN];

    return port->is_server != NULL && stream_peer(&guest->stream, &from) == 0 &&
           address_format_ip((const struct sockaddr *)&from, ip, sizeof(ip)) == 0 &&
           port->is_server(port->is_server_context, ip);
}

static void port_on_connection(struct stream_listener *listener, int status)
{
    struct port *port = listener->context;

    if (status < 0) {
        log_write(LOG_WARN, LOG_MODULE, "cannot accept a connection on the server port: %s",
                  uv_strerror(status));
        return; /* The listener keeps running, and libuv accepts later connections. */
    }
    struct port_guest *guest = calloc(1, sizeof(*guest));

    if (guest == NULL) {
        stream_refuse(listener);
        return;
    }
    guest->port = port;
    guest->stage = GUEST_ENDED;
    port->references++;
    if (port->handshakes != NULL) {
        handshake_queue_yield(port->handshakes);
    }
    if (stream_accept(listener, &guest->stream, &guest_handlers, guest) != 0 ||
        !port_admit(port, &guest->stream) || stream_read_start(&guest->stream) != 0) {
        stream_close(&guest->stream);
        return;
    }
    if (guest_has_server_address(guest)) {
        guest_enter(guest, GUEST_SERVER);
    } else {
        guest_enter(guest, GUEST_SILENT);
    }
    if (!uv_is_active((uv_handle_t *)&port->timer)) {
        (void)uv_timer_start(&port->timer, port_on_timer, PORT_STAGE_MS, 0);
    }
}

/* --- lifecycle --- */

static void port_on_listener_closed(struct stream_listener *listener)
{
    port_release(listener->context);
}

static void port_on_handle_closed(uv_handle_t *handle)
{
    port_release(handle->data);
}

static void guest_list_init(struct guest_list *list, size_t count_max)
{
    struct rlimit files;

    TAILQ_INIT(&list->guests);
    list->count_max = count_max;
    /* The four stages must leave half of the file descriptors to the rest of the server. */
    if (getrlimit(RLIMIT_NOFILE, &files) == 0 && files.rlim_cur / 8 < count_max) {
        list->count_max = (size_t)(files.rlim_cur / 8);
    }
}

int port_new(uv_loop_t *loop, const char *ip, uint16_t number, struct port **out,
             struct errmsg *err)
{
    struct sockaddr_storage address;

    if (stream_address(ip, number, &address) != 0) {
        return errmsg_set(err, UV_EINVAL, "cannot listen on '%s': not an IP address", ip);
    }
    struct port *port = calloc(1, sizeof(*port));

    if (port == NULL) {
        return errmsg_set(err, UV_ENOMEM, "out of memory");
    }
    port->loop = loop;
    port->trust = &anybody;
    port->per_address_max = PORT_PER_ADDRESS;
    port->references = 2;
    guest_list_init(&port->stages[GUEST_SILENT], PORT_WAITING_MAX);
    guest_list_init(&port->stages[GUEST_QUEUED], PORT_WAITING_MAX);
    guest_list_init(&port->stages[GUEST_HANDSHAKE], PORT_HANDSHAKES_MAX);
    guest_list_init(&port->stages[GUEST_SERVER], PORT_HANDSHAKES_MAX);
    (void)uv_timer_init(loop, &port->timer); /* Cannot fail. */
    port->timer.data = port;
    port->listener.on_connection = port_on_connection;
    port->listener.on_close = port_on_listener_closed;
    port->listener.context = port;
    const int rc = stream_listen_for_members(&port->listener, loop,
                                             (const struct sockaddr *)&address, PORT_BACKLOG);

    if (rc != 0) {
        port_free(port);
        return errmsg_set(err, rc, "cannot listen on %s:%u: %s", ip, number, uv_strerror(rc));
    }
    *out = port;
    return 0;
}

void port_serve(struct port *port, uint8_t first_byte, port_take take, void *context)
{
    port->protocols[first_byte].take = take;
    port->protocols[first_byte].context = context;
}

void port_guard(struct port *port, const struct trust *trust)
{
    port->trust = trust != NULL ? trust : &anybody;
}

void port_queue_handshakes(struct port *port, struct handshake_queue *queue)
{
    port->handshakes = queue;
}

void port_note_stall(struct port *port)
{
    if (port->handshakes != NULL) {
        handshake_queue_note_stall(port->handshakes);
    }
}

void port_prefer(struct port *port, bool (*is_server)(void *context, const char *ip), void *context)
{
    port->is_server = is_server;
    port->is_server_context = context;
}

const struct trust *port_trust(const struct port *port)
{
    return port->trust;
}

void port_limit(struct port *port, uint32_t per_address_max)
{
    port->per_address_max = per_address_max;
}

uint16_t port_number(const struct port *port)
{
    return stream_listener_port(&port->listener);
}

void port_free(struct port *port)
{
    struct port_guest *guest;

    if (port == NULL) {
        return;
    }
    for (size_t stage = 0; stage < GUEST_STAGES; stage++) {
        while ((guest = TAILQ_FIRST(&port->stages[stage].guests)) != NULL) {
            guest_end(guest);
        }
    }
    stream_listener_close(&port->listener);
    uv_close((uv_handle_t *)&port->timer, port_on_handle_closed);
}

/* --- outgoing connections --- */

int port_connect_to(const struct trust *trust, const char *datacenter, struct stream *stream,
                    uv_loop_t *loop, const struct sockaddr *address,
                    const struct stream_handlers *handlers, void *context)
{
    char remote_name[PORT_NAME_BYTES];
    const int rc = stream_connect_from(stream, loop, trust != NULL ? &trust->source : NULL, address,
                                       handlers, context);

    if (rc != 0 || trust == NULL || (!trust->verify_outgoing && !trust->key_outgoing)) {
        return rc;
    }
    if (datacenter != NULL) {
        trust_server_name(trust, slice_from_text(datacenter), remote_name);
    }
    const char *name = datacenter != NULL ? remote_name : trust->server_name;
    struct tls *tls =
        trust->verify_outgoing
            ? tls_client_new(trust->certified, trust->verify_server_hostname ? name : NULL, false)
            : tls_keyed_new(trust->keyed, &trust->keys, true);

    if (tls == NULL) {
        return UV_ENOMEM;
    }
    if (trust->verify_outgoing && trust->key_outgoing) {
        tls_prove(tls, PORT_BYTE_KEY, &trust->keys);
    }
    stream_announce(stream, trust->verify_outgoing ? PORT_BYTE_TLS : PORT_BYTE_KEY, tls);
    return 0;
}

int port_connect_to_consul(const struct trust *trust, const char *datacenter, struct stream *stream,
                           uv_loop_t *loop, const struct sockaddr_storage *address,
                           const struct stream_handlers *handlers, void *context)
{
    struct trust keyless = trust != NULL ? *trust : (struct trust){0};

    if (keyless.key_outgoing && !keyless.verify_outgoing &&
        (keyless.keyless.count == 0 || !cidr_list_admits(&keyless.keyless, address))) {
        return UV_EACCES;
    }
    keyless.key_outgoing = false;
    return port_connect_to(&keyless, datacenter, stream, loop, (const struct sockaddr *)address,
                           handlers, context);
}

int port_connect_to_sign(const struct trust *trust, struct stream *stream, uv_loop_t *loop,
                         const struct sockaddr *address, const struct stream_handlers *handlers,
                         void *context)
{
    const int rc = stream_connect_from(stream, loop, &trust->source, address, handlers, context);
    struct tls *tls =
        rc != 0 ? NULL
                : tls_client_new(trust->certified,
                                 trust->verify_server_hostname ? trust->server_name : NULL,
                                 trust->lacks_ca);

    if (tls == NULL) {
        return rc != 0 ? rc : UV_ENOMEM;
    }
    stream_announce(stream, PORT_BYTE_SIGN, tls);
    return 0;
}
