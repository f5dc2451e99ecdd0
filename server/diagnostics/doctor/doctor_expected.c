/* Recognizes the checks that Patroni fails by design, for `doctor` and the web UI. */

#include "kv/util/macros.h"
#include "server/diagnostics/doctor/doctor_internal.h"
#include "server/state/patroni/patroni_api.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/node_members.h"

/* The paths of Patroni's REST API that respond with 503 unless the member has a certain role. */
static const struct {
    const char *path;
    bool needs_replica;
} role_paths[] = {
    {"replica", true},         {"sync", true},
    {"synchronous", true},     {"async", true},
    {"asynchronous", true},    {"primary", false},
    {"master", false},         {"leader", false},
    {"read-write", false},     {"standby-leader", false},
    {"standby_leader", false},
};

struct slice doctor_path_in(struct slice output)
{
    const char *url = memmem(output.data, output.size, "://", strlen("://"));
    const char *end = url;

    if (url == NULL) {
        return SLICE_EMPTY;
    }
    while (end < output.data + output.size && *end != ' ' && *end != '"' && *end != '?') {
        end++;
    }
    const char *slash = memrchr(url, '/', (size_t)(end - url));
    struct slice path = slice_from(slash + 1, (size_t)(end - slash - 1));

    (void)slice_take_suffix(&path, SLICE_LITERAL(":")); /* as in "HTTP GET URL: 503" */
    return path;
}

/* Returns true if the node has Patroni members, and all of them have this role. */
static bool node_has_only(struct store_txn *txn, const struct caller *caller, struct slice node,
                          bool primaries)
{
    struct buffer members = {0};
    struct node_member member;
    struct patroni_lock lock;

    node_members_list(txn, node, &members);
    struct reader list = reader_from(buffer_slice(&members));
    bool only = members.size > 0;

    while (only && node_members_next(&list, &member)) {
        const bool leads = patroni_lock_find(txn, member.leader_key, &lock) &&
                           slice_equal(lock.holder, member.name);

        only = leads == primaries &&
               (caller == NULL || caller_may(caller, RESOURCE_KEY, member.leader_key, ACCESS_READ));
    }
    buffer_deinit(&members);
    return only;
}

bool doctor_check_is_expected(struct store_txn *txn, const struct caller *caller,
                              const struct catalog_check *check)
{
    const bool pending = check->output.size == 0 && slice_equal(check->type, SLICE_LITERAL("http"));
    const struct slice path = pending ? SLICE_LITERAL("replica") : doctor_path_in(check->output);
    const struct patroni_report body = patroni_report_parse(patroni_check_body(check->output));
    const bool replica = patroni_report_replicates(&body);

    if (replica && body.noloadbalance) {
        return true;
    }
    for (size_t i = 0; i < ARRAY_COUNT(role_paths) && check->service_id.size > 0; i++) {
        if (slice_equal(path, slice_from_text(role_paths[i].path))) {
            const bool other_role =
                role_paths[i].needs_replica ? patroni_report_leads(&body) : replica;

            /* An agent can defer a change of only the output for minutes. The catalog may then
             * have an error from before Patroni started, or no output, so the locks count too. */
            return other_role ||
                   node_has_only(txn, caller, check->node, role_paths[i].needs_replica);
        }
    }
    return false;
}
