/* Decides for the `migrate` command whether the switch can begin, and otherwise prints what the
 * operator must do next.
 *
 * Consul's leader stays to the end. Its followers leave without an election, whereas the loss of
 * the leader stops writes for longer than Patroni tolerates. */

#include <inttypes.h>
#include <stdlib.h>

#include "kv/util/units.h"
#include "server/api/consul/migrate/server_migration.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/shell.h"
#include "server/cli/migrate/cli_migrate_internal.h"

enum {
    /* The time from Consul's last write to the start of the final download. */
    READY_NOTICE_MS = 250,
    /* A Consul server accepts writes for about this long after the agents have stopped using it. */
    READY_LEAVE_MS = 4000,
    /* Patroni's default retry_timeout tolerates a pause of this length with a margin. */
    READY_PAUSE_MS_MAX = 7000,
};

/* Each of the following functions prints the steps that are missing, and returns their number. */

static unsigned advise_leader(const struct migration *migration)
{
    const char *leader = migration_text(migration->consul_self, "Stats.consul.leader_addr");

    if (migration_is(migration->consul_self, "Stats.consul.leader", "true")) {
        return 0;
    }
    if (leader[0] == '\0') {
        migration_say(migration, "Next: wait until Consul has a leader");
    } else {
        migration_say(migration,
                      "Next: run this command with Consul's leader, %.*s, as -from. That server "
                      "must stay until the switch, because an election can make Patroni fail over",
                      (int)(strrchr(leader, ':') != NULL ? strrchr(leader, ':') - leader : 64),
                      leader);
    }
    return 1;
}

/* The leaving server serves snapshots only during its drain time. The rehearsal asks for twice the
 * time that the switch needs, so that a somewhat slower download does not stop the switch. */
static unsigned advise_drain_time(const struct migration *migration, bool switches)
{
    const json_t *drain = migration_at(migration->consul_self, "DebugConfig.LeaveDrainTime");
    const uint64_t needed_ms = READY_NOTICE_MS + migration->save_ms;
    int64_t drain_ns = 0;

    if (duration_parse(json_slice(drain), &drain_ns, NULL) &&
        (int64_t)needed_ms * (switches ? 1 : 2) <= drain_ns / NS_PER_MS) {
        return 0;
    }
    migration_say(migration,
                  "Next: set performance.leave_drain_time to %" PRIu64
                  "s on every Consul server, to allow time for the download. Run `patronictl "
                  "pause --wait` before you restart them, because that causes an election",
                  1 + needed_ms * 3 / 1000);
    return 1;
}

/* The servers stop waiting for the final copy after MIGRATION_HANDOVER_MS. That copy may repeat its
 * download, so it gets twice the time of this one. The rehearsal asks for a further margin, so that
 * a somewhat slower copy does not stop the switch. */
static unsigned advise_copy_time(const struct migration *migration, bool switches)
{
    const uint64_t rehearsal_ms_max = (MIGRATION_HANDOVER_MS - READY_LEAVE_MS) / 3;
    const uint64_t switch_ms_max = (MIGRATION_HANDOVER_MS - READY_LEAVE_MS) / 2;

    if (migration->copy_ms <= (switches ? switch_ms_max : rehearsal_ms_max)) {
        return 0;
    }
    migration_say(migration,
                  "Next: shorten the copy from %" PRIu64 " s to at most %" PRIu64
                  " s, because the servers wait only %d s for the switch. Delete keys that you do "
                  "not need, or move "
                  "large ones separately with `kv export` and `kv import`",
                  (migration->copy_ms + 500) / 1000, rehearsal_ms_max / 1000,
                  MIGRATION_HANDOVER_MS / 1000);
    return 1;
}

static unsigned advise_losses(const struct migration *migration)
{
    const char *kind;
    json_t *value;

    json_object_foreach(migration->losses, kind, value)
    {
        migration_say(migration,
                      "Next: if you do not need the items marked [%s], add -accept-loss=%s", kind,
                      kind);
    }
    return (unsigned)json_object_size(migration->losses);
}

/* A Patroni primary whose session belongs to a Consul server loses its lock when that server
 * leaves. Only a paused cluster keeps its primary then. */
static unsigned advise_pause(struct migration *migration)
{
    unsigned steps = 0;
    const char *key;
    json_t *node;

    json_object_foreach(migration->lost_locks, key, node)
    {
        const char *slash = strrchr(key, '/');
        struct buffer path = {0};

        if (slash == NULL || strcmp(slash, "/leader") != 0) {
            continue;
        }
        cli_put_key(&path, key);
        path.size -= path.failed ? 0 : strlen("leader");
        buffer_append_text(&path, "config?raw");
        json_t *config =
            cli_read(&migration->consul, &path, 0, &(struct cli_response){0}, &migration->err);

        /* A missing key gives an array. The lock is then not Patroni's. */
        if (!json_is_array(config) && !json_is_true(json_object_get(config, "pause"))) {
            migration_say(migration,
                          "Next: run `patronictl pause --wait` for the cluster that holds %s. It "
                          "loses that lock when the Consul server %s leaves",
                          key, json_string_value(node));
            steps++;
        }
        json_decref(config);
    }
    return steps;
}

/* A failed server goes first, because the remaining ones could otherwise lose their quorum. */
static unsigned advise_removals(const struct migration *migration)
{
    const char *leader = migration_text(migration->consul_self, "Config.NodeName"), *name;
    unsigned steps = 0;
    json_t *value;

    for (int alive = 0; alive <= 1; alive++) {
        json_object_foreach(migration->consul_servers, name, value)
        {
            const json_int_t status = json_integer_value(value);

            if (strcmp(name, leader) != 0 && status != SERF_LEFT &&
                (status == SERF_ALIVE) == alive) {
                struct buffer word = {0};

                shell_put_word(&word, slice_from_text(name));
                migration_say(migration,
                              alive ? "%s: run `consul leave` on %.*s if the other servers are "
                                      "healthy. It loses its vote"
                                    : "%s: run `consul force-leave %.*s` if that server stays "
                                      "down. It loses its vote",
                              steps++ == 0 ? "Next" : "Then", (int)word.size,
                              buffer_slice(&word).data);
                buffer_deinit(&word);
            }
        }
    }
    if (steps > 0) {
        migration_say(migration, "Keep %s running: it is Consul's leader", leader);
    } else if (strtoul(migration_text(migration->consul_self, "Stats.raft.num_peers"), NULL, 10) >
               0) {
        migration_say(migration, "Next: wait until `consul operator raft list-peers` shows only %s",
                      leader);
        steps++;
    }
    return steps;
}

bool migration_is_ready(struct migration *migration, bool switches)
{
    const uint64_t pause_ms = READY_LEAVE_MS + migration->copy_ms;

    migration_say(migration, "The switch will delay writes for about %" PRIu64 " s%s",
                  (pause_ms + 500) / 1000,
                  pause_ms > READY_PAUSE_MS_MAX
                      ? ". Patroni may fail over unless you run `patronictl pause --wait` first"
                      : "");
    unsigned steps = advise_leader(migration);

    steps += advise_copy_time(migration, switches);
    steps += advise_drain_time(migration, switches);
    steps += advise_losses(migration);
    steps += advise_pause(migration);
    /* The site must not be down to one server while anything else remains to be done. */
    if (steps == 0 && migration->obstacles == 0) {
        steps = advise_removals(migration);
    }
    if (steps > 0 || migration->obstacles > 0) {
        return errmsg_fail(&migration->err, "not ready to switch; complete the steps above first");
    }
    return true;
}
