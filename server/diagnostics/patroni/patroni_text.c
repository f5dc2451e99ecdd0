/* Describes the problems of a Patroni cluster in English, for the web UI and the command line. The
 * texts have the placeholders (placeholder.h) {Cluster}, {Key} for its leader key, {Holder} for the
 * holder of its lock, and {Subject} for what the problem is about. {Upstream} is the member whose
 * fault keeps WAL from the subject, and {Culprit} is that member or else the subject. {Node} and
 * {Scope} belong to PATRONI_OTHER_CLUSTER, and the two checks and the service to patroni_lookups.c.
 * {Delay} is the fence's delay, {EarlyDelay} the same if the lock then ends, and {HookDelay} the
 * time for which a promotion may wait. Each is empty if it does not apply.
 * {Role} is "primary" or "standby leader", and is the only placeholder that a `fact` may have.
 *
 * People decide on a failover by these sentences. One may state a fact only if its evidence
 * cannot occur without that fact. Otherwise it states the evidence, or says "may". These
 * conclusions are the usual mistakes:
 * - A check times out, or gossip marks a node as failed, so the member is down. It can stream
 *   and take the lock without its REST API.
 * - A member key has expired, so PostgreSQL has stopped. Only Patroni has not reached the
 *   servers.
 * - The lock is free, so commits have stopped. A member takes it again, so PostgreSQL has
 *   restarted. A member holds it, so it is a primary. It may be a standby leader.
 * - A key has not changed, so it is still true. That needs a renewal by its writer since then.
 *   An election restarts the timers, which is no renewal.
 * - A check passes after all servers have restarted, so the host has returned.
 * - A member has written its key, so its REST API responds.
 * - A session has a node, so the member runs on that host. Advice names the member.
 * - A replica does not stream, so the fault is its own. Its upstream member may be down.
 * - The dynamic configuration lacks a parameter, so the default applies. A local file, a role or
 *   a session can set it.
 * - Gossip refuses a name at a second address, so two hosts run. One may have moved.
 * - A server knows no leader, so the other servers have none. */

#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/placeholder.h"
#include "server/diagnostics/patroni/patroni_internal.h"
#include "server/diagnostics/runbook/runbook.h"
#include "server/state/primary/primary_check.h"

const char *const patroni_outcome_names[PATRONI_OUTCOMES] = {"unknown", "yes", "no", "maybe"};
const char *const patroni_severity_names[PATRONI_CRITICAL + 1] = {"ok", "info", "warning",
                                                                  "critical"};

struct words {
    const char *name; /* the value of Status or Reason */
    const char *fact; /* follows the cluster's name in the first line of `proconsul status` */
    const char *summary;
    const char *advice;
};

