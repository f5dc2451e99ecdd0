/* Maintains the links between this server and the other servers. */

#include "server/consensus/peers.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/store.h"
#include "kv/util/hash.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/net/address.h"
#include "server/net/port.h"

#define LOG_MODULE "agent.server.peers"

/* shortest interval between log lines about refused connections */
enum { PEERS_REPEAT_MS = 60 * 1000 };

struct peer {
    raft_id id; /* 0 if the slot is free */
    struct link *link;
    char address[96];
    char spare[96];  /* the address to try if `address` fails; the two are normally equal */
    char source[64]; /* the IP address of the peer's last incoming link, which NAT may have changed
                      */
    enum feature_level supported_level; /* from the last accepted hello; 0 if there was none */
    bool same_cluster;                  /* that hello had this server's cluster ID */
    bool mistaken; /* a server with the wrong node ID responded at `address`, and this was logged */

    uint64_t due_ns;      /* when the queued frames must be written; 0 if none are queued */
    uint64_t lazy_due_ns; /* the same for the frames of peers_send_all_lazily */
    bool urgent;          /* A queued frame is not routine. */
};

struct peers {
    uv_loop_t *loop;
    struct link_identity self;
    struct peers_handlers handlers;
    struct link_handlers dialled;
    struct link_handlers incoming;
    struct port *port;
    struct link_listener *listener;
    struct peer peers[PEERS_MAX];
    size_t count;
    uint64_t refused_ms; /* when a refused connection was last logged; 0 if never */
};

raft_id peers_id(const struct uuid *node_id)
{
    uint64_t hash = hash_bytes(HASH_INITIAL, node_id->bytes, UUID_BYTES);

    hash ^= hash >> 32; /* Mix the high bits of the hash into its weaker low bits. */
    return hash == 0 ? 1 : hash;
}

static struct peer *peers_find(const struct peers *peers, raft_id id)
{
    for (size_t i = 0; i < peers->count; i++) {
        if (peers->peers[i].id == id) {
            return (struct peer *)(uintptr_t)&peers->peers[i];
        }
    }
    return NULL;
}

static struct peer *peers_find_link(struct peers *peers, const struct link *link)
{
    for (size_t i = 0; i < peers->count; i++) {
        if (peers->peers[i].link == link) {
            return &peers->peers[i];
        }
    }
    return NULL;
}

static bool peers_has_cluster_id(const struct peers *peers, const struct link_identity *identity)
{
    return !uuid_is_zero(&peers->self.cluster_id) &&
           uuid_equal(&peers->self.cluster_id, &identity->cluster_id);
}

static bool peers_advertises(const struct link_identity *identity, const char *address)
{
    char advertised[96];

    link_endpoint(advertised, sizeof(advertised), identity->address, identity->server_port);
    return strcmp(advertised, address) == 0;
}

/* Replaces the peer's link with a new one. The results are those of link_dial. */
static int peers_dial(struct peers *peers, struct peer *peer, const char *address,
                      struct errmsg *err)
{
    struct link *old = peer->link;
    const int rc = link_dial(peers->loop, address, peers->self.server_port, &peers->self,
                             &peers->dialled, &peer->link, err);

    if (rc == 0) {
        link_free(old);
    }
    return rc;
}

/* Makes the next connection attempt go to the peer's other address. */
static void peers_swap(const struct peers *peers, struct peer *peer)
{
    const struct peer before = *peer;

    if (link_redirect(peer->link, peer->spare, peers->self.server_port)) {
        memcpy(peer->address, before.spare, sizeof(peer->address));
        memcpy(peer->spare, before.address, sizeof(peer->spare));
    }
}

static void peers_on_failed(void *context, struct link *link, const char *reason)
{
    (void)reason;
    peers_swap(context, peers_find_link(context, link));
}

static void peers_on_up(void *context, struct link *link, const struct link_identity *identity)
{
    struct peers *peers = context;
    struct peer *peer = peers_find_link(peers, link);

    assert(peer != NULL);
    /* A false address may relay the connection to the real server, and could then interrupt it. */
    if (peers_id(&identity->id) != peer->id ||
        (strcmp(peer->address, peer->spare) != 0 && !peers_advertises(identity, peer->address))) {
        if (!peer->mistaken) {
            log_write(LOG_WARN, LOG_MODULE,
                      "a different server responded at a peer's address: address=%s answered=%s",
                      peer->address, identity->name);
        }
        peer->mistaken = true;
        peers_swap(peers, peer);
        link_reject(link, "a different server responded at this address");
        return;
    }
    peer->mistaken = false;
    peer->supported_level = identity->supported_level;
    peer->same_cluster = peers_has_cluster_id(peers, identity);
    log_write(LOG_DEBUG, LOG_MODULE, "connected: name=%s address=%s", identity->name,
              peer->address);
    peers->handlers.on_up(peers->handlers.context, peer->id);
}

