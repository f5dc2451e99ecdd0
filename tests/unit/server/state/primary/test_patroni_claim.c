/* Tests the record of Patroni members that may be accepting writes, and what the journal says about
 * them. tests/e2e/diagnostics/test_patroni_status.py tests how they are reported. */

#include "tests/unit/support/state_fixture.h"

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/state/commands/command.h"
#include "server/state/patroni/patroni.h"
#include "tests/unit/support/unit.h"

/* A script has steps that are separated by semicolons. Members are single letters. A script runs at
 * the highest feature level, unless its first step is "level N". The step "upgrade" then raises the
 * level. */
#define PAIR "join a; lead a; say a primary running; join b; "
#define FAILOVER PAIR "expire a; lead b; say b primary running; "
#define FENCED PAIR "own a 5; expire a; lead b; own b 6; say b primary running; "
/* The step "on" chooses the node and the address for the following steps. */
#define LEADING_A "on n h:1; join a; lead a; say a primary running; put config {}; "
#define REPLACED_A LEADING_A "expire a; on m i:1; join b; lead b; "
#define SYSTEM_ID "7000000000000000001"

struct claim_case {
    const char *name, *script;
    /* The claims: a capital for a former primary, a letter for an active claim, '?' and a letter
     * for a silent one. The cluster's record is '2' if it has had two members, and otherwise '1'.
     */
    const char *claims;
    const char *journal; /* The entries about former primaries, stops and pauses. */
};

static const struct claim_case cases[] = {
    {"healthy", PAIR, "2a", ""},
    {"one member", "join a; lead a", "1a", ""},
    {"one member at the old level", "level 7; join a; lead a", "a", ""},
    {"the lock is still free", PAIR "expire a", "?a2", ""},
    {"frozen", FAILOVER, "2bA", "silent "},
    {"the successor goes too", FAILOVER "put initialize 1; expire b", "?b2A", "silent "},
    {"two in a row", FAILOVER "put initialize 1; expire b; join c; lead c", "2cAB",
     "silent silent "},
    {"frozen before it reported its promotion",
     PAIR "put initialize 1; expire a; lead b; expire b; join a; lead a", "2aB",
     "silent demoted silent "},
    {"returns as a replica", FAILOVER "join a", "2b", "silent demoted "},
    {"returns with PostgreSQL stopped", FAILOVER "session a; say a primary stopped", "2b",
     "silent demoted "},
    {"returns as a primary", FAILOVER "session a; say a master running", "2ab", "silent returned "},
    {"returns, and then demotes", FAILOVER "session a; say a master running; say a replica running",
     "2b", "silent returned demoted "},
    {"returns, leads and switches over",
     FAILOVER "session a; say a master running; del leader; lead a; say a demoted stopped", "2b",
     "silent returned "},
    {"keeps its lock over an outage", PAIR "expire a; session a; lead a", "2a", ""},
    {"switchover", PAIR "del leader; lead b; say a demoted stopped; expire a", "2b", ""},
    {"stopped", PAIR "del leader; say a primary stopped; expire a; lead b", "2b", ""},
    {"a replica dies", PAIR "expire b", "2a", ""},
    {"a standby leader accepts no writes", PAIR "say a standby_leader running; expire a; lead b",
     "2b", ""},
    {"another program's election", "session a; lead a; expire a; session b; lead b", "", ""},
    {"dismissed", FAILOVER "dismiss a; say b primary running", "2b", "silent dismissed "},
    {"a running member cannot be dismissed", PAIR "dismiss a; dismiss c", "2a", ""},
    {"one member is accepted at the old level",
     "level 7; " PAIR "expire b; dismiss; say a primary running", "a", ""},
    {"the cluster is removed", FAILOVER "put initialize 1; put config {}; del", "",
     "silent dismissed "},
    {"a major upgrade", FAILOVER "put initialize 1; put config {}; del initialize", "2bA",
     "silent "},
    {"stopped by its fence", FENCED "report a 5 succeeded", "2b", "silent succeeded demoted "},
    {"stopped before the failover", PAIR "own a 5; report a 5 lease; expire a; lead b", "2b",
     "lease "},
    {"stopped while the lock is free", PAIR "own a 5; expire a; report a 5 abandoned; lead b", "2b",
     "abandoned "},
    {"stopped after its lock has ended early",
     PAIR "own a 5; del leader; lead b; own b 6; report a 5 lease; expire a", "2b", "lease "},
    {"its fence has seen a demotion", FENCED "report a 5 demoted", "2b", "silent demoted "},
    {"its fence has withdrawn", FENCED "report a 5 withdrawn", "2bA", "silent "},
    {"a repeated report", FENCED "report a 5 lease; report a 5 lease", "2b",
     "silent lease demoted "},
    {"a malformed report", FENCED "put fenced/a {", "2bA", "silent "},
    {"another member's report", FENCED "report b 5 lease", "2bA", "silent lease "},
    {"a report of an earlier tenure", PAIR "own a 4; own a 5; expire a; lead b; report a 4 lease",
     "2bA", "silent lease "},
    {"a report from before it led without a fence",
     FENCED "join a; del leader; lead a; expire a; lead b; report a 5 demoted", "2bA",
     "silent demoted silent "},
    {"promoted again after the stop",
     PAIR "own a 5; del fence; report a 5 lease; say a replica running; expire a; lead b", "2bA",
     "lease silent "},
    {"stopped at the old level", "level 10; " FENCED "report a 5 lease", "2bA", "silent "},
    {"fenced before the upgrade",
     "level 10; " PAIR "own a 5; upgrade; expire a; lead b; own b 6; report a 5 lease", "2b",
     "silent lease demoted "},
    {"stopped during a pause", PAIR "put config {\"pause\":true}; expire b", "2a",
     "paused paused "},
    {"malformed JSON is no pause", PAIR "put config {\"pause\":true; expire b", "2a", ""},
    {"resumed", PAIR "put config {\"pause\":false,\"x\":{\"pause\":true}}; expire b", "2a", ""},
};

