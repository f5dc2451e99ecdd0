/* `site grant` gives a person one file with which commands reach the site (cli_grant.h). Its token
 * is an ordinary one, so that it can expire, and so that the journal records its description. The
 * servers are thus the only record of the grants. */

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

#include "kv/util/units.h"
#include "server/base/file.h"
#include "server/base/random.h"
#include "server/cli/site/site_internal.h"

#define DESCRIPTION "grant %s"
#define NAME_CHARACTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._@-"

enum { GRANT_NAME_BYTES_MAX = 63 };

static bool send_json(struct site *site, const char *path, json_t *body, json_t **result)
{
    struct buffer text = {0};

    site_put_json(&text, site_keep(site, body));
    return site_request(site, "PUT", path, json_string_value(site_keep_buffer(site, &text)), 200,
                        result);
}

/* Lists the accessor IDs of the tokens that were granted to `name`, under "ids" in `found`. */
static bool tokens_find(struct site *site, const char *name, json_t *found)
{
    const char *description = site_format(site, DESCRIPTION, name);
    json_t *tokens = NULL, *token;
    size_t i;

    if (!site_request(site, "GET", "/v1/acl/tokens?consistent", "", 200, &tokens)) {
        return false;
    }
    json_array_foreach(tokens, i, token)
    {
        if (strcmp(json_get_text(token, "Description"), description) == 0) {
            site_list_add(found, "ids", json_get_text(token, "AccessorID"));
        }
    }
    return true;
}

static bool grant_revoke(struct site *site, const char *name, const json_t *found)
{
    const char *id;

    for (size_t i = 0; (id = site_item(found, "ids", i)) != NULL; i++) {
        if (!site_request(site, "DELETE", site_format(site, "/v1/acl/token/%s", id), "", 200,
                          NULL)) {
            return false;
        }
        cli_say("==> Revoked the grant of %s (%s).\n", name, id);
    }
    return json_object_size(found) > 0 ||
           site_error(site, "%s has no grant. `proconsul acl token list` shows the others", name);
}

/* --- creating --- */

/* The permissions are those of monitoring.token, or of operator.token without the gossip keys. In
 * addition, acl:read lets the history show whose token has made a change. It reveals no secret. */
static const char *policy_rules(struct site *site, const char *access)
{
    static const char *const resources[] = {"agent", "node", "service", "session", NULL};
    struct buffer rules = {0};

    buffer_printf(&rules, "acl = \"read\"\noperator = \"%s\"\n", access);
    for (const char *const *resource = resources; *resource != NULL; resource++) {
        buffer_printf(&rules, "%s_prefix \"\" { policy = \"%s\" }\n", *resource, access);
    }
    buffer_printf(&rules, "key_prefix \"%s/\" { policy = \"%s\" }\n",
                  site_setting(site, "namespace"), access);
    return json_string_value(site_keep_buffer(site, &rules));
}

/* Creates the policy unless it exists. A policy of that name with other rules could permit more
 * than the command promises. */
static bool policy_provide(struct site *site, const char *name, const char *rules)
{
    json_t *policy = NULL;

    if (!site_request(site, "GET", site_format(site, "/v1/acl/policy/name/%s?consistent", name), "",
                      404, &policy)) {
        return false;
    }
    if (policy == NULL) {
        return send_json(site, "/v1/acl/policy",
                         json_pack("{ss ss ss}", "Name", name, "Description",
                                   "Created by `proconsul site grant`", "Rules", rules),
                         NULL);
    }
    return strcmp(json_get_text(policy, "Rules"), rules) == 0 ||
           site_error(site,
                      "The policy %s has been edited. Rename it with `proconsul acl policy "
                      "update`, which keeps it for the earlier grants",
                      name);
}

