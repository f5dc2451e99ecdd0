/* The `migrate` command. It replaces Consul servers with Proconsul servers while the Consul agents
 * keep running (server_migration.c).
 *
 * To switch, the command asks the last Consul server to leave. That server then rejects writes but
 * serves snapshots for five more seconds, and the agents retry their failed requests for seven
 * seconds. Within that window, the command copies the state and records the switch, which ends
 * the standby of the Proconsul servers. If the command is killed, the servers do both themselves.
 *
 * The command keeps no state of its own. Each run reads the phase from the Proconsul servers, so an
 * interrupted run can be repeated. */

#include "server/cli/migrate/cli_migrate_internal.h"

#include <inttypes.h>
#include <signal.h>
#include <unistd.h>

#include "server/base/json.h"
#include "server/base/shell.h"
#include "server/base/version.h"
#include "server/base/wall.h"
#include "server/cli/migrate/cli_migrate.h"

enum {
    MIGRATE_LEAVE_MS = 60 * 1000,  /* time to wait for the Consul server to stop accepting writes */
    MIGRATE_GOSSIP_MS = 40 * 1000, /* time to wait for a change of tags; includes one push/pull */
    MIGRATE_START_MS = 15 * 1000,  /* time to wait for servers that have just started */
    MIGRATE_TOKEN_MS = 3 * 1000,   /* time to wait for new Consul servers to accept the token */
    /* Before Consul 1.11, a new server begins in the legacy ACL mode. It checks at intervals of up
     * to 30 s whether it can leave that mode. */
    MIGRATE_LEGACY_ACL_MS = 45 * 1000,
    /* After a failure, the time to wait for the servers to begin their own final copy, and then for
     * them to record the switch. */
    MIGRATE_CLAIM_MS = 2500,
    MIGRATE_FINISH_MS = 30 * 1000,
    MIGRATE_SILENCE_S = 5, /* time after which a Consul server counts as not responding */
    /* A Consul agent ignores the name of an expelled server, and repeats the expulsion in each
     * push/pull, until it forgets that member. Consul 1.8 never does. The agents count as having
     * forgotten after this time without a repetition, plus two seconds for each member. */
    MIGRATE_FORGET_S = 120,
    /* The time limits of refute_departures, for one join and for trying further agents. Consul
     * waits 10 s for an unreachable member, which is Patroni's whole retry_timeout. */
    MIGRATE_JOIN_S = 1,
    MIGRATE_REFUTE_MS = 15 * 1000,
    MIGRATE_POLL_US = 50 * 1000,
};

/* --- the state of the site --- */

/* Sends a request to one cluster and returns the HTTP status, or 0 if there is no response within
 * `seconds`. */
static int send_request(struct migration *migration, const struct cli_call *side,
                        const char *method, const char *path, unsigned seconds)
{
    struct cli_response response = {0};

    (void)cli_send(
        side,
        &(struct cli_request){
            .method = method, .path = path, .body_fd = -1, .response_fd = -1, .silence_s = seconds},
        &response, &migration->err);
    buffer_deinit(&response.body);
    return response.status;
}

/* Replaces `*value` with the response. Returns false if the request fails. */
static bool refetch(struct migration *migration, const struct cli_call *side, const char *path,
                    json_t **value)
{
    struct cli_response response;

    json_decref(*value);
    *value = cli_fetch_next(side, path, side == &migration->consul ? MIGRATE_SILENCE_S : 0,
                            &response, &migration->err);
    migration->status = response.status;
    return *value != NULL;
}

/* Reads the phase and the members from Proconsul. */
static bool look_at_proconsul(struct migration *migration)
{
    if (!refetch(migration, migration->proconsul, "/v1/operator/takeover", &migration->record) ||
        !refetch(migration, migration->proconsul, "/v1/agent/members", &migration->members)) {
        return false;
    }
    (void)json_object_clear(migration->consul_servers);
    for (size_t i = 0; i < json_array_size(migration->members); i++) {
        const json_t *member = json_array_get(migration->members, i);

        if (migration_is(member, "Tags.role", "consul") && !migration_is_new_server(member) &&
            json_object_set_new(migration->consul_servers, migration_text(member, "Name"),
                                json_integer(migration_status(member))) != 0) {
            return errmsg_fail(&migration->err, "out of memory");
        }
    }
    if (!json_is_object(migration->record)) {
        return errmsg_fail(&migration->err,
                           "-http-addr must be the address of a Proconsul server of this version");
    }
    return true;
}

