/* The preflight checks of the `migrate` command. A difference between Consul and Proconsul is an
 * obstacle if it could make a working request fail or a forbidden one succeed. A fact that cannot
 * be determined is an obstacle too. */

#include <arpa/inet.h>
#include <float.h>
#include <stdarg.h>
#include <stdlib.h>
#include <strings.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/base/cidr.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/cli/migrate/cli_migrate_internal.h"

enum {
    CONSUL_SESSION_TTL_MIN_S = 10, /* what Consul uses if session_ttl_min is 0 */
    CONSUL_LIMITS_ENFORCING = 2,   /* DebugConfig.RequestLimitsMode */
};

/* How the value of a setting after the switch must relate to the value before it. */
enum rule {
    RULE_SAME,
    RULE_ALSO_ON,  /* on if it was on */
    RULE_CAPACITY, /* not lower, where a value that is not positive means no limit */
    RULE_AT_MOST,
};

/* The paths are those of DebugConfig in Consul 1.8 and in later versions. A switch is on if any of
 * them is on. A setting matters only if the Proconsul setting that `with` names is on. */
static const struct setting {
    const char *name;
    enum rule rule;
    const char *paths[3];
    const char *with;
} settings[] = {
    {"acl.enabled", RULE_SAME, {"ACLsEnabled", "ACLResolverSettings.ACLsEnabled"}, NULL},
    {"acl.default_policy",
     RULE_SAME,
     {"ACLDefaultPolicy", "ACLResolverSettings.ACLDefaultPolicy"},
     "acl.enabled"},
    {"acl.enable_key_list_policy", RULE_SAME, {"ACLEnableKeyListPolicy"}, "acl.enabled"},
    {"primary_datacenter", RULE_SAME, {"PrimaryDatacenter"}, NULL},
    {"translate_wan_addrs", RULE_SAME, {"TranslateWANAddrs"}, NULL},
    {"limits.kv_max_value_size", RULE_CAPACITY, {"KVMaxValueSize"}, NULL},
    {"limits.txn_max_req_len", RULE_CAPACITY, {"TxnMaxReqLen"}, NULL},
    {"limits.rpc_max_conns_per_client", RULE_CAPACITY, {"RPCMaxConnsPerClient"}, NULL},
    {"limits.http_max_conns_per_client", RULE_CAPACITY, {"HTTPMaxConnsPerClient"}, NULL},
    {"limits.rpc_rate", RULE_CAPACITY, {"RPCRateLimit"}, NULL},
    {"limits.request_limits.read_rate", RULE_CAPACITY, {"RequestLimitsReadRate"}, NULL},
    {"limits.request_limits.write_rate", RULE_CAPACITY, {"RequestLimitsWriteRate"}, NULL},
    {"session_ttl_min", RULE_AT_MOST, {"SessionTTLMin"}, NULL},
    {"domain", RULE_SAME, {"DNSDomain"}, NULL},
    {"alt_domain", RULE_SAME, {"DNSAltDomain"}, NULL},
    {"dns_config.only_passing", RULE_SAME, {"DNSOnlyPassing"}, NULL},
    {"recursors", RULE_ALSO_ON, {"DNSRecursors"}, NULL},
    {"ports.dns", RULE_ALSO_ON, {"DNSPort"}, NULL},
    {"ports.http", RULE_SAME, {"HTTPPort"}, NULL},
    {"ports.https", RULE_ALSO_ON, {"HTTPSPort"}, NULL},
    {"encrypt_verify_incoming",
     RULE_ALSO_ON,
     {"EncryptVerifyIncoming", "StaticRuntimeConfig.EncryptVerifyIncoming"},
     "encrypt"},
    {"verify_incoming_rpc",
     RULE_SAME,
     {"VerifyIncoming", "VerifyIncomingRPC", "TLS.InternalRPC.VerifyIncoming"},
     NULL},
    {"verify_incoming_https",
     RULE_SAME,
     {"VerifyIncoming", "VerifyIncomingHTTPS", "TLS.HTTPS.VerifyIncoming"},
     "ports.https"},
    {"verify_outgoing", RULE_ALSO_ON, {"VerifyOutgoing", "TLS.InternalRPC.VerifyOutgoing"}, NULL},
    {"verify_server_hostname",
     RULE_ALSO_ON,
     {"VerifyServerHostname", "TLS.InternalRPC.VerifyServerHostname"},
     NULL},
    {"auto_encrypt.allow_tls", RULE_SAME, {"AutoEncryptAllowTLS"}, NULL},
    {"enable_script_checks", RULE_SAME, {"EnableRemoteScriptChecks"}, NULL},
    {"http_config.block_endpoints", RULE_SAME, {"HTTPBlockEndpoints"}, NULL},
    {"http_config.allow_write_http_from", RULE_SAME, {"AllowWriteHTTPFrom"}, NULL},
    {"serf_lan_allowed_cidrs", RULE_SAME, {"SerfAllowedCIDRsLAN"}, NULL},
};

