#ifndef SERVER_DIAGNOSTICS_DOCTOR_DOCTOR_INTERNAL_H
#define SERVER_DIAGNOSTICS_DOCTOR_DOCTOR_INTERNAL_H

/* One round of a run, and the checks that fill it. doctor.c runs them in the order of this file.
 * A function that ends in _step does a few milliseconds of work, and returns true when its part of
 * the round is complete. */

#include "server/diagnostics/doctor/doctor.h"
#include "server/diagnostics/patroni/patroni_scan.h"
#include "server/gossip/membership.h"

struct doctor_host {
    char name[GOSSIP_NAME_BYTES_MAX + 1];
    bool server;
    /* A random number that only this host is told. Its first two bytes are the host's position. It
     * authorizes the host's requests, because the host's tokens may be the problem. */
    struct uuid ticket;
    bool done;              /* It has reported, or the server has given up on it. */
    unsigned checked_uses;  /* one bit for each token that has been checked */
    uint64_t call_ms;       /* when to send the datagram again */
    unsigned call_count;    /* how often the datagram has been sent */
    unsigned late_count;    /* how often a stall of this server has delayed it */
    uint64_t asked_wall_ms; /* the wall clock when the host was first asked */
    char version[32];
    char keyring[40];  /* a digest of the gossip keys */
    json_t *token_ids; /* the accessor IDs of the valid tokens that it has presented, or NULL */
    json_t *settings;  /* NULL unless a server has reported them */
    json_t *files;     /* the digests of its generated files; NULL until it has reported */
};

struct doctor_round {
    const struct doctor_options *options;
    struct doctor_findings findings;
    bool current; /* This server's store is up to date, so conclusions may be drawn from it. */

    /* doctor_patroni.c */
    struct patroni_scan scan;
    bool scanned;
    struct buffer clusters; /* a queue of strings, each the JSON of a cluster from the scan */
    size_t clusters_at;     /* the offset of the next one */
    size_t cluster_count;
    size_t notes[DOCTOR_KINDS]; /* how many findings cluster_note has added of each kind */
    json_t *switching; /* has the leader keys and the nodes of the clusters in a switchover */
    /* Maps the DNS name of each healthy primary to its Node, Service and Answer. */
    json_t *names;
    void *next_name; /* the iterator of `names` at the first one without an answer */

    /* doctor_rest_api.c */
    TAILQ_HEAD(, doctor_rest_api) apis; /* those that have not responded yet */
    size_t api_count;                   /* how many have been added */
    struct tls_context *api_tls;        /* NULL until one needs it */

    struct doctor_aliases aliases;

    /* doctor_checks.c */
    struct buffer next_check; /* the key at which the scan of the health checks continues */

    /* doctor_hosts.c */
    struct doctor_host *hosts;
    size_t host_count;
    size_t called_count; /* The hosts before this position have been asked for a report. */
    size_t report_count;
    json_t *tokens; /* maps each host that has presented all its tokens to their accessor IDs */
};

/* Adds the findings that follow from this server's knowledge of the servers and members. */
void doctor_check_servers(const struct doctor_options *options, struct store_txn *txn,
                          struct doctor_findings *findings);
/* Adds the servers whose certificates are invalid. A run gets these from the hosts' reports. */
void doctor_check_certificates(const struct doctor_options *options,
                               struct doctor_findings *findings);

/* Returns the last path segment of the first URL in a check's output, or an empty slice. */
struct slice doctor_path_in(struct slice output);

/* Checks the Patroni clusters, and collects round->names. */
bool doctor_patroni_step(struct doctor_round *round);
/* Resolves round->names from this server's store, without ACLs. */
bool doctor_names_step(struct doctor_round *round);
/* Reports the critical health checks that do not merely reflect a Patroni member's role. */
bool doctor_checks_step(struct doctor_round *round);

struct patroni_config;
struct doctor_member {
    struct slice name, value; /* `value` is that of its member key. */
};
/* Reports a pg_hba that a member ignores, or that locks out Patroni or replication. Borrows the
 * arguments, and accepts any bytes. */
void doctor_check_pg_hba(struct doctor_findings *findings, struct doctor_subject cluster,
                         const struct patroni_config *config, const struct doctor_member *members,
                         size_t count);

/* Plans a request to the REST API of a member of `cluster`, unless its `node` is not alive. Only
 * the scheme and the port of `api_url` count. Borrows the arguments. */
void doctor_rest_api_add(struct doctor_round *round, struct doctor_subject cluster,
                         struct slice node, struct slice api_url);
/* Sends the next of those requests, and reports the APIs that demand no password. */
bool doctor_rest_api_step(struct doctor_round *round);
void doctor_rest_api_deinit(struct doctor_round *round);

/* Chooses the hosts to ask. If `only` is not NULL, they are the names of that object's members. */
void doctor_hosts_begin(struct doctor_round *round, const json_t *only);
/* Asks the next hosts for a report, and gives up on those that take too long. */
bool doctor_hosts_step(struct doctor_round *round);
/* Compares the versions, keyrings and settings in the reports. */
void doctor_hosts_compare(struct doctor_round *round);
/* These two implement doctor_check_token and doctor_take_report. */
bool doctor_hosts_check_token(struct doctor_round *round, const struct uuid *ticket,
                              enum acl_use use, const struct caller *caller, struct buffer *out);
bool doctor_hosts_take_report(struct doctor_round *round, const struct uuid *ticket,
                              struct slice report);
void doctor_hosts_deinit(struct doctor_round *round);

/* Compares the shared generated files of the hosts that have the keyring of `usual`, if any. */
void doctor_files_compare(struct doctor_round *round, const struct doctor_host *usual);
/* Returns a JSON object with the `files` of each host that has reported, or NULL. The caller frees
 * the text. */
char *doctor_files_dump(const struct doctor_round *round);

/* Records that a part of the round was skipped because of the store error `rc`. */
void doctor_store_failed(struct doctor_round *round, int rc);
/* Begins a read transaction on this server's store. End it with doctor_read_end. */
void doctor_read_begin(const struct doctor_round *round, struct store_txn *txn);
/* Ends the transaction. If it has failed, calls doctor_store_failed and returns false. */
bool doctor_read_end(struct doctor_round *round, struct store_txn *txn);

#endif
