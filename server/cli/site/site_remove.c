/* The `site` commands that revoke tokens. They revoke each token in the running cluster, and record
 * it in the secrets for a cluster that is rebuilt later. A command that has failed can be repeated.
 */

#include <ctype.h>
#include <errno.h>
#include <ftw.h>
#include <unistd.h>

#include "server/cli/core/cli_client.h"
#include "server/cli/site/site_internal.h"

enum {
    MEMBER_STATUS_ALIVE = 1, /* in /v1/agent/members */
    REMOVE_ATTEMPTS = 3,
};

/* --- requests --- */

static bool fetch(struct site *site, const char *path, json_t **result)
{
    return site_request(site, "GET", path, "", 200, result);
}

static bool is_online(const struct site *site)
{
    return !cli_option_on(site->call, "offline");
}

static bool is_careful(const struct site *site)
{
    return is_online(site) && !cli_option_on(site->call, "force");
}

/* --- revoking --- */

/* Returns the members of `map` whose value is `owner`. If `owner` is NULL, returns all but those of
 * hosts that wait for `site remove`. */
static json_t *select_owned(struct site *site, json_t *map, const char *owner)
{
    json_t *selected = site_keep(site, json_object()), *value;
    const char *key;

    json_object_foreach(map, key, value)
    {
        const char *name = json_string_value(value);
        const bool in_site = name[0] == '\0' || json_object_get(site->hosts, name) != NULL;

        if (owner == NULL ? in_site : strcmp(name, owner) == 0) {
            (void)json_object_set(selected, key, value);
        }
    }
    return selected;
}

/* Revokes the keys of `ids`. `care` is the parameter with which the servers check each token. With
 * `optional`, the cluster need not know them, as after the revocation of their key. */
static bool ids_revoke(struct site *site, json_t *ids, const char *care, bool optional)
{
    json_t *order = site_keep(site, json_object()), *owner;
    const char *id;

    json_object_foreach(ids, id, owner)
    {
        site_list_add(order, "ids", id);
        (void)json_object_set(site->revoked, id, owner);
        (void)json_object_del(site->unused, id);
    }
    /* A host's own token precedes Patroni's, and must remain if Patroni's is still in use. */
    for (size_t i = json_object_size(ids); is_online(site) && i > 0; i--) {
        const char *path = site_format(site, "/v1/acl/token/%s?%s", site_item(order, "ids", i - 1),
                                       is_careful(site) ? care : "force");

        if (!site_request(site, "DELETE", path, "", optional ? 404 : 200, NULL)) {
            return false;
        }
    }
    return true;
}

/* Drops the addresses of former servers from retry_join. `owner` is as in select_owned. */
static void servers_forget(struct site *site, const char *owner)
{
    json_t *addresses = select_owned(site, site->servers, owner), *name;
    const char *address;

    json_object_foreach(addresses, address, name)
    {
        if (site_is_former_server(site, address)) {
            (void)json_object_del(site->servers, address);
        }
    }
}

static int file_remove(const char *path, const struct stat *status, int type, struct FTW *walk)
{
    (void)status;
    (void)type;
    (void)walk;
    return remove(path);
}

/* Writes the site directory after the revocation of `ids`, and deletes the copies of old files
 * whose tokens are all revoked. */
static bool revocation_commit(struct site *site, json_t *ids)
{
    const bool dry_run = cli_option_on(site->call, "dry-run");
    const char *id;
    json_t *owner;

    if (!site_commit(site)) {
        return false;
    }
    json_object_foreach(ids, id, owner)
    {
        const char *name = json_string_value(owner);
        const char *path = site_format(site, "%s/replaced/%s", site->dir, name);

        cli_say("==> %s %s\n", dry_run ? "Would revoke" : "Revoked", id);
        if (isalnum((unsigned char)name[0]) && strchr(name, '/') == NULL && !dry_run &&
            json_object_size(select_owned(site, site->unused, name)) == 0 &&
            nftw(path, file_remove, 1, FTW_DEPTH | FTW_PHYS) != 0 && errno != ENOENT) {
            return site_error(site, "Cannot delete %s: %s", path, strerror(errno));
        }
    }
    if (!is_online(site)) {
        cli_say("==> With -offline, the revocation takes effect only when the servers reload.\n");
    }
    return true;
}

/* Checks that the running agent on `host` uses none of `ids`. `used` has a list of accessor IDs for
 * each agent that has reported. */
