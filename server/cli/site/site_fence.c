/* Gives each member of a cluster with `fence = true` its fence-SCOPE.conf, and the hook in its
 * configuration of Patroni. Both follow the member's settings after the local ones are applied,
 * because the fence must see the same keys, data directory and port as Patroni. */

#include "server/cli/site/site_internal.h"
#include "server/state/patroni/patroni_fence.h"

#define HOOK "proconsul fence hook "
#define GUIDE "docs/how-to/upgrade-cluster.md#add-the-fence"

enum { PG_VERSION_MIN = 12 };

bool site_is_fenced(const json_t *cluster)
{
    return site_configures_patroni(cluster) && json_is_true(json_object_get(cluster, "fence"));
}

void site_fence_complete(struct site *site)
{
    const char *scope;
    json_t *cluster;

    json_object_foreach(site->clusters, scope, cluster)
    {
        if (site_is_new(site, scope) && site_is_fenced(cluster) &&
            json_object_get(cluster, "early_failover") == NULL) {
            (void)json_object_set_new(cluster, "early_failover", json_integer(SITE_FENCE_DELAY_S));
        }
    }
}

/* Returns a setting that Patroni takes as a text or a number, or "" if it is missing. */
static const char *setting(struct site *site, const struct site_member *member, const char *path)
{
    const json_t *value = site_lookup(member->settings, path);

    if (json_is_integer(value)) {
        return site_format(site, "%lld", json_integer_value(value));
    }
    return json_is_string(value) ? json_string_value(value) : "";
}

static bool refuse(struct site *site, const struct site_member *member, const char *need)
{
    return site_error(site,
                      "The fence of %s on %s needs %s. Correct the local settings, or set "
                      "fence = false in %s",
                      member->scope, member->name, need, site_path(site, SITE_DESCRIPTION));
}

/* --- the dynamic configuration --- */

static struct patroni_config dynamic_config(struct site *site, const struct site_member *member)
{
    struct buffer text = {0};

    site_put_json(&text, site_lookup(member->settings, "bootstrap.dcs"));
    return patroni_config_parse(json_slice(site_keep_buffer(site, &text)));
}

static double delay_s(const struct site_member *member)
{
    return json_number_value(
        site_lookup(member->settings, "bootstrap.dcs.proconsul.early_failover"));
}

/* Leaves out a delay that cannot apply, because `status` would warn of it. */
static void fit_delay(struct site *site, const struct site_member *member,
                      const struct patroni_config *config)
{
    json_t *dcs = site_lookup(member->settings, "bootstrap.dcs");
    const bool asked = delay_s(member) > 0;

    if (config->failsafe != TRISTATE_YES) {
        site_note(site, site_format(site,
                                    "The fence of %s stays off, because its local settings turn "
                                    "failsafe_mode off. Delete that setting, or set fence = false "
                                    "and early_failover = 0.",
                                    member->scope));
    } else if (asked && !patroni_config_is_synchronous(config)) {
        site_note(site, site_format(site,
                                    "%s is fenced, but a failover waits for the whole ttl, because "
                                    "its local settings turn synchronous_mode off. To confirm "
                                    "that, set early_failover = 0.",
                                    member->scope));
    } else if (asked && delay_s(member) * 1000 >= patroni_fence_settings(config, 0).long_ms) {
        site_note(site, site_format(site,
                                    "%s is fenced, but a failover waits for the whole ttl, because "
                                    "early_failover is not below ttl minus loop_wait. Lower it, or "
                                    "set it to 0.",
                                    member->scope));
    } else {
        return;
    }
    if (asked) {
        (void)json_object_del(json_object_get(dcs, "proconsul"), "early_failover");
        if (json_object_size(json_object_get(dcs, "proconsul")) == 0) {
            (void)json_object_del(dcs, "proconsul");
        }
    }
}

/* --- the hook --- */