static const struct words problems[PATRONI_PROBLEMS] = {
    [PATRONI_FORMER_PRIMARY] =
        {"former-primary", "may have two primaries",
         "Patroni cluster {Cluster} may have two primaries: {Subject} has not reported its "
         "demotion.",
         "Its PostgreSQL may still accept writes. Check that it is stopped or read-only. The "
         "warning ends when that member reports its demotion, or its fence a stop. If the member "
         "is gone, run "
         "`proconsul operator patroni dismiss {Key} {Subject}`."},
    [PATRONI_NO_PRIMARY] = {"no-primary", "has no {Role} that holds the lock",
                            "Patroni cluster {Cluster} has no {Role} that holds the lock.",
                            "The last {Role} may still be running. Run `patronictl list`, and "
                            "check the Patroni log of each member."},
    [PATRONI_WRONG_NAME] =
        {"wrong-name", "has the wrong {Role} in DNS",
         "Patroni cluster {Cluster}: DNS and the lock disagree.",
         "{Holder} holds the lock, but DNS names {Subject}. Writes may reach the wrong member."},
    [PATRONI_SHARED_NAME] =
        {"shared-name", "shares its DNS name with another cluster",
         "Patroni cluster {Cluster} shares its DNS name with another cluster.",
         "DNS also returns the primary of {Subject}, so writes may reach the wrong database. Give "
         "one of the clusters another scope or service name. Patroni's service names ignore the "
         "namespace and the case, and treat '_', '.' and '-' alike."},
    [PATRONI_NOT_IN_DNS] = {"not-in-dns", "has no {Role} in DNS",
                            "Patroni cluster {Cluster} has no {Role} in DNS.",
                            "{Holder} holds the lock, but its instance is missing, fails a check, "
                            "or lacks the {Role}'s tag or a valid address."},
    [PATRONI_SHARED_SYSTEM_ID] =
        {"shared-system-id", "has a primary beside another copy of its database",
         "Patroni cluster {Cluster} and {Subject} each have a primary with the same system "
         "identifier.",
         "They are copies of one database, and writes can reach either. If a standby cluster was "
         "promoted while its source runs, stop one of them. If one is a clone, run `proconsul "
         "operator patroni dismiss -clone` with the clone's name."},
    [PATRONI_STALE_CLAIM] =
        {"stale-claim", "has a former {Role} in the catalog",
         "Patroni cluster {Cluster}: the catalog still lists {Subject} as {Role}.",
         "DNS omits that member until it holds the lock. Check that it is read-only and "
         "that its agent can reach the servers."},
    [PATRONI_OTHER_CLUSTER] =
        {"other-cluster", "has an instance that another cluster answers for",
         "Patroni cluster {Cluster}: the cluster {Scope} answers for instance {Subject}.",
         "That host or address has passed to another cluster. If this cluster no longer runs on "
         "{Node}, run `proconsul services deregister -id={Subject}` there, which removes the "
         "instance from DNS. If a file defines the service, correct that instead."},
    [PATRONI_BARE_CNAME] =
        {"bare-cname", "has a {Role} without an address in DNS",
         "Patroni cluster {Cluster}: DNS gives no address for its {Role}.",
         "The response is only a CNAME for {Subject}, which most clients do not follow. Check that "
         "name, and that no agent or server turns dns_config.resolve_host_names off."},
    [PATRONI_UNPROTECTED] = {"unprotected", "is unprotected", NULL, NULL},
    [PATRONI_UNFENCED] = {"unfenced", "is not fully fenced",
                          "Patroni cluster {Cluster} is not fully fenced.", NULL},
    [PATRONI_LONG_PAUSE] = {"paused", "has been paused for more than a day",
                            "Patroni cluster {Cluster} has been paused for more than a day.",
                            "Patroni does not fail over until you run `patronictl resume`."},
    /* The prediction gives the advice for the remaining problems. */
    [PATRONI_DUPLICATE_MEMBER] =
        {"duplicate-member", "has two members with one name",
         "Patroni cluster {Cluster} has two members with the name {Subject}.", NULL},
    [PATRONI_NO_COMMITS] = {"no-commits", "cannot commit",
                            "Patroni cluster {Cluster} cannot commit.", NULL},
    [PATRONI_HIDDEN] = {"unknown", "was not fully checked",
                        "Patroni cluster {Cluster} was not fully checked.", NULL},
    [PATRONI_NO_REPLICA] = {"no-replica", "cannot fail over",
                            "Patroni cluster {Cluster} cannot fail over.", NULL},
    [PATRONI_LOSSY_FAILOVER] = {"lossy-failover", "could lose commits in a failover",
                                "Patroni cluster {Cluster} could lose commits in a failover.",
                                NULL},
    [PATRONI_DEGRADED] = {"degraded", "is degraded", "Patroni cluster {Cluster} is degraded.",
                          NULL},
    [PATRONI_UNCLEAR] = {"unknown", "was not fully checked",
                         "Patroni cluster {Cluster} was not fully checked.", NULL},
};