static bool look_at_consul(struct migration *migration)
{
    if (cli_option_text(migration->proconsul, "from") == NULL) {
        return errmsg_fail(&migration->err, "-from must be the address of a Consul server");
    }
    return refetch(migration, &migration->consul, "/v1/agent/self", &migration->consul_self);
}

static bool error_has(const struct migration *migration, const char *words)
{
    return strstr(migration->err.text, words) != NULL;
}

/* Returns whether the latest failure is normal for a server that has just started. */
static bool is_starting(const struct migration *migration)
{
    return error_has(migration, "connection refused") || error_has(migration, "No cluster leader");
}

/* Repeats `look` for up to `ms` while it fails, and `passes` says that this may be temporary. */
static bool await_look(struct migration *migration, bool (*look)(struct migration *migration),
                       bool (*passes)(const struct migration *migration), uint64_t ms)
{
    const uint64_t deadline_ms = wall_now_ms() + ms;

    for (bool first = true; !look(migration); first = false) {
        if (wall_now_ms() >= deadline_ms || !passes(migration)) {
            return false;
        }
        if (first) {
            migration_say(migration, "Waiting for the server: %s", migration->err.text);
        }
        (void)usleep(4 * MIGRATE_POLL_US);
    }
    return true;
}

static bool phase_is(const struct migration *migration, const char *phase)
{
    return migration_is(migration->record, "Phase", phase);
}

static bool proconsul_serves(const struct migration *migration)
{
    return json_is_false(migration_at(migration->record, "Standby"));
}

/* Returns whether the -from server has begun to leave. Gossip may not show that yet. */
static bool source_leaves(const struct migration *migration)
{
    return migration_status(migration_at(migration->consul_self, "Member")) > SERF_ALIVE;
}

/* Returns whether a Consul server is a live member and has not begun to leave. */
static bool consul_is_member(const struct migration *migration)
{
    const char *name;
    json_t *status;

    json_object_foreach(migration->consul_servers, name, status)
    {
        if (json_integer_value(status) == SERF_ALIVE &&
            !(source_leaves(migration) &&
              migration_is(migration->consul_self, "Config.NodeName", name))) {
            return true;
        }
    }
    return false;
}

/* Returns the Serf status that Proconsul has for the -from server, or 0 if it has none. */
static json_int_t source_status(const struct migration *migration)
{
    const char *name = migration_text(migration->consul_self, "Config.NodeName");

    return json_integer_value(json_object_get(migration->consul_servers, name));
}

static bool source_is_member(const struct migration *migration)
{
    return !source_leaves(migration) && source_status(migration) == SERF_ALIVE;
}

/* Returns who serves the site according to the last look, and what the operator must do. */
static const char *site_state(const struct migration *migration)
{
    if (proconsul_serves(migration)) {
        return phase_is(migration, "switched")
                   ? "Proconsul serves the site."
                   : "The Proconsul servers are not part of a Consul cluster. Nothing was changed.";
    }
    const bool led = !source_leaves(migration) &&
                     !migration_is(migration->consul_self, "Stats.consul.leader_addr", "");
    /* No switch has begun. Proconsul servers that have restarted may just not see Consul yet. */
    const bool before = phase_is(migration, "standby");

    if (led && source_is_member(migration)) {
        return "Consul still serves the site.";
    }
    if (led && before && source_status(migration) != SERF_LEFT) {
        return "Consul still serves the site, but the Proconsul servers do not see it in gossip. "
               "Run `proconsul join` with its address.";
    }
    if (consul_is_member(migration) ||
        (before && json_object_size(migration->consul_servers) == 0)) {
        return "Proconsul is in standby, and the server at -from does not confirm that Consul "
               "serves the site. CHECK NOW that Consul has a leader.";
    }
    if (phase_is(migration, "none") || phase_is(migration, "established")) {
        return "The Proconsul servers have not joined a Consul cluster. Nothing was changed.";
    }
    if (phase_is(migration, "returning")) {
        return "THE SITE IS DOWN: -back was interrupted. No data was lost. Run it again NOW, or "
               "stay "
               "with Proconsul by running the command with -switch.";
    }
    if (migration->consul_self != NULL && !source_leaves(migration)) {
        return "THE SITE MAY BE DOWN: Proconsul is in standby, and the Consul server at -from is "
               "running but is not a member. Run `proconsul join` with its address NOW.";
    }
    if (phase_is(migration, "returned")) {
        return "THE SITE IS DOWN: the data was given back to Consul, but no Consul server is a "
               "member. Start the Consul servers NOW, and run `proconsul join` with the address of "
               "one.";
    }
    return "THE SITE IS DOWN: Proconsul is in standby and no Consul server is a member. No data "
           "was "
           "lost. Start the last Consul server again NOW with its data directory and with "
           "-retry-join set to a Proconsul server, then run this command again. If that server "
           "cannot be started, `proconsul migrate -switch -accept-loss=recent-writes` makes "
           "Proconsul serve its last copy, and loses all later writes.";
}