static const struct claim_case lifetime_cases[] = {
    {"the first member key", "join a", "1", ""},
    {"keys without a member", "put initialize " SYSTEM_ID "; put config {}", "", ""},
    {"the second member", PAIR "expire b", "2a", ""},
    {"one member is accepted", PAIR "expire b; dismiss; say a primary running", "1a", ""},
    {"a replica after that", PAIR "expire b; dismiss; join b", "2a", ""},
    {"stopped", "join a; put initialize 1; expire a", "1", ""},
    {"never initialized", "join a; expire a", "", ""},
    {"a failed bootstrap", "join a; put initialize 1; del initialize", "1", ""},
    {"removed while it runs", PAIR "put initialize 1; put config {}; del", "", ""},
    {"removed without initialize", REPLACED_A "del", "", "silent dismissed "},
    {"the old level needs initialize", "level 7; " REPLACED_A "del config", "bA", "silent "},
    {"running at the upgrade", "level 7; join a; upgrade", "1", ""},
    {"stopped at the upgrade", "level 7; put initialize " SYSTEM_ID "; upgrade", "1", ""},
    {"listed before the upgrade", "level 7; put initialize 1; put config {}; upgrade", "1", ""},
    {"another program's key", "level 7; put initialize 1; upgrade", "", ""},
    {"removed before the upgrade", "level 7; join a; join b; put config {}; del; upgrade", "", ""},

    {"renamed", LEADING_A "expire a; join c; lead c", "1c", ""},
    {"renamed within the TTL", LEADING_A "join c; expire a; lead c", "1c", ""},
    {"renamed after a failover", REPLACED_A "on n h:1; join c", "2b", "silent dismissed "},
    {"renamed before the upgrade", "level 7; " LEADING_A "expire a; join c; lead c; upgrade", "1c",
     "silent dismissed "},
    {"renamed at the old level", "level 7; " LEADING_A "expire a; join c; lead c", "cA", "silent "},
    {"another node", REPLACED_A "on m h:1; join c", "2bA", "silent "},
    {"another address", REPLACED_A "on n j:1; join c", "2bA", "silent "},
    {"another port", REPLACED_A "on n h:2; join c", "2bA", "silent "},
    {"no address", FAILOVER, "2bA", "silent "},
    {"the port may be occupied", REPLACED_A "on n h:1; join c replica starting", "2bA", "silent "},
};

