/* Tests the rules of a cluster's status that depend on time: when a state becomes a warning, and
 * when it becomes critical. */

#include "tests/unit/support/patroni_site_fixture.h"

#include "tests/unit/support/unit.h"

/* --- severities --- */

/* Lets time pass without any request for the status. */
static void elapse(struct site *site, unsigned seconds)
{
    for (unsigned i = 0; i < seconds; i++) {
        patroni_index_tick(site->index, 1000);
    }
}

static bool describe(void *context, struct slice leader_key, const struct patroni_health *health)
{
    struct patroni_scan *scan = context;

    buffer_printf(&scan->json, "%s, %s", patroni_severity_names[health->severity],
                  patroni_outcome_names[health->outcomes[PATRONI_COMMITS]]);
    if (health->severity != PATRONI_OK) {
        buffer_append_text(&scan->json, ": ");
        patroni_put_worst_fact(&scan->json, leader_key, health, scan->view.now_ms);
    }
    return true;
}

/* Checks the severity, the answer for commits and the worst fact of the only cluster. */
static void expect_verdict(struct site *site, const char *expected)
{
    struct patroni_scan scan = {.cache = site->cache, .view.caller = &anyone, .selects = describe};

    scan.context = &scan;
    for (bool done = false; !done;) {
        assert_int_equal(patroni_scan_step(&scan, NULL, &done), 0);
    }
    buffer_append_char(&scan.json, '\0');
    assert_string_equal(scan.json.data, expected);
    patroni_scan_deinit(&scan);
}

/* Opens a site with the healthy cluster pg0, and returns its only member. */
static struct actor open_healthy(struct site *site)
{
    site_open(site);
    const struct actor actor = create(site, 0);

    report(site, &actor, "primary");
    put(site, &actor, COMMAND_KV_SET, "config", "{}");
    elapse(site, 10);
    expect_verdict(site, "ok, yes");
    return actor;
}

static void an_outage_of_commits_is_critical_after_15_s_whatever_its_reasons(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    put(&site, &actor, COMMAND_KV_SET, "sync", "{\"leader\":\"m0\",\"sync_standby\":\"m1\"}");
    for (int round = 0; round < 2; round++) {
        put(&site, &actor, COMMAND_KV_SET, "config", "{}");
        elapse(&site, 1);
        expect_verdict(&site, "ok, yes");
        put(&site, &actor, COMMAND_KV_SET, "config", "{\"synchronous_mode\":true}");
        elapse(&site, 10);
        expect_verdict(&site, "warning, no: pg0 cannot commit.");
    }
    report(&site, &actor, "promoted");
    elapse(&site, 5);
    expect_verdict(&site, "warning, no: pg0 cannot commit.");
    elapse(&site, 1);
    expect_verdict(&site, "critical, no: pg0 has been unable to commit for at least 15 s.");
    expire(&site, &actor);
    elapse(&site, 5);
    expect_verdict(&site, "critical, maybe: pg0 has no primary that holds the lock.");
    site_close(&site);
}

static void an_outage_that_alternates_between_the_name_and_commits_is_one(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    for (int round = 0; round < 3; round++) {
        advertise(&site, &actor, "primary", "critical", false);
        report(&site, &actor, "primary");
        elapse(&site, 4);
        report(&site, &actor, "promoted");
        advertise(&site, &actor, "primary", "passing", false);
        elapse(&site, 4);
        expect_verdict(&site, round == 0 ? "warning, no: pg0 cannot commit."
                                         : "critical, no: pg0 cannot commit.");
    }
    report(&site, &actor, "primary");
    expect_verdict(&site, "ok, yes");
    site_close(&site);
}

