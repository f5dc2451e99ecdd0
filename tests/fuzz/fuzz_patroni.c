/* Fuzzes the readers of what Patroni writes. The input is up to seven values, separated by
 * newlines: two member keys, and the keys "config", "sync", "status", "failover" and "history". The
 * status of the cluster must be valid JSON, and must not depend on whether that JSON is wanted. */

#include <assert.h>

#include "server/agent/primary/declare_rule.h"
#include "server/base/json.h"
#include "server/cluster/readers/patroni_lag.h"
#include "server/diagnostics/doctor/doctor_internal.h"
#include "server/diagnostics/patroni/patroni_predict.h"
#include "server/diagnostics/patroni/patroni_scan.h"
#include "server/state/commands/command.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/patroni/patroni_timing.h"
#include "server/state/primary/node_members.h"
#include "server/state/primary/primary_check.h"
#include "server/state/readers/readers_timeline.h"

/* Where both readers accept the input as an object, they must find the same strings in it. */
static void fuzz_strings(struct slice input)
{
    const struct slice value = patroni_json_get_last(input, "role");
    json_t *root = json_loadb(input.data, input.size, JSON_ALLOW_NUL, NULL);
    const json_t *role = json_object_get(root, "role");

    if (json_is_string(role) && patroni_json_is_object(input)) {
        assert(patroni_json_equals(value, json_slice(role)));
    }
    (void)patroni_json_equals(value, input);
    (void)patroni_json_equals(input, input);
    json_decref(root);
}

/* Reads the input as each release would. Where jansson accepts it, both must find the same text. */
static void fuzz_documents(struct slice input)
{
    static const uint64_t versions[] = {0, PATRONI_VERSION(3, 0, 2), PATRONI_VERSION(4, 0, 7)};
    const struct patroni_config config = patroni_config_parse(input);
    const struct patroni_status status = patroni_status_parse(input);
    const struct patroni_sync sync = patroni_sync_parse(input);
    json_t *root = json_loadb(input.data, input.size, JSON_ALLOW_NUL, NULL);
    const json_t *standbys = json_object_get(root, "sync_standby");
    struct buffer storage = {0};
    const struct doctor_member members[] = {{SLICE_LITERAL("a"), input},
                                            {SLICE_LITERAL("b"), SLICE_EMPTY}};
    struct doctor_findings findings = {0};

    doctor_check_pg_hba(&findings, (struct doctor_subject){.leader_key = "a/leader"}, &config,
                        members, 2);
    doctor_findings_deinit(&findings);
    assert(config.malformed == (input.size > 0 && !patroni_json_is_object(input)));
    for (size_t i = 0; i < sizeof(versions) / sizeof(versions[0]); i++) {
        const bool unclear = patroni_config_timeouts(&config, versions[i]).unclear;

        assert(!unclear || patroni_config_unclear(&config, versions[i]) != NULL);
        assert(!unclear || !patroni_timing_of(input, versions[i]).demotes);
        for (enum patroni_role role = 0; role <= PATRONI_ROLE_UNINITIALIZED; role++) {
            (void)patroni_config_parameters(&config, role, versions[i]);
        }
    }
    if (json_is_string(standbys) && !sync.malformed) {
        assert(
            slice_equal(patroni_unescape(sync.standbys_escaped, &storage), json_slice(standbys)));
    }
    (void)patroni_unescape(input, &storage);
    (void)patroni_status_slot(&status, input);
    buffer_deinit(&storage);
    json_decref(root);
}

