/* Copies the data between Consul and Proconsul for the `migrate` command, and compares the copy
 * with the original. */

#include <inttypes.h>
#include <openssl/sha.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "kv/util/macros.h"
#include "kv/util/percent.h"
#include "server/api/consul/snapshot/consul_state.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/cli/core/cli_download.h"
#include "server/cli/migrate/cli_migrate_internal.h"

enum {
    MIGRATE_DIFFERENCES_SHOWN = 10,
    /* After Consul has stopped accepting writes, its state is downloaded again as long as its Raft
     * log is ahead of the snapshot, but at most this many times in total. Any log entries that
     * appear even later are the leader's own internal writes. */
    MIGRATE_DOWNLOADS = 3,
    /* The time that the writes which Consul has already admitted get to reach its log. */
    MIGRATE_SETTLE_US = 100 * 1000,
};

/* Replaces the file `*fd`, which may be -1, by a temporary file with a snapshot of Consul, or of
 * Proconsul if `back` is true. */
static bool download(struct migration *migration, bool back, int *fd)
{
    const uint64_t began_ms = wall_now_ms();
    const struct cli_request save = {.method = "GET",
                                     .path =
                                         back ? "/v1/snapshot?format=consul" : "/v1/snapshot?stale",
                                     .body_fd = -1,
                                     .progress = "KiB received"};
    struct cli_response saved = {0};

    if (*fd >= 0) {
        (void)close(*fd); /* The file is temporary, so an error loses nothing. */
    }
    *fd = cli_download(back ? migration->proconsul : &migration->consul, save, &saved,
                       &migration->err);
    migration->index = saved.index;
    migration->save_ms = wall_now_ms() - began_ms;
    buffer_deinit(&saved.body);
    return *fd >= 0;
}

/* Downloads the final snapshot. A write that Consul admitted at the last moment may commit after a
 * snapshot was taken. */
static bool download_last(struct migration *migration, int *fd)
{
    bool whole = false;

    for (unsigned i = 0; i < MIGRATE_DOWNLOADS && !whole; i++) {
        (void)usleep(MIGRATE_SETTLE_US);
        json_t *self = download(migration, false, fd)
                           ? cli_fetch(&migration->consul, "/v1/agent/self", &migration->err)
                           : NULL;

        if (self == NULL) {
            return false;
        }
        const char *last = migration_text(self, "Stats.raft.last_log_index");

        whole = last[0] != '\0' && strtoull(last, NULL, 10) <= migration->index;
        json_decref(self);
    }
    return true;
}

/* Prints the report of a restore, without the losses that an earlier copy has printed. */
static void print_report(struct migration *migration, char *report)
{
    char *rest = NULL;

    for (char *line = strtok_r(report, "\n", &rest); line != NULL;
         line = strtok_r(NULL, "\n", &rest)) {
        if (slice_starts_with(slice_from_text(line), SLICE_LITERAL("From Consul:"))) {
            migration_say(migration, "%s", line);
        } else if (json_object_get(migration->left_out, line) == NULL) {
            /* If this insertion fails, the comparison reports the record as a mismatch. */
            (void)json_object_set_new(migration->left_out, line, json_true());
            migration_lose(migration, line);
        }
    }
}

bool migration_copy(struct migration *migration, bool back)
{
    const uint64_t began_ms = wall_now_ms();
    struct cli_response restored = {0};
    char path[64];
    int fd = -1;
    bool ok = migration->frozen ? download_last(migration, &fd) : download(migration, back, &fd);

    (void)snprintf(path, sizeof(path), "/v1/snapshot?takeover=%" PRIu64, migration->serial);
    const struct cli_request restore = {.method = "PUT",
                                        .path = back ? "/v1/snapshot" : path,
                                        .body_fd = fd,
                                        .response_fd = -1,
                                        .progress = "KiB sent"};
    const struct cli_call *target = back ? &migration->consul : migration->proconsul;

    ok = ok && cli_send(target, &restore, &restored, &migration->err) == 0;
    migration->copy_ms = wall_now_ms() - began_ms;
    buffer_append_char(&restored.body, '\0');
    if (ok && !restored.body.failed) {
        print_report(migration, restored.body.data);
    }
    buffer_deinit(&restored.body);
    if (fd >= 0) {
        (void)close(fd); /* The file is temporary, so an error loses nothing. */
    }
    return ok;
}

/* Hashes the fields of a record that must be equal in Consul and Proconsul. Returns false if memory
 * runs out. */