/* The kinds of loss other than settings. A line of the copy's report belongs to the first kind
 * whose words it contains. */
static const struct {
    const char *kind, *words;
} kinds[] = {
    {"server-nodes", "belongs to the Consul server"},
    {"invalid-records", "the invalid "},
    {"mesh", "service mesh"},
    {"mesh", "intentions"},
    {"mesh", "configuration entries"},
    {"ca-provider", "Connect CA"},
    {"prepared-queries", "prepared queries"},
    {"legacy-tokens", "legacy tokens"},
    {"templated-policies", "templated policies"},
    {"auth-methods", "auth methods"},
    {"auth-methods", "binding rules"},
    {"peering", " peer"},
    {"other-records", ""},
    {"acl.tokens.default", NULL},
    {"agents", NULL},
    {"auto-config", NULL},
    {"certificates", NULL},
    {"consul-data", NULL},
    {"expelled-names", NULL},
    {"federation", NULL},
    {"newer-fields", NULL},
    {"recent-writes", NULL},
    {"secondary-ca", NULL},
    {"site-tokens", NULL},
};

/* --- reading and reporting --- */

const json_t *migration_at(const json_t *value, const char *path)
{
    for (size_t size; value != NULL && *path != '\0'; path += size + (path[size] == '.')) {
        size = strcspn(path, ".");
        value = json_object_getn(value, path, size);
    }
    return value;
}

const char *migration_text(const json_t *value, const char *path)
{
    return json_slice(migration_at(value, path)).data;
}

bool migration_is(const json_t *value, const char *path, const char *text)
{
    return strcmp(migration_text(value, path), text) == 0;
}

int migration_status(const json_t *member)
{
    return (int)json_integer_value(migration_at(member, "Status"));
}

bool migration_is_new_server(const json_t *member)
{
    return migration_at(member, "Tags.cluster") != NULL;
}

long migration_release(const char *version)
{
    enum { AFTER_1_X = 1000 };
    char *minor;
    const long major = strtol(version, &minor, 10);

    if (*minor != '.' || major < 1) {
        return 0;
    }
    if (major > 1) {
        return AFTER_1_X;
    }
    return strtol(minor + 1, NULL, 10);
}

bool migration_has_setting(const struct migration *migration, const char *name)
{
    return json_is_true(json_object_get(migration_at(migration->record, "Settings"), name));
}

static void print_time(const struct migration *migration)
{
    cli_printf("%6.2f s  ", (double)(wall_now_ms() - migration->began_ms) / 1000);
}

void migration_say(const struct migration *migration, const char *format, ...)
{
    va_list arguments;

    print_time(migration);
    va_start(arguments, format);
    cli_vfprintf(stdout, format, arguments);
    va_end(arguments);
    (void)putchar('\n');
    (void)fflush(stdout);
}

bool migration_accepts(const struct migration *migration, const char *kind)
{
    return cli_option_has(migration->proconsul, "accept-loss", kind);
}

bool migration_kind_exists(const char *kind)
{
    bool exists = false;

    for (size_t i = 0; i < ARRAY_COUNT(settings); i++) {
        exists = exists || strcmp(settings[i].name, kind) == 0;
    }
    for (size_t i = 0; i < ARRAY_COUNT(kinds); i++) {
        exists = exists || strcmp(kinds[i].kind, kind) == 0;
    }
    return exists;
}