/* Patroni has one such command, and the member's file hides that of the dynamic configuration. The
 * operator's therefore runs first, with its words as they are. The hook comes last, because the
 * promotion should follow it at once. */
static bool add_hook(struct site *site, const struct site_member *member,
                     const struct patroni_config *config)
{
    const struct patroni_timeouts timeouts = patroni_config_timeouts(config, 0);
    const char *hook = site_format(site, HOOK "-delay=%us " SITE_PATRONI_DIR "fence-%s.conf",
                                   (timeouts.ttl_ms - timeouts.loop_wait_ms) / 1000, member->scope);
    const json_t *given = site_lookup(member->settings, "postgresql.pre_promote");

    if (given == NULL) {
        given = site_lookup(member->settings, "bootstrap.dcs.postgresql.pre_promote");
    }
    if (given != NULL && !json_is_string(given)) {
        return refuse(site, member, "a quoted command in postgresql.pre_promote");
    }
    const char *own = site_trim(site, json_slice(given));

    if (strstr(own, HOOK) != NULL) {
        return refuse(site, member, "a postgresql.pre_promote without its hook, which is added");
    }
    site_set(site_section(site, member->settings, "postgresql"), "pre_promote",
             own[0] == '\0' ? hook
                            : site_format(site, "sh -c '\"$@\" && exec %s' sh %s", hook, own));
    return true;
}

/* --- the file --- */

/* Appends nothing for an empty value. In HCL, "${" would suspend the escape sequences. */
static void put_setting(struct buffer *out, struct site *site, const char *key, const char *value)
{
    struct buffer quoted = {0};

    if (value[0] == '\0') {
        return;
    }
    json_put_string(&quoted, slice_from_text(value));
    buffer_printf(out, "%-9s = ", key);
    for (const char *at = json_string_value(site_keep_buffer(site, &quoted)); *at != '\0'; at++) {
        buffer_printf(out, at[0] == '$' && at[1] == '{' ? "\\u%04x" : "%c", *at);
    }
    buffer_append_char(out, '\n');
}

/* Returns the path below which Patroni keeps the keys of this member's group. */
static const char *key_prefix(struct site *site, const struct site_member *member)
{
    const bool named = json_object_get(member->settings, "namespace") != NULL;
    struct slice rest = slice_from_text(site_format(
        site, "%s/%s/%s", named ? setting(site, member, "namespace") : SITE_DEFAULT_NAMESPACE,
        setting(site, member, "scope"), setting(site, member, "citus.group")));
    struct buffer text = {0};

    while (rest.size > 0) {
        const struct slice part = slice_take_field(&rest, '/');

        if (part.size > 0) {
            buffer_printf(&text, "%s%.*s", text.size > 0 ? "/" : "", (int)part.size, part.data);
        }
    }
    return json_string_value(site_keep_buffer(site, &text));
}

static const char *first_given(const char *text, const char *otherwise)
{
    return text[0] != '\0' ? text : otherwise;
}

/* Returns the agent's URL. As in Patroni, `url` replaces `scheme`, `host` and `port`. */
static const char *agent_url(struct site *site, const struct site_member *member)
{
    const char *url = setting(site, member, "consul.url"), *marker = strstr(url, "://");
    const char *scheme = first_given(setting(site, member, "consul.scheme"), "http");
    const char *port = setting(site, member, "consul.port");
    struct site_endpoint agent = site_endpoint(site, member->settings, "consul.host");

    if (marker != NULL) {
        json_t *parsed = site_keep(site, json_object());

        site_set(parsed, "host",
                 site_format(site, "%.*s", (int)strcspn(marker + 3, "/"), marker + 3));
        scheme = site_format(site, "%.*s", (int)(marker - url), url);
        agent = site_endpoint(site, parsed, "host");
        port = "";
    }
    return site_format(site, strchr(agent.host, ':') != NULL ? "%s://[%s]:%s" : "%s://%s:%s",
                       scheme, first_given(agent.host, "127.0.0.1"),
                       first_given(port, first_given(agent.port, "8500")));
}