static bool essence(const json_t *record, char digest[SHA256_DIGEST_LENGTH])
{
    static const char *const members[] = {"Key",
                                          "Value",
                                          "Flags",
                                          "Session",
                                          "LockIndex",
                                          "ID",
                                          "Node",
                                          "TTL",
                                          "Behavior",
                                          "NodeChecks",
                                          "ServiceID",
                                          "ServiceTags",
                                          "ServiceAddress",
                                          "ServicePort",
                                          "ModifyIndex"};
    json_t *list = json_array();

    for (size_t i = 0; i < ARRAY_COUNT(members); i++) {
        /* A missing member is skipped. */
        (void)json_array_append(list, json_object_get(record, members[i]));
    }
    char *text = json_dumps(list, JSON_COMPACT);
    const bool ok = text != NULL && SHA256((const unsigned char *)text, strlen(text),
                                           (unsigned char *)digest) != NULL;

    json_decref(list);
    free(text);
    return ok;
}

/* Reports what would not work with a record of Consul's after the switch. Returns false if the
 * record disappears. */
static bool record_survives(struct migration *migration, const json_t *record, const char *name)
{
    const json_t *limit =
        json_object_get(migration_at(migration->record, "Settings"), "limits.txn_max_req_len");
    const char *node = migration_text(record, "Node");
    const bool survives = json_object_get(migration->consul_servers, node) == NULL;
    char line[ERRMSG_BYTES_MAX];

    if (!survives) {
        (void)snprintf(line, sizeof(line),
                       "Left out: %.128s, because it belongs to the Consul server %.128s", name,
                       node);
        migration_lose(migration, line);
        migration->obstacles +=
            json_object_set_new(migration->lost_records, name, json_string(node)) != 0;
    } else if (!migration_is(record, "ServiceKind", "")) {
        (void)snprintf(line, sizeof(line), "Left out: the service mesh, which %.128s uses", name);
        migration_lose(migration, line);
    }
    json_t *holder = json_object_get(migration->lost_records, migration_text(record, "Session"));

    if (holder != NULL) {
        migration->obstacles += json_object_set(migration->lost_locks, name, holder) != 0;
    }
    /* Consul applies the size limit on each agent, so an agent's limit may exceed the servers'. */
    if (json_string_length(migration_at(record, "Value")) / 4 * 3 >
        (size_t)json_integer_value(limit) + 2) {
        migration_object(migration, "limits.txn_max_req_len",
                         "key %s is too large to be written again; raise limits.kv_max_value_size "
                         "and limits.txn_max_req_len in Proconsul",
                         name);
    }
    return survives;
}

/* Returns whether the copy has reported that it left out this key or service, or its node. */
static bool record_is_left_out(const struct migration *migration, const json_t *record)
{
    static const struct {
        const char *kind, *name;
    } kinds[] = {{"key", "Key"}, {"service", "ServiceID"}, {"node", "Node"}};
    struct buffer line = {0};
    bool found = false;

    for (size_t i = 0; !found && i < ARRAY_COUNT(kinds); i++) {
        const json_t *name = json_object_get(record, kinds[i].name);

        buffer_clear(&line);
        consul_import_describe(&line, kinds[i].kind, json_slice(name),
                               json_slice(json_object_get(record, "Node")));
        found = name != NULL && !line.failed &&
                json_object_getn(migration->left_out, line.data, line.size) != NULL;
    }
    buffer_deinit(&line);
    return found;
}

/* The comparison of one list of records. */
struct comparison {
    struct migration *migration;
    const char *path, *name;
    json_t *known; /* has a member for the essence of each of Proconsul's records */
    unsigned same;
};

static void compare_on_copy(void *context, json_t *record)
{
    struct comparison *comparison = context;
    char digest[SHA256_DIGEST_LENGTH];

    /* If this fails, the matching Consul record is reported as different. */
    if (essence(record, digest)) {
        (void)json_object_setn_new_nocheck(comparison->known, digest, sizeof(digest), json_true());
    }
}

static void compare_on_original(void *context, json_t *record)
{
    struct comparison *comparison = context;
    struct migration *migration = comparison->migration;
    const char *name = migration_text(record, comparison->name);
    char digest[SHA256_DIGEST_LENGTH];

    if (!record_survives(migration, record, name)) {
        return;
    }
    if (essence(record, digest) &&
        json_object_getn(comparison->known, digest, sizeof(digest)) != NULL) {
        comparison->same++;
    } else if (!record_is_left_out(migration, record) &&
               json_get_u64(record, "ModifyIndex") <= migration->index &&
               migration->differences++ < MIGRATE_DIFFERENCES_SHOWN) {
        migration_say(migration, "Mismatch: %s in %s", name, comparison->path);
    }
}

/* Fetches the list at `path` from both clusters and looks up each Consul record in Proconsul's
 * list. Adds the number of matches to `*same`. `name` is the JSON member that identifies a record
 * in messages. Returns false if a request fails. */