/* Prints the error and the state of the site, which is read again. Returns the exit status. */
static int fail(struct migration *migration)
{
    (void)cli_fail("Error: %s.", migration->err.text);
    (void)look_at_consul(migration); /* site_state allows for a server that does not respond. */
    if (!look_at_proconsul(migration)) {
        return cli_fail("The state of the site is unknown, because the Proconsul servers did not "
                        "report it. Run this command again as soon as they have a leader.");
    }
    return cli_fail("%s", site_state(migration));
}

/* --- phases --- */

/* Records the phase, unless another run has changed the record since this run read it. Any other
 * run then fails at its next step. */
static bool set_phase(struct migration *migration, const char *phase)
{
    struct buffer path = {0};

    buffer_printf(&path, "/v1/operator/takeover?phase=%s&cas=%" PRIu64, phase, migration->serial);
    const int rc = cli_write(migration->proconsul, "PUT", &path, SLICE_EMPTY, &migration->err);

    if (rc == 0) {
        (void)errmsg_set(&migration->err, 0,
                         "another `proconsul migrate` has started since this one");
    }
    migration->serial += rc > 0;
    return rc > 0;
}

/* Waits until `side` sees that every live Proconsul server has reached the phase. On the way back,
 * a failed server counts too, because it would expel Consul's servers when it recovers. */
static bool await_phase(struct migration *migration, const struct cli_call *side, const char *phase)
{
    const bool all = strcmp(phase, "returning") == 0;
    const uint64_t deadline_ms = wall_now_ms() + MIGRATE_GOSSIP_MS;
    json_t *members = NULL;
    bool reached = false;

    while (!reached && wall_now_ms() < deadline_ms &&
           refetch(migration, side, "/v1/agent/members", &members)) {
        reached = true;
        for (size_t i = 0; reached && i < json_array_size(members); i++) {
            const json_t *member = json_array_get(members, i);

            if (migration_is_new_server(member) &&
                (all ? migration_status(member) != SERF_LEFT
                     : migration_status(member) == SERF_ALIVE) &&
                !migration_is(member, "Tags.takeover", phase)) {
                reached = errmsg_fail(&migration->err,
                                      "the Proconsul server %s has not reached the phase \"%s\"",
                                      migration_text(member, "Name"), phase);
                (void)usleep(MIGRATE_POLL_US);
            }
        }
    }
    json_decref(members);
    return reached;
}

/* An interruption between two phases would leave the agents without any server. */
static void block_signals(void)
{
    sigset_t all;

    (void)sigfillset(&all);
    (void)sigprocmask(SIG_BLOCK, &all, NULL);
}

/* --- the rehearsal --- */

/* Waits for Proconsul servers that have just restarted to rejoin Consul's gossip. The preflight
 * reports what is still missing afterwards. Returns false if a request fails. */
