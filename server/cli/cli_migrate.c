/* The `migrate` command. It replaces Consul servers with Proconsul servers while the Consul agents
 * keep running (docs/how-to/migration.md).
 *
 * The Proconsul servers join Consul's gossip pool, but reject requests from Consul agents as long
 * as any Consul server is a member. To switch over, the command asks the last Consul server to
 * leave. That server then rejects writes but serves snapshots for five more seconds, and the agents
 * retry their failed requests for seven seconds. Within that window, the command copies the state,
 * compares the copy with the original, and removes the Consul servers from the gossip pool. The
 * Proconsul servers then start to accept the agents' requests. */

#include <inttypes.h>
#include <signal.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/cli/cli_client.h"

enum {
    MIGRATE_LEAVE_MS = 60 * 1000, /* time to wait for the Consul server to stop accepting writes */
    MIGRATE_POLL_US = 50 * 1000,
    MIGRATE_DIFFERENCES_SHOWN = 10,
    /* After Consul has stopped accepting writes, its state is copied again as long as its Raft log
     * is ahead of the copy, but at most this many times in total. Any log entries that appear even
     * later are the Consul leader's own internal writes. */
    MIGRATE_COPIES = 3,
    SERF_ALIVE = 1,
    SERF_LEFT = 3,
};

struct migration {
    struct cli_call old; /* copy of the invocation with -http-addr set to the Consul server */
    const struct cli_call *ours;
    json_t *old_self, *our_self;
    json_t *consul_servers; /* maps the name of each Consul server to its Serf status */
    uint64_t began_ms;
    uint64_t index; /* Raft index of the snapshot that was most recently copied from Consul */
    bool frozen;    /* Consul has stopped accepting writes. */
    unsigned obstacles, losses, differences;
    struct errmsg err;
};

/* Prints a line prefixed with the elapsed seconds. Increments `*counter` unless `counter` is
 * NULL. */
__attribute__((format(printf, 3, 4))) static void say(const struct migration *migration,
                                                      unsigned *counter, const char *format, ...)
{
    va_list arguments;

    if (counter != NULL) {
        ++*counter;
    }
    (void)printf("%6.2f s  ", (double)(wall_now_ms() - migration->began_ms) / 1000);
    va_start(arguments, format);
    (void)vprintf(format, arguments);
    va_end(arguments);
    (void)putchar('\n');
    (void)fflush(stdout);
}

/* Returns the value at a dotted path such as "Config.Version", or NULL if it does not exist. */
static const json_t *at(const json_t *value, const char *path)
{
    for (size_t size; value != NULL && *path != '\0'; path += size + (path[size] == '.')) {
        size = strcspn(path, ".");
        value = json_object_getn(value, path, size);
    }
    return value;
}

static const char *text_at(const json_t *value, const char *path)
{
    return json_slice(at(value, path)).data;
}

static bool is(const json_t *value, const char *path, const char *text)
{
    return strcmp(text_at(value, path), text) == 0;
}

/* --- preflight checks --- */

static void check_members(struct migration *migration, const json_t *members)
{
    unsigned agents = 0, ours = 0;
    const json_t *member;
    size_t i;

    json_array_foreach(members, i, member)
    {
        const json_int_t status = json_integer_value(at(member, "Status"));

        if (at(member, "Tags.cluster") != NULL) {
            ours += status == SERF_ALIVE;
        } else if (is(member, "Tags.role", "consul")) {
            (void)json_object_set_new(migration->consul_servers, text_at(member, "Name"),
                                      json_integer(status));
        } else if (status == SERF_ALIVE) {
            agents++;
        }
    }
    say(migration, NULL, "Found Consul %s with %u client agents, and %u Proconsul servers",
        text_at(migration->old_self, "Config.Version"), agents, ours);
}

