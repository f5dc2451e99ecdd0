/* Reports for `migrate -back` what Consul would lose of Proconsul's data. On the way to Proconsul,
 * the import and the comparison of the copy do that. A loss that neither reports must be listed as
 * harmless in docs/how-to/migration.md. */

#include <limits.h>

#include "kv/util/macros.h"
#include "kv/util/percent.h"
#include "server/base/json.h"
#include "server/cli/migrate/cli_migrate_internal.h"
#include "server/state/tables/site_token.h"

/* The fields that Consul drops from a record. `since` is the first release 1.N that keeps one. */
static const struct {
    const char *path;
    long since;
    const char *kind;
} fields[] = {
    {"TemplatedPolicies", 17, "templated-policies"},
    {"ServiceSocketPath", 10, "newer-fields"},
    {"ServiceLocality", 16, "newer-fields"},
    {"Definition.SessionName", 21, "newer-fields"},
    {"ServicePorts", 22, "newer-fields"},
    /* consul_export omits the service mesh. */
    {"ServiceKind", LONG_MAX, "mesh"},
    {"ServiceConnect.Native", LONG_MAX, "mesh"},
};

static bool is_set(const json_t *value)
{
    return json_is_true(value) || json_string_length(value) > 0 || json_array_size(value) > 0 ||
           json_object_size(value) > 0;
}

static bool is_on_new_server(const struct migration *migration, const json_t *record)
{
    for (size_t i = 0; i < json_array_size(migration->members); i++) {
        const json_t *member = json_array_get(migration->members, i);

        if (migration_is_new_server(member) &&
            migration_is(record, "Node", migration_text(member, "Name"))) {
            return true;
        }
    }
    return false;
}

/* A list of Proconsul's API. */
struct list {
    const char *path;
    const char *what;     /* the kind of its records, for messages */
    const char *name;     /* the JSON member that identifies a record */
    bool ends_with_agent; /* A record is removed when the agent of its node leaves. */
};

static bool check_list(struct migration *migration, const struct list *list)
{
    const char *version = migration_text(migration->consul_self, "Config.Version");
    json_t *records = cli_fetch(migration->proconsul, list->path, &migration->err);
    const bool ok = records != NULL;
    bool has_site_key = false;

    for (size_t i = 0; i < json_array_size(records); i++) {
        const json_t *record = json_array_get(records, i);
        const char *name = migration_text(record, list->name);

        for (size_t j = 0; j < ARRAY_COUNT(fields); j++) {
            if (migration_release(version) < fields[j].since &&
                is_set(migration_at(record, fields[j].path))) {
                migration_object(migration, fields[j].kind,
                                 "the %s %.128s would lose %s in Consul %s", list->what, name,
                                 fields[j].path, version);
            }
        }
        if (list->ends_with_agent && is_on_new_server(migration, record)) {
            migration_object(migration, "server-nodes",
                             "the %s %.128s would end when the Proconsul server %.128s leaves",
                             list->what, name, migration_text(record, "Node"));
        }
        has_site_key |= site_token_id_is_reserved(json_get_slice(record, "AccessorID"));
    }
    if (has_site_key) {
        migration_object(migration, "site-tokens",
                         "Consul would reject the site tokens; replace them with ordinary tokens");
    }
    json_decref(records);
    return ok;
}

static bool check_services(struct migration *migration)
{
    json_t *names =
        cli_fetch(migration->proconsul, "/v1/catalog/services?takeover", &migration->err);
    struct buffer path = {0};
    bool ok = names != NULL;
    const char *name;
    json_t *tags;

    (void)json_object_del(names, "consul"); /* Consul's servers register this one themselves. */
    json_object_foreach(names, name, tags)
    {
        buffer_clear(&path);
        buffer_append_text(&path, "/v1/catalog/service/");
        percent_encode(&path, slice_from_text(name), PERCENT_LOWER_CASE);
        buffer_append(&path, "?takeover", sizeof("?takeover"));
        ok = ok && !path.failed &&
             check_list(migration, &(struct list){path.data, "service", "ServiceID", true});
    }
    buffer_deinit(&path);
    json_decref(names);
    return ok;
}

bool migration_check_losses(struct migration *migration)
{
    static const struct list tokens = {"/v1/acl/tokens", "token", "AccessorID", false};
    static const struct list roles = {"/v1/acl/roles", "role", "Name", false};
    static const struct list sessions = {"/v1/session/list?takeover", "session", "ID", true};
    static const struct list checks = {"/v1/health/state/any?takeover", "check", "CheckID", false};

    if (migration_has_setting(migration, "acl.enabled") &&
        !(check_list(migration, &tokens) && check_list(migration, &roles))) {
        return false;
    }
    return check_list(migration, &sessions) && check_list(migration, &checks) &&
           check_services(migration);
}

static bool has_intermediate_ca(const json_t *roots)
{
    for (size_t i = 0; i < json_array_size(roots); i++) {
        if (is_set(migration_at(json_array_get(roots, i), "IntermediateCerts"))) {
            return true;
        }
    }
    return false;
}

static bool runs_proconsul(const json_t *servers, const char *datacenter)
{
    for (size_t i = 0; i < json_array_size(servers); i++) {
        const json_t *server = json_array_get(servers, i);

        if (migration_is_new_server(server) && migration_status(server) == SERF_ALIVE &&
            migration_is(server, "Tags.dc", datacenter) &&
            !migration_is(server, "Tags.takeover", "returned")) {
            return true;
        }
    }
    return false;
}

bool migration_check_secondary_ca(struct migration *migration, const char *primary)
{
    const struct cli_call *proconsul = migration->proconsul;
    json_t *servers = cli_fetch(proconsul, "/v1/agent/members?wan=1", &migration->err);

    if (servers == NULL) {
        return false;
    }
    json_t *cas = cli_fetch(proconsul, "/v1/connect/ca/roots?takeover", &migration->err);
    const bool ok = cas != NULL;

    if (runs_proconsul(servers, primary)) {
        migration_object(migration, "secondary-ca",
                         "Consul could not get or renew the CA of auto_encrypt while %s runs "
                         "Proconsul; go back there first",
                         primary);
    } else if (ok && !has_intermediate_ca(migration_at(cas, "Roots"))) {
        migration_object(migration, "secondary-ca",
                         "Consul would replace the CA of auto_encrypt; first give the root CA of "
                         "%s to the HTTPS clients of the agents",
                         primary);
    }
    json_decref(cas);
    json_decref(servers);
    return ok;
}