static bool await_rejoin(struct migration *migration)
{
    const uint64_t deadline_ms = wall_now_ms() + MIGRATE_START_MS;
    bool ok = true;

    /* In a later phase the site may be down, and the operator must learn that at once. */
    for (bool first = true; ok && phase_is(migration, "standby") && !source_leaves(migration) &&
                            wall_now_ms() < deadline_ms &&
                            !(source_is_member(migration) && migration_servers_are_seen(migration));
         first = false) {
        if (first) {
            migration_say(migration,
                          "Waiting for Consul and Proconsul to see each other in gossip");
        }
        (void)usleep(4 * MIGRATE_POLL_US);
        ok = look_at_proconsul(migration);
    }
    return ok;
}

static bool preflight(struct migration *migration)
{
    if (proconsul_serves(migration) || !source_is_member(migration)) {
        return errmsg_fail(
            &migration->err,
            "-from must be the address of a running Consul server, and the Proconsul "
            "servers must have joined it");
    }
    /* A later phase is kept, because the agents already know the servers. A server that has just
     * seen Consul records the standby itself, so the first attempt may lose to it. */
    const char *phase = phase_is(migration, "switching")  ? "switching"
                        : phase_is(migration, "returned") ? "returned"
                                                          : "standby";

    if (migration->serial == 0 && !set_phase(migration, phase)) {
        migration->serial = 1;
    }
    if (!set_phase(migration, phase) || !await_phase(migration, migration->proconsul, phase) ||
        !await_phase(migration, &migration->consul, phase) || !look_at_proconsul(migration) ||
        !migration_check_members(migration)) {
        return false;
    }
    migration_check_settings(migration, false);
    migration_check_certificates(migration);
    if (migration->obstacles > 0) {
        return errmsg_fail(&migration->err, "the checks failed, so nothing was copied");
    }
    return true;
}

/* --- the switch --- */

/* Makes the Proconsul servers visible to the agents, and then asks the last Consul server to leave.
 * Consul takes seconds to leave, during which gossip carries the servers' tags to every agent. */
static bool dismiss(struct migration *migration)
{
    if (!set_phase(migration, "switching") ||
        !await_phase(migration, &migration->consul, "switching")) {
        return false;
    }
    block_signals();
    migration_say(migration, "Asking the last Consul server to leave");
    /* Consul responds to this request only after the server has left, so wait for just one second
     * and accept a timeout. */
    const int status = send_request(migration, &migration->consul, "PUT", "/v1/agent/leave", 1);

    return status == 0 || status == 200;
}

/* Checks that the leaving server has no successor. A Consul server that has returned since the
 * preflight may have taken over as the leader, and would accept writes after the final copy. */
static bool source_is_last(struct migration *migration)
{
    const char *name;
    json_t *status;

    if (migration_is(migration->consul_self, "Stats.consul.leader", "true")) {
        return true;
    }
    if (!look_at_proconsul(migration)) {
        return false;
    }
    json_object_foreach(migration->consul_servers, name, status)
    {
        if (json_integer_value(status) != SERF_LEFT &&
            !migration_is(migration->consul_self, "Config.NodeName", name)) {
            return errmsg_fail(&migration->err,
                               "the Consul server %s has returned; run the command again with its "
                               "address as -from",
                               name);
        }
    }
    return true;
}

/* Waits until the leaving Consul server rejects requests that need a leader. */
static bool await_freeze(struct migration *migration)
{
    const uint64_t deadline_ms = wall_now_ms() + MIGRATE_LEAVE_MS;
    int status;

    do {
        (void)usleep(MIGRATE_POLL_US);
        status = send_request(migration, &migration->consul, "GET", "/v1/session/node/-", 1);
        if (status == 0 && error_has(migration, "connection refused")) {
            return false;
        }
    } while ((status == 0 || status == 200) && wall_now_ms() < deadline_ms);
    if (status == 200) {
        return errmsg_fail(&migration->err, "the Consul server has not left");
    }
    /* A server that has merely lost its leadership could accept writes again. */
    if (status == 500 && error_has(migration, "No cluster leader") && look_at_consul(migration)) {
        if (!source_leaves(migration)) {
            return errmsg_fail(&migration->err,
                               "the Consul server has no leader, but has not left");
        }
        migration->frozen = source_is_last(migration);
    }
    if (migration->frozen) {
        migration_say(migration, "Consul has stopped accepting writes");
    }
    return migration->frozen;
}