struct run {
    struct fixture fixture;
    struct buffer command;
    uint64_t index;
    char prefix[32], node[16], address[64];
};

static void run_apply(struct run *run, enum journal_cause cause)
{
    struct buffer journaled = {0};
    struct command_result result;

    command_encode_journaled(&journaled, &(struct journal_entry){.cause = cause, .time_ms = 1},
                             buffer_slice(&run->command));
    assert_int_equal(
        command_apply(&run->fixture.txn, 1, ++run->index, buffer_slice(&journaled), NULL, &result),
        0);
    assert_int_equal(result.status, COMMAND_DONE);
    buffer_clear(&run->command);
    buffer_deinit(&journaled);
}

static void run_kv(struct run *run, enum command_kv_verb verb, const char *suffix,
                   const char *value, const struct uuid *session)
{
    char key[128];

    (void)snprintf(key, sizeof(key), "%s/%s", run->prefix, suffix);
    command_encode_kv(&run->command, verb, text(key), text(value), 0, 0, session);
    run_apply(run, JOURNAL_NO_CAUSE);
}

static void run_move(struct run *run, const char *node, const char *address)
{
    (void)snprintf(run->node, sizeof(run->node), "%s", node);
    (void)snprintf(run->address, sizeof(run->address), "%s", address);
    command_encode_register(&run->command, &(struct catalog_registration){
                                               .node = {.name = text(node), .address = text("1")}});
    run_apply(run, JOURNAL_NO_CAUSE);
}

static void run_step(struct run *run, const char *step)
{
    char verb[16], name[16] = "", first[64] = "replica", second[16] = "running";
    char key[64], value[256];

    if (sscanf(step, "%15s %15s %63s %15s", verb, name, first, second) < 1) {
        return;
    }
    struct uuid id;

    memcpy(id.bytes, name, sizeof(id.bytes));
    if (strcmp(verb, "session") == 0 || strcmp(verb, "join") == 0) {
        (void)snprintf(value, sizeof(value), "pg-%s", name);
        command_encode_session_create(&run->command, &(struct session){.id = id,
                                                                       .name = text(value),
                                                                       .node = text(run->node),
                                                                       .ttl = text(""),
                                                                       .behavior = SESSION_DELETE});
        run_apply(run, JOURNAL_NO_CAUSE);
    }
    if (strcmp(verb, "say") == 0 || strcmp(verb, "join") == 0) {
        (void)snprintf(key, sizeof(key), "members/%s", name);
        (void)snprintf(value, sizeof(value),
                       "{\"role\":\"%s\",\"state\":\"%s\",\"conn_url\":\"postgres://%s/db\"}",
                       first, second, run->address);
        run_kv(run, COMMAND_KV_LOCK, key, value, &id);
    } else if (strcmp(verb, "lead") == 0) {
        run_kv(run, COMMAND_KV_LOCK, "leader", name, &id);
    } else if (strcmp(verb, "own") == 0) {
        (void)snprintf(value, sizeof(value),
                       "{\"member\":\"%s\",\"tenure\":%s,\"stamp\":1,\"delay_ms\":3000,\"early\":"
                       "true,\"listed\":[],\"silent\":[]}",
                       name, first);
        run_kv(run, COMMAND_KV_SET, "fence", value, NULL);
    } else if (strcmp(verb, "report") == 0) {
        (void)snprintf(key, sizeof(key), "fenced/%s", name);
        (void)snprintf(value, sizeof(value), "{\"tenure\":%s,\"reason\":\"%s\",\"time_ms\":7}",
                       first, second);
        run_kv(run, COMMAND_KV_SET, key, value, NULL);
    } else if (strcmp(verb, "on") == 0) {
        run_move(run, name, first);
    } else if (strcmp(verb, "upgrade") == 0) {
        command_encode_feature_level(&run->command, FEATURE_LEVEL_MAX);
        run_apply(run, JOURNAL_NO_CAUSE);
    } else if (strcmp(verb, "put") == 0) {
        run_kv(run, COMMAND_KV_SET, name, first, NULL);
    } else if (strcmp(verb, "del") == 0) {
        run_kv(run, COMMAND_KV_DELETE_PREFIX, name, "", NULL);
    } else if (strcmp(verb, "expire") == 0) {
        command_encode_session_destroy(&run->command, &id, text(""));
        run_apply(run, JOURNAL_TTL_EXPIRED);
    } else if (strcmp(verb, "dismiss") == 0) {
        (void)snprintf(key, sizeof(key), "%s/leader", run->prefix);
        command_encode_dismiss(&run->command, &(struct claim_dismissal){text(key), text(name)});
        run_apply(run, JOURNAL_NO_CAUSE);
    }
}