static void a_standby_cluster_is_critical_only_without_its_name(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    put(&site, &actor, COMMAND_KV_SET, "config", "{\"standby_cluster\":{\"port\":1}}");
    elapse(&site, 60);
    expect_verdict(&site, "ok, no");
    advertise(&site, &actor, "primary", "critical", false);
    elapse(&site, 15);
    expect_verdict(&site, "warning, no: pg0 has no standby leader in DNS.");
    elapse(&site, 1);
    expect_verdict(&site, "critical, no: pg0 has no standby leader in DNS.");
    site_close(&site);
}

static void failsafe_mode_leaves_open_whether_the_primary_runs(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    put(&site, &actor, COMMAND_KV_SET, "config", "{\"failsafe_mode\":true}");
    advertise(&site, &actor, "primary", "critical", false);
    expect_verdict(&site, "warning, yes: pg0 has no healthy primary in the catalog, so DNS may "
                          "name none.");
    expire(&site, &actor);
    expect_verdict(&site, "warning, maybe: pg0 has no primary that holds the lock.");
    site_close(&site);
}

static void old_data_gives_no_verdict(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    patroni_index_set_age(site.index, 6999);
    expect_verdict(&site, "ok, yes");
    patroni_index_set_age(site.index, 7000);
    expect_verdict(&site, "info, unknown: pg0 was not fully checked.");
    patroni_index_set_age(site.index, 0);
    expire(&site, &actor);
    elapse(&site, 21);
    patroni_index_set_age(site.index, 7000);
    expect_verdict(&site, "info, unknown: pg0 was not fully checked.");
    patroni_index_set_age(site.index, 0);
    expect_verdict(&site, "critical, maybe: pg0 has no primary that holds the lock.");
    site_close(&site);
}

static void a_pause_is_a_warning_after_a_day(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    put(&site, &actor, COMMAND_KV_SET, "config", "{\"pause\":true}");
    elapse(&site, 24 * 3600);
    expect_verdict(&site, "ok, yes");
    elapse(&site, 1);
    expect_verdict(&site, "warning, yes: pg0 has been paused for more than a day.");
    put(&site, &actor, COMMAND_KV_SET, "config", "{}");
    expect_verdict(&site, "ok, yes");
    site_close(&site);
}

static void a_critical_cluster_is_listed_before_a_brief_problem(void **state)
{
    struct site site;
    const struct actor brief = open_healthy(&site), lasting = create(&site, 1);

    (void)state;
    report(&site, &lasting, "promoted");
    elapse(&site, 20);
    expire(&site, &brief);
    expect_listed((struct patroni_scan){.cache = site.cache, .by_status = true}, "pg1 pg0 ");
    site_close(&site);
}

/* Makes the check of the member's instance fail with a refused connection. */
static void refuse(struct site *site, const struct actor *actor)
{
    struct buffer check = {0}, checks = {0};
    char id[32];

    (void)snprintf(id, sizeof(id), "%s/%s", actor->scope, actor->name);
    catalog_check_encode(&check, &(struct catalog_check){.name = text(id),
                                                         .service_id = text(id),
                                                         .status = text("critical"),
                                                         .output = text("connection refused")});
    buffer_put_string(&checks, buffer_slice(&check));
    command_encode_register(&site->command,
                            &(struct catalog_registration){
                                .node = {.name = text(actor->node), .address = text(actor->node)},
                                .check_count = 1,
                                .checks = buffer_slice(&checks)});
    apply(site);
    buffer_deinit(&check);
    buffer_deinit(&checks);
}

/* Returns true if the only cluster has the reason api-silent after that many seconds. */
static bool is_silent_after(struct site *site, unsigned seconds)
{
    struct buffer out = {0};

    elapse(site, seconds);
    run((struct patroni_scan){.cache = site->cache}, &out);
    const bool silent = strstr(out.data, "api-silent") != NULL;

    buffer_deinit(&out);
    return silent;
}