/* Returns whether the Proconsul servers complete the switch that this run could not. They change
 * the record before they restore their own copy, which may also be why this run has failed. */
static bool await_servers(struct migration *migration)
{
    const struct errmsg reason = migration->err;
    const uint64_t began_ms = wall_now_ms();

    while (look_at_proconsul(migration) && phase_is(migration, "switching") &&
           !consul_is_member(migration)) {
        const bool claimed = json_get_u64(migration->record, "Serial") != migration->serial;

        if (wall_now_ms() - began_ms >= (claimed ? MIGRATE_FINISH_MS : MIGRATE_CLAIM_MS)) {
            break;
        }
        (void)usleep(MIGRATE_POLL_US);
    }
    migration->err = reason;
    if (phase_is(migration, "switched")) {
        migration_say(migration, "The Proconsul servers have made the final copy themselves");
    }
    return phase_is(migration, "switched");
}

/* Removes the Consul servers from the member lists. Returns the exit status. */
static int finish(struct migration *migration)
{
    const char *name;
    json_t *status;

    json_object_foreach(migration->consul_servers, name, status)
    {
        struct buffer path = {0};

        buffer_append_text(&path, "/v1/agent/force-leave/");
        cli_put_escaped(&path, name);
        buffer_append_text(&path, "?prune");
        /* A member that has left does no harm if it stays in the lists. */
        if (cli_write(migration->proconsul, "PUT", &path, SLICE_EMPTY, &migration->err) < 0) {
            struct buffer word = {0};

            shell_put_word(&word, slice_from_text(name));
            migration_say(migration,
                          "Next: when %s has stopped, run `proconsul force-leave -prune %.*s`, "
                          "which deletes it from the member list",
                          name, (int)word.size, buffer_slice(&word).data);
            buffer_deinit(&word);
        }
    }
    migration_say(migration, "Switched: the agents use Proconsul. Disable the Consul servers, and "
                             "remove them from every retry_join");
    return 0;
}

static int complete_switch(struct migration *migration)
{
    const bool switched = await_freeze(migration) && migration_copy(migration, false) &&
                          set_phase(migration, "switched");

    return switched || await_servers(migration) ? finish(migration) : fail(migration);
}

static int migrate(struct migration *migration, bool switches)
{
    if (phase_is(migration, "switched")) {
        return finish(migration);
    }
    if (switches && phase_is(migration, "returning")) {
        return set_phase(migration, "switched") ? finish(migration) : fail(migration);
    }
    /* In a later phase the site may be down, and the operator must learn that at once. */
    const bool responds =
        phase_is(migration, "standby") && !migration_accepts(migration, "recent-writes")
            ? await_look(migration, look_at_consul, is_starting, MIGRATE_START_MS)
            : look_at_consul(migration);
    const bool down = !proconsul_serves(migration) && !consul_is_member(migration);

    if (down && switches && phase_is(migration, "switching") && source_leaves(migration)) {
        block_signals();
        migration_say(migration, "Resuming: the last Consul server is leaving");
        return set_phase(migration, "switching") ? complete_switch(migration) : fail(migration);
    }
    if (down && switches && migration_accepts(migration, "recent-writes")) {
        if (responds && !source_leaves(migration)) {
            (void)errmsg_set(&migration->err, 0,
                             "the Consul server at -from is running; join it or stop it");
            return fail(migration);
        }
        migration_say(migration, "Accepted: whatever Consul stored after the last copy is lost");
        return set_phase(migration, "switched") ? finish(migration) : fail(migration);
    }
    if (!responds || !await_rejoin(migration) || !preflight(migration) ||
        !migration_copy(migration, false) || !migration_compare(migration)) {
        return fail(migration);
    }
    migration_check_default_token(migration);
    if (!migration_is_ready(migration, switches)) {
        return switches || migration->obstacles > 0 ? fail(migration) : 0;
    }
    if (!switches) {
        migration_say(migration, "Ready: run this command again with -switch to migrate");
        return 0;
    }
    /* The comparison may have taken long, and this copy answers stale reads during the switch. */
    return migration_copy(migration, false) && dismiss(migration) ? complete_switch(migration)
                                                                  : fail(migration);
}

