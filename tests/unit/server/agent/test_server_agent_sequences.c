/* Tests properties of the agent after random sequences of requests, edits of the configuration,
 * reloads and restarts. The few IDs collide often, and some differ only in case. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "kv/util/macros.h"
#include "server/base/log.h"
#include "tests/unit/support/agent_steps.h"
#include "tests/unit/support/unit.h"

enum { SEEDS = 150, STEPS = 30 };

static const char *const SERVICE_IDS[] = {"web", "Web", "db", "shop/pg1", "shop/PG1"};
static const char *const CHECK_IDS[] = {"disk", "Disk", "pool", "service:web"};

struct sequence {
    struct fixture *fixture;
    unsigned random;
    /* The definitions in the files. The agent sees them at its next reload or restart. */
    json_t *services, *checks;
};

static unsigned draw(struct sequence *sequence, size_t bound)
{
    return (unsigned)rand_r(&sequence->random) % (unsigned)bound;
}

static const char *draw_service_id(struct sequence *sequence)
{
    return SERVICE_IDS[draw(sequence, ARRAY_COUNT(SERVICE_IDS))];
}

static const char *draw_check_id(struct sequence *sequence)
{
    return CHECK_IDS[draw(sequence, ARRAY_COUNT(CHECK_IDS))];
}

static json_t *draw_service(struct sequence *sequence)
{
    json_t *service = json_pack("{s:s, s:s, s:[s], s:[]}", "Name", "shop", "ID",
                                draw_service_id(sequence), "Tags", "replica", "Checks");

    json_object_set_new(service, "Port", json_integer(draw(sequence, 1000)));
    for (unsigned count = draw(sequence, 3); count > 0; count--) {
        json_array_append_new(json_object_get(service, "Checks"), json_pack("{s:s}", "TTL", "1h"));
    }
    return service;
}

static json_t *draw_check(struct sequence *sequence)
{
    json_t *check = json_pack("{s:s, s:s}", "Name", draw_check_id(sequence), "TTL", "1h");

    json_object_set_new(check, "Notes", json_sprintf("%u", draw(sequence, 1000)));
    if (draw(sequence, 3) > 0) {
        json_object_set_new(check, "ServiceID", json_string(draw_service_id(sequence)));
    }
    return check;
}

/* Adds `definition` to a file, or removes another one. Takes `definition`. */
static void edit(struct sequence *sequence, json_t *file, json_t *definition)
{
    if (json_array_remove(file, draw(sequence, 4)) != 0) {
        json_array_append(file, definition);
    }
    json_decref(definition);
}

static void read_files(struct sequence *sequence)
{
    struct config *config = &sequence->fixture->http.config;

    json_decref(config->services);
    json_decref(config->checks);
    config->services = json_deep_copy(sequence->services);
    config->checks = json_deep_copy(sequence->checks);
}

static void reload(struct sequence *sequence)
{
    struct config config = sequence->fixture->http.config;
    struct errmsg err;

    config.services = sequence->services;
    config.checks = sequence->checks;
    assert_int_equal(agent_reload(sequence->fixture->agent, &config, &err), AGENT_OK);
    read_files(sequence);
}

static void restart(struct sequence *sequence)
{
    agent_shut(sequence->fixture);
    read_files(sequence);
    agent_open(sequence->fixture);
}

/* Makes one request, which may be refused because it names something that does not exist. */
static void request(struct sequence *sequence)
{
    struct agent *agent = sequence->fixture->agent;
    const struct slice service_id = slice_from_text(draw_service_id(sequence));
    const struct slice check_id = slice_from_text(draw_check_id(sequence));
    const bool option = draw(sequence, 3) > 0;
    json_t *service = draw_service(sequence);
    json_t *check = draw_check(sequence);
    struct errmsg err;

    switch (draw(sequence, 8)) {
    case 0:
    case 1:
        assert_int_equal(agent_service_register(agent, NULL, service, !option, &err), AGENT_OK);
        break;
    case 2:
        (void)agent_check_register(agent, NULL, check, &err);
        break;
    case 3:
        (void)agent_service_deregister(agent, NULL, service_id, &err);
        break;
    case 4:
        (void)agent_check_deregister(agent, NULL, check_id, &err);
        break;
    case 5:
        (void)agent_service_maintenance(agent, NULL, service_id, option, SLICE_EMPTY, &err);
        break;
    case 6:
        (void)agent_node_maintenance(agent, NULL, option, SLICE_EMPTY, &err);
        break;
    default:
        (void)agent_check_update_ttl(agent, NULL, check_id, "passing", SLICE_EMPTY, &err);
        break;
    }
    json_decref(service);
    json_decref(check);
}

