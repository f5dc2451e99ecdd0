/* Checks that faults cause no needless failover: reads and renewals stay available, the leader
 * changes only for a reason, and Patroni demotes only when it has to. The conditions of these
 * checks come from the injected faults and never from what the agents believe, so an agent cannot
 * pass by giving up. */

#include <inttypes.h>
#include <string.h>

#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "tests/sim/site/site.h"

/* A leader cannot know about a stall of another disk that began this shortly before its handover.
 */
#define STALL_NOTICE_TIME (500 * MS)

/* A server's Raft state after its latest Raft event. */
struct raft_view {
    const struct process *process;
    uint64_t term;
    bool leads, committed; /* `committed`: It has committed an entry of its own term. */
    bool hands_over;       /* It is transferring its leadership, or was when it lost it. */
    uint64_t started_at;   /* when the process took its first step */
    uint64_t led_at;       /* when it last took a step as the leader */
    uint64_t term_at;      /* when it entered `term` */
};

/* The latest leader that has committed an entry of its own term. */
static struct {
    const struct node *node;
    const struct process *process;
    uint64_t term;
    unsigned voters;
    uint64_t disk_faulty_at;  /* when its disk was last slow or stalled */
    uint64_t replaceable_at;  /* when the other voters last had a majority of fast disks */
    uint64_t electable_since; /* since when a successor has been missing but possible */
    bool changing;            /* It has lost its leadership, or an election has begun. */
    bool forced;              /* A fault other than a slow disk has caused the change. */
    bool helps;               /* A majority had fast disks without it when the change began. */
} incumbent;

/* What the faults permit for one node. */
struct prospect {
    const struct process *process;
    /* Bit mask of the servers with which it can exchange packets. A server enters this set once all
     * traffic has passed for CONTACT_TIME_MAX, and stays in it while the server port is open. */
    unsigned links;
    uint64_t open_since[HOSTS_MAX];
    uint64_t available_since; /* since when its reads and renewals have had to succeed, or 0 */
    bool troubled;            /* The faults give its requests a reason to fail. */
    uint64_t trouble;         /* the total time for which `troubled` has been set */
};

static struct raft_view rafts[HOSTS_MAX];
static struct prospect prospects[HOSTS_MAX];
static uint64_t updated_at;
static uint64_t commit_time = NEVER;
static unsigned handovers;

static struct prospect *prospect_of(const struct node *node)
{
    return &prospects[node->host->index];
}

/* Returns whether the node's agent runs and has opened its data. A server that cannot store
 * anything for lack of space counts as failed. */
static bool node_takes_part(const struct node *node)
{
    const bool started = node_responds(node) && (!node->server || node->consensus != NULL);

    return started && node->wanted && !node->terminated && !node->host->disk_full &&
           !node->host->commits_fail;
}

static void update_links(const struct node *node)
{
    struct prospect *prospect = prospect_of(node);
    const bool runs = node_takes_part(node) && node->agent == prospect->process;

    for (const struct node *server = site.nodes; server < site.clients; server++) {
        const bool open = runs && node_takes_part(server) &&
                          server->agent == prospect_of(server)->process &&
                          net_passes(node->host, server->host, TRAFFIC_SERVER);

        if (check_lasting(open && net_passes(node->host, server->host, TRAFFIC_ALL),
                          &prospect->open_since[server->host->index]) > CONTACT_TIME_MAX) {
            prospect->links |= node_bit(server);
        } else if (!open) {
            prospect->links &= ~node_bit(server);
        }
    }
}

/* Returns the servers whose disks complete a write within `limit`. */
static unsigned disks_within(uint64_t limit)
{
    unsigned set = 0;

    for (const struct node *server = site.nodes; server < site.clients; server++) {
        set |= disk_delay(server->host) <= limit ? node_bit(server) : 0;
    }
    return set;
}

static bool is_majority(unsigned set)
{
    return 2 * __builtin_popcount(set & incumbent.voters) > __builtin_popcount(incumbent.voters);
}

/* Returns whether `set` contains a majority whose members can all exchange packets. */
static bool has_linked_majority(unsigned set)
{
    unsigned common = set;

    for (const struct node *server = site.nodes; server < site.clients; server++) {
        const unsigned links = prospect_of(server)->links;

        common &=
            (set & node_bit(server)) != 0 && is_majority(links & set) ? links : ~node_bit(server);
    }
    return is_majority(common);
}