static bool is_off(struct site *site, const struct site_member *member, const char *path)
{
    static const char *const words[] = {"false", "off", "no", "0"};
    bool off = json_is_false(site_lookup(member->settings, path));

    for (size_t i = 0; i < ARRAY_COUNT(words); i++) {
        off |= strcasecmp(setting(site, member, path), words[i]) == 0;
    }
    return off;
}

static void put_agent(struct buffer *out, struct site *site, const struct site_member *member)
{
    const char *url = agent_url(site, member), *certificate = setting(site, member, "consul.cert");
    const char *ca = setting(site, member, "consul.cacert");

    put_setting(out, site, "token", setting(site, member, "consul.token"));
    if (strncmp(url, "http://", strlen("http://")) == 0) {
        put_setting(out, site, "http_addr", url + strlen("http://"));
        return;
    }
    put_setting(out, site, "http_addr", url);
    put_setting(out, site, "ca_file", ca);
    if (certificate[0] != '\0') {
        put_setting(out, site, "cert_file", certificate);
        put_setting(out, site, "key_file",
                    first_given(setting(site, member, "consul.key"), certificate));
    }
    /* Patroni ignores `verify` if it has a CA. */
    if (ca[0] == '\0' && is_off(site, member, "consul.verify")) {
        buffer_append_text(out, "tls_skip_verify = true\n");
    }
}

static bool member_check(struct site *site, const struct site_member *member)
{
    const char *datacenter = setting(site, member, "consul.dc");

    if (setting(site, member, "postgresql.data_dir")[0] != '/') {
        return refuse(site, member, "an absolute path in postgresql.data_dir");
    }
    /* Older versions ignore standby.signal. */
    if (site_number(member->cluster, "pg_version", SITE_DEFAULT_PG_VERSION) < PG_VERSION_MIN) {
        return refuse(site, member, "PostgreSQL 12 or later");
    }
    if (setting(site, member, "name")[0] == '\0' || setting(site, member, "scope")[0] == '\0') {
        return refuse(site, member, "the member's name and scope");
    }
    if (site_endpoint(site, member->settings, "restapi.listen").port[0] == '\0') {
        return refuse(site, member, "an address and a port in restapi.listen");
    }
    return datacenter[0] == '\0' || strcmp(datacenter, site_setting(site, "datacenter")) == 0 ||
           refuse(site, member, "the keys in its own datacenter, but consul.dc names another");
}

static void add_file(struct site *site, const struct site_member *member, const char *key)
{
    struct buffer text = {0};

    buffer_append_text(&text, SITE_GENERATED);
    put_setting(&text, site, "prefix", key_prefix(site, member));
    put_setting(&text, site, "member", setting(site, member, "name"));
    put_setting(&text, site, "data_dir", setting(site, member, "postgresql.data_dir"));
    put_setting(&text, site, "listen", setting(site, member, "restapi.listen"));
    put_setting(&text, site, "key", key);
    put_agent(&text, site, member);
    (void)json_object_set(site->files,
                          site_format(site, "hosts/%s/fence-%s.conf", member->name, member->scope),
                          site_keep_buffer(site, &text));
}

bool site_add_fence(struct site *site, const struct site_member *member)
{
    if (!site_is_fenced(member->cluster)) {
        if (delay_s(member) > 0) {
            site_note(site,
                      site_format(site,
                                  "%s has early_failover, which needs the fence. Without it, a "
                                  "failover waits for the whole ttl. Follow " GUIDE
                                  " before you restart the servers of an earlier release.",
                                  member->scope));
        }
        return true;
    }
    const struct patroni_config config = dynamic_config(site, member);
    const char *key = site_fence_key(site, member->scope);

    if (key == NULL || !member_check(site, member) || !add_hook(site, member, &config)) {
        return false;
    }
    fit_delay(site, member, &config);
    add_file(site, member, key);
    return true;
}