static void run_script(struct run *run, const char *script)
{
    char *copy = strdup(script), *rest = copy;

    while (rest != NULL) {
        run_step(run, strsep(&rest, ";"));
    }
    free(copy);
}

static void run_begin(struct run *run, const char *script)
{
    enum feature_level level = FEATURE_LEVEL_MAX;

    if (strncmp(script, "level ", strlen("level ")) == 0) {
        level = (enum feature_level)strtoul(script + strlen("level "), NULL, 10);
    }
    *run = (struct run){.prefix = "service/pg"};
    fixture_open_at(&run->fixture, level);
    fixture_begin(&run->fixture);
    run_move(run, "n", "");
    run_script(run, script);
}

static void run_end(struct run *run)
{
    fixture_abort(&run->fixture);
    fixture_close(&run->fixture);
    buffer_deinit(&run->command);
}

static void describe_claims(struct run *run, struct buffer *out)
{
    for (int state = CLAIM_SILENT; state <= CLAIM_FORMER; state++) {
        struct primary_scan scan;
        struct claim claim;

        claim_scan_begin(&scan, &run->fixture.txn, (enum claim_state)state, text(run->prefix));
        while (claim_scan_next(&scan, &claim)) {
            const int letter = state == CLAIM_CLUSTER ? '2' - claim.single : claim.member.data[0];

            buffer_printf(out, state == CLAIM_SILENT ? "?%c" : "%c",
                          state == CLAIM_FORMER ? letter - 'a' + 'A' : letter);
        }
        primary_scan_end(&scan);
    }
}

static void describe_journal(struct run *run, struct buffer *out)
{
    struct journal_scan scan;
    struct journal_entry entry;

    journal_scan_begin(&scan, &run->fixture.txn, 0, 0);
    while (journal_scan_next(&scan, &entry)) {
        if (journal_is_of_former(entry.kind)) {
            buffer_printf(out, "%s ", strrchr(journal_kind_names[entry.kind], '-') + 1);
        } else if (entry.kind == JOURNAL_FENCE_STOPPED) {
            assert_int_equal(entry.since_ms, 7);
            buffer_append_slice(out, entry.text[JOURNAL_DETAIL]);
            buffer_append_char(out, ' ');
        } else if (slice_equal(entry.text[JOURNAL_STATUS], JOURNAL_PAUSED)) {
            buffer_append_text(out, "paused ");
        }
    }
    journal_scan_end(&scan);
}