/* Uses the input as a configuration, a response, its date and its URL. */
static void fuzz_timing(struct slice input)
{
    const struct patroni_timing timing = patroni_timing_of(input, 0);
    const struct slice date = SLICE_LITERAL("Tue, 05 Jan 2027 10:00:00 GMT");

    assert(timing.withdrawal_ms > timing.loop_wait_ms);
    assert(!patroni_demotion_is_due(&timing, timing.loop_wait_ms, UINT32_MAX));
    (void)patroni_demotion_is_due(&timing, patroni_isolation_ms(input, date), 0);
    (void)patroni_isolation_ms(SLICE_LITERAL("{\"dcs_last_seen\":1}"), input);
    (void)patroni_api_readiness(input, patroni_api_readiness(input, PATRONI_READY));
    (void)patroni_api_url_asks_leader(input);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void fuzz_apply(struct store_txn *txn, struct buffer *command)
{
    struct command_result result;
    const int rc = command_apply(txn, 1, 1, buffer_slice(command), NULL, &result);

    assert(rc == 0 && result.ok);
    buffer_clear(command);
}

static void fuzz_write(struct store_txn *txn, struct slice input)
{
    static const char *const keys[] = {"pg/members/a", "pg/members/b", "pg/config", "pg/sync",
                                       "pg/status",    "pg/failover",  "pg/history"};
    static const struct uuid ids[] = {{{1}}, {{2}}};
    struct buffer command = {0};

    command_encode_feature_level(&command, FEATURE_LEVEL_MAX);
    fuzz_apply(txn, &command);
    command_encode_register(
        &command, &(struct catalog_registration){
                      .node = {.name = SLICE_LITERAL("n"), .address = SLICE_LITERAL("1")}});
    fuzz_apply(txn, &command);
    for (size_t i = 0; i < sizeof(keys) / sizeof(keys[0]); i++) {
        const char *end = memchr(input.data, '\n', input.size);
        const struct slice value =
            slice_from(input.data, end != NULL ? (size_t)(end - input.data) : input.size);

        if (i < 2) {
            command_encode_session_create(
                &command, &(struct session){.id = ids[i],
                                            .name = slice_from_text(i == 0 ? "pg-a" : "pg-b"),
                                            .node = SLICE_LITERAL("n"),
                                            .ttl = SLICE_EMPTY});
            fuzz_apply(txn, &command);
        }
        command_encode_kv(&command, i < 2 ? COMMAND_KV_LOCK : COMMAND_KV_SET,
                          slice_from_text(keys[i]), value, 0, 0, i < 2 ? &ids[i] : NULL);
        fuzz_apply(txn, &command);
        (void)slice_take_prefix(&input, value);
        (void)slice_take_prefix(&input, SLICE_LITERAL("\n"));
    }
    command_encode_kv(&command, COMMAND_KV_LOCK, SLICE_LITERAL("pg/leader"), SLICE_LITERAL("a"), 0,
                      0, &ids[0]);
    fuzz_apply(txn, &command);
    buffer_deinit(&command);
}

/* Uses the input as the stored list of lagging replicas too, if it is one. */
static void fuzz_lag(struct slice input, const struct patroni_facts *facts)
{
    struct patroni_lag_history history = {0};
    struct patroni_lag_input lag = {.facts = facts, .history = &history, .list = SLICE_EMPTY};
    struct buffer list = {0};
    uint64_t expires_ms = 0;

    if (readers_list_valid(input)) {
        lag.list = input;
    }
    patroni_lag_evaluate(&lag, &list, &expires_ms);
    assert(list.failed || readers_list_valid(buffer_slice(&list)));
    assert(expires_ms == 0 || expires_ms > facts->now_ms);
    buffer_deinit(&list);
    (void)readers_tie_decode(input, &(struct primary_tie){0});
}

/* Uses the stored keys, and then the input as the history. */
static void fuzz_timelines(struct store_txn *txn, struct slice input)
{
    const struct primary_tie tie = {.node = SLICE_LITERAL("n"),
                                    .service_id = SLICE_LITERAL("pg/b"),
                                    .member = SLICE_LITERAL("b")};
    struct readers_lineage lineage =
        readers_lineage_read(txn, SLICE_LITERAL("pg/leader"), SLICE_LITERAL("a"));

    (void)readers_branch_of(txn, &lineage, &tie);
    lineage.history = input;
    (void)readers_branch_of(txn, &lineage, &tie);
}

/* Uses the input as every key and as the output of every check, together with a history. */
static void fuzz_predict(struct slice input)
{
    const struct patroni_report body = patroni_report_parse(patroni_check_body(input));
    const struct kv_entry entry = {.value = input};
    struct patroni_history history = {0};
    const struct patroni_facts facts = {
        .config = patroni_config_parse(input),
        .sync = patroni_sync_parse(input),
        .status = patroni_status_parse(input),
        .failover = patroni_failover_parse(input),
        .holder = SLICE_LITERAL("a"),
        .history = &history,
        .now_ms = 100 * input.size,
        .count = 2,
        .reports = {{.name = SLICE_LITERAL("a"),
                     .key = patroni_report_parse(
                         SLICE_LITERAL("{\"role\":\"primary\",\"state\":\"running\"}")),
                     .body = body},
                    {.name = SLICE_LITERAL("b"),
                     .key = patroni_report_parse(input),
                     .body = body,
                     .contact = patroni_check_contact(input)}}};
    struct prediction prediction;

    const struct patroni_identity sender = patroni_api_identity(input);

    (void)patroni_identity_compare(&sender, input, input);
    (void)patroni_check_digest(input, true);
    (void)patroni_check_delays_nobody(input);
    (void)primary_output_is_unanswered(input);
    (void)patroni_check_is_blocked(input, input, false);
    (void)patroni_check_is_late(input, 1, &(struct patroni_replay_goal){0});
    (void)patroni_api_report(true, input, SLICE_LITERAL("pg/leader"), SLICE_LITERAL("a"),
                             &(struct patroni_leadership){0});
    assert(patroni_json_milliseconds(input) >= 0);
    patroni_history_add_status(&history, &entry, 1);
    patroni_history_add_member(&history, SLICE_LITERAL("b"), &entry, 1);
    patroni_predict(&facts, &prediction);
    assert(prediction.expires_ms == 0 || prediction.expires_ms > facts.now_ms);
    fuzz_lag(input, &facts);
}

/* Uses the input as a check's URL, as its response and as a server's list of members. */
static void fuzz_declare(struct store_txn *txn, struct slice input)
{
    struct buffer members = {0};

    node_members_list(txn, SLICE_LITERAL("n"), &members);
    struct declare_facts facts = {.url = SLICE_LITERAL("http://localhost:8008/primary"),
                                  .passed = true,
                                  .body = input,
                                  .members = buffer_slice(&members),
                                  .node_address = SLICE_LITERAL("1"),
                                  .current = {.leader_key = input, .member = input}};

    assert(store_ok(txn));
    (void)declare_decide(&facts);
    facts.members = input;
    (void)declare_decide(&facts);
    facts.url = input;
    (void)declare_decide(&facts);
    (void)declare_asks_for_primary(input);
    buffer_deinit(&members);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct store *store; /* The store stays empty because every transaction is aborted. */
    static struct dns_peek *dns;

    if (dns == NULL) {
        dns =
            dns_peek_new(&(struct dns_config){.domain = "consul", .datacenter = "dc1"}, NULL, NULL);
    }
    const struct patroni_view view = {
        .caller = &(struct caller){.unrestricted = true}, .key_access = ACCESS_READ, .dns = dns};
    const struct slice input = size > 0 ? slice_from((const char *)data, size) : SLICE_EMPTY;
    struct patroni_health shown, counted;
    struct store_txn txn;
    struct buffer out = {0};
    const int rc = store != NULL ? 0 : store_open(&(struct store_options){0}, &store, NULL);

    assert(rc == 0);
    store_write_begin(store, &txn);
    (void)claim_record_valid(slice_from(input.data, size / 2),
                             slice_from(input.data + size / 2, size - size / 2));
    fuzz_strings(input);
    fuzz_documents(input);
    fuzz_timing(input);
    fuzz_predict(input);
    fuzz_write(&txn, input);
    patroni_evaluate(&view, &txn, SLICE_LITERAL("pg/leader"), &out, &shown);
    patroni_evaluate(&view, &txn, SLICE_LITERAL("pg/leader"), NULL, &counted);
    json_t *status = json_loadb(out.data, out.size, JSON_ALLOW_NUL, NULL);

    assert(store_ok(&txn) && status != NULL);
    assert(memcmp(shown.has, counted.has, sizeof(shown.has)) == 0);
    json_decref(status);
    buffer_clear(&out);
    patroni_config_pause(&out, input);
    assert(patroni_json_is_object(buffer_slice(&out)));
    (void)patroni_key_split(input, &(struct slice){0}, &(struct slice){0});
    buffer_deinit(&out);
    primary_switch(&(struct primary_write){.txn = &txn, .index = 1}, true);
    fuzz_declare(&txn, input);
    fuzz_timelines(&txn, input);
    store_write_abort(&txn);
    return 0;
}