static bool agent_check(struct site *site, const char *host, const json_t *used, json_t *ids)
{
    const char *id, *token;
    json_t *owner;

    json_object_foreach(ids, id, owner)
    {
        const char *name = json_string_value(owner);

        if (json_object_get(used, host) == NULL && (name[0] == '\0' || strcmp(name, host) == 0)) {
            return site_error(
                site,
                "The agent on %s has not reported which tokens it uses. Run "
                "`proconsul doctor` to find out why, or use -force, which can cut that agent off",
                host);
        }
        for (size_t i = 0; (token = site_item(used, host, i)) != NULL; i++) {
            if (site_token_id_covers(slice_from_text(id), slice_from_text(token))) {
                return site_error(site,
                                  "The agent on %s still uses the token %s. Install its new files "
                                  "and reload it, or use -force, which cuts that agent off",
                                  host, token);
            }
        }
    }
    return true;
}

/* Only the hosts of the description count, so a host that is being removed blocks nothing. */
static bool agents_check(struct site *site, json_t *ids)
{
    json_t *members = NULL, *diagnosis = NULL;
    bool good = fetch(site, "/v1/agent/members", &members) &&
                fetch(site, "/v1/operator/doctor?settle=0s", &diagnosis);
    const json_t *used = json_object_get(diagnosis, "Tokens");

    if (good && used == NULL) {
        return site_error(site,
                          "Cannot find out which tokens the agents use. That needs the management "
                          "token. -force skips this check, and can cut off an agent");
    }
    for (size_t i = 0; good && i < json_array_size(members); i++) {
        const json_t *member = json_array_get(members, i);
        const char *name = json_get_text(member, "Name");

        if (json_integer_value(json_object_get(member, "Status")) == MEMBER_STATUS_ALIVE &&
            json_object_get(site->hosts, name) != NULL) {
            good = agent_check(site, name, used, ids);
        }
    }
    return good;
}

bool site_revoke(struct site *site)
{
    const struct cli_call *call = site->call;
    const char *argument = call->argc > 0 ? call->argv[0] : NULL;
    char id[UUID_TEXT_BYTES + 1] = "";
    struct uuid parsed;

    if (cli_option_on(call, "unused") == (argument != NULL)) {
        return site_error(site, "Give the name of a host, an accessor ID, or -unused");
    }
    if (!site_plan(site)) {
        return false;
    }
    json_t *ids = select_owned(site, site->unused, argument);
    const size_t address_count = json_object_size(site->servers);

    if (argument != NULL && uuid_parse(slice_from_text(argument), &parsed)) {
        uuid_format(&parsed, id);
        site_set(ids, id, json_get_text(site->unused, id));
    }
    servers_forget(site, argument);
    if (argument != NULL && json_object_size(ids) == 0 &&
        json_object_size(site->servers) == address_count) {
        return site_error(
            site, "\"%s\" has no old tokens. `site generate` lists those of all hosts", argument);
    }
    return (!is_careful(site) || agents_check(site, ids)) &&
           ids_revoke(site, ids, "careful=members", id[0] == '\0') && revocation_commit(site, ids);
}

bool site_reissue(struct site *site)
{
    const char *role = site->call->argc > 0 ? site->call->argv[0] : "";
    const char *id =
        site_accessor(site, json_get_text(site->tokens, site_format(site, "/%s", role)));
    json_t *ids = site_keep(site, json_object());

    if (id == NULL) {
        return site_error(site, "Name the token: operator or monitoring");
    }
    site_set(ids, id, "");
    return site_plan(site) && ids_revoke(site, ids, "careful", true) &&
           revocation_commit(site, ids);
}

/* --- site remove --- */

/* The servers check each token too, but by then others of the host may have been revoked. */
static bool locks_check(struct site *site, const char *name)
{
    json_t *clusters = NULL;

    if (!fetch(site, "/v1/operator/patroni", &clusters)) {
        return false;
    }
    for (size_t i = 0; i < json_array_size(clusters); i++) {
        const json_t *cluster = json_array_get(clusters, i);

        if (strcmp(json_get_text(cluster, "HolderNode"), name) == 0) {
            return site_error(site,
                              "%s holds the lock %s. Switch over first, or use -force to demote it",
                              name, json_get_text(cluster, "LeaderKey"));
        }
    }
    return true;
}

/* Adds the health records of the servers that have this name to `peers`. */
static bool peers_find(struct site *site, const char *name, json_t *peers)
{
    json_t *health = NULL, *server;
    size_t i;

    /* The status is 429 if any server is unhealthy. */
    if (!site_request(site, "GET", "/v1/operator/autopilot/health", "", 429, &health)) {
        return false;
    }
    json_array_foreach(json_object_get(health, "Servers"), i, server)
    {
        if (strcmp(json_get_text(server, "Name"), name) == 0) {
            (void)json_array_append(peers, server);
        }
    }
    return true;
}

/* Asks the leader whether it would remove `peers`, before the host loses its tokens. */
static bool peers_check(struct site *site, const json_t *peers)
{
    bool good = true;

    for (size_t i = 0; good && i < json_array_size(peers); i++) {
        const char *path = site_format(site, "/v1/operator/autopilot/health?without=%s",
                                       json_get_text(json_array_get(peers, i), "ID"));
        json_t *health = NULL;

        good = site_request(site, "GET", path, "", 429, &health);
    }
    return good;
}