static void peers_on_down(void *context, struct link *link, const char *reason)
{
    struct peers *peers = context;
    struct peer *peer = peers_find_link(peers, link);

    assert(peer != NULL);
    log_write(LOG_DEBUG, LOG_MODULE, "connection lost: address=%s reason=\"%s\"", peer->address,
              reason);
    peers->handlers.on_down(peers->handlers.context, peer->id);
}

static void peers_on_refused(void *context, struct link *link, const char *reason)
{
    struct peers *peers = context;
    const uint64_t now_ms = uv_now(peers->loop);

    if (peers->refused_ms == 0 || duration_since_ms(peers->refused_ms, now_ms) >= PEERS_REPEAT_MS) {
        peers->refused_ms = now_ms;
        log_write(LOG_ERROR, LOG_MODULE, "connection refused: address=%s reason=\"%s\"",
                  link_address(link), reason);
    }
}

/* Returns whether to accept frames from this peer. We accept frames from the servers that we dial,
 * that is, servers in the Raft configuration and gossip members. We also accept frames from an
 * unknown server with our cluster ID. We may have missed that server's addition to the cluster, and
 * it may need our vote (Raft dissertation 4.1). */
static bool peers_hears(const struct peers *peers, const struct link_identity *identity)
{
    return peers_find(peers, peers_id(&identity->id)) != NULL ||
           peers_has_cluster_id(peers, identity);
}

static void peers_on_frame(void *context, struct link *link, uint8_t type, struct slice payload)
{
    struct peers *peers = context;

    if (!peers_hears(peers, link_peer(link))) {
        if (peers->handlers.repetition(type) == PEERS_ONCE) {
            peers_on_refused(peers, link,
                             "the peer is neither a server of this cluster nor a gossip member");
        }
        return;
    }
    peers->handlers.on_frame(peers->handlers.context, peers_id(&link_peer(link)->id), type,
                             payload);
}

/* Returns whether a peer uses an ID that is already taken, either by this server or by a server
 * that we dial at a different address. This happens if a data directory was copied, or if a server
 * moved and gossip has not reported the move yet. Two processes with one ID could vote twice, and
 * the failure of one would be mistaken for the failure of the other. */
static bool peers_is_impostor(const struct peers *peers, const struct link_identity *identity)
{
    const raft_id id = peers_id(&identity->id);
    const struct peer *peer = peers_find(peers, id);

    if (id == peers_id(&peers->self.id)) {
        return true;
    }
    return peer != NULL && !peers_advertises(identity, peer->address);
}

/* Accepts or refuses an incoming link. Such a link is used only to receive frames. A refused link
 * is marked by a non-NULL context. */
static void peers_on_incoming_up(void *context, struct link *link,
                                 const struct link_identity *identity)
{
    struct peers *peers = context;
    struct peer *peer = peers_find(peers, peers_id(&identity->id));
    struct errmsg ignored;

    /* The server has settled which address is right, so the other one need not time out first. */
    if (peer != NULL && peers_is_impostor(peers, identity) &&
        peers_advertises(identity, peer->spare) && !link_delivers(peer->link) &&
        peers_dial(peers, peer, peer->spare, &ignored) == 0) {
        peers_swap(peers, peer);
    }
    if (peers_is_impostor(peers, identity)) {
        link_set_context(link, peers);
        link_reject(link, "its node ID belongs to another server");
    } else if (peer != NULL) {
        (void)snprintf(peer->source, sizeof(peer->source), "%s", link_address(link));
        link_retry(peer->link); /* After a restart, the peer waits to hear from this server. */
    }
}

static void peers_on_incoming_down(void *context, struct link *link, const char *reason)
{
    struct peers *peers = context;

    if (link_context(link) != NULL) {
        /* This link was refused for using another server's node ID. Do not report that other server
         * as down. */
        return;
    }
    log_write(LOG_DEBUG, LOG_MODULE, "incoming connection ended: address=%s reason=\"%s\"",
              link_address(link), reason);
    peers->handlers.on_down(peers->handlers.context, peers_id(&link_peer(link)->id));
}