/* --- the leader --- */

static void find_incumbent(void)
{
    for (const struct node *server = site.nodes; server < site.clients; server++) {
        const struct raft_view *raft = &rafts[server->host->index];
        /* Rebuilt servers count their terms from the beginning. */
        const bool newer = raft->term > incumbent.term || (site.rewound && incumbent.changing);

        if (!node_runs(server) || raft->process != server->agent || !raft->committed || !newer ||
            (raft->process == incumbent.process && raft->term == incumbent.term)) {
            continue;
        }
        /* A handover has failed if the successor has started since, or if it was elected only
         * after a timeout. */
        const struct raft_view *former =
            incumbent.node == NULL ? NULL : &rafts[incumbent.node->host->index];
        const bool planned = former != NULL && raft->term == incumbent.term + 1 &&
                             former->hands_over && raft->started_at <= former->led_at &&
                             raft->term_at <= former->led_at + SECOND;

        trace("%s has committed in term %" PRIu64 " after %s", server->host->name, raft->term,
              planned ? "a handover" : "an election");
        memset(&incumbent, 0, sizeof(incumbent));
        incumbent.node = server;
        incumbent.process = server->agent;
        incumbent.term = raft->term;
        if (!planned) {
            sessions_restart_timers();
        }
    }
}

/* Returns whether the incumbent has lost its leadership, or a server that it reaches has begun a
 * later term. */
static bool incumbent_is_challenged(void)
{
    const struct raft_view *own = &rafts[incumbent.node->host->index];
    bool challenged = incumbent.process->dead || !own->leads || own->term != incumbent.term;

    for (size_t i = 0; i < site.server_count; i++) {
        challenged |=
            (prospect_of(incumbent.node)->links >> i & 1) != 0 && rafts[i].term > incumbent.term;
    }
    return challenged;
}

/* Returns how much longer two election timeouts can be than with the default raft_multiplier. */
static uint64_t extra_election_time(void)
{
    uint64_t multiplier = 1;

    for (const struct node *server = site.nodes; server < site.clients; server++) {
        multiplier = server->multiplier > multiplier ? server->multiplier : multiplier;
    }
    return (multiplier - 1) * 2 * 2 * SECOND;
}

static void update_incumbent(void)
{
    const struct node *node = incumbent.node;
    const unsigned links = prospect_of(node)->links;
    const bool deposed = (links & node_bit(node)) == 0 || !is_majority(links) || site.rewound;

    if (disk_delay(node->host) > 0) {
        incumbent.disk_faulty_at = now;
    }
    if (!incumbent.changing && has_linked_majority(disks_within(0) & ~node_bit(node))) {
        incumbent.replaceable_at = now;
    }
    incumbent.forced = deposed || (incumbent.changing && incumbent.forced);
    if (!incumbent.changing && incumbent_is_challenged()) {
        trace("the leadership of %s is ending", node->host->name);
        incumbent.changing = true;
        incumbent.helps = now - incumbent.replaceable_at <= STALL_NOTICE_TIME;
        if (!deposed && links == (1U << site.server_count) - 1 &&
            !rafts[node->host->index].hands_over &&
            now - incumbent.disk_faulty_at > CONTACT_TIME_MAX && check_exceeds(CHECK_LEADER, 1)) {
            fail("leader: %s has lost its leadership without a fault", node->host->name);
        }
    }
    const bool electable = incumbent.changing && has_linked_majority(disks_within(SYNC_TIME_MAX));

    const uint64_t lasting = check_lasting(electable, &incumbent.electable_since);
    const uint64_t timers = extra_election_time();

    if (check_exceeds(CHECK_ELECTION, lasting > timers ? lasting - timers : 0)) {
        fail("election: there is no leader, although a majority can store its votes");
    }
}

/* --- what the faults permit --- */

static void update_prospect(const struct node *node)
{
    struct prospect *prospect = prospect_of(node);
    /* One voter that is in contact with the leader is enough. */
    const bool reaches =
        !incumbent.forced &&
        (prospect->links & prospect_of(incumbent.node)->links & incumbent.voters) != 0;
    const bool suspended = node->patroni != NULL && node->patroni->process != NULL &&
                           now < node->patroni->process->stopped_until;

    (void)check_lasting(reaches && !incumbent.changing, &prospect->available_since);
    /* A change of leader that the servers chose is an excuse only if further disks have failed. */
    prospect->troubled =
        !reaches || suspended ||
        (incumbent.changing && incumbent.helps && !has_linked_majority(disks_within(0)));
}