void migration_object(struct migration *migration, const char *kind, const char *format, ...)
{
    const bool accepted = kind != NULL && migration_accepts(migration, kind);
    va_list arguments;

    migration->obstacles += !accepted;
    print_time(migration);
    (void)fputs(accepted ? "Accepted: " : "Cannot migrate: ", stdout);
    va_start(arguments, format);
    cli_vfprintf(stdout, format, arguments);
    va_end(arguments);
    if (kind != NULL && !accepted) {
        cli_printf(" (to go on anyway, add -accept-loss=%s)", kind);
    }
    (void)putchar('\n');
    (void)fflush(stdout);
}

void migration_lose(struct migration *migration, const char *line)
{
    size_t i = 0;

    while (strstr(line, kinds[i].words) == NULL) {
        i++; /* The empty words of "other-records" match every line. */
    }
    migration_say(migration, "%s [%s]", line, kinds[i].kind);
    if (!migration_accepts(migration, kinds[i].kind) &&
        json_object_set_new(migration->losses, kinds[i].kind, json_true()) != 0) {
        migration->obstacles++;
    }
}

/* --- settings --- */

/* Converts a value of DebugConfig to the type of `like`. Returns an owned value, or NULL if the
 * value has an unexpected type. */
static json_t *setting_convert(const json_t *value, const json_t *like)
{
    const struct slice text = json_slice(value);
    int64_t ns;

    if (json_is_boolean(like) && !json_is_string(value) && !json_is_object(value)) {
        return json_boolean(json_is_true(value) || json_number_value(value) > 0 ||
                            json_array_size(value) > 0);
    }
    if (json_is_number(like) && json_is_string(value) && duration_parse(text, &ns, NULL)) {
        return json_real(ns == 0 ? CONSUL_SESSION_TTL_MIN_S : (double)ns / NS_PER_S);
    }
    if (json_is_number(like) && json_number_value(value) >= DBL_MAX) {
        return json_integer(-1); /* Later releases spell "no limit" as the largest number. */
    }
    if (json_is_string(like) && json_is_string(value)) {
        return json_stringn(text.data,
                            text.size - (text.size > 0 && text.data[text.size - 1] == '.'));
    }
    if (json_is_array(like) && json_is_null(value)) {
        return json_array();
    }
    return (json_is_number(like) && json_is_number(value)) ||
                   (json_is_array(like) && json_is_array(value))
               ? json_deep_copy(value)
               : NULL;
}

/* Returns Consul's value of the setting, which the caller owns, or NULL if it is unknown. */
static json_t *setting_of_consul(const struct migration *migration, const struct setting *setting,
                                 const json_t *like)
{
    const json_t *config = migration_at(migration->consul_self, "DebugConfig");
    json_t *value = NULL;

    if (strstr(setting->name, "request_limits") != NULL &&
        json_integer_value(migration_at(config, "RequestLimitsMode")) != CONSUL_LIMITS_ENFORCING) {
        return json_integer(-1);
    }
    if (strcmp(setting->name, "primary_datacenter") == 0 &&
        json_is_string(migration_at(config, "PrimaryDatacenter")) &&
        migration_is(config, "PrimaryDatacenter", "")) {
        return json_deep_copy(migration_at(config, "Datacenter"));
    }
    for (size_t i = 0; i < ARRAY_COUNT(setting->paths); i++) {
        const json_t *found =
            setting->paths[i] == NULL ? NULL : migration_at(config, setting->paths[i]);

        if (found != NULL && (value == NULL || json_is_false(value))) {
            value = setting_convert(found, like);
        }
    }
    return value;
}

/* A network has many spellings. Consul reports 10.0.0.1/8 as 10.0.0.0/8, for example. */
static bool items_equal(const json_t *one, const json_t *other)
{
    struct cidr first, second;

    if (cidr_parse(json_slice(one).data, &first) && cidr_parse(json_slice(other).data, &second)) {
        return first.bits == second.bits && cidr_has(&first, second.ip, second.ip_size);
    }
    return json_equal(one, other) != 0;
}

