#ifndef TESTS_SIM_SITE_SITE_H
#define TESTS_SIM_SITE_SITE_H

/* The site simulator runs whole servers and client agents, with a model of Patroni, on the
 * simulated operating system of site_os.h. docs/internals/testing.md describes it. Each run
 * has a real process of its own, so its state is global and is never freed. */

#include "kv/store.h"
#include "kv/util/buffer.h"
#include "tests/sim/site/site_os.h"

#define SCOPE "pg"
#define LEADER_KEY "service/" SCOPE "/leader"
/* A client agent that has been able to reach healthy servers for this long is treated as being in
 * contact with them, whatever the state of its connections. The time is long enough for TCP's
 * timeouts and the agent's own to expire. */
#define CONTACT_TIME_MAX (12 * SECOND)

#define SYNC_TIME_MAX (5 * SECOND) /* the slowest sync with which elections must succeed */

/* The secrets of the ACL tokens. The scenario and the probes use the first. */
#define TOKEN_MANAGEMENT "5173a000-0000-4000-8000-0000000000a1"
#define TOKEN_AGENT "5173a000-0000-4000-8000-0000000000a2"
#define TOKEN_DNS "5173a000-0000-4000-8000-0000000000a3"
#define TOKEN_PATRONI "5173a000-0000-4000-8000-0000000000a4"

enum {
    DATABASES = 3,
    APPLICATIONS = 2,
    BURST_NAMES = 150,
    PATRONI_TRIES = 3, /* Patroni gives each request this fraction of its retry_timeout. */
};

enum role { ROLE_UNKNOWN, ROLE_REPLICA, ROLE_PRIMARY };
enum health { HEALTH_UNKNOWN, HEALTH_CRITICAL, HEALTH_PASSING };
enum name { NAME_MASTER, NAME_REPLICA, NAMES };

/* Which database a host runs: the member's own, one of another scope, or a copy of its own that has
 * the same scope and member name. */
enum identity { IDENTITY_OWN, IDENTITY_STAGING, IDENTITY_COPY };

/* How the databases' services get into the catalog. */
enum setup {
    SETUP_AGENTS,   /* Patroni registers with the agent on its host. */
    SETUP_BALANCER, /* Patroni sends all requests through a load balancer to the servers. */
    SETUP_FILES,    /* The agents' configuration defines the services and declares their ties. */
    SETUPS
};

struct patroni {
    struct process *process;
    enum role role;       /* the role of its PostgreSQL */
    enum role registered; /* the role that it last registered successfully with its agent */
    uint64_t registered_at;
    unsigned timeline;   /* that of its last promotion, or 0 */
    enum role published; /* the role that it last wrote to its member key */
    /* With SETUP_BALANCER: the server of its current connection, and of its last registration. */
    const struct host *route, *registrar;
    /* Its latest response to the agent's health check for the registered role. */
    enum health reported;
    /* It has sent a delete for the leader key, which a slow disk can apply much later. */
    bool gave_up_lock;
    long long read_index;      /* the ModifyIndex of the key that it read last */
    long long read_writer;     /* the number of the host that wrote that key */
    bool switchover_requested; /* A switchover has been requested. */
    bool keeps_database;       /* PostgreSQL is still running when the next process starts. */
    bool registration_lost;    /* Its agent has been recreated since it registered. */
    unsigned requests;         /* Counts the requests of agents in doubt. */
    uint64_t yields_until;
    /* When its last successful cycle began, and the result of promise_trouble at that time. */
    uint64_t cycle_at, cycle_trouble;
    uint64_t
        session_at;   /* when it sent the last successful request to create or renew its session */
    char session[40]; /* the id of its Consul session; empty if it has none */
};

/* A host and what runs on it. */
struct node {
    struct host *host;
    bool server;
    struct process *agent; /* NULL until the first start */
    /* The scenario has started the agent and has not stopped it, so it should be running. */
    bool wanted;
    bool terminated; /* The running agent has received SIGTERM. */
    uint64_t started_at;
    /* These two select the agent's data directory, which a renamed host keeps. Incrementing the
     * generation gives the agent an empty one at its next start. */
    char first_name[sizeof(hosts->name)];
    unsigned generation;
    unsigned multiplier;         /* the raft_multiplier of a server */
    struct consensus *consensus; /* non-NULL while a server's consensus module runs */
    struct patroni *patroni;     /* NULL unless this is a database host */
    enum identity identity;
};