/* --- going back --- */

static const char *primary_datacenter(const struct migration *migration)
{
    return migration_text(migration->record, "Settings.primary_datacenter");
}

static bool is_secondary(const struct migration *migration)
{
    return !migration_is(json_array_get(migration->members, 0), "Tags.dc",
                         primary_datacenter(migration));
}

/* Checks that `target_servers` form an unused Consul cluster that can take the site over. */
static bool back_preflight(struct migration *migration)
{
    const json_t *self = migration->consul_self;

    if (!migration_is(self, "Member.Tags.role", "consul") ||
        migration_is_new_server(migration_at(self, "Member")) ||
        migration_is(self, "Stats.consul.leader_addr", "") ||
        !migration_is(json_array_get(migration->members, 0), "Tags.dc",
                      migration_text(self, "Config.Datacenter"))) {
        migration_object(migration, NULL,
                         "-from must be a Consul server of this datacenter that has a leader");
    }
    for (size_t i = 0; i < json_array_size(migration->target_servers); i++) {
        const json_t *member = json_array_get(migration->target_servers, i);

        if (migration_status(member) == SERF_ALIVE &&
            !migration_is(member, "Tags.role", "consul")) {
            migration_object(migration, NULL,
                             "agent %s uses the Consul cluster, whose data would be replaced",
                             migration_text(member, "Name"));
        }
    }
    for (size_t i = 0; i < json_array_size(migration->members); i++) {
        const json_t *member = json_array_get(migration->members, i);

        if (migration_is_new_server(member) && migration_status(member) != SERF_ALIVE &&
            migration_status(member) != SERF_LEFT) {
            migration_object(migration, NULL,
                             "the Proconsul server %s is down, and would expel the Consul servers "
                             "when it recovers; start it, or if it is permanently lost, take its "
                             "vote away with `proconsul force-leave`",
                             migration_text(member, "Name"));
        }
        /* A release of Consul adds its revision to this tag. */
        if (migration_status(member) == SERF_ALIVE && !migration_is_new_server(member) &&
            migration_is(member, "Tags.build", PROCONSUL_CONSUL_VERSION ":")) {
            migration_object(migration, "agents",
                             "agent %s (%s) would be cut off: it runs Proconsul",
                             migration_text(member, "Name"), migration_text(member, "Addr"));
        }
    }
    const json_int_t age_s =
        json_integer_value(migration_at(migration->record, "SecondsSinceExpulsion"));
    const json_int_t forget_s =
        MIGRATE_FORGET_S + 2 * (json_int_t)json_array_size(migration->members);

    if (age_s >= 0 && age_s < forget_s) {
        migration_object(migration, "expelled-names",
                         "agents may ignore the name of a Consul server that was expelled; give "
                         "the Consul servers node names that this site has not used");
    }
    migration_check_settings(migration, true);
    migration_check_certificates_back(migration);
    if (is_secondary(migration) && migration_has_setting(migration, "auto_encrypt.allow_tls") &&
        !migration_check_secondary_ca(migration, primary_datacenter(migration))) {
        return false;
    }
    if (!migration_check_losses(migration)) {
        return false;
    }
    if (migration->obstacles == 0 &&
        !migration_check_empty(migration, phase_is(migration, "returning"))) {
        return false;
    }
    if (migration->obstacles > 0) {
        return errmsg_fail(&migration->err, "the checks failed, so nothing was copied");
    }
    return true;
}

/* Makes `side` join the given element of /v1/agent/members. `seconds` is as in send_request. */
static bool join_member(struct migration *migration, const struct cli_call *side,
                        const json_t *member, unsigned seconds)
{
    const char *address = migration_text(member, "Addr");
    const bool ipv6 = strchr(address, ':') != NULL;
    char path[128];

    (void)snprintf(path, sizeof(path), "/v1/agent/join/%s%s%s:%d", ipv6 ? "%5B" : "", address,
                   ipv6 ? "%5D" : "", (int)json_integer_value(migration_at(member, "Port")));
    return send_request(migration, side, "PUT", path, seconds) == 200;
}