static uint64_t find_commit_time(void)
{
    const unsigned links = prospect_of(incumbent.node)->links;
    uint64_t shortest = NEVER;

    for (const struct node *server = site.nodes; server < site.clients; server++) {
        const uint64_t delay = disk_delay(server->host);

        if (!incumbent.forced && delay < shortest && is_majority(links & disks_within(delay))) {
            shortest = delay;
        }
    }
    return shortest;
}

void promise_update(void)
{
    for (size_t i = 0; i < site.node_count; i++) {
        prospects[i].trouble += prospects[i].troubled ? now - updated_at : 0;
        update_links(&site.nodes[i]);
    }
    updated_at = now;
    find_incumbent();
    if (incumbent.node != NULL) {
        if (!incumbent.changing && node_runs(incumbent.node) && incumbent.node->consensus != NULL) {
            incumbent.voters = node_voters(incumbent.node);
        }
        update_incumbent();
        commit_time = find_commit_time();
    }
    for (size_t i = 0; i < site.node_count; i++) {
        prospects[i].process = site.nodes[i].agent;
        if (incumbent.node != NULL) {
            update_prospect(&site.nodes[i]);
        }
    }
}

static void promise_on_event(void *context)
{
    (void)context;
    promise_update();
}

WRAP(int, raft_step,
     (struct raft * raft, const struct raft_event *event, struct raft_update *update))
{
    struct raft_view *view = &rafts[process_current()->host->index];
    const struct raft_view before = *view;
    const int rc = REAL(raft_step)(raft, event, update);

    if (view->process != process_current()) {
        view->started_at = now;
    }
    view->process = process_current();
    view->term = raft_term_now(raft);
    view->term_at = view->term != before.term ? now : view->term_at;
    view->leads = raft_role(raft) == RAFT_LEADER;
    view->committed = view->leads && raft_term_at(raft, raft_commit_index(raft)) == view->term;
    if (view->leads) {
        view->hands_over = raft_transfer_target(raft) != 0;
        view->led_at = now;
    }
    handovers += view->hands_over && !before.hands_over;
    if (!site.probes) {
        return rc;
    }
    for (size_t i = 0; event->type == RAFT_EVENT_PROPOSE && rc == RAFT_OK && i < event->entry_count;
         i++) {
        sessions_proposed(slice_from(event->entries[i].data, event->entries[i].size), view->term);
    }
    if (view->term != before.term || view->leads != before.leads ||
        view->committed != before.committed) {
        kernel_at(now, promise_on_event, NULL);
    }
    return rc;
}

uint64_t promise_commit_time(void)
{
    return commit_time;
}

uint64_t promise_term(void)
{
    return incumbent.term;
}

unsigned promise_handovers(void)
{
    return handovers;
}

uint64_t promise_trouble(const struct node *node)
{
    return prospect_of(node)->trouble;
}

void promise_request_failed(const struct node *node, const char *what, uint64_t began_at,
                            int status)
{
    promise_update();
    const uint64_t since = prospect_of(node)->available_since;

    trace("a %s through %s fails with status %d", what, node->host->name, status);
    if (since != 0 && since <= began_at && check_exceeds(CHECK_AVAILABLE, 1)) {
        fail("available: a %s through %s has failed with status %d after %" PRIu64
             " ms, although %s leads a majority",
             what, node->host->name, status, (now - began_at) / MS, incumbent.node->host->name);
    }
}

void promise_demoted(const struct node *node, const char *cause)
{
    if (!site.probes || site.sessions_safe_since > node->patroni->cycle_at) {
        return;
    }
    promise_update();
    const uint64_t trouble = promise_trouble(node) - node->patroni->cycle_trouble;

    /* Patroni gives up after its retry_timeout. Trouble that lasts less than one try leaves enough
     * of that time for a try that must succeed. */
    if (trouble < site.patroni.retry_timeout / PATRONI_TRIES && check_exceeds(CHECK_DEMOTION, 1)) {
        fail("demotion: %s has demoted because %s, although the faults explain only %" PRIu64
             " ms without service",
             node->host->name, cause, trouble / MS);
    }
}
