#ifndef SERVER_CLI_CLI_SITE_H
#define SERVER_CLI_CLI_SITE_H

/* What the two halves of the `site` commands share. cli_site.c reads the options and writes the
 * files, and cli_site_text.c produces their contents. Each function here appends to `out`, borrows
 * its other arguments, and sets out->failed if memory runs out. */

#include <netinet/in.h>

#include "kv/util/buffer.h"
#include "server/state/site_token.h"

enum {
    SITE_NAME_BYTES_MAX = 63, /* maximum length of the name of a host, scope or service */
    SITE_HOSTS_MAX = 1000,    /* maximum number of hosts in one command */
};

/* A host can have several roles. */
struct site_host {
    char name[SITE_NAME_BYTES_MAX + 1];
    char address[INET6_ADDRSTRLEN]; /* empty if the agent chooses its address */
    bool server, database, application;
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
/* Appends host.hcl, the settings of one host. `common` is the text of site.hcl. Set `alone` for the
 * only server of a new site. */
void site_put_host(struct buffer *out, const struct site_host *host, const struct site_token *token,
                   struct slice common, bool alone);
/* Appends the settings of one Patroni instance, in YAML. */
void site_put_patroni(struct buffer *out, const struct site_host *host, struct slice scope,
                      const struct site_token *token);

#endif