struct site {
    /* Command-line options. */
    uint64_t seed;
    const char *directory;
    const char *only_fault;  /* Restricts the run to the fault of this name. NULL selects all. */
    unsigned skipped_checks; /* bit mask of the checks that report nothing */
    bool probes;             /* The probes and the checks of site_promise.c run. */
    bool random_settings;    /* The servers do not use the default settings. */
    bool acl;                /* ACLs are enabled, and deny by default. */
    bool replicating;        /* Patroni reports WAL positions (site_readers.c). */
    bool changes;            /* The run has the changes of site_change.c. */
    bool fleet;              /* The run has the changes and the checks of site_fleet.c. */
    size_t size;             /* If not 0, the intended number of servers (site_size.c). */
    size_t min_quorum;       /* the servers' setting of that name */
    enum setup setup;
    bool verbose, summary;
    /* Parameters that the seed determines. */
    /* State of the scenario's random generator. It is separate from the simulated kernel's, so that
     * the agents cannot influence the choice of faults. */
    uint64_t random;
    bool rule;      /* The configuration setting primary_follows_lock is on. */
    bool busy;      /* An application changes the catalog twice a second. */
    bool eager;     /* Patroni registers a new role even if it cannot reach the servers. */
    bool starved;   /* The servers have Consul's raft_multiplier of 5, and may lack CPU time. */
    bool snapshots; /* The servers take snapshots often, and keep no entries that one contains. */
    bool unlimited; /* limits.state_max_size is larger than the servers' volumes. */
    uint64_t session_check_grace;
    uint64_t disk_bytes; /* If not 0, the servers have small volumes of this size. */
    struct {
        uint64_t ttl, loop_wait, retry_timeout;
    } patroni; /* the settings of Patroni */
    size_t server_count, node_count;
    struct node nodes[ALL_HOSTS]; /* the servers, then the databases, then the applications */
    bool combined;                /* The last three servers are the database hosts. */
    struct node *clients;         /* the first node that is not a server */
    struct node *databases, *applications;
    /* State that changes during the run. */
    bool failsafe;           /* A primary that cannot use the servers keeps running. */
    bool timed;              /* Patroni's responses say when it has last reached the servers. */
    bool retries_write;      /* The primary has a write to do in each cycle, which it repeats. */
    bool unqueried;          /* The REST API of the lock's holder cannot query PostgreSQL. */
    uint64_t recovers_until; /* The lock's holder runs a standby until then, as after a crash. */
    uint64_t paused_until;   /* The Patroni cluster is in maintenance mode until then. */
    /* When the last snapshot restore ended, or NEVER while one is in progress. */
    uint64_t restored_at;
    /* Since when nothing but its TTL can have ended a session. NEVER from a restore, a rebuild or
     * an agent's graceful leave until the site has settled. */
    uint64_t sessions_safe_since;
    bool rewound; /* A restore or a rebuild has begun, and the site has not settled since. */
    bool partitioned, write_failed, finished;
};

extern struct site site;

/* --- site_main.c --- */