/* The sets of questions that a reason can answer. */
enum {
    ABOUT_NONE = 0,
    ABOUT_COMMITS = 1 << PATRONI_COMMITS,
    ABOUT_FAILS_OVER = 1 << PATRONI_FAILS_OVER,
    ABOUT_LOSES_COMMITS = 1 << PATRONI_LOSES_COMMITS,
    ABOUT_FAILOVER = ABOUT_FAILS_OVER | ABOUT_LOSES_COMMITS,
    ABOUT_ALL = ABOUT_COMMITS | ABOUT_FAILOVER,
};
#define PATRONI_NONE PATRONI_PROBLEMS
#define CHECK_REPLICATION                                                                          \
    "Check the PostgreSQL and Patroni logs of {Culprit}.[ {Subject} gets its WAL through "         \
    "{Upstream}.]"

static const struct {
    const char *name;
    unsigned questions;
    enum patroni_outcome outcome;
    enum patroni_problem problem;
    const char *runbook, *summary, *advice, *both;
} predictions[PREDICT_REASONS] = {
#define REASON(id, name, questions, outcome, problem, step, runbook, summary, advice)              \
    {name,   ABOUT_##questions, PATRONI_##outcome, PATRONI_##problem, runbook, summary,            \
     advice, summary " " advice},
#include "server/diagnostics/patroni/patroni_reasons.h"
#undef REASON
};

#define UNPROTECTED "Patroni cluster {Cluster} is unprotected: "
#define EFFECT "DNS can name a former primary. "
#define DECLARE "add patroni-leader-key and patroni-member to the meta of the primary's service"

static const struct words reasons[PATRONI_REASONS] = {
    [REASON_RULE_OFF] = {"rule-off", NULL, UNPROTECTED "primary_follows_lock is off.",
                         EFFECT "Set primary_follows_lock to true on all servers. The rule starts "
                                "when all of them are running."},
    [REASON_NO_SERVICE] =
        {"no-service", NULL, UNPROTECTED "no service is tied to its lock.",
         "If applications find the primary through DNS, they can reach a former "
         "primary. Set consul.register_service to true in Patroni, or " DECLARE
         ". Otherwise, run `proconsul operator patroni dismiss -no-service {Key}`."},
    [REASON_NOT_DECLARED] = {"not-declared", NULL,
                             UNPROTECTED "instance {Subject} does not declare its lock.",
                             EFFECT "On every database host, " DECLARE "."},
    [REASON_UNTRUSTED] = {"untrusted-token", NULL,
                          UNPROTECTED
                          "the Patroni of instance {Subject} may not write its service.",
                          EFFECT "Give Patroni's token write access to the service."},
    [REASON_ADDRESS] = {"address-mismatch", NULL,
                        UNPROTECTED
                        "instance {Subject} is not at the address that its Patroni reports.",
                        EFFECT "Register the instance with the host and port in "
                               "postgresql.connect_address, or " DECLARE "."},
    [REASON_NOT_TIED] = {"not-tied", NULL,
                         UNPROTECTED "instance {Subject} is not tied to its lock.",
                         EFFECT "Start that member's Patroni, or deregister the instance if the "
                                "member is gone. If the servers are being upgraded, finish the "
                                "upgrade. See docs/reference/primary-name.md#ties."},
    [REASON_HOLDER] = {"unknown-holder", NULL,
                       UNPROTECTED "the lock's holder, {Holder}, is not recognized.",
                       EFFECT "Check patroni-member and patroni-leader-key in the service "
                              "definition on the holder's host, and that Patroni itself has taken "
                              "the lock."},
};