static void a_later_key_excuses_a_refused_check_only_around_a_start(void **state)
{
    struct site site;
    const struct actor replica = actor_of("service", 0, 1);

    (void)state;
    open_healthy(&site);
    join(&site, &replica);
    advertise(&site, &replica, "replica", "passing", false);
    refuse(&site, &replica);
    put(&site, &replica, COMMAND_KV_LOCK, "members/m1",
        "{\"conn_url\":\"postgres://s1:5432/db\",\"role\":\"replica\",\"state\":\"starting\"}");
    elapse(&site, 30);
    report(&site, &replica, "replica");
    assert_false(is_silent_after(&site, 6));
    assert_true(is_silent_after(&site, 4));
    expire(&site, &replica);
    join(&site, &replica);
    assert_false(is_silent_after(&site, 60));
    site_close(&site);
}

/* --- lost registrations --- */

/* Checks which members the only cluster's warning names, after that many seconds. */
static void expect_lost(struct site *site, unsigned seconds, const char *members)
{
    static const char start[] = "The registration of ";
    struct buffer out = {0};
    char found[32] = "";

    elapse(site, seconds);
    run((struct patroni_scan){.cache = site->cache}, &out);
    const char *names = strstr(out.data, start);

    if (names != NULL) {
        names += strlen(start);
        (void)snprintf(found, sizeof(found), "%.*s", (int)(strstr(names, " is lost") - names),
                       names);
        assert_non_null(strstr(out.data, "\"Reason\":\"registration-lost\""));
        assert_null(strstr(out.data, "no-service"));
    }
    assert_string_equal(found, members);
    buffer_deinit(&out);
}

/* Removes the member's instance, or only its check. */
static void withdraw(struct site *site, const struct actor *actor, bool only_check)
{
    char id[32];

    (void)snprintf(id, sizeof(id), "%s/%s", actor->scope, actor->name);
    command_encode_deregister(&site->command, text(actor->node), text(only_check ? "" : id),
                              text(only_check ? id : ""));
    apply(site);
}

static void leave(struct site *site, const struct actor *actor)
{
    command_encode_member(&site->command, CATALOG_MEMBER_GONE,
                          &(struct catalog_registration){
                              .node = {.name = text(actor->node), .address = text(actor->node)}});
    apply(site);
}

static void a_running_member_without_a_checked_instance_is_a_warning_after_15_s(void **state)
{
    struct site site;
    const struct actor primary = open_healthy(&site), replica = actor_of("service", 0, 1);

    (void)state;
    join(&site, &replica);
    put(&site, &replica, COMMAND_KV_LOCK, "members/m1",
        "{\"role\":\"replica\",\"state\":\"starting\"}");
    expect_lost(&site, 60, "");
    report(&site, &replica, "replica");
    expect_lost(&site, 15, "");
    expect_lost(&site, 1, "m1");
    advertise(&site, &replica, "replica", "critical", false);
    expect_lost(&site, 0, "");

    withdraw(&site, &primary, true);
    expect_lost(&site, 10, "");
    withdraw(&site, &replica, false);
    advertise(&site, &replica, "primary", "critical", true); /* A file does not replace it. */
    expect_lost(&site, 10, "m0");
    expect_lost(&site, 10, "m0, m1");
    expire(&site, &replica);
    expect_lost(&site, 0, "m0");
    site_close(&site);
}

static void a_cluster_without_register_service_has_no_lost_registration(void **state)
{
    struct site site;
    const struct actor primary = open_healthy(&site), replica = actor_of("service", 0, 1);

    (void)state;
    join(&site, &replica);
    withdraw(&site, &primary, false); /* Patroni does that when the setting is turned off. */
    expect_lost(&site, 60, "");
    advertise(&site, &primary, "primary", "passing", true);
    expect_lost(&site, 60, "");
    site_close(&site);
}