static json_t *grant_text(struct site *site, const char *name, const char *secret)
{
    json_t *addresses = site_keep(site, json_object()), *ca;
    const char *server_name = site_server_name(site);
    struct buffer text = {0};

    if (server_name == NULL || !site_read(site, site_ca_name(site), true, &ca)) {
        return NULL;
    }
    site_server_addresses(site, addresses);
    buffer_printf(&text,
                  "# The grant of %s, from `proconsul site grant`. Keep this file private.\n"
                  "addresses   = [\"%s\"]\nserver_name = \"%s\"\ntoken       = \"%s\"\n"
                  "ca          = <<END\n%s\nEND\n",
                  name, site_list_join(site, addresses, "list", "\", \""), server_name, secret,
                  site_trim(site, json_slice(ca)));
    return site_keep_buffer(site, &text);
}

/* Never replaces a file, which could be another grant or be readable by others. */
static bool file_create(struct site *site, const char *path, const json_t *text)
{
    const int fd = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    const int error = fd < 0 ? errno : file_write_synced(path, json_slice(text));

    if (fd >= 0) {
        (void)close(fd); /* Nothing was written through it. */
    }
    if (fd >= 0 && error != 0) {
        (void)unlink(path);
    }
    return error == 0 || site_error(site, "Cannot create %s: %s", path, strerror(error));
}

static bool grant_create(struct site *site, const char *name)
{
    const struct cli_call *call = site->call;
    const char *access = cli_option_on(call, "write") ? "write" : "read";
    const char *policy = site_format(site, "site-grant-%s", access);
    const char *path = cli_option_text(call, "output"), *ttl = cli_option(call, "expires-ttl");
    const struct uuid drawn = random_uuid();
    const char *secret = site_format(site, "%s", uuid_text(&drawn).text);
    const json_t *text = grant_text(site, name, secret);
    json_t *token = NULL;

    /* The file comes first, so that a wrong path leaves no token behind. */
    path = path != NULL ? path : site_format(site, "grant-%s.hcl", name);
    if (text == NULL || !file_create(site, path, text)) {
        return false;
    }
    if (!policy_provide(site, policy, policy_rules(site, access)) ||
        !send_json(site, "/v1/acl/token",
                   json_pack("{ss ss s[{ss}] ss*}", "SecretID", secret, "Description",
                             site_format(site, DESCRIPTION, name), "Policies", "Name", policy,
                             "ExpirationTTL", ttl),
                   &token)) {
        (void)unlink(path);
        return false;
    }
    const char *expiry = json_get_text(token, "ExpirationTime");

    cli_say("==> Wrote %s. It may %s until %s.\n", path,
            cli_option_on(call, "write") ? "read and write" : "only read",
            expiry[0] != '\0' ? expiry : "it is revoked");
    cli_say("==> It can read Patroni's dynamic configuration, with any password in it.\n");
    cli_say("==> %s can save it as ~/.config/proconsul/grant.hcl, or name it in -grant.\n", name);
    return true;
}

bool site_grant(struct site *site)
{
    const struct cli_call *call = site->call;
    const char *name = call->argc > 0 ? call->argv[0] : "";
    json_t *found = site_keep(site, json_object());

    if (name[0] == '\0' || strlen(name) > GRANT_NAME_BYTES_MAX ||
        name[strspn(name, NAME_CHARACTERS)] != '\0') {
        return site_error(site,
                          "Give the person's name, of at most %d ASCII letters, digits and "
                          "the characters . _ @ -",
                          GRANT_NAME_BYTES_MAX);
    }
    /* The servers would take 0 for a token that never expires. */
    if (cli_option_duration(call, "expires-ttl", INT64_MAX) < 60 * (int64_t)NS_PER_S) {
        return site_error(site, "-expires-ttl must be at least 1m");
    }
    if (!tokens_find(site, name, found)) {
        return false;
    }
    if (cli_option_on(call, "revoke")) {
        return grant_revoke(site, name, found);
    }
    if (json_object_size(found) > 0) {
        return site_error(site,
                          "%s already has a grant. Choose another name, or first run "
                          "`proconsul site grant -revoke %s`",
                          name, name);
    }
    return grant_create(site, name);
}