/* Makes the -from server exchange its member list with each server of its cluster. Returns false if
 * any exchange has failed. */
static bool join_target_servers(struct migration *migration)
{
    bool joined = true;

    for (size_t i = 0; i < json_array_size(migration->target_servers); i++) {
        const json_t *server = json_array_get(migration->target_servers, i);

        if (migration_status(server) == SERF_ALIVE &&
            !join_member(migration, &migration->consul, server, MIGRATE_JOIN_S)) {
            joined = false;
        }
    }
    return joined;
}

/* Any agent may remember that Consul servers of the same names have left. Each server must hear
 * that to refute it, but Consul does not gossip to a member that has left. The -from server
 * therefore fetches these reports from the agents. It passes each one on at once, because it cannot
 * forward requests to a server while it believes such a report.
 *
 * Most agents have the same reports, so an agent is skipped if it fails or the time runs out. A
 * server hears any remaining report later, in one of its own periodic exchanges. */
static void refute_departures(struct migration *migration)
{
    const uint64_t deadline_ms = monotonic_now_ms() + MIGRATE_REFUTE_MS;
    bool joined = join_target_servers(migration);

    for (size_t i = 0; i < json_array_size(migration->members) && monotonic_now_ms() < deadline_ms;
         i++) {
        const json_t *agent = json_array_get(migration->members, i);

        if (migration_status(agent) == SERF_ALIVE && !migration_is_new_server(agent)) {
            (void)join_member(migration, &migration->consul, agent, MIGRATE_JOIN_S);
            /* Each exchange carries the whole list, so only the last result matters. */
            joined = join_target_servers(migration);
        }
    }
    if (!joined) {
        migration_say(migration, "Next: run `consul join` on each Consul server, with the address "
                                 "of an agent. The -from server could not join every server");
    }
}

/* Explains why the new Consul servers have rejected the token. Their store is empty, so they know
 * only the token in their configuration. In a secondary datacenter they ignore even that. */
static void explain_denial(struct migration *migration)
{
    const struct errmsg reason = migration->err;

    if (!is_secondary(migration)) {
        (void)errmsg_set(
            &migration->err, 0,
            "the Consul server at -from rejects the token. Set acl.tokens.master to it "
            "on the Consul servers: %.200s",
            reason.text);
    } else {
        (void)errmsg_set(
            &migration->err, 0,
            "the Consul server at -from rejects the token. In a secondary datacenter, "
            "it accepts only global management tokens, and only once it reaches the primary "
            "datacenter, %.64s. Run `proconsul join -wan` with its address, see "
            "docs/how-to/migrate-datacenters.md: %.100s",
            primary_datacenter(migration), reason.text);
    }
}

/* Like look_at_consul, but also checks that Consul will accept the token for the restore, which
 * needs the same permission as a save. The legacy ACL mode grants a token everything else. */
static bool look_at_target(struct migration *migration)
{
    const bool responds = look_at_consul(migration);

    if (responds) {
        migration->status =
            send_request(migration, &migration->consul, "GET", "/v1/snapshot?stale", 0);
    }
    if (migration->status == 403) {
        explain_denial(migration);
    }
    return responds && migration->status != 403;
}

static bool is_starting_or_denies(const struct migration *migration)
{
    return is_starting(migration) || migration->status == 403;
}

/* Fetches `target_servers`, and checks that all of them have left the legacy ACL mode. A server in
 * that mode cannot look up a token, and the agent that has asked it rejects the token for 30 s. */
static bool look_at_target_servers(struct migration *migration)
{
    static const char legacy_mode[] = "2";

    if (!refetch(migration, &migration->consul, "/v1/agent/members", &migration->target_servers)) {
        return false;
    }
    for (size_t i = 0; i < json_array_size(migration->target_servers); i++) {
        const json_t *member = json_array_get(migration->target_servers, i);

        if (migration_status(member) == SERF_ALIVE && migration_is(member, "Tags.role", "consul") &&
            migration_is(member, "Tags.acls", legacy_mode)) {
            return errmsg_fail(&migration->err,
                               "the Consul server %.128s is in the legacy ACL mode, so agents "
                               "would reject valid tokens. It leaves that mode within 30 seconds "
                               "if it can reach Consul's leader",
                               migration_text(member, "Name"));
        }
    }
    return true;
}