static void run_cases(const struct claim_case *table, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        struct buffer claims = {0}, journal = {0};
        struct run run;

        run_begin(&run, table[i].script);
        describe_claims(&run, &claims);
        describe_journal(&run, &journal);
        if (!slice_equal(buffer_slice(&claims), text(table[i].claims)) ||
            !slice_equal(buffer_slice(&journal), text(table[i].journal))) {
            fail_msg("%s: claims \"%.*s\", journal \"%.*s\"", table[i].name, (int)claims.size,
                     buffer_slice(&claims).data, (int)journal.size, buffer_slice(&journal).data);
        }
        buffer_deinit(&claims);
        buffer_deinit(&journal);
        run_end(&run);
    }
}

static void a_claim_lasts_until_its_member_reports_a_demotion(void **state)
{
    (void)state;
    run_cases(cases, ARRAY_COUNT(cases));
}

static void a_cluster_lasts_as_long_as_its_keys_and_a_successor_ends_a_claim(void **state)
{
    (void)state;
    run_cases(lifetime_cases, ARRAY_COUNT(lifetime_cases));
}

static void only_a_primary_that_steps_down_demotes_its_cluster(void **state)
{
#define STANDBY "put config {\"standby_cluster\":{\"port\":1}}; "
#define NULLS "put config {\"standby_cluster\":{\"port\":null}}; "
    static const struct claim_case table[] = {
        {"demotion", PAIR STANDBY "say a demoted stopped", "2", "demoted "},
        {"demotion at level 8", "level 8; " PAIR STANDBY "say a demoted stopped", "2", ""},
        {"ordinary stop", PAIR "say a demoted stopped", "2", ""},
        {"new standby leader", STANDBY "join a; join b; lead a; say a standby_leader", "2", ""},
        {"its lock at level 8", "level 8; " STANDBY "join a; join b; lead a", "2a", ""},
        {"null is unset", PAIR NULLS "say a demoted stopped", "2", ""},
        {"null at level 9", "level 9; " PAIR NULLS "say a demoted stopped", "2", "demoted "},
    };
#undef NULLS
#undef STANDBY

    (void)state;
    run_cases(table, ARRAY_COUNT(table));
}

static void abandoned_clusters_do_not_displace_a_former_primary(void **state)
{
    struct run run;

    (void)state;
    run_begin(&run, FAILOVER "session c");
    for (int i = 0; i < CLAIMS_MAX + 10; i++) {
        (void)snprintf(run.prefix, sizeof(run.prefix), "n%d/pg", i);
        run_script(&run, "say c primary running; put config {}; del members/c");
    }
    assert_in_range(store_table_count(&run.fixture.txn, STORE_CLAIM), CLAIMS_MAX - CLAIMS_DROPPED,
                    CLAIMS_MAX);
    assert_true(claim_exists(&run.fixture.txn, CLAIM_FORMER, text("service/pg"), text("a")));
    assert_true(claim_exists(&run.fixture.txn, CLAIM_ACTIVE, text("service/pg"), text("b")));
    run_end(&run);
}

/* Returns the number of records after `count` members of a second cluster have claimed to write. */
static uint64_t records_after_primaries(const char *script, int count)
{
    struct run run;
    char step[128];

    run_begin(&run, script);
    (void)snprintf(run.prefix, sizeof(run.prefix), "other/pg");
    for (int i = 0; i < count; i++) {
        (void)snprintf(step, sizeof(step),
                       "session z%d; say z%d primary; put config {}; expire z%d", i, i, i);
        run_script(&run, step);
    }
    const uint64_t records = store_table_count(&run.fixture.txn, STORE_CLAIM);

    assert_true(claim_exists(&run.fixture.txn, CLAIM_CLUSTER, text("service/pg"), text("")));
    run_end(&run);
    return records;
}