static void check_settings(struct migration *migration)
{
    const json_t *old = migration->old_self, *ours = migration->our_self;
    const bool acls = json_is_true(at(old, "DebugConfig.ACLsEnabled"));
    const json_t *policy = at(old, "DebugConfig.ACLDefaultPolicy");
    const struct {
        bool holds;
        const char *text;
    } obstacles[] = {
        {at(ours, "Member.Tags.cluster") == NULL,
         "-http-addr must be the address of a Proconsul server"},
        /* The -from server must be a live member of Proconsul's gossip pool. This check also
         * prevents overwriting a Proconsul cluster that is already in use, because such a cluster
         * has no Consul server as a member. */
        {json_integer_value(json_object_get(migration->consul_servers,
                                            text_at(old, "Config.NodeName"))) != SERF_ALIVE,
         "-from must be the address of a running Consul server, and the Proconsul servers must "
         "have joined it"},
        {acls != json_is_true(at(ours, "DebugConfig.ACLsEnabled")) ||
             (acls && policy != NULL &&
              !json_equal(policy, at(ours, "DebugConfig.ACLDefaultPolicy"))),
         "acl.enabled and acl.default_policy must be the same in Consul and Proconsul"},
        {is(old, "Stats.serf_lan.encrypted", "true") &&
             !json_is_true(at(ours, "DebugConfig.AdmitsConsulAgents")),
         "Consul agents cannot authenticate with the gossip key on port 8300. Add their networks "
         "to consul_agent_cidrs on the Proconsul servers"},
        {is(old, "Member.Tags.use_tls", "1") && is(ours, "DebugConfig.CertFile", ""),
         "the Consul servers use TLS. Give the Proconsul servers certificates from the same CA"},
        {json_is_true(at(old, "DebugConfig.AutoEncryptAllowTLS")) &&
             !json_is_true(at(ours, "DebugConfig.AutoEncryptAllowTLS")),
         "the Consul servers issue the agents' certificates. Set auto_encrypt.allow_tls on the "
         "Proconsul servers"},
        {json_is_true(at(old, "DebugConfig.AutoConfig.Authorizer.Enabled")),
         "agents that use auto_config could not restart after the migration. Give them certificate "
         "and configuration files, and disable the feature"},
    };

    for (size_t i = 0; i < sizeof(obstacles) / sizeof(obstacles[0]); i++) {
        if (obstacles[i].holds) {
            say(migration, &migration->obstacles, "Cannot migrate: %s", obstacles[i].text);
        }
    }
    if (strtol(text_at(old, "Stats.consul.known_datacenters"), NULL, 10) > 1) {
        say(migration, &migration->losses, "Left out: federation with other datacenters");
    }
}

static bool check(struct migration *migration)
{
    json_t *members = NULL;

    if ((migration->old_self = cli_fetch(&migration->old, "/v1/agent/self", &migration->err)) ==
            NULL ||
        (migration->our_self = cli_fetch(migration->ours, "/v1/agent/self", &migration->err)) ==
            NULL ||
        (members = cli_fetch(migration->ours, "/v1/agent/members", &migration->err)) == NULL) {
        return false;
    }
    check_members(migration, members);
    check_settings(migration);
    json_decref(members);
    return migration->obstacles == 0 ||
           errmsg_set(&migration->err, false,
                      "the configuration checks failed, so nothing was copied");
}

/* --- copying and comparing --- */

