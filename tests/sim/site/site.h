#ifndef TESTS_SIM_SITE_SITE_H
#define TESTS_SIM_SITE_SITE_H

/* The site simulator runs whole servers and client agents, with a model of Patroni, on the
 * simulated operating system of site_os.h. docs/internals/site-simulator.md describes it. Each run
 * has a real process of its own, so its state is global and is never freed. */

#include "kv/util/buffer.h"
#include "tests/sim/site/site_os.h"

#define SCOPE "pg"
#define LEADER_KEY "service/" SCOPE "/leader"

enum { DATABASES = 3, APPLICATIONS = 2, BURST_NAMES = 150 };

enum role { ROLE_UNKNOWN, ROLE_REPLICA, ROLE_PRIMARY };
enum health { HEALTH_UNKNOWN, HEALTH_CRITICAL, HEALTH_PASSING };

struct patroni {
    struct process *process;
    enum role role;       /* the role of its PostgreSQL */
    enum role registered; /* the role that its agent has last accepted */
    uint64_t registered_at;
    enum health reported; /* its last response to the check of the registered role */
    bool asked_to_yield;  /* A switchover has been requested. */
    uint64_t yields_until;
    uint64_t renewed_at;
    char session[40]; /* empty if it has none */
};

/* A host and what runs on it. */
struct node {
    struct host *host;
    bool server;
    struct process *agent; /* NULL until the first start */
    bool wanted;           /* The agent is supposed to run. */
    bool terminated;       /* The running agent has received SIGTERM. */
    uint64_t started_at;
    unsigned generation;     /* Selects the data directory. */
    struct replica *replica; /* non-NULL while a server's replica runs */
    struct patroni *patroni; /* NULL unless this is a database host */
};

struct site {
    /* options */
    uint64_t seed;
    const char *directory;
    const char *only_fault, *only_check; /* NULL selects all */
    bool verbose, survey;
    /* chosen by the seed */
    uint64_t random; /* the generator for the scenario, which the agents cannot influence */
    bool rule;       /* the setting primary_follows_lock */
    bool busy;       /* An application changes the catalog twice a second. */
    bool eager;      /* Patroni registers a new role even if it cannot reach the servers. */
    size_t server_count, node_count;
    struct node nodes[HOSTS_MAX]; /* the servers, then the databases, then the applications */
    struct node *databases, *applications;
    /* state */
    uint64_t paused_until; /* The Patroni cluster is in maintenance mode until then. */
    uint64_t restored_at;  /* when the last restore ended; NEVER while one is in progress */
    bool partitioned, write_failed, finished;
};

extern struct site site;

/* --- site_main.c --- */

/* Adds a line to the trace, which is printed with -v. */
void trace(const char *format, ...) __attribute__((format(printf, 1, 2)));
/* Reports a violation and ends the run, unless this is a survey. */
void fail(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* --- site_node.c --- */

/* Creates the hosts. Starts nothing. */
void nodes_create(void);
/* Returns whether the node's agent is running. */
bool node_runs(const struct node *node);
/* Turns the host on and starts its agent and Patroni, as far as they are not running. */
void node_start(struct node *node);
/* Kills the agent. With `power`, the whole host fails. */
void node_kill(struct node *node, bool power);
/* Sends SIGTERM to the agent. */
void node_terminate(struct node *node);

/* --- site_http.c. These functions block the calling thread. --- */

/* Sends a request to the agent on `host`, or to the local one if that is NULL. Returns the status,
 * or 0 if there was no complete response in time. Replaces `response` with the body, unless it is
 * NULL. */
int http_call(const struct host *host, const char *method, const char *target, struct slice body,
              uint64_t timeout, struct buffer *response);
/* Serves HTTP on `port` forever. `status_for` maps the text of a request to a status. */
void http_serve(uint16_t port, int (*status_for)(void *context, struct slice request),
                void *context);

/* --- site_patroni.c --- */

/* The body of a Patroni process. `context` is its struct node. */
void patroni_main(void *context);

/* --- site_fault.c --- */

/* The body of the process that starts the site, injects the faults and sets site.finished. */
void scenario_main(void *context);
/* Returns whether `name` is a kind of fault. */
bool fault_exists(const char *name);

/* --- site_check.c --- */

/* Starts the checks. */
void check_start(void);
/* Checks the site after a step of `process`, which may be NULL. */
void check_step(const struct process *process);
/* Must be called when a node's agent has been started. */
void check_started(const struct node *node);
/* Returns the leader of a healthy majority, or NULL. */
struct node *check_leader(void);
/* Returns NULL if there is one primary and all agents name it and both replicas. Otherwise returns
 * a static description of what is missing. */
const char *check_unsettled(void);
/* Asks the node's DNS for BURST_NAMES services at once, from "web<first>" on, and requires an
 * address for each. Blocks the calling thread. */
void check_burst(const struct node *node, unsigned first);
/* Prints the longest time for which each check was violated. */
void check_print_survey(void);
/* Returns whether `name` is a check. */
bool check_exists(const char *name);

#endif