static const char *no_primary_advice(const struct patroni_cluster *cluster)
{
    if (cluster->initialized && cluster->empty_members == cluster->members) {
        return "No member reports that it has data, and the key initialize keeps Patroni from "
               "creating a new database. Start the member that has the data, or restore a backup. "
               "Only if no member has data that you need, run `patronictl remove`, which deletes "
               "the cluster's keys and its dynamic configuration.";
    }
    if (cluster->health->paused) {
        return "The cluster is paused, so no replica will take over, and PostgreSQL may still be "
               "running. Start Patroni on the {Role} before you resume the cluster. After a "
               "rebuild, follow docs/how-to/recovery.md#bring-back-a-patroni-cluster.";
    }
    if (cluster->health->failsafe && !cluster->health->standby) {
        return "Nobody holds the leader lock. With failsafe_mode, the primary keeps committing "
               "while it reaches all members. Check its agent and its Patroni log.";
    }
    if (cluster->subject[PATRONI_NO_PRIMARY].size > 0) {
        return "Nobody holds the leader lock, but DNS still names {Subject}. Check whether that "
               "member accepts writes.";
    }
    return cluster->members > 0
               ? problems[PATRONI_NO_PRIMARY].advice
               : "No member reports. Start Patroni and its agent. If the cluster no longer exists, "
                 "run `patronictl remove`, which deletes its keys and its dynamic configuration.";
}

struct slice patroni_name_of(struct slice leader_key)
{
    (void)slice_take_suffix(&leader_key, PATRONI_LEADER);
    (void)slice_take_prefix(&leader_key, SLICE_LITERAL("service/"));
    return leader_key;
}

struct slice patroni_upstream_of(const struct patroni_cluster *cluster, struct slice member)
{
    for (size_t i = 0; i < cluster->facts.count; i++) {
        if (slice_equal(cluster->facts.reports[i].name, member)) {
            return cluster->prediction.upstream[i];
        }
    }
    return SLICE_EMPTY;
}

bool patroni_is_detached(const struct patroni_cluster *cluster, struct slice member)
{
    for (size_t i = 0; i < cluster->facts.count; i++) {
        if (slice_equal(cluster->facts.reports[i].name, member)) {
            return cluster->prediction.detached[i];
        }
    }
    return false;
}

static struct placeholder role_of(const struct patroni_health *health)
{
    return (struct placeholder){"Role",
                                slice_from_text(health->standby ? "standby leader" : "primary")};
}

/* Returns nothing for 0. */
static struct duration_text delay_text(uint32_t ms)
{
    return ms > 0 ? duration_round(ms) : (struct duration_text){""};
}

void patroni_put_text(const struct patroni_cluster *cluster, const char *name, const char *template,
                      struct slice subject)
{
    const struct slice upstream = patroni_upstream_of(cluster, subject);
    /* The texts about replicas also apply while nobody holds the lock. */
    const struct slice holder = cluster->held ? cluster->holder : slice_from_text("the primary");
    const struct duration_text delay = delay_text(cluster->fence.delay_ms);
    const struct duration_text wait = delay_text(cluster->fence.wait_ms);
    const struct slice early = slice_from_text(cluster->fence.early ? delay.text : "");
    const struct placeholder values[] = {{"Cluster", patroni_name_of(cluster->leader_key)},
                                         {"Key", cluster->leader_key},
                                         {"Holder", holder},
                                         role_of(cluster->health),
                                         {"Subject", subject},
                                         {"Upstream", upstream},
                                         {"Culprit", upstream.size > 0 ? upstream : subject},
                                         {"SuccessorCheck", cluster->successor_check},
                                         {"SuccessorService", cluster->successor_service},
                                         {"ReaderCheck", cluster->reader_check},
                                         {"Delay", slice_from_text(delay.text)},
                                         {"EarlyDelay", early},
                                         {"HookDelay", slice_from_text(wait.text)},
                                         {"Node", cluster->other_node},
                                         {"Scope", cluster->other_scope}};
    struct buffer text = {0};

    placeholder_expand(&text, template, values, ARRAY_COUNT(values));
    json_member_string(cluster->out, name, buffer_slice(&text));
    cluster->out->failed |= text.failed;
    buffer_deinit(&text);
}

/* Returns the member for which the metadata is shown. That is the member on the node of the
 * undeclared instance, or else the holder. */
static struct slice member_to_declare(const struct patroni_cluster *cluster)
{
    for (size_t i = 0; i < cluster->facts.count && cluster->undeclared_node.size > 0; i++) {
        const struct patroni_member_facts *report = &cluster->facts.reports[i];

        if (slice_equal_nocase(report->node, cluster->undeclared_node)) {
            return report->name;
        }
    }
    return cluster->holder;
}