/* Implements the callback of port_prefer. */
static bool peers_has_ip(void *context, const char *ip)
{
    static const char mapped_prefix[] = "::ffff:";
    const struct peers *peers = context;
    const char *plain_ip = ip;

    /* A listener on "::" reports an IPv4 peer with this prefix (RFC 4291, section 2.5.5.2). */
    if (strncmp(ip, mapped_prefix, strlen(mapped_prefix)) == 0) {
        plain_ip += strlen(mapped_prefix);
    }
    for (size_t i = 0; i < peers->count; i++) {
        const struct peer *peer = &peers->peers[i];
        struct slice host, port;

        if (strcmp(peer->source, ip) == 0 ||
            (address_split(slice_from_text(peer->address), &host, &port) &&
             slice_equal(host, slice_from_text(plain_ip)))) {
            return true;
        }
    }
    return false;
}

int peers_new(uv_loop_t *loop, const char *bind_ip, uint16_t port, const struct link_identity *self,
              const struct peers_handlers *handlers, struct peers **out, struct errmsg *err)
{
    struct peers *peers = calloc(1, sizeof(*peers));

    if (peers == NULL) {
        return errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    peers->loop = loop;
    peers->self = *self;
    peers->handlers = *handlers;
    peers->dialled = (struct link_handlers){.context = peers,
                                            .on_up = peers_on_up,
                                            .on_down = peers_on_down,
                                            .on_failed = peers_on_failed,
                                            .on_frame = peers_on_frame,
                                            .on_refused = peers_on_refused};
    peers->incoming = (struct link_handlers){.context = peers,
                                             .on_up = peers_on_incoming_up,
                                             .on_down = peers_on_incoming_down,
                                             .on_frame = peers_on_frame,
                                             .on_refused = peers_on_refused};
    int rc = port_new(loop, bind_ip, port, &peers->port, err);
    if (rc == 0) {
        port_prefer(peers->port, peers_has_ip, peers);
        rc = link_serve(loop, peers->port, &peers->self, &peers->incoming, &peers->listener, err);
    }
    if (rc != 0) {
        port_free(peers->port);
        free(peers);
        return rc;
    }
    *out = peers;
    return 0;
}

void peers_free(struct peers *peers)
{
    if (peers == NULL) {
        return;
    }
    for (size_t i = 0; i < peers->count; i++) {
        link_free(peers->peers[i].link);
    }
    link_listener_free(peers->listener);
    port_free(peers->port);
    free(peers);
}

struct port *peers_port(const struct peers *peers)
{
    return peers->port;
}

/* Returns whether a link may stay as it is when the peer has the two given addresses. */
static bool peers_keeps(const struct peer *peer, const char *address, const char *hint)
{
    if (link_is_up(peer->link) && strcmp(address, hint) != 0) {
        return peers_advertises(link_peer(peer->link), peer->address);
    }
    return strcmp(peer->address, address) == 0 || strcmp(peer->address, hint) == 0;
}

int peers_set(struct peers *peers, raft_id id, const char *address, const char *hint,
              struct errmsg *err)
{
    struct peer *peer = peers_find(peers, id);
    const bool known = peer != NULL;

    assert(id != 0);
    if (!known && peers->count == PEERS_MAX) {
        return errmsg_set(err, STORE_ENOMEM, "too many servers (limit %d)", PEERS_MAX);
    }
    if (!known) {
        peer = &peers->peers[peers->count];
    }
    if (!known || !peers_keeps(peer, address, hint)) {
        const int rc = peers_dial(peers, peer, address, err);

        if (rc != 0) {
            return rc;
        }
        (void)snprintf(peer->address, sizeof(peer->address), "%s", address);
    }
    if (!known) {
        peer->id = id;
        peers->count++;
    }
    (void)snprintf(peer->spare, sizeof(peer->spare), "%s",
                   strcmp(peer->address, address) == 0 ? hint : address);
    return 0;
}

void peers_forget(struct peers *peers, raft_id id)
{
    struct peer *peer = peers_find(peers, id);

    if (peer == NULL) {
        return;
    }
    log_write(LOG_INFO, LOG_MODULE,
              "closing the connection to a server that left or was removed: address=%s",
              peer->address);
    link_free(peer->link);
    *peer = peers->peers[--peers->count];
    memset(&peers->peers[peers->count], 0, sizeof(peers->peers[peers->count]));
    assert(peers_find(peers, id) == NULL); /* No server has two slots. */
}

size_t peers_list(const struct peers *peers, raft_id *out)
{
    for (size_t i = 0; i < peers->count; i++) {
        out[i] = peers->peers[i].id;
    }
    return peers->count;
}

bool peers_is_up(const struct peers *peers, raft_id id)
{
    const struct peer *peer = peers_find(peers, id);

    return peer != NULL && peer->link != NULL && link_is_up(peer->link);
}

bool peers_confirms(const struct peers *peers, raft_id id, const char *name, const char *address)
{
    if (!peers_is_up(peers, id)) {
        return false;
    }
    const struct link_identity *identity = link_peer(peers_find(peers, id)->link);

    return strcmp(identity->name, name) == 0 && peers_advertises(identity, address);
}

bool peers_reaches(const struct peers *peers, raft_id id)
{
    return peers_is_up(peers, id) && link_delivers(peers_find(peers, id)->link);
}

size_t peers_queue_bytes(const struct peers *peers, raft_id id)
{
    return peers_is_up(peers, id) ? link_queue_bytes(peers_find(peers, id)->link) : 0;
}

static void peers_identity_changed(struct peers *peers)
{
    for (size_t i = 0; i < peers->count; i++) {
        if (peers->peers[i].link != NULL) {
            link_identity_changed(peers->peers[i].link);
        }
    }
    link_listener_identity_changed(peers->listener);
}

void peers_cluster_id(struct peers *peers, const struct uuid *id)
{
    peers->self.cluster_id = *id;
    peers_identity_changed(peers);
}

void peers_require_level(struct peers *peers, enum feature_level level)
{
    peers->self.required_level = (uint8_t)level;
    peers_identity_changed(peers);
}

enum feature_level peers_supported_level(const struct peers *peers, raft_id id)
{
    return peers_is_up(peers, id) ? peers_find(peers, id)->supported_level : 0;
}

bool peers_is_same_cluster(const struct peers *peers, raft_id id)
{
    return peers_is_up(peers, id) && peers_find(peers, id)->same_cluster;
}

bool peers_send_paced(struct peers *peers, raft_id to, uint8_t type, struct slice payload,
                      uint64_t due_ns, bool routine)
{
    struct peer *peer = peers_find(peers, to);

    assert(due_ns != 0); /* peers_flush would never write the frame. */
    if (peer == NULL || peer->link == NULL || !link_send(peer->link, type, payload)) {
        return false;
    }
    peer->urgent = peer->urgent || !routine;
    peer->due_ns = peer->due_ns != 0 && peer->due_ns < due_ns ? peer->due_ns : due_ns;
    return true;
}

bool peers_send(struct peers *peers, raft_id to, uint8_t type, struct slice payload)
{
    return peers_send_paced(peers, to, type, payload, PEERS_AT_ONCE,
                            peers->handlers.repetition(type) == PEERS_ROUTINE);
}

void peers_send_all(struct peers *peers, uint8_t type, struct slice payload)
{
    for (size_t i = 0; i < peers->count; i++) {
        /* A server that is not connected is skipped. */
        (void)peers_send(peers, peers->peers[i].id, type, payload);
    }
}

void peers_send_all_lazily(struct peers *peers, uint8_t type, struct slice payload, uint64_t due_ns)
{
    assert(due_ns != 0);
    for (struct peer *peer = peers->peers; peer < peers->peers + peers->count; peer++) {
        if (peer->link != NULL && link_send(peer->link, type, payload) &&
            (peer->lazy_due_ns == 0 || due_ns < peer->lazy_due_ns)) {
            peer->lazy_due_ns = due_ns;
        }
    }
}

static bool is_due(uint64_t due_ns, uint64_t now_ns)
{
    return due_ns != 0 && due_ns <= now_ns;
}

uint64_t peers_flush(struct peers *peers, uint64_t now_ns)
{
    uint64_t next_ns = UINT64_MAX;

    /* The first pass writes urgent frames. The second pass writes delayed frames (peers_send_paced)
     * that are now due. */
    for (int paced = 0; paced < 2; paced++) {
        const uint64_t until_ns = paced ? now_ns : PEERS_AT_ONCE;

        for (struct peer *peer = peers->peers; peer < peers->peers + peers->count; peer++) {
            if (is_due(peer->due_ns, until_ns) || is_due(peer->lazy_due_ns, until_ns)) {
                peer->due_ns = 0;
                peer->lazy_due_ns = 0;
                link_flush_as(peer->link, !peer->urgent);
                peer->urgent = false;
            } else if (paced && peer->due_ns != 0 && peer->due_ns < next_ns) {
                next_ns = peer->due_ns;
            }
        }
    }
    return next_ns;
}

void peers_guard(struct peers *peers, const struct trust *trust)
{
    peers->dialled.trust = trust;
    peers->incoming.trust = trust;
    port_guard(peers->port, trust);
}