static void the_only_instance_is_missed_if_its_node_took_it_away_during_the_session(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    report(&site, &actor, "replica");
    advertise(&site, &actor, "replica", "critical", false);
    put(&site, &actor, COMMAND_KV_DELETE, "leader", "");
    leave(&site, &actor); /* A failing replica is not moved. */
    put(&site, &actor, COMMAND_KV_LOCK, "leader", actor.name);
    expect_lost(&site, 20, "m0");

    /* Patroni restarts without register_service. */
    expire(&site, &actor);
    join(&site, &actor);
    put(&site, &actor, COMMAND_KV_LOCK, "leader", actor.name);
    expect_lost(&site, 60, "");
    site_close(&site);
}

static void a_member_that_has_stopped_together_with_its_agent_is_not_reported(void **state)
{
    struct site site;
    const struct actor actor = open_healthy(&site);

    (void)state;
    leave(&site, &actor);
    expect_lost(&site, 20, "");
    site_close(&site);
}

/* --- the fence --- */

#define FAILSAFE "{\"failsafe_mode\":true}"
#define EARLY(more)                                                                                \
    "{\"failsafe_mode\":true,\"synchronous_mode\":true,\"proconsul\":{\"early_failover\":18}" more \
    "}"
#define COMPLETE RECORD("m0", "\"m1\"", "")

/* Opens a site with the cluster pg0, whose primary is m0 and whose replica is m1. */
static struct actor open_pair(struct site *site, const char *config)
{
    const struct actor primary = open_healthy(site), replica = actor_of("service", 0, 1);

    join(site, &replica);
    advertise(site, &replica, "replica", "passing", false);
    put(site, &primary, COMMAND_KV_SET, "config", config);
    return primary;
}

/* `expected` has the fence's state, and then "needed" and "warning" if they apply. */
static void expect_fence(struct site *site, const char *expected)
{
    struct buffer out = {0};
    char found[64];

    run((struct patroni_scan){.cache = site->cache}, &out);
    json_t *clusters = json_loads(out.data, 0, NULL);
    const json_t *fence = json_object_get(json_array_get(clusters, 0), "Fence");

    (void)snprintf(found, sizeof(found), "%s%s%s", json_get_text(fence, "State"),
                   json_object_get(fence, "Needed") != NULL ? " needed" : "",
                   strstr(out.data, "\"unfenced\"") != NULL ? " warning" : "");
    assert_string_equal(found, expected);
    json_decref(clusters);
    buffer_deinit(&out);
}

static void a_fault_of_the_fence_is_a_warning_after_30_s(void **state)
{
    static const struct {
        const char *config, *key, *value, *at_first, *later;
    } rows[] = {
        {EARLY(""), "fence", COMPLETE, "fenced", "fenced"},
        {EARLY(""), "fence", RECORD("m\\u0030", "\"m\\u0031\",\"gone\"", "\"gone\""), "fenced",
         "fenced"},
        {EARLY(",\"pause\":true"), "fence", COMPLETE, "paused", "paused"},
        {EARLY(",\"standby_cluster\":{\"port\":1}"), "x", "", "standby-cluster", "standby-cluster"},
        {"not JSON", "fence", COMPLETE, "unknown", "unknown"},
        {"{}", "fence", COMPLETE, "no-failsafe needed", "no-failsafe needed"},
        {"{\"proconsul\":{\"early_failover\":18}}", "x", "", "no-failsafe needed",
         "no-failsafe needed warning"},
        {FAILSAFE, "x", "", "no-record needed", "no-record needed"},
        {EARLY(""), "x", "", "no-record needed", "no-record needed warning"},
        {EARLY(""), "fenced/m1", WITHDRAWN, "no-record needed", "no-record needed warning"},
        {FAILSAFE, "fenced/m0", WITHDRAWN, "withdrawn", "withdrawn needed"},
        {EARLY(""), "fenced/m0", WITHDRAWN, "withdrawn", "withdrawn needed warning"},
        {FAILSAFE, "fence", "[1]", "malformed", "malformed needed"},
        {EARLY(""), "fence", "", "malformed", "malformed needed warning"},
        {FAILSAFE, "fence", RECORD("m1", "", ""), "other-owner", "other-owner needed"},
        {EARLY(""), "fence", RECORD("m1", "", ""), "other-owner", "other-owner needed warning"},
        {FAILSAFE, "fence", RECORD("m0", "", ""), "partial", "partial needed warning"},
        {FAILSAFE, "fence", RECORD("m0", "\"m1\"", "\"m1\""), "silent", "silent needed warning"},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        struct site site;
        const struct actor primary = open_pair(&site, rows[i].config);

        put(&site, &primary, COMMAND_KV_SET, rows[i].key, rows[i].value);
        elapse(&site, 30);
        expect_fence(&site, rows[i].at_first);
        elapse(&site, 1);
        expect_fence(&site, rows[i].later);
        site_close(&site);
    }
}