static void put_line(struct buffer *out, const char *start, struct slice value)
{
    struct buffer line = {0};

    buffer_append_text(&line, start);
    buffer_append_quoted(&line, value);
    json_next(out);
    json_put_string(out, buffer_slice(&line));
    out->failed |= line.failed;
    buffer_deinit(&line);
}

/* Appends the JSON member Lines, with the metadata that declares a tie. */
static void put_declaration(const struct patroni_cluster *cluster)
{
    const struct slice member = member_to_declare(cluster);

    json_member_open(cluster->out, "Lines", '[');
    put_line(cluster->out, "# On the host of ", member);
    put_line(cluster->out, PRIMARY_META_KEY " = ", cluster->leader_key);
    put_line(cluster->out, PRIMARY_META_MEMBER " = ", member);
    buffer_append_char(cluster->out, ']');
}

/* `worst` is the highest severity of the problem and its effects, or PATRONI_OK for an effect. */
void patroni_put_runbook(struct buffer *out, enum predict_reason reason)
{
    runbook_put(out, "patroni-", problems[predictions[reason].problem].name,
                predictions[reason].runbook);
}

static void put_problem(const struct patroni_cluster *cluster, const struct patroni_item *item,
                        enum patroni_severity worst)
{
    const enum patroni_problem problem = item->problem;
    const enum predict_reason reason = item->reason;
    struct buffer *out = cluster->out;
    struct words words = problems[problem];
    struct slice subject = cluster->subject[problem];
    const char *runbook = NULL;

    json_open(out, '{');
    json_member_text(out, "Status", words.name);
    json_member_text(out, "Severity", patroni_severity_names[cluster->health->severities[problem]]);
    if (worst == PATRONI_OK) {
        json_member_bool(out, "Effect", true);
    } else {
        json_member_text(out, "GroupSeverity", patroni_severity_names[worst]);
    }
    if (item->node.size > 0 && patroni_may(cluster->view, RESOURCE_SESSION, item->node)) {
        json_member_string(out, "Node", item->node);
    }
    if (reason != PREDICT_REASONS) {
        runbook = predictions[reason].runbook;
        json_member_text(out, "Reason", predictions[reason].name);
        words.advice = predictions[reason].both;
        subject = cluster->prediction.member[reason];
        patroni_put_text(cluster, "Detail", predictions[reason].summary, subject);
    } else if (problem == PATRONI_UNPROTECTED) {
        words = reasons[cluster->reason];
        json_member_text(out, "Reason", words.name);
    } else if (problem == PATRONI_UNFENCED) {
        json_member_text(out, "Reason", patroni_fencing_name(cluster->health->fencing));
    } else if (problem == PATRONI_NO_PRIMARY) {
        words.advice = no_primary_advice(cluster);
    } else if (problem == PATRONI_NOT_IN_DNS && cluster->health->holder_down) {
        runbook = predictions[PREDICT_PRIMARY_DOWN].runbook;
        json_member_text(out, "Reason", predictions[PREDICT_PRIMARY_DOWN].name);
        words.summary = "Patroni cluster {Cluster}: {Holder} holds the lock, but does not respond "
                        "as the {Role}, so DNS may name none.";
        words.advice = "Check its host, and its Patroni and PostgreSQL logs.[ Its instance fails a "
                       "check: {Subject}]";
    } else if (problem == PATRONI_NOT_IN_DNS && primary_check_is_maintenance(subject)) {
        words.advice = "{Holder} holds the lock, but is in maintenance mode ({Subject}). Run "
                       "`proconsul maint` on its host to see why.";
    } else if (problem == PATRONI_NOT_IN_DNS && subject.size > 0) {
        words.advice = "{Holder} holds the lock, but its instance fails a check, as it does if "
                       "its host, Patroni or PostgreSQL is down or hung: {Subject}";
    } else if (problem == PATRONI_SHARED_NAME) {
        subject = subject.size > 0 ? patroni_name_of(subject) : SLICE_LITERAL("that cluster");
    }
    patroni_put_text(cluster, "Summary", words.summary, subject);
    if (problem == PATRONI_UNFENCED) {
        patroni_fence_put_problem(cluster);
    } else {
        patroni_put_text(cluster, "Advice", words.advice, subject);
    }
    runbook_put(out, "patroni-", problems[problem].name, runbook);
    if (problem == PATRONI_UNPROTECTED &&
        (cluster->reason == REASON_NOT_DECLARED || cluster->reason == REASON_NO_SERVICE)) {
        put_declaration(cluster);
    }
    buffer_append_char(out, '}');
}

