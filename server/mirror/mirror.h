#ifndef SERVER_MIRROR_MIRROR_H
#define SERVER_MIRROR_MIRROR_H

/* The part of the catalog that a client agent's DNS answers from: the services, nodes and addresses
 * that were asked for in the last minutes, each kept up to date by a blocking query to the servers.
 * What a server told stays until another one tells something else: DNS goes on while no server is
 * in reach, and after a restart of the agent.
 *
 * Every answer is one that the leader vouches for (a default read), so no server that has just
 * started, or that was cut off, can empty the mirror. Only a name that nobody told of so far may
 * come from any server while there is no leader, and only if it exists.
 *
 * Pure: who fetches, and what time it is, the owner says. Times are milliseconds of
 * CLOCK_MONOTONIC. No callback comes from DNS threads; mirror_find alone is for those. */

#include <stdbool.h>
#include <stdint.h>

#include "dns/dns.h"
#include "kv/store.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"

enum {
    MIRROR_ENTRIES_MAX = 512, /* the one that was asked for longest ago makes room */
    MIRROR_ABSENT_MAX = 64,   /* of them that do not exist, or that nobody told of yet: anybody may
                                 invent names */
    MIRROR_NAME_BYTES_MAX = 255,
    MIRROR_IDLE_MS = 10 * 60 * 1000, /* what nobody has asked for that long is dropped */
    MIRROR_ADDRESSES_MS = 10 * 1000, /* that names of addresses may be behind */
    MIRROR_FIRST_MS = 1000,          /* that a first question waits for the leader's word */
};

enum mirror_error { MIRROR_EINVAL = -601 /* an answer that is none; beside the store's errors */ };

/* A question for the servers. Borrowed for the call. */
struct mirror_fetch {
    enum dns_mirror_kind kind;
    struct slice name;
    uint64_t index;     /* 0: to be answered at once; else when there is another index */
    bool stale;         /* any server may answer, be there a leader or not */
    uint64_t answer_ms; /* how long to wait for the answer; 0: as usual */
};

struct mirror_options {
    struct store *store;
    void *context;
    /* Asks; later, not from inside the call, mirror_answered with `place`. False: it cannot be
     * asked now. */
    bool (*fetch)(void *context, unsigned place, const struct mirror_fetch *fetch);
    void (*cancel)(void *context, unsigned place);
    /* dns_server_asked_s */
    uint32_t (*asked_s)(void *context, enum dns_mirror_kind kind, struct slice name);
    /* Something has come that was not there before: dns_server_mirrored. */
    void (*on_news)(void *context);
    /* What mirror_confirm asked for is done. */
    void (*on_confirmed)(void *context, bool good);
};

struct mirror;

/* Takes up what the store has from an earlier life. Options are copied, the store is borrowed. On
 * failure it is not a mirror's, or damaged. */
int mirror_new(const struct mirror_options *options, uint64_t now_ms, struct mirror **out,
               struct errmsg *err);
/* Cancels what is being fetched. Accepts NULL. */
void mirror_free(struct mirror *mirror);

/* For dns_mirror: whether the store has all of a subject. From any thread. */
bool mirror_find(struct store_txn *txn, enum dns_mirror_kind kind, struct slice name,
                 struct dns_mirrored *out);
/* Somebody waits for it. */
void mirror_want(struct mirror *mirror, uint64_t now_ms, enum dns_mirror_kind kind,
                 struct slice name);
/* The answer to a fetch. `index` 0: there is none. */
void mirror_answered(struct mirror *mirror, uint64_t now_ms, unsigned place, uint64_t index,
                     struct slice records);
/* Fetches what is due. Returns when it is to be called next; after mirror_want and mirror_answered
 * it is to be called anyway. */
uint64_t mirror_turn(struct mirror *mirror, uint64_t now_ms);

/* Has the leader asked for everything that was asked for in the last seconds; on_confirmed follows,
 * also from inside the call. One at a time. */
void mirror_confirm(struct mirror *mirror, uint64_t now_ms);
/* The servers would answer differently now, at the same index: all is asked for again. */
void mirror_refresh(struct mirror *mirror, uint64_t now_ms);
/* Another number after each change of the store. */
uint64_t mirror_version(const struct mirror *mirror);
/* When the mirror was as the cluster's catalog at last: now, while the servers answer. 0: not since
 * the start. */
uint64_t mirror_fresh_ms(const struct mirror *mirror, uint64_t now_ms);

#endif