static void a_record_that_is_not_repeated_becomes_stale(void **state)
{
    struct site site;
    const struct actor primary = open_pair(&site, FAILSAFE);

    (void)state;
    put(&site, &primary, COMMAND_KV_SET, "fence", RECORD("m0", "\"m1\",\"m2\"", ""));
    elapse(&site, 90);
    expect_fence(&site, "fenced");
    elapse(&site, 1);
    expect_fence(&site, "stale");
    elapse(&site, 30);
    expect_fence(&site, "stale needed warning");
    put(&site, &primary, COMMAND_KV_SET, "fence", COMPLETE);
    expect_fence(&site, "fenced");
    site_close(&site);
}

static void a_reboot_and_a_slow_promotion_raise_no_warning_about_the_fence(void **state)
{
    struct site site;
    const struct actor primary = open_pair(&site, EARLY("")), replica = actor_of("service", 0, 1);

    (void)state;
    put(&site, &primary, COMMAND_KV_SET, "fence", RECORD("m0", "\"m1\"", "\"m1\""));
    put(&site, &replica, COMMAND_KV_LOCK, "members/m1",
        "{\"role\":\"replica\",\"state\":\"stopped\"}");
    elapse(&site, 60);
    expect_fence(&site, "silent");
    report(&site, &replica, "replica");
    expire(&site, &primary);
    elapse(&site, 60);
    expect_fence(&site, "no-primary");
    put(&site, &replica, COMMAND_KV_LOCK, "leader", "m1");
    elapse(&site, 60);
    expect_fence(&site, "no-primary");
    put(&site, &replica, COMMAND_KV_SET, "fence", RECORD("m1", "", ""));
    report(&site, &replica, "primary");
    elapse(&site, 60);
    expect_fence(&site, "fenced");
    site_close(&site);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(an_outage_of_commits_is_critical_after_15_s_whatever_its_reasons),
        cmocka_unit_test(an_outage_that_alternates_between_the_name_and_commits_is_one),
        cmocka_unit_test(a_standby_cluster_is_critical_only_without_its_name),
        cmocka_unit_test(failsafe_mode_leaves_open_whether_the_primary_runs),
        cmocka_unit_test(old_data_gives_no_verdict),
        cmocka_unit_test(a_pause_is_a_warning_after_a_day),
        cmocka_unit_test(a_later_key_excuses_a_refused_check_only_around_a_start),
        cmocka_unit_test(a_critical_cluster_is_listed_before_a_brief_problem),
        cmocka_unit_test(a_running_member_without_a_checked_instance_is_a_warning_after_15_s),
        cmocka_unit_test(a_cluster_without_register_service_has_no_lost_registration),
        cmocka_unit_test(the_only_instance_is_missed_if_its_node_took_it_away_during_the_session),
        cmocka_unit_test(a_member_that_has_stopped_together_with_its_agent_is_not_reported),
        cmocka_unit_test(a_fault_of_the_fence_is_a_warning_after_30_s),
        cmocka_unit_test(a_record_that_is_not_repeated_becomes_stale),
        cmocka_unit_test(a_reboot_and_a_slow_promotion_raise_no_warning_about_the_fence),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