static void the_members_of_one_cluster_do_not_displace_another_cluster(void **state)
{
    (void)state;
    assert_int_equal(records_after_primaries(PAIR, CLAIMS_MAX), 3 + CLAIMS_CLUSTER_MAX);
    assert_int_equal(records_after_primaries("level 9; " PAIR, 200), 3 + 200);
}

/* Writes the keys of the `members` in one transaction. Each has a session, and claims to write. */
static void run_primaries_together(struct run *run, const char *members)
{
    struct buffer ops = {0};
    char key[64], session[40];

    for (const char *member = members; *member != '\0'; member++) {
        (void)snprintf(key, sizeof(key), "%s/members/%c", run->prefix, *member);
        (void)snprintf(session, sizeof(session), "%02hhx000000-0000-0000-0000-000000000000",
                       (unsigned char)*member);
        txn_op_encode(
            &ops, &(struct txn_op){.kind = TXN_KV,
                                   .verb = TXN_LOCK,
                                   .key = text(key),
                                   .flags = (uint64_t)(member - members),
                                   .value = text("{\"role\":\"primary\",\"state\":\"running\"}"),
                                   .session = text(session)});
    }
    command_encode_txn(&run->command, buffer_slice(&ops));
    run_apply(run, JOURNAL_NO_CAUSE);
    buffer_deinit(&ops);
}

static void a_full_cluster_drops_its_least_important_claim(void **state)
{
    const struct slice prefix = text("service/pg");
    struct run run;
    char step[64];

    (void)state;
    run_begin(&run, FAILOVER "session c; session d");
    for (int i = 0; i < CLAIMS_CLUSTER_MAX - 1; i++) {
        (void)snprintf(step, sizeof(step), "session z%d; say z%d primary", i, i);
        run_script(&run, step);
    }
    assert_true(claim_exists(&run.fixture.txn, CLAIM_FORMER, prefix, text("a")));
    assert_false(claim_exists(&run.fixture.txn, CLAIM_ACTIVE, prefix, text("b")));
    /* A key that a transaction writes again is followed only once. */
    run_primaries_together(&run, "cdc");
    assert_false(claim_exists(&run.fixture.txn, CLAIM_ACTIVE, prefix, text("c")));
    assert_true(claim_exists(&run.fixture.txn, CLAIM_ACTIVE, prefix, text("d")));
    run_end(&run);
}

/* Returns true if service/pg keeps its record while the directory `crowded` fills the table. Adds
 * the keys of the remaining records to `*hash`. */
static bool survives_clusters_in(const char *script, const char *crowded, uint64_t *hash)
{
    struct store_scan scan;
    struct slice key, value;
    struct run run;

    run_begin(&run, script);
    for (int i = 0; i < CLAIMS_MAX / 2 + CLAIMS_DROPPED; i++) {
        (void)snprintf(run.prefix, sizeof(run.prefix), "%s/%d/pg", crowded, i);
        run_script(&run, "say c primary running");
    }
    const bool found = claim_exists(&run.fixture.txn, CLAIM_CLUSTER, text("service/pg"), text(""));

    assert_true(store_table_count(&run.fixture.txn, STORE_CLAIM) <= CLAIMS_MAX);
    store_scan_begin(&scan, &run.fixture.txn, STORE_CLAIM, SLICE_EMPTY);
    while (store_scan_next(&scan, &key, &value)) {
        *hash = hash_slice(*hash, key);
    }
    store_scan_end(&scan);
    run_end(&run);
    return found;
}

static void nested_clusters_displace_only_each_other(void **state)
{
    uint64_t hash = HASH_INITIAL;

    (void)state;
    assert_true(survives_clusters_in(PAIR "session c", "service/odd", &hash));
    assert_true(survives_clusters_in(PAIR "session c", "service/pg", &hash));
    assert_true(survives_clusters_in(PAIR "session c", "other", &hash));
    assert_false(survives_clusters_in("level 9; " PAIR "session c", "service/odd", &hash));
    /* A full table is too large for the logs of test_state_releases. Like their outcomes, this hash
     * must never change. */
    assert_int_equal(hash, UINT64_C(0x09bafbf1d1a62e8b));
}