static bool copy(struct migration *migration)
{
    /* The snapshot contains secrets, so it is kept in memory instead of on disk. */
    const int fd = memfd_create("snapshot", MFD_CLOEXEC);
    struct cli_answer saved = {0}, restored = {0};
    char *rest = NULL;

    if (fd < 0) {
        return errmsg_set_errno(&migration->err, false,
                                "failed to create an in-memory file for the snapshot");
    }
    const bool ok = cli_send(&migration->old,
                             &(struct cli_request){.method = "GET",
                                                   .path = "/v1/snapshot?stale",
                                                   .body_fd = -1,
                                                   .answer_fd = fd,
                                                   .progress = "KiB received"},
                             &saved, &migration->err) == 0 &&
                    lseek(fd, 0, SEEK_SET) == 0 &&
                    cli_send(migration->ours,
                             &(struct cli_request){.method = "PUT",
                                                   .path = "/v1/snapshot",
                                                   .body_fd = fd,
                                                   .answer_fd = -1,
                                                   .progress = "KiB sent"},
                             &restored, &migration->err) == 0;

    migration->index = saved.index;
    buffer_append_char(&restored.body, '\0');
    for (char *line = ok && !restored.body.failed ? strtok_r(restored.body.data, "\n", &rest)
                                                  : NULL;
         line != NULL; line = strtok_r(NULL, "\n", &rest)) {
        say(migration, line == restored.body.data ? NULL : &migration->losses, "%s", line);
    }
    buffer_deinit(&saved.body);
    buffer_deinit(&restored.body);
    (void)close(fd); /* Closing an in-memory file cannot lose data. */
    return ok;
}

/* Serializes the fields of a record that must be equal in Consul and Proconsul. The resulting
 * string serves as a lookup key, and the caller frees it. */
static char *essence(const json_t *record)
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

    for (size_t i = 0; i < sizeof(members) / sizeof(members[0]); i++) {
        /* A missing member is skipped. */
        (void)json_array_append(list, json_object_get(record, members[i]));
    }
    char *text = json_dumps(list, JSON_COMPACT);

    json_decref(list);
    return text;
}

/* Fetches the list at `path` from both clusters and looks up each Consul record in Proconsul's
 * list. Adds the number of matches to `*same`. `name` is the JSON member that identifies a record
 * in messages. Returns false if a request fails. */
static bool compare_list(struct migration *migration, const char *path, const char *name,
                         unsigned *same)
{
    struct cli_answer answer;
    json_t *old = cli_fetch_next(&migration->old, path, 0, &answer, &migration->err);
    json_t *ours =
        old == NULL ? NULL : cli_fetch_next(migration->ours, path, 0, &answer, &migration->err);
    json_t *known = json_object(), *record;
    const bool ok = ours != NULL;
    size_t i;

    json_array_foreach(ours, i, record)
    {
        char *text = essence(record);

        /* If this insertion fails, the matching Consul record is not found below and is reported as
         * different. */
        (void)json_object_set_new(known, text, json_true());
        free(text);
    }
    for (i = 0; ok && (record = json_array_get(old, i)) != NULL; i++) {
        char *text = essence(record);

        if (json_object_get(migration->consul_servers, text_at(record, "Node")) != NULL) {
            say(migration, &migration->losses,
                "Left out: %s, because it belongs to the Consul server %s, which will be removed",
                text_at(record, name), text_at(record, "Node"));
        } else if (json_object_get(known, text) != NULL) {
            ++*same;
        } else if ((migration->frozen ||
                    (uint64_t)json_integer_value(at(record, "ModifyIndex")) <= migration->index) &&
                   migration->differences++ < MIGRATE_DIFFERENCES_SHOWN) {
            say(migration, NULL, "Mismatch: %s in %s", text_at(record, name), path);
        }
        free(text);
    }
    json_decref(known);
    json_decref(old);
    json_decref(ours);
    return ok;
}

