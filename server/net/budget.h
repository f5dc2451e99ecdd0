#ifndef SERVER_NET_BUDGET_H
#define SERVER_NET_BUDGET_H

/* The account of all memory that an agent uses for its clients. All code runs on the event loop
 * thread. docs/reference/limits.md explains the limits, and lists what is not counted.
 *
 * Requests and responses are charged to their peer, which is an IP address. A peer has a budget for
 * the server port and one for the HTTP ports. An object that owns memory for a peer embeds a struct
 * budget_charge and keeps it up to date. Large charges are refused earlier than small ones, and a
 * peer that has little is refused last. A flood of large requests therefore does not stop session
 * renewals, and one peer does not lock out another.
 *
 * Memory for which no one peer is to blame is in a pool. It never causes a refusal, because the
 * pool's owner can reclaim it. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum {
    /* The pools shrink when all memory for clients exceeds this. */
    BUDGET_ACCOUNT_BYTES_MAX = 384 * 1024 * 1024,
    BUDGET_CONNS_BYTES_MAX = 192 * 1024 * 1024,
    BUDGET_SHARED_BYTES_MAX = 64 * 1024 * 1024,
    /* Maximum memory that an agent holds for the requests and responses of one IP address. */
    BUDGET_PEER_BYTES_MAX = 96 * 1024 * 1024,
    /* Maximum memory that an agent holds for the requests and responses of all IP addresses. */
    BUDGET_TOTAL_BYTES_MAX = 192 * 1024 * 1024,
    /* The part of the total that clients without a credential may use. */
    BUDGET_ANONYMOUS_BYTES_MAX = 96 * 1024 * 1024,
    /* A request or response up to this size counts as small. That covers a body of 64 KiB with its
     * head, the input that is not parsed yet, and the connection's state. */
    BUDGET_SMALL_BYTES = 96 * 1024,
    /* Small requests and responses may exceed the limits for one and for all addresses by this
     * much. */
    BUDGET_SMALL_EXTRA_BYTES = 12 * 1024 * 1024,
    /* A request up to this size, including about 5 KiB of overhead, counts as tiny. Patroni's
     * reads, renewals and lock operations are tiny. */
    BUDGET_TINY_BYTES = 8 * 1024,
    /* Tiny requests may exceed the limits by this much. With the default limits, the clients on one
     * host have at most 2200 requests in progress, which cannot fill the part that is reserved for
     * tiny ones. No program on Patroni's host can therefore get Patroni's requests refused. */
    BUDGET_TINY_EXTRA_BYTES = 32 * 1024 * 1024,
    /* An IP address that holds no more than this may exceed the total. */
    BUDGET_RESERVED_BYTES = 2 * 1024 * 1024,
    /* All such addresses together may exceed the total by this much. One host can have any number
     * of addresses. The extras for small and tiny requests come on top. */
    BUDGET_RESERVES_BYTES_MAX = 32 * 1024 * 1024,
    /* Memory that an IP address may always use for small requests. Each address needs a connection,
     * so the open file limit bounds the sum. */
    BUDGET_GUARANTEED_BYTES = 256 * 1024,
    BUDGET_QUEUES_BYTES = 512,
};

enum budget_kind {
    BUDGET_HTTP,   /* A client of the HTTP or HTTPS port. Its charges start as anonymous. */
    BUDGET_SERVER, /* An agent on the server port. */
    /* Another server's links. They have their own total, so that no client can starve Raft. */
    BUDGET_LINK,
};

enum budget_action { BUDGET_REFUSE, BUDGET_DELAY, BUDGET_EVICT, BUDGET_CLOSE, BUDGET_ACTIONS };

enum budget_pool {
    BUDGET_CONNS,  /* The connections without a credential. The oldest are closed. */
    BUDGET_SHARED, /* Shared and kept responses. The least recently used are freed. */
    /* What servers have sent for clients that have not read it yet. http_relay_reserve bounds it.
     */
    BUDGET_RELAYED,
    BUDGET_POOLS,
};

struct budget;

/* The memory that one object holds for a peer. It starts zeroed, and must end with
 * budget_release. */
struct budget_charge {
    struct budget *budget; /* A reference, or NULL if the object is not charged to anybody. */
    uint32_t bytes;
    bool anonymous; /* The client has shown no credential. Change it with budget_set_anonymous. */
};

/* Creates the budget of the peer with the 16-byte `address` (see stream_address_bytes). Returns one
 * reference, or NULL if memory runs out. */
struct budget *budget_new(enum budget_kind kind, const unsigned char *address);
/* Drops a reference. Accepts NULL. */
void budget_unref(struct budget *budget);
/* Returns BUDGET_QUEUES_BYTES for the HTTP server's queues of the peer's deferred work. They start
 * zeroed, and are valid as long as the budget. A link's budget has none. */
void *budget_queues(struct budget *budget);

/* Ties an unused `charge` to the peer's `budget`, and takes a reference to it. If `budget` is NULL,
 * the charge is never refused. */
void budget_attach(struct budget_charge *charge, struct budget *budget);
/* Records that the object now holds `bytes`. Returns false, and logs a rate-limited warning, if the
 * charge has grown beyond a limit. The caller must then free the memory, normally by ending the
 * request. The size is recorded in either case. */
bool budget_set(struct budget_charge *charge, size_t bytes);
/* Like budget_set, for memory that the caller cannot give up. Later charges are refused instead. */
void budget_force(struct budget_charge *charge, size_t bytes);
/* Moves the charge into or out of the part for clients without a credential. */
void budget_set_anonymous(struct budget_charge *charge, bool anonymous);
/* Returns true if all peers together have used most of what is available to such charges. */
bool budget_is_scarce(bool anonymous);
/* Returns true if the peer of `charge` may take `bytes` more, from the same part as `charge`. */
bool budget_fits(const struct budget_charge *charge, size_t bytes);
/* Returns true if that peer has used half of what is available to it. */
bool budget_is_crowded(const struct budget_charge *charge);
/* Logs a rate-limited warning about the peer of `charge`, if it has one. */
void budget_warn(const struct budget_charge *charge, enum budget_action action);
/* Returns the bytes and the reference, and zeroes `charge`. Accepts a zeroed charge. */
void budget_release(struct budget_charge *charge);

/* Changes an object's part of the pool, which it remembers in `*counted`, to `bytes`. */
void budget_pool_set(enum budget_pool pool, size_t *counted, size_t bytes);
/* Returns true if the pool's owner must reclaim memory before it takes `bytes` more. It does not
 * apply to BUDGET_RELAYED. */
bool budget_pool_is_full(enum budget_pool pool, size_t bytes);
/* Returns the bytes of all charges and pools, except those of links. */
size_t budget_client_bytes(void);

#endif