/* Adds a line to the trace, which is printed with -v. */
void trace(const char *format, ...) __attribute__((format(printf, 1, 2)));
/* Reports a violated check and ends the run. With --summary, the run continues instead. */
void fail(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* --- site_node.c --- */

/* Creates the hosts. Starts nothing. */
void nodes_create(void);
/* Returns whether the node's agent is running. */
bool node_runs(const struct node *node);
/* Returns whether the node's agent is running and is not suspended. */
bool node_responds(const struct node *node);
/* Returns the node's bit in a set of nodes. */
unsigned node_bit(const struct node *node);
/* The body of an agent's process. `context` is its node. */
void node_agent_main(void *context);
/* Returns the set of the voters in the Raft configuration of a running server. */
unsigned node_voters(const struct node *server);
/* Turns the host on, and starts its agent and its Patroni unless they are already running. */
void node_start(struct node *node);
/* Like node_start, but does not start Patroni. */
void node_start_agent(struct node *node);
/* Runs an agent in the calling process until it exits. `argument` is its command line. */
void node_run_agent(char *argument);
/* Kills the node's agent. If `power` is set, the whole host loses power. */
void node_kill(struct node *node, bool power);
/* Sends SIGTERM to the agent. */
void node_terminate(struct node *node);

/* --- site_http.c. These functions block the calling thread. --- */

/* Sends an HTTP request to the agent on `host`, or to the caller's local agent if `host` is NULL.
 * Returns the HTTP status, or 0 if no complete response arrived within `timeout`. If `response` is
 * not NULL, its contents are replaced with the response body. */
int http_call(const struct host *host, const char *method, const char *target, struct slice body,
              uint64_t timeout, struct buffer *response);
/* Serves HTTP on `port` forever. `status_for` maps the text of a request to a status. */
void http_serve(uint16_t port,
                int (*status_for)(void *context, struct slice request, struct buffer *body),
                void *context);

/* --- site_patroni.c --- */

/* The body of a Patroni process. `context` is its struct node. */
void patroni_main(void *context);
/* Appends the body with which the REST API on the node responds to a check. */
void patroni_describe(const struct node *node, struct buffer *body);

/* --- site_readers.c. These functions are used only with site.replicating. --- */

/* Writes the further JSON members of the node's member key, each after a comma. */
void readers_describe(const struct node *node, char *out, size_t out_bytes);
/* Writes the value of the key "status". */
void readers_status(char *out, size_t out_bytes);
/* Stalls one replica, disturbs the site, and then stalls the other replica too. */
void fault_readers(void);

/* --- site_scenario.c --- */

#define OPERATOR_TIMEOUT (10 * SECOND)

/* The body of the process that starts the site, injects the faults and sets site.finished. */
void scenario_main(void *context);
/* Sends a request to the leader, and repeats it until it succeeds. Reports a violation if it keeps
 * failing. `response` may be NULL. */
void operate(const char *method, const char *target, struct slice body, struct buffer *response);
/* Gives the agents, DNS and Patroni tokens with only the permissions that they need. */
void create_tokens(void);

/* --- site_fault.c --- */

/* Injects one fault, often with a second one that overlaps it. Returns when they have ended. */
void fault_episode(void);
/* Returns whether `name` is a kind of fault. */
bool fault_exists(const char *name);
/* Sets the parameters of the run that site.only_fault needs. */
void fault_prepare(void);

/* --- site_neighbor.c. These faults start a second cluster on the last two hosts. --- */

/* Moves an application host to the second cluster and back. */
void fault_move(void);
/* Gives a server's address to the second cluster's server, and then stops all other servers. */
void fault_reuse(void);

/* --- site_forge.c --- */

/* Lets the last application host forge gossip about all other hosts. */
void fault_forge(void);

/* --- site_check.c and site_check_*.c --- */

enum check {
    CHECK_GUARANTEE,
    CHECK_HOLDER,
    CHECK_TIES,
    CHECK_DNS,
    CHECK_START,
    CHECK_CATALOG,
    CHECK_RETURN,
    CHECK_DEAD,
    CHECK_WRITES,
    CHECK_MOVE,
    CHECK_BURST,
    CHECK_EXIT,
    CHECK_SESSION,
    CHECK_LEADER,
    CHECK_READ,
    CHECK_STATE,
    CHECK_AVAILABLE,
    CHECK_TIMELY,
    CHECK_RENEWAL,
    CHECK_DEMOTION,
    CHECK_ELECTION,
    CHECK_VOTER,
    CHECK_SPACE,
    CHECK_CLUSTER,
    CHECK_NEEDLESS,
    CHECK_READERS,
    CHECK_ISOLATION,
    CHECK_CORRECTED,
    CHECK_ASKED,
    CHECK_IDENTITY,
    CHECKS
};

/* Tracks in `*since` when `condition` became true. Returns for how long it has been true, plus 1 so
 * that the result is never 0. Returns 0 if it is false. */
uint64_t check_lasting(bool condition, uint64_t *since);
/* Records that `check` has been violated for `duration`. Returns true if the caller must report
 * this: the violation has lasted longer than allowed, and the check is enabled and has not been
 * reported before. */
bool check_exceeds(enum check check, uint64_t duration);
/* Returns true during a snapshot restore and shortly afterwards. The catalog may then show outdated
 * records from the snapshot, until the agents notice the restore and correct them. */
bool check_restoring(void);
/* Starts the checks. */
void check_start(void);
/* Checks the site after a step of `process`, which may be NULL. */
void check_step(const struct process *process);
/* Must be called when a node's agent has been started. */
void check_started(const struct node *node);
/* Returns the Raft leader if it and its healthy followers form a majority of the servers. Otherwise
 * returns NULL. */
struct node *check_leader(void);
/* Begins a read of the server's store. Returns false, and leaves nothing to end, if the commit
 * before the read has failed. */
bool check_read_begin(const struct node *server, struct store_txn *txn);
/* Ends that read, and fails the run if the transaction has had an error. */
void check_read_end(const struct node *server, struct store_txn *txn);
/* Returns NULL if the site has recovered: all servers and nodes are healthy, there is a primary,
 * and DNS on every node returns that primary and both replicas. Otherwise returns a static
 * description of what is missing. */
const char *check_unsettled(void);
/* Returns the set of the nodes in the node's last answer for the primary's name. */
unsigned check_primaries_named(const struct node *node);
/* Looks up the primary's name through `agent`, and returns the set in its answer. Blocks briefly.
 */
unsigned check_look_up_primary(const struct process *agent);
/* Like check_primaries_named, for the replicas' name. */
unsigned check_replicas_named(const struct node *node);
/* Records that the servers were rebuilt without a backup, and have therefore lost all ties. */
void check_data_lost(void);
/* Reports a violation unless the leader names the member `node`, whose server has been removed. */
void check_named(const struct node *node);
/* Sends BURST_NAMES DNS queries to the node at once, for consecutively numbered services starting
 * at "web<first>". Reports a violation unless each query returns an address. Blocks the calling
 * thread. */
void check_burst(const struct node *node, unsigned first);
/* Records the outcome of a write through the first application's agent. */
void check_write(uint64_t began_at, bool failed);
/* Reports a violation if the session of the node's Patroni, which has turned out to be gone, should
 * still have had time. */
void check_session_ended(const struct node *node, uint64_t ttl);
/* Reports a violation unless `server` is still the leader in `term`. */
void check_leader_kept(const struct node *server, uint64_t term);
/* Reads `key` through the agent of `node`. A write of that key must have been acknowledged. Reports
 * a violation if the key is missing. Blocks the calling thread. */
void check_read(const struct node *node, const char *key);
/* Reports a violation if two servers have applied the same entries but have different states. */
void check_states(void);
/* Prints the longest time for which each check was violated. */
void check_print_summary(void);
/* Adds the checks in the comma-separated `list` to the bit mask `*set`. Returns false if a name is
 * unknown. */
bool check_parse(const char *list, unsigned *set);

/* --- site_doubt.c --- */

/* Returns whether the node's agent corrects the primary's name because of Patroni's responses. */
bool doubt_corrects(const struct node *node);
/* Appends the member's response to GET /leader, and returns its status. */
int doubt_respond(const struct node *node, struct buffer *body);
/* Reports a violation if a correction disagrees with the roles that the members have had lately. */
void doubt_check(void);
/* Returns true if the node is in contact with a healthy majority (site_check_contact.c). */
bool check_in_contact(const struct node *node);

/* --- site_change.c --- */

/* What a node can see: nothing while it is out of contact, and otherwise the state of the lock. */
enum sight { SIGHT_NOTHING, SIGHT_FREE_LOCK, SIGHT_HOLDER };

/* Records that the member's key exists now. */
void change_saw_member_key(const struct node *member);
/* Reports a violation if the set of hosts `named`, which is the node's answer for a name, includes
 * another database. Must be called regularly, and whenever the answer changes. */
void change_check(const struct node *node, enum name name, unsigned named, enum sight sight);

/* --- site_fleet.c --- */

/* Compares the machines with the catalog and the sessions in `txn`, which reads the store of
 * `leader`. Must be called regularly, and after every commit. */
void fleet_check(struct store_txn *txn, const struct node *leader);

/* --- site_promise.c. These checks run only with site.probes. --- */

/* Evaluates the faults and the leadership. Must be called regularly. */
void promise_update(void);
/* Returns how long the disks of the fastest majority take for a sync, or NEVER if the faults
 * prevent commits. */
uint64_t promise_commit_time(void);
/* Returns the latest term in which a leader has committed an entry. */
uint64_t promise_term(void);
/* Returns how many transfers of leadership have begun. */
unsigned promise_handovers(void);
/* Returns the total time for which the faults have given requests through `node` a reason to fail.
 */
uint64_t promise_trouble(const struct node *node);
/* Reports a violation unless the faults explain the failure of a read or a renewal. */
void promise_request_failed(const struct node *node, const char *what, uint64_t began_at,
                            int status);
/* Reports a violation unless the faults explain why the node's Patroni has demoted its primary. */
void promise_demoted(const struct node *node, const char *cause);

/* --- site_probe.c --- */

/* Starts the threads of the probes in the running process. */
void probes_start(void);
/* Reports a violation if a probe's session has ended early in the store of `server`. */
void sessions_read(const struct node *server);
/* Reports a violation if a probe's session should have ended. Must be called regularly. */
void sessions_update(void);
/* Records an unplanned change of leader, which may restart all session timers. */
void sessions_restart_timers(void);
/* Records that the leader of `term` has appended `entry` to its log. */
void sessions_proposed(struct slice entry, uint64_t term);

#endif
