#ifndef SERVER_CLI_CLI_SITE_H
#define SERVER_CLI_CLI_SITE_H

/* What the two halves of the `site` commands share. cli_site.c reads the options and writes the
 * files, and cli_site_text.c produces their contents. Each function here appends to `out`, borrows
 * its other arguments, and sets out->failed if memory runs out. */

#include <netinet/in.h>

#include "kv/util/buffer.h"
#include "server/cli/core/cli_call.h"
#include "server/state/tables/site_token.h"

enum {
    SITE_NAME_BYTES_MAX = 63, /* maximum length of the name of a host, scope or service */
    SITE_HOSTS_MAX = 1000,    /* maximum number of hosts in one command */
};

/* A host can have several roles. */
struct site_host {
    char name[SITE_NAME_BYTES_MAX + 1];
    char address[INET6_ADDRSTRLEN]; /* empty if the agent chooses its address */
    bool server;
    bool alone; /* The site was created with this host as its only server. */
    bool database, application, replace; /* which options of this command name the host */
    bool moved;                          /* Its old directory has been moved to "replaced". */
    struct buffer scopes, services;      /* packed strings */
};

/* The choices that are made once for a site. */
struct site_settings {
    const char *datacenter, *config_dir, *data_dir;
    const char *management, *site_key;
    struct slice gossip_key; /* binary */
    const struct site_host *hosts;
    size_t host_count, server_count;
};

/* Appends site.hcl, the settings of all hosts. */
void site_put_common(struct buffer *out, const struct site_settings *settings);
/* Appends server.hcl, the settings of all servers. */
void site_put_server(struct buffer *out, const struct site_settings *settings);
/* Returns true if `common`, the text of site.hcl, has `address` in the form used in retry_join. */
bool site_lists_address(struct slice common, const char *address);
/* Appends host.hcl, the settings of one host. `common` is the text of site.hcl. */
void site_put_host(struct buffer *out, const struct site_host *host, const struct site_token *token,
                   struct slice common);
/* Appends the settings of one Patroni instance, in YAML. */
void site_put_patroni(struct buffer *out, const struct site_host *host, const char *namespace,
                      struct slice scope, const struct site_token *token);
/* Appends the configuration of a PgBouncer that connects to the primary of `scope`. */
void site_put_pgbouncer(struct buffer *out, struct slice scope);
/* Appends the configuration of a dnsmasq that forwards the domain to the local agent. */
void site_put_dnsmasq(struct buffer *out);
/* Appends the configuration of a Prometheus that monitors the servers. */
void site_put_prometheus(struct buffer *out, const struct site_settings *settings);

/* --- cli_site_remove.c: these functions print their errors, and return an exit status --- */

/* Runs `site remove`. */
int site_remove(const struct cli_call *call);
/* Runs `site revoke`. */
int site_revoke(const struct cli_call *call);
/* Revokes tokens in the cluster and in the site directory. `ids` has a newline after each accessor
 * ID. With `optional`, the cluster need not know them, as after the revocation of their key. */
int site_revoke_ids(const struct cli_call *call, struct slice ids, bool optional);

#endif