const char *patroni_status(const struct patroni_health *health)
{
    for (int problem = 0; problem < PATRONI_PROBLEMS; problem++) {
        if (health->has[problem]) {
            return problems[problem].name;
        }
    }
    return "ok";
}

const char *patroni_severity_of(const struct patroni_health *health)
{
    if (health->severity == PATRONI_INFO) {
        return "unknown";
    }
    return patroni_severity_names[health->severity];
}

const char *patroni_problem_name(enum patroni_problem problem)
{
    return problems[problem].name;
}

bool patroni_can_be_critical(const char *name)
{
    for (int problem = 0; problem <= PATRONI_NO_COMMITS; problem++) {
        if (strcmp(name, problems[problem].name) == 0) {
            return true;
        }
    }
    return false;
}

static const char *worst_fact(const struct patroni_health *health)
{
    if (health->worst == PATRONI_NOT_IN_DNS && health->holder_down) {
        return "has a {Role} that is down or does not respond";
    }
    /* In failsafe_mode, a primary outlasts its agent and its lock. Agents that ask Patroni then
     * still name it, which the servers cannot see. */
    if (health->worst == PATRONI_NOT_IN_DNS && health->failsafe) {
        return "has no healthy {Role} in the catalog, so DNS may name none";
    }
    return problems[health->worst].fact;
}

void patroni_put_worst_fact(struct buffer *out, struct slice leader_key,
                            const struct patroni_health *health, uint64_t now_ms)
{
    buffer_append_slice(out, patroni_name_of(leader_key));
    if (health->commit_outage) {
        const uint64_t since_ms = health->since_ms[PATRONI_STATE_NO_COMMITS];

        /* The outage began before Patroni reported it, and perhaps before this server started. */
        buffer_printf(out, " has been unable to commit for at least %s.",
                      duration_round(duration_since_ms(since_ms, now_ms)).text);
    } else {
        const struct placeholder role = role_of(health);

        buffer_append_char(out, ' ');
        placeholder_expand(out, worst_fact(health), &role, 1);
        buffer_append_char(out, '.');
    }
}

/* Returns the reason that answers a question. */
static enum predict_reason reason_for(const struct patroni_cluster *cluster, int question)
{
    for (enum predict_reason reason = 0; reason < PREDICT_REASONS; reason++) {
        if (cluster->prediction.applies[reason] &&
            (predictions[reason].questions & 1U << question) != 0) {
            return reason;
        }
    }
    return PREDICT_UNREPORTED;
}

void patroni_flag_prediction(struct patroni_cluster *cluster)
{
    for (enum predict_reason reason = 0; reason < PREDICT_REASONS; reason++) {
        /* A cluster without a primary needs no warning about its next failover. */
        if (cluster->prediction.applies[reason] && predictions[reason].problem != PATRONI_NONE &&
            (cluster->held || predictions[reason].questions == ABOUT_ALL)) {
            patroni_flag(cluster, predictions[reason].problem, SLICE_EMPTY);
        }
    }
    for (int question = 0; question < PATRONI_QUESTIONS; question++) {
        cluster->health->outcomes[question] = predictions[reason_for(cluster, question)].outcome;
    }
    /* A replica that has all commits could win the leader race too, or nobody could. */
    if (cluster->health->outcomes[PATRONI_LOSES_COMMITS] == PATRONI_YES &&
        (cluster->health->outcomes[PATRONI_FAILS_OVER] == PATRONI_MAYBE ||
         cluster->prediction.applies[PREDICT_SYNCHRONOUS] ||
         cluster->prediction.applies[PREDICT_ASYNCHRONOUS])) {
        cluster->health->outcomes[PATRONI_LOSES_COMMITS] = PATRONI_MAYBE;
    }
    patroni_expire_at(cluster->prediction.expires_ms, &cluster->health->expires_ms);
}