static void step(struct sequence *sequence)
{
    switch (draw(sequence, 12)) {
    case 0:
    case 1:
        edit(sequence, sequence->services, draw_service(sequence));
        break;
    case 2:
        edit(sequence, sequence->checks, draw_check(sequence));
        break;
    case 3:
        reload(sequence);
        break;
    case 4:
        restart(sequence);
        break;
    default:
        request(sequence);
        break;
    }
    /* The next step may find writes in flight. */
    for (unsigned count = draw(sequence, 4); count > 0; count--) {
        (void)uv_run(&sequence->fixture->http.loop, UV_RUN_NOWAIT);
    }
}

/* Starts an agent, and takes it through the steps of `seed`. */
static struct sequence sequence_run(unsigned seed)
{
    struct fixture *fixture = fixture_new();
    struct sequence sequence = {fixture, seed, json_array(), json_array()};

    /* Thousands of syncs would take too long on a disk. */
    strcpy(fixture->data_dir, "/dev/shm/proconsul-agent-XXXXXX");
    assert_non_null(mkdtemp(fixture->data_dir));
    fixture->http.config.data_dir = fixture->data_dir;
    agent_open(fixture);
    for (unsigned i = 0; i < STEPS; i++) {
        step(&sequence);
    }
    return sequence;
}

static void sequence_end(struct sequence *sequence)
{
    json_decref(sequence->services);
    json_decref(sequence->checks);
    fixture_free(sequence->fixture);
}

/* Regression test: IDs that differed only in case overwrote each other after each comparison. */
static void the_writes_to_the_catalog_end(void **state)
{
    (void)state;
    for (unsigned seed = 1; seed <= unit_rounds(SEEDS); seed++) {
        struct sequence sequence = sequence_run(seed);
        struct fixture *fixture = sequence.fixture;

        wait_idle(fixture);
        compare_now(fixture);
        const uint64_t index = fixture->http.consensus.index;

        compare_now(fixture);
        if (fixture->http.consensus.index != index || fixture->agent->resyncing) {
            fail_msg("seed %u: the agent has not settled", seed);
        }
        sequence_end(&sequence);
    }
}

/* Runs the steps of `seed`, and then `finish`. Returns the owned text of all definitions. */
static char *definitions_after(unsigned seed, void (*finish)(struct sequence *))
{
    struct sequence sequence = sequence_run(seed);
    json_t *list = json_array();

    finish(&sequence);
    const struct agent *agent = sequence.fixture->agent;

    for (size_t i = 0; i < agent->service_count; i++) {
        if (!agent->services[i]->deleted) {
            json_array_append(list, agent->services[i]->definition);
        }
    }
    for (size_t i = 0; i < agent->check_count; i++) {
        if (!agent->checks[i]->deleted) {
            json_array_append(list, agent->checks[i]->definition);
        }
    }
    char *text = json_dumps(list, JSON_SORT_KEYS);

    json_decref(list);
    sequence_end(&sequence);
    return text;
}

static void a_reload_and_a_restart_give_the_same_registrations(void **state)
{
    (void)state;
    for (unsigned seed = 1; seed <= unit_rounds(SEEDS); seed++) {
        char *reloaded = definitions_after(seed, reload);
        char *restarted = definitions_after(seed, restart);

        if (strcmp(reloaded, restarted) != 0) {
            fail_msg("seed %u:\nreload:  %s\nrestart: %s", seed, reloaded, restarted);
        }
        free(reloaded);
        free(restarted);
    }
}

/* Compares the index of the checks by service with a scan of all checks. */
static void each_service_finds_exactly_its_checks(void **state)
{
    (void)state;
    for (unsigned seed = 1; seed <= unit_rounds(SEEDS); seed++) {
        struct sequence sequence = sequence_run(seed);
        const struct agent *agent = sequence.fixture->agent;
        const struct agent_service *service;

        for (size_t i = 0; (service = agent_service_next(agent, &i)) != NULL;) {
            struct catalog_check scanned, found;
            size_t position = 0, positions[2] = {0};

            while (agent_check_next(agent, &position, &scanned)) {
                if (scanned.service_id.size == 0 ||
                    slice_equal(scanned.service_id, service->record.id)) {
                    assert_true(agent_check_next_of(agent, service, positions, &found));
                    assert_ptr_equal(found.id.data, scanned.id.data);
                }
            }
            assert_false(agent_check_next_of(agent, service, positions, &found));
        }
        sequence_end(&sequence);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_writes_to_the_catalog_end),
        cmocka_unit_test(a_reload_and_a_restart_give_the_same_registrations),
        cmocka_unit_test(each_service_finds_exactly_its_checks),
    };

    log_level_set(LOG_ERROR);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