static bool list_includes(const json_t *all, const json_t *some)
{
    size_t found = 0;

    for (size_t i = 0; i < json_array_size(some); i++) {
        for (size_t j = 0; j < json_array_size(all) && found == i; j++) {
            found += items_equal(json_array_get(some, i), json_array_get(all, j));
        }
    }
    return found == json_array_size(some);
}

/* `before` is NULL if Consul's value is unknown. Some values of Proconsul's fit even then. */
static bool setting_fits(enum rule rule, const json_t *before, const json_t *after)
{
    const double old = json_number_value(before), new = json_number_value(after);

    switch (rule) {
    case RULE_ALSO_ON:
        return json_is_true(after) || json_is_false(before);
    case RULE_CAPACITY:
        return new <= 0 || (old > 0 && new >= old);
    case RULE_AT_MOST:
        return before != NULL && new <= old;
    case RULE_SAME:
        break;
    }
    if (json_is_array(before)) {
        return list_includes(before, after) && list_includes(after, before);
    }
    return json_is_string(before)
               ? strcasecmp(json_string_value(before), json_slice(after).data) == 0
               : json_equal(before, after) != 0;
}

static void setting_check(struct migration *migration, const struct setting *setting,
                          const json_t *proconsul, bool back)
{
    json_t *consul = setting_of_consul(migration, setting, proconsul);
    const json_t *before = back ? proconsul : consul, *after = back ? consul : proconsul;

    if (after == NULL || !setting_fits(setting->rule, before, after)) {
        char *there = json_dumps(consul, JSON_ENCODE_ANY);
        char *here = json_dumps(proconsul, JSON_ENCODE_ANY);

        /* Different ACL settings would expose the data or lock every client out. */
        migration_object(migration,
                         consul != NULL && strncmp(setting->name, "acl.", 4) == 0 ? NULL
                                                                                  : setting->name,
                         "%s is %s in Consul, and %s in Proconsul", setting->name,
                         there == NULL ? "unknown" : there, here == NULL ? "unknown" : here);
        free(there);
        free(here);
    }
    json_decref(consul);
}

void migration_check_settings(struct migration *migration, bool back)
{
    const json_t *values = migration_at(migration->record, "Settings");

    for (size_t i = 0; i < ARRAY_COUNT(settings); i++) {
        if (settings[i].with == NULL || !json_is_false(json_object_get(values, settings[i].with))) {
            setting_check(migration, &settings[i], json_object_get(values, settings[i].name), back);
        }
    }
}

/* Writes the accessor ID of the token that a request without a token gets, "none" or "unknown". */
static void default_token_of(const struct cli_call *side, char *out, size_t out_bytes)
{
    const struct cli_request request = {.method = "GET",
                                        .path = "/v1/acl/token/self",
                                        .body_fd = -1,
                                        .response_fd = -1,
                                        .tokenless = true};
    struct cli_response response;
    struct errmsg err;
    json_t *token = cli_send(side, &request, &response, &err) == 0
                        ? json_loadb(response.body.data, response.body.size, 0, NULL)
                        : NULL;
    const char *id = migration_text(token, "AccessorID");

    /* Depending on its version, a server without a default token reports the anonymous one or 403.
     */
    const bool none =
        response.status == 403 || strcmp(id, "00000000-0000-0000-0000-000000000002") == 0;

    (void)snprintf(out, out_bytes, "%s", none ? "none" : id[0] == '\0' ? "unknown" : id);
    json_decref(token);
    buffer_deinit(&response.body);
}

/* DebugConfig hides the tokens, so this asks each server which token it uses. */
void migration_check_default_token(struct migration *migration)
{
    char there[64], here[64];

    if (!migration_has_setting(migration, "acl.enabled")) {
        return;
    }
    default_token_of(&migration->consul, there, sizeof(there));
    default_token_of(migration->proconsul, here, sizeof(here));
    if (strcmp(there, here) != 0 || strcmp(there, "unknown") == 0) {
        migration_object(migration, "acl.tokens.default",
                         "the accessor of acl.tokens.default is %s in Consul, and %s in Proconsul",
                         there, here);
    }
}

