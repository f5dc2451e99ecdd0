#ifndef TESTS_SIM_SITE_SITE_CHECK_H
#define TESTS_SIM_SITE_SITE_CHECK_H

/* What site_check.c and the files site_check_*.c share. site.h declares their public functions. */

#include "tests/sim/site/site.h"

#define TICK (50 * MS)
#define QUERY_INTERVAL (250 * MS)
#define CONVERGENCE (2 * SECOND)

enum {
    /* A healthy follower has heard from the leader within this time, multiplied by the leader's
       raft_multiplier. */
    FOLLOWER_CONTACT_MS = 300,
    /* A newly started agent gets this many rounds of DNS queries, one every millisecond. */
    START_QUERIES = 20,
    /* A DNS answer is represented as a bit mask of the hosts whose addresses it contains. Two extra
     * bits stand for an address outside the simulated hosts and for a failed query. */
    RESPONSE_ELSEWHERE = 1 << HOSTS_MAX,
    RESPONSE_FAILURE = 2 << HOSTS_MAX,
    RESPONSE_TEXT_BYTES = 64,
};

/* What the checks know about one node. Each `*_since` field holds the time at which a condition
 * became true, or 0 while the condition is false. */
struct view {
    int socket;

    unsigned start_queries;
    /* All servers have been healthy and reachable ever since the node's agent started. */
    bool started_in_reach;
    unsigned reachable; /* bit mask of the healthy servers that the node can reach */
    unsigned repaired;  /* the last result of net_repaired_servers_of */
    uint64_t reachable_since, contact_since;
    /* Since when the node's agent has been running without being able to reach the server port of
     * any server. */
    uint64_t cut_off_since;
    /* Since when each server has been running within reach of the node's host. */
    uint64_t server_since[HOSTS_MAX];
    /* Since when the node has known a healthy server. It then has no reason to depend on a server
     * that cannot serve, or on its own store. */
    uint64_t free_since;
    uint64_t stuck_since[NAMES];
    unsigned responses[NAMES];
    uint64_t wrong_since[NAMES];
    uint64_t
        outdated_at[NAMES]; /* when it gave an answer that seemed to be from before its start */
    /* The node's health and role according to the leader's catalog. */
    enum health serf, health;
    enum role role;
    uint64_t role_wrong_since, health_wrong_since, dead_since;
    /* When the member first wrote its member key after the servers had lost all data. It is NEVER
     * until then, and 0 if they have lost none. */
    uint64_t member_key_at;
};

/* What the checks have last seen of the site. */
struct observed {
    struct view views[HOSTS_MAX];
    struct node *leader;
    /* Bit mask of `leader` and its healthy followers, or 0 if they do not form a majority. */
    unsigned healthy;
    unsigned catalog_responses[NAMES];
    uint64_t catalog_changed_at[NAMES]; /* when the leader's DNS answer last changed */
    const struct node *holder;
    uint64_t holder_since;
};

extern struct observed observed;
extern const char *const dns_names[NAMES];

/* Returns what the checks know about `node`. */
struct view *view_of(const struct node *node);
/* Returns how long a violation of `check` may last. */
uint64_t check_allowed(enum check check);

/* --- site_check_contact.c --- */

bool server_works(const struct node *node);
void find_leader(void);
bool is_cut_off(const struct node *node);
void find_contacts(void);

/* --- site_check_catalog.c --- */

unsigned untied_members(void);
void read_catalog(void);
void check_catalog(const struct node *node);

/* --- site_check_dns.c --- */

bool receive_response(int socket, uint16_t *id, unsigned *response);
const char *response_text(unsigned response, char out[RESPONSE_TEXT_BYTES]);
void query_node(const struct node *node);
void check_response(const struct node *node, enum name name);

/* --- site_check_state.c --- */

void check_progress(const struct node *server);

#endif