static void put_prediction(const struct patroni_cluster *cluster)
{
    static const char *const questions[] = {"Commits", "FailsOver", "LosesCommits"};

    json_member_open(cluster->out, "Prediction", '{');
    for (int question = 0; question < PATRONI_QUESTIONS; question++) {
        const enum predict_reason reason = reason_for(cluster, question);
        const struct slice member = cluster->prediction.member[reason];

        json_member_open(cluster->out, questions[question], '{');
        json_member_text(cluster->out, "Answer",
                         patroni_outcome_names[cluster->health->outcomes[question]]);
        json_member_text(cluster->out, "Reason", predictions[reason].name);
        patroni_put_text(cluster, "Summary", predictions[reason].summary, member);
        patroni_put_text(cluster, "Advice", predictions[reason].advice, member);
        buffer_append_char(cluster->out, '}');
    }
    buffer_append_char(cluster->out, '}');
}

/* Lists the cluster's problems in their order of precedence, and returns their number. */
static size_t list_problems(const struct patroni_cluster *cluster, struct patroni_item *items)
{
    size_t count = 0;

    for (enum patroni_problem problem = 0; problem < PATRONI_PROBLEMS; problem++) {
        const size_t first = count;

        if (!cluster->health->has[problem]) {
            continue;
        }
        for (enum predict_reason reason = 0; reason < PREDICT_REASONS; reason++) {
            if (cluster->prediction.applies[reason] && predictions[reason].problem == problem) {
                items[count++] = (struct patroni_item){.problem = problem, .reason = reason};
            }
        }
        if (count == first) {
            items[count++] = (struct patroni_item){.problem = problem, .reason = PREDICT_REASONS};
        }
    }
    return count;
}

/* Appends `cause`, and then its effects. */
static void put_group(const struct patroni_cluster *cluster, const struct patroni_item *cause,
                      const struct patroni_item *items, size_t count)
{
    const enum patroni_severity *severities = cluster->health->severities;
    enum patroni_severity worst = severities[cause->problem];

    for (size_t i = 0; i < count; i++) {
        if (items[i].cause == cause && severities[items[i].problem] > worst) {
            worst = severities[items[i].problem];
        }
    }
    put_problem(cluster, cause, worst);
    for (size_t i = 0; i < count; i++) {
        if (items[i].cause == cause && &items[i] != cause) {
            put_problem(cluster, &items[i], PATRONI_OK);
        }
    }
}

void patroni_put_problems(const struct patroni_cluster *cluster)
{
    struct patroni_item items[PATRONI_PROBLEMS + PREDICT_REASONS];
    bool listed[ARRAY_COUNT(items)] = {0};
    const size_t count = list_problems(cluster, items);

    patroni_find_causes(cluster, items, count);
    put_prediction(cluster);
    json_member_open(cluster->out, "Problems", '[');
    /* A cause takes the place of its first effect. */
    for (size_t i = 0; i < count; i++) {
        const struct patroni_item *cause = items[i].cause != NULL ? items[i].cause : &items[i];

        if (!listed[cause - items]) {
            listed[cause - items] = true;
            put_group(cluster, cause, items, count);
        }
    }
    buffer_append_char(cluster->out, ']');
    json_member_text(cluster->out, "Status", patroni_status(cluster->health));
    json_member_text(cluster->out, "Severity", patroni_severity_of(cluster->health));
}