static bool has_responded(const struct migration *migration)
{
    return migration->status == 200;
}

static int go_back(struct migration *migration)
{
    if (!await_look(migration, look_at_target, is_starting_or_denies,
                    is_secondary(migration) ? MIGRATE_LEGACY_ACL_MS : MIGRATE_TOKEN_MS)) {
        return fail(migration);
    }
    const bool served = proconsul_serves(migration);

    if (!served && consul_is_member(migration)) {
        migration_say(migration, "Nothing to do. %s", site_state(migration));
        return 0;
    }
    /* In any other case Consul has the newer data, which the copy would overwrite. */
    if (!served && !phase_is(migration, "returning")) {
        (void)errmsg_set(&migration->err, 0, "Proconsul has only a copy of Consul's data");
        return fail(migration);
    }
    if (!await_look(migration, look_at_target_servers, has_responded, MIGRATE_LEGACY_ACL_MS) ||
        !back_preflight(migration)) {
        return fail(migration);
    }
    block_signals();
    if (!set_phase(migration, "returning")) {
        return fail(migration);
    }
    migration_say(migration, "Proconsul has stopped accepting writes");
    /* A server advertises the phase once it refuses requests. The second change of the record then
     * commits after the writes that the servers had already accepted. */
    if (!await_phase(migration, migration->proconsul, "returning") ||
        !set_phase(migration, "returning") || !migration_copy(migration, true)) {
        const struct errmsg reason = migration->err;

        (void)set_phase(migration, "switched"); /* fail() reports the outcome. */
        migration->err = reason;
        return fail(migration);
    }
    if (!set_phase(migration, "returned") ||
        !await_phase(migration, migration->proconsul, "returned") ||
        !join_member(migration, migration->proconsul,
                     migration_at(migration->consul_self, "Member"), 0)) {
        return fail(migration);
    }
    refute_departures(migration);
    migration_say(
        migration,
        "Switched back: the agents use Consul. When all agents list Consul's servers as alive, run "
        "`proconsul leave` on each Proconsul server, which removes it from the site");
    return 0;
}

int cli_migrate(const struct cli_call *call)
{
    static const struct cli_option address = {"http-addr", CLI_TEXT, NULL, ""};
    const bool switches = cli_option_on(call, "switch"), back = cli_option_on(call, "back");
    const char *from = cli_option_text(call, "from"), *kind;
    struct migration migration = {.proconsul = call, .consul = *call, .began_ms = wall_now_ms()};

    if ((from == NULL && !(switches && migration_accepts(&migration, "recent-writes"))) ||
        call->given_count == CLI_GIVEN_MAX) {
        return cli_misuse(call, "-from must be the address of a Consul server");
    }
    if (switches && back) {
        return cli_misuse(call, "-switch and -back exclude each other");
    }
    for (size_t position = 0; (kind = cli_option_next(call, "accept-loss", &position)) != NULL;) {
        if (!migration_kind_exists(kind)) {
            return cli_misuse(call, "-accept-loss: \"%s\" is not a kind of loss", kind);
        }
    }
    /* OpenSSL writes to its socket without MSG_NOSIGNAL. */
    (void)signal(SIGPIPE, SIG_IGN);
    migration.consul.given[migration.consul.given_count++] = (struct cli_given){&address, from};
    migration.consul_servers = json_object();
    migration.losses = json_object();
    migration.left_out = json_object();
    migration.lost_records = json_object();
    migration.lost_locks = json_object();
    const bool seen = await_look(&migration, look_at_proconsul, is_starting, MIGRATE_START_MS);

    migration.serial = json_get_u64(migration.record, "Serial");
    const int status = !seen  ? fail(&migration)
                       : back ? go_back(&migration)
                              : migrate(&migration, switches);

    json_decref(migration.consul_self);
    json_decref(migration.record);
    json_decref(migration.members);
    json_decref(migration.consul_servers);
    json_decref(migration.target_servers);
    json_decref(migration.losses);
    json_decref(migration.left_out);
    json_decref(migration.lost_records);
    json_decref(migration.lost_locks);
    return status;
}