/* --- members --- */

static bool networks_have(const json_t *networks, const char *address)
{
    uint8_t ip[16];
    const uint8_t size = inet_pton(AF_INET, address, ip) == 1    ? 4
                         : inet_pton(AF_INET6, address, ip) == 1 ? 16
                                                                 : 0;
    struct cidr cidr;

    for (size_t i = 0; size > 0 && i < json_array_size(networks); i++) {
        if (cidr_parse(json_slice(json_array_get(networks, i)).data, &cidr) &&
            cidr_has(&cidr, ip, size)) {
            return true;
        }
    }
    return false;
}

/* Returns the members by name, as an owned object. */
static json_t *members_by_name(const json_t *members)
{
    json_t *names = json_object();

    for (size_t i = 0; i < json_array_size(members); i++) {
        json_t *member = json_array_get(members, i);

        /* A member that cannot be added is reported as missing. */
        (void)json_object_set(names, migration_text(member, "Name"), member);
    }
    return names;
}

/* Returns why a member that runs Consul could not call the Proconsul servers, or NULL. */
static const char *member_objection(const struct migration *migration, const json_t *member)
{
    const json_t *values = migration_at(migration->record, "Settings");
    const json_t *allowed = json_object_get(values, "rpc_allowed_cidrs");
    const json_t *keyless = json_object_get(values, "consul_agent_cidrs");
    const char *address = migration_text(member, "Addr");
    const char *partition = migration_text(member, "Tags.ap");

    if (json_array_size(allowed) > 0 && !networks_have(allowed, address)) {
        return "its address is not in rpc_allowed_cidrs";
    }
    if (!json_is_null(keyless) && !networks_have(keyless, address)) {
        return "its address is not in consul_agent_cidrs, and Consul cannot authenticate with the "
               "gossip key on the server port";
    }
    if (!migration_is(member, "Tags.segment", "") ||
        (partition[0] != '\0' && strcmp(partition, "default") != 0)) {
        return "it is in a segment or partition of Consul Enterprise";
    }
    if (migration_release(migration_text(member, "Tags.build")) < 8) {
        return "its version is unknown or older than Consul 1.8";
    }
    return NULL;
}

/* Checks the client agents in Consul's member list. A failed agent is included, because it may come
 * back. */
static void check_agents(struct migration *migration, const json_t *members)
{
    json_t *known = members_by_name(migration->members);
    unsigned agents = 0;

    for (size_t i = 0; i < json_array_size(members); i++) {
        const json_t *member = json_array_get(members, i);
        const char *name = migration_text(member, "Name");
        const int status = migration_status(member);

        if (migration_is_new_server(member) || migration_is(member, "Tags.role", "consul") ||
            status == SERF_LEFT) {
            continue;
        }
        const char *objection = member_objection(migration, member);

        if (status == SERF_ALIVE && migration_status(json_object_get(known, name)) != SERF_ALIVE) {
            objection =
                "the Proconsul servers do not see it in gossip; check serf_lan_allowed_cidrs "
                "and the firewall";
        }
        if (objection != NULL) {
            migration_object(migration, "agents", "agent %s (%s) would be cut off: %s", name,
                             migration_text(member, "Addr"), objection);
        }
        agents++;
    }
    json_decref(known);
    migration_say(migration, "Found Consul %s with %u client agents",
                  migration_text(migration->consul_self, "Config.Version"), agents);
}

/* Returns whether both sides see the member alive. `known` has Consul's members by name. */
static bool member_is_seen(const json_t *member, const json_t *known)
{
    return migration_status(member) == SERF_ALIVE &&
           migration_status(json_object_get(known, migration_text(member, "Name"))) == SERF_ALIVE;
}

bool migration_servers_are_seen(struct migration *migration)
{
    json_t *members = cli_fetch(&migration->consul, "/v1/agent/members", &migration->err);
    json_t *known = members_by_name(members);
    bool seen = true;

    for (size_t i = 0; seen && i < json_array_size(migration->members); i++) {
        const json_t *member = json_array_get(migration->members, i);

        seen = !migration_is_new_server(member) || migration_status(member) == SERF_LEFT ||
               member_is_seen(member, known);
    }
    json_decref(known);
    json_decref(members);
    return seen;
}