/* A server cannot finish its own removal, because it then has no leader. */
static bool connection_check(struct site *site, const char *name)
{
    json_t *self = NULL;

    return fetch(site, "/v1/agent/self", &self) &&
           (strcmp(json_get_text(json_object_get(self, "Config"), "NodeName"), name) != 0 ||
            site_error(site,
                       "The server %s cannot remove itself. Connect to the agent of another host",
                       name));
}

static bool peers_remove(struct site *site, const json_t *peers)
{
    bool good = true;

    for (size_t i = 0; good && i < json_array_size(peers); i++) {
        const json_t *peer = json_array_get(peers, i);
        const char *path =
            site_format(site, "/v1/operator/raft/peer?id=%s", json_get_text(peer, "ID"));

        if (json_is_true(json_object_get(peer, "Leader"))) {
            good = site_request(site, "POST", "/v1/operator/raft/transfer-leader", "", 200, NULL);
        }
        good = good && site_request(site, "DELETE", path, "", 200, NULL);
    }
    return good;
}

/* The agent may have been using the server that is removed. A request then fails while the agent
 * moves to another server, so the steps are repeated. */
static bool node_remove(struct site *site, const char *name)
{
    const char *node = site_format(site, "{\"Node\":\"%s\"}", name);
    const char *leave = site_format(site, "/v1/agent/force-leave/%s?prune", name);
    bool good = false;

    for (int attempt = 0; !good && attempt < REMOVE_ATTEMPTS; attempt++) {
        json_t *peers = site_keep(site, json_array());

        (void)sleep((unsigned)attempt);
        good = peers_find(site, name, peers) && peers_remove(site, peers) &&
               site_request(site, "PUT", "/v1/catalog/deregister", node, 200, NULL);
    }
    /* The status is 500 if gossip does not know the host. */
    return good && site_request(site, "PUT", leave, "", 500, NULL);
}

static void description_remove(struct site *site, const char *name)
{
    const char *scope;
    json_t *cluster;

    (void)json_object_del(site->hosts, name);
    json_object_foreach(site->clusters, scope, cluster)
    {
        site_list_remove(cluster, "hosts", name);
    }
}

static void print_server_secrets(const char *name)
{
    (void)printf(
        "%s was a server, and knew all secrets of the site. Unless its disks and backups\n"
        "have been erased, replace these secrets as docs/how-to/security.md describes:\n"
        "  the CA's key          Replace the CA (docs/how-to/certificates.md).\n"
        "  the gossip key        Use `site rotate gossip-key`.\n"
        "  the management token  Change management_token, and `site revoke` the old one.\n"
        "  the site key          Change site_key, rotate all tokens, and revoke the old key.\n"
        "  all other tokens      Clone each one, and delete the original.\n",
        name);
}

bool site_remove(struct site *site)
{
    const char *name = site->call->argc > 0 ? site->call->argv[0] : "";
    const bool described = json_object_get(site->hosts, name) != NULL;
    const bool server = json_object_size(select_owned(site, site->servers, name)) > 0;
    json_t *ids = site_keep(site, json_object()), *peers = site_keep(site, json_array());
    char removal[UUID_TEXT_BYTES + 1];

    description_remove(site, name);
    if (!site_plan(site)) {
        return false;
    }
    if (!site_token_removal_id(slice_from_text(name), removal)) {
        return site_error(site, "Out of memory");
    }
    /* An earlier revocation may have been made with -offline, so it is sent again. */
    site_set(ids, removal, name);
    (void)json_object_update(ids, select_owned(site, site->revoked, name));
    (void)json_object_update(ids, select_owned(site, site->unused, name));
    if (name[0] == '\0' || (!described && json_object_size(ids) == 1)) {
        return site_error(site, "The site has no host \"%s\". Give the name of one host", name);
    }
    servers_forget(site, name);
    if ((is_online(site) && (!peers_find(site, name, peers) || !peers_check(site, peers))) ||
        (json_array_size(peers) > 0 && !connection_check(site, name)) ||
        (is_careful(site) && !locks_check(site, name))) {
        return false;
    }
    /* The revocation comes first. It keeps the leader from adding a server again, and that server
     * must learn of it while it still receives the log, so that it stops answering DNS queries. */
    if (!ids_revoke(site, ids, "careful", true)) {
        return false;
    }
    if (is_online(site) && !node_remove(site, name)) {
        (void)cli_fail("%s has lost its tokens, but is not fully removed. Repeat the command.",
                       name);
        return false;
    }
    if (server) {
        print_server_secrets(name);
    }
    return revocation_commit(site, ids);
}