static bool compare(struct migration *migration)
{
    json_t *names = cli_fetch(&migration->old, "/v1/catalog/services?stale", &migration->err),
           *tags;
    unsigned keys = 0, sessions = 0, services = 0;
    bool ok = names != NULL && compare_list(migration, "/v1/kv/?recurse&stale", "Key", &keys) &&
              compare_list(migration, "/v1/session/list?stale", "ID", &sessions);
    struct buffer path = {0};
    const char *name;

    json_object_foreach(names, name, tags)
    {
        buffer_clear(&path);
        buffer_append_text(&path, "/v1/catalog/service/");
        for (const char *c = name; *c != '\0'; c++) {
            buffer_printf(&path, *c >= 'a' && *c <= 'z' ? "%c" : "%%%02X", (unsigned char)*c);
        }
        buffer_append(&path, "?stale", sizeof("?stale"));
        ok = ok && !path.failed &&
             (strcmp(name, "consul") == 0 ||
              compare_list(migration, path.data, "ServiceID", &services));
    }
    buffer_deinit(&path);
    json_decref(names);
    if (ok) {
        say(migration, NULL,
            "Consul and Proconsul match at index %" PRIu64 ": %u keys, %u sessions, %u services",
            migration->index, keys, sessions, services);
    }
    return ok &&
           (migration->differences == 0 ||
            errmsg_set(&migration->err, false, "%u records differ between Consul and Proconsul",
                       migration->differences));
}

/* --- switching --- */

/* Sends a request to one cluster and returns the HTTP status, or 0 if there is no response within
 * `seconds`. */
static int ask(struct migration *migration, const struct cli_call *side, const char *method,
               const char *path, unsigned seconds)
{
    struct cli_answer answer = {0};

    (void)cli_send(
        side,
        &(struct cli_request){
            .method = method, .path = path, .body_fd = -1, .answer_fd = -1, .silence_s = seconds},
        &answer, &migration->err);
    buffer_deinit(&answer.body);
    return answer.status;
}

/* Returns true if the switch from Consul to Proconsul can proceed. Otherwise prints the steps that
 * the operator must take first. `copy_ms` is how long the trial copy took, including its checks. */
static bool is_ready(struct migration *migration, uint64_t copy_ms)
{
    int64_t drain_ns = 0;
    const char *name;
    json_t *status;

    json_object_foreach(migration->consul_servers, name, status)
    {
        if (!is(migration->old_self, "Config.NodeName", name) &&
            json_integer_value(status) != SERF_LEFT) {
            say(migration, &migration->obstacles,
                json_integer_value(status) == SERF_ALIVE ? "Next: run `consul leave` on %s"
                                                         : "Next: run `consul force-leave %s`",
                name);
        }
    }
    if (migration->obstacles == 0 && !is(migration->old_self, "Stats.consul.leader", "true")) {
        say(migration, &migration->obstacles,
            "Next: wait until the last Consul server is the leader");
    }
    if (!duration_parse(json_slice(at(migration->old_self, "DebugConfig.LeaveDrainTime")),
                        &drain_ns, NULL) ||
        (int64_t)copy_ms * 2 > drain_ns / 1000000) {
        say(migration, &migration->obstacles,
            "Next: on the last Consul server, set performance.leave_drain_time to %" PRIu64
            "s to allow time for the copy. Requests will fail during the copy",
            1 + copy_ms * 3 / 1000);
    }
    if (migration->losses > 0 && !cli_option_on(migration->ours, "accept-losses")) {
        say(migration, &migration->obstacles,
            "Next: if you do not need the items that are left out, add -accept-losses");
    }
    return migration->obstacles == 0;
}

static bool freeze(struct migration *migration)
{
    const uint64_t deadline_ms = wall_now_ms() + MIGRATE_LEAVE_MS;

    say(migration, NULL, "Asking the last Consul server to leave");
    /* Consul responds to this request only after the server has left, so wait for just one second
     * and accept a timeout. */
    int status = ask(migration, &migration->old, "PUT", "/v1/agent/leave", 1);

    while ((status == 0 || status == 200) && wall_now_ms() < deadline_ms) {
        (void)usleep(MIGRATE_POLL_US);
        status = ask(migration, &migration->old, "GET", "/v1/session/node/-", 1);
    }
    migration->frozen = status == 500 && strstr(migration->err.text, "No cluster leader") != NULL;
    if (migration->frozen) {
        say(migration, NULL, "Consul has stopped accepting writes");
    }
    return migration->frozen;
}