/* Only one Proconsul server reports its settings. The others advertise a hash of theirs. */
static void check_new_servers(struct migration *migration, const json_t *consul_members)
{
    json_t *known = members_by_name(consul_members);

    for (size_t i = 0; i < json_array_size(migration->members); i++) {
        const json_t *member = json_array_get(migration->members, i);
        const char *name = migration_text(member, "Name");

        if (!migration_is_new_server(member) || migration_status(member) == SERF_LEFT) {
            continue;
        }
        if (!member_is_seen(member, known)) {
            migration_object(migration, NULL,
                             "the Proconsul server %s is down, or Consul does not see it in gossip",
                             name);
        } else if (!migration_is(member, "Tags.settings",
                                 migration_text(migration->record, "Digest"))) {
            migration_object(migration, NULL,
                             "the Proconsul server %s has other settings than the one at "
                             "-http-addr; compare GET /v1/operator/takeover on both",
                             name);
        }
    }
    json_decref(known);
}

/* Returns whether `server` of another datacenter may use auto_encrypt with an intermediate CA from
 * this one. Its own settings are unknown, but that needs TLS there, and Connect here. */
static bool needs_this_ca(const struct migration *migration, const json_t *server)
{
    const json_t *self = migration->consul_self;

    return !migration_is_new_server(server) && migration_is(server, "Tags.use_tls", "1") &&
           json_is_true(migration_at(self, "DebugConfig.ConnectEnabled")) &&
           migration_is(self, "Config.Datacenter",
                        migration_text(migration->record, "Settings.primary_datacenter"));
}

static bool check_federation(struct migration *migration)
{
    json_t *servers = cli_fetch(&migration->consul, "/v1/agent/members?wan=1", &migration->err);
    json_t *known = servers == NULL ? NULL
                                    : cli_fetch(migration->proconsul, "/v1/catalog/datacenters",
                                                &migration->err);

    for (size_t i = 0; known != NULL && i < json_array_size(servers); i++) {
        const json_t *server = json_array_get(servers, i);
        const char *datacenter = migration_text(server, "Tags.dc");

        if (migration_status(server) == SERF_LEFT ||
            migration_is(migration->consul_self, "Config.Datacenter", datacenter)) {
            continue;
        }
        json_t *wanted = json_pack("[s]", datacenter);
        const char *objection =
            wanted == NULL || !list_includes(known, wanted)
                ? "the Proconsul servers do not know its datacenter; set retry_join_wan on them"
            : migration_is_new_server(server) ? NULL
                                              : member_objection(migration, server);

        if (objection != NULL) {
            migration_object(migration, "federation", "server %s (%s) would be cut off: %s",
                             migration_text(server, "Name"), migration_text(server, "Addr"),
                             objection);
        }
        if (needs_this_ca(migration, server)) {
            migration_object(migration, "secondary-ca",
                             "server %s could no longer renew its CA, which it needs if it has "
                             "auto_encrypt.allow_tls; migrate %s first",
                             migration_text(server, "Name"), datacenter);
        }
        json_decref(wanted);
    }
    const bool ok = known != NULL;

    json_decref(servers);
    json_decref(known);
    return ok;
}

bool migration_check_members(struct migration *migration)
{
    const json_t *self = migration->consul_self;
    json_t *members = cli_fetch(&migration->consul, "/v1/agent/members", &migration->err);

    if (members == NULL) {
        return false;
    }
    check_agents(migration, members);
    check_new_servers(migration, members);
    json_decref(members);
    if (json_is_true(migration_at(self, "DebugConfig.AutoConfig.Authorizer.Enabled"))) {
        migration_object(migration, "auto-config",
                         "agents that use auto_config could not restart after the migration; give "
                         "them certificate and configuration files, and disable the feature");
    }
    return migration_is(self, "Stats.consul.known_datacenters", "1") || check_federation(migration);
}