/* Patroni applies Python's bool() to three members of the section, and ignores the others. */
static void a_standby_cluster_is_what_patroni_takes_for_one(void **state)
{
    static const char *const names[] = {"host", "port", "restore_command", "primary_slot_name"};
    static const struct {
        const char *json;
        bool set;
    } values[] = {{"null", false},  {"false", false},   {"\"\"", false}, {"0", false},
                  {"-0.00", false}, {"0e5", false},     {"[ ]", false},  {"{\n}", false},
                  {"true", true},   {"\"null\"", true}, {"\"0\"", true}, {"0.01", true},
                  {"-1", true},     {"[0]", true},      {"[[]]", true},  {"{\"a\":0}", true}};
    unsigned seed = 1;
    struct buffer config = {0};

    (void)state;
    for (int round = 0; round < 2000; round++) {
        bool set[ARRAY_COUNT(names)] = {false};

        buffer_clear(&config);
        buffer_append_text(&config, "{\"standby_cluster\": {\"x\":1");
        for (int members = rand_r(&seed) % 4; members > 0; members--) {
            const size_t name = (size_t)rand_r(&seed) % ARRAY_COUNT(names);
            const size_t value = (size_t)rand_r(&seed) % ARRAY_COUNT(values);

            buffer_printf(&config, ",\"%s\":%*s%s", names[name], rand_r(&seed) % 2, "",
                          values[value].json);
            set[name] = values[value].set; /* The last value of a name counts. */
        }
        buffer_append_text(&config, "}}");
        if (patroni_is_standby_cluster(buffer_slice(&config)) != (set[0] || set[1] || set[2])) {
            fail_msg("%.*s", (int)config.size, config.data);
        }
    }
    assert_false(patroni_is_standby_cluster(text("{\"standby_cluster\":\"host\"}")));
    buffer_deinit(&config);
}

static void settings_are_read_as_patroni_reads_them(void **state)
{
    static const char *const on[] = {"{\"pause\":true}", "{\"a\":[1],\"pause\": \"ON\"}",
                                     "{\"pause\":1,\"b\":0}", "{\"pause\":\"yes\"}"};
    static const char *const off[] = {"{\"pause\":null}",
                                      "{\"pause\":10}",
                                      "{\"pause\":[true]}",
                                      "{\"a\":\"pause\",\"b\":true}",
                                      "{\"pause\":",
                                      "true",
                                      ""};

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(on); i++) {
        assert_true(patroni_is_paused(text(on[i])));
    }
    for (size_t i = 0; i < ARRAY_COUNT(off); i++) {
        assert_false(patroni_is_paused(text(off[i])));
    }
    assert_int_equal(patroni_sync_mode(text("{\"synchronous_mode\":\"quorum\"}")),
                     PATRONI_SYNC_QUORUM);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_claim_lasts_until_its_member_reports_a_demotion),
        cmocka_unit_test(a_cluster_lasts_as_long_as_its_keys_and_a_successor_ends_a_claim),
        cmocka_unit_test(only_a_primary_that_steps_down_demotes_its_cluster),
        cmocka_unit_test(abandoned_clusters_do_not_displace_a_former_primary),
        cmocka_unit_test(the_members_of_one_cluster_do_not_displace_another_cluster),
        cmocka_unit_test(a_full_cluster_drops_its_least_important_claim),
        cmocka_unit_test(nested_clusters_displace_only_each_other),
        cmocka_unit_test(a_standby_cluster_is_what_patroni_takes_for_one),
        cmocka_unit_test(settings_are_read_as_patroni_reads_them),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