/* Makes the final copy of Consul's state. A write that Consul accepted at the last moment may
 * commit after the copy was taken. The copy is therefore repeated until it includes Consul's last
 * log index, but at most MIGRATE_COPIES times. */
static bool copy_last(struct migration *migration)
{
    bool copied = false, whole = false;

    for (unsigned i = 0; i < MIGRATE_COPIES && !whole; i++) {
        (void)usleep(2 * MIGRATE_POLL_US);
        copied = copy(migration);
        json_t *self =
            copied ? cli_fetch(&migration->old, "/v1/agent/self", &migration->err) : NULL;

        whole = self != NULL &&
                strtoull(text_at(self, "Stats.raft.last_log_index"), NULL, 10) <= migration->index;
        json_decref(self);
    }
    /* Compare the two clusters if possible, but accept the copy if the comparison's requests fail.
     * A leaving Consul server that has never been a follower rejects all stale reads except
     * snapshots. */
    if (copied && !compare(migration) && migration->differences == 0) {
        say(migration, NULL,
            "Skipped the final comparison; the copy was verified only by the snapshot's checksums: "
            "%s",
            migration->err.text);
    }
    return copied && migration->differences == 0;
}

static bool prune(struct migration *migration)
{
    struct buffer path = {0};
    const char *name;
    json_t *status;
    bool ok = true;

    json_object_foreach(migration->consul_servers, name, status)
    {
        buffer_clear(&path);
        buffer_append_text(&path, "/v1/agent/force-leave/");
        cli_put_escaped(&path, name);
        buffer_append(&path, "?prune", sizeof("?prune"));
        ok = ok && !path.failed && ask(migration, migration->ours, "PUT", path.data, 0) == 200;
    }
    buffer_deinit(&path);
    return ok;
}

static int migrate(struct migration *migration)
{
    const bool switches = cli_option_on(migration->ours, "switch");
    sigset_t all;

    if (!check(migration) || !copy(migration) || !compare(migration)) {
        return cli_fail("Error: %s. Consul is unaffected.", migration->err.text);
    }
    if (!is_ready(migration, wall_now_ms() - migration->began_ms)) {
        return switches ? cli_fail("Error: not ready to switch; complete the steps above first. "
                                   "Consul is unaffected.")
                        : 0;
    }
    if (!switches) {
        say(migration, NULL, "Ready: run this command again with -switch to migrate");
        return 0;
    }
    /* Block all signals before making the last Consul server leave. An interruption after that
     * would leave the agents without any server. */
    (void)sigfillset(&all);
    (void)sigprocmask(SIG_BLOCK, &all, NULL);
    if (!freeze(migration) || !copy_last(migration)) {
        return cli_fail("Error: %s. No data was lost. Restart the last Consul server NOW, and run "
                        "`consul join` on it with the address of an agent.",
                        migration->err.text);
    }
    if (!prune(migration)) {
        return cli_fail("Error: %s. The data was copied to Proconsul. To finish the migration, run "
                        "`proconsul force-leave -prune NAME` for each Consul server NOW.",
                        migration->err.text);
    }
    say(migration, NULL,
        "Switched: the agents now use Proconsul. Never restart the Consul servers with their old "
        "data");
    return 0;
}

int cli_migrate(const struct cli_call *call)
{
    static const struct cli_option address = {"http-addr", CLI_TEXT, NULL, ""};
    const char *from = cli_option_text(call, "from");

    if (from == NULL || call->given_count == CLI_GIVEN_MAX) {
        return cli_misuse(call, "-from must be the address of a Consul server");
    }
    struct migration migration = {
        .old = *call, .ours = call, .consul_servers = json_object(), .began_ms = wall_now_ms()};

    migration.old.given[migration.old.given_count++] = (struct cli_given){&address, from};
    const int status = migrate(&migration);

    json_decref(migration.old_self);
    json_decref(migration.our_self);
    json_decref(migration.consul_servers);
    return status;
}