static bool compare_list(struct migration *migration, const char *path, const char *name,
                         unsigned *same)
{
    struct comparison comparison = {migration, path, name, json_object(), 0};
    const bool ok =
        cli_fetch_each(migration->proconsul, path, compare_on_copy, &comparison, &migration->err) &&
        cli_fetch_each(&migration->consul, path, compare_on_original, &comparison, &migration->err);

    *same += comparison.same;
    json_decref(comparison.known);
    return ok;
}

bool migration_compare(struct migration *migration)
{
    json_t *names = cli_fetch(&migration->consul, "/v1/catalog/services?stale", &migration->err),
           *tags;
    unsigned keys = 0, sessions = 0, services = 0;
    bool ok = names != NULL &&
              compare_list(migration, "/v1/session/list?stale&takeover", "ID", &sessions) &&
              compare_list(migration, "/v1/kv/?recurse&stale&takeover", "Key", &keys);
    struct buffer path = {0};
    const char *name;

    json_object_foreach(names, name, tags)
    {
        buffer_clear(&path);
        buffer_append_text(&path, "/v1/catalog/service/");
        percent_encode(&path, slice_from_text(name), PERCENT_LOWER_CASE);
        buffer_append(&path, "?stale&takeover", sizeof("?stale&takeover"));
        ok = ok && !path.failed &&
             (strcmp(name, "consul") == 0 ||
              compare_list(migration, path.data, "ServiceID", &services));
    }
    buffer_deinit(&path);
    json_decref(names);
    if (ok && migration->differences == 0) {
        migration_say(migration,
                      "Consul and Proconsul match at index %" PRIu64
                      ": %u keys, %u sessions, %u services",
                      migration->index, keys, sessions, services);
    }
    if (ok && migration->differences > 0) {
        return errmsg_fail(&migration->err, "%u records differ between Consul and Proconsul",
                           migration->differences);
    }
    return ok;
}

struct name_list {
    const char *name; /* the JSON member that names a record */
    json_t *names;    /* NULL once memory has run out */
};

static void list_on_record(void *context, json_t *record)
{
    struct name_list *list = context;
    json_t *index = json_object_get(record, "CreateIndex");

    if (json_object_set(list->names, migration_text(record, list->name),
                        index != NULL ? index : json_null()) != 0) {
        json_decref(list->names);
        list->names = NULL;
    }
}

/* Returns an owned JSON object that maps the name of each record at `path` to its CreateIndex, or
 * NULL on failure. `name` is the JSON member that names a record. It is NULL for the list of
 * services, which already is an object, and maps each name to the service's tags. */
static json_t *list_names(struct migration *migration, const struct cli_call *side,
                          const char *path, const char *name)
{
    if (name == NULL) {
        json_t *services = cli_fetch(side, path, &migration->err);

        (void)json_object_del(services, "consul"); /* Every cluster has this service. */
        return services;
    }
    struct name_list list = {name, json_object()};

    if (!cli_fetch_each(side, path, list_on_record, &list, &migration->err)) {
        json_decref(list.names);
        return NULL;
    }
    if (list.names == NULL) {
        (void)errmsg_set(&migration->err, 0, "out of memory");
    }
    return list.names;
}

bool migration_check_empty(struct migration *migration, bool resumes)
{
    static const struct {
        const char *what, *path, *name, *kind;
    } lists[] = {
        {"keys", "/v1/kv/?recurse&takeover", "Key", "consul-data"},
        {"sessions", "/v1/session/list?takeover", "ID", NULL}, /* A session may hold a lock. */
        {"services", "/v1/catalog/services?takeover", NULL, "consul-data"},
        {"prepared queries", "/v1/query?takeover", "ID", "consul-data"},
    };
    bool ok = true;

    for (size_t i = 0; ok && i < ARRAY_COUNT(lists); i++) {
        json_t *found = list_names(migration, &migration->consul, lists[i].path, lists[i].name);
        json_t *own = found != NULL && resumes ? list_names(migration, migration->proconsul,
                                                            lists[i].path, lists[i].name)
                                               : NULL;
        const char *name, *example = NULL;
        json_t *value;
        size_t count = 0;

        ok = found != NULL && (own != NULL || !resumes);
        json_object_foreach(found, name, value)
        {
            const json_t *original = json_object_get(own, name);

            /* The order of a service's tags is undefined, so only its name is compared. */
            if (original == NULL || (lists[i].name != NULL && !json_equal(original, value))) {
                example = count++ == 0 ? name : example;
            }
        }
        if (ok && count > 0) {
            migration_object(migration, lists[i].kind,
                             "the Consul cluster at -from is not empty, and its %s would be "
                             "erased: it has %zu, such as \"%.128s\". Check the address, or "
                             "start the Consul servers with new data directories",
                             lists[i].what, count, example);
        }
        json_decref(found);
        json_decref(own);
    }
    return ok;
}
