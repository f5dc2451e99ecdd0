/* Tests the parsers of Patroni's documents with what each supported release has written.
 * tests/e2e/diagnostics/record_patroni.py records the files. */

#include <inttypes.h>

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/state/patroni/patroni_api.h"
#include "server/state/patroni/patroni_config.h"
#include "server/state/patroni/patroni_keys.h"
#include "server/state/patroni/patroni_timing.h"
#include "tests/unit/support/unit.h"

enum { LINE_BYTES = 4096 };

static const struct release {
    const char *name;
    uint64_t version;
} releases[] = {{"3.0.2", PATRONI_VERSION(3, 0, 2)},
                {"4.0.7", PATRONI_VERSION(4, 0, 7)},
                {"4.1.5", PATRONI_VERSION(4, 1, 5)},
                {"5.0.0", PATRONI_VERSION(5, 0, 0)}};

#define TAGS " nofailover nosync noloadbalance below-pg2"

/* A row has the words of every release, and then those that begin with 4.0 and with 4.1. */
static const struct {
    const char *name, *words, *since_4_0, *since_4_1;
} rows[] = {
    {"primary-key", " leads restart timeline-3 api position", "", ""},
    {"primary-body", " leads restart timeline-3 promoted started seen sync-pg2", "", ""},
    {"standby-key", " replicates restart timeline-3 api position", " streaming", " replay"},
    {"standby-body", " replicates restart timeline-3 started seen synchronous async-pg3 replay",
     " streaming", ""},
    {"tagged-key", " replicates restart timeline-3 api position" TAGS, " streaming", " replay"},
    {"tagged-body", " replicates restart timeline-3 started seen replay" TAGS, " streaming", ""},
    {"stopped-key", " stopped paused restart api" TAGS, "", ""},
    {"stopped-body", " stopped paused restart seen" TAGS, "", ""},
    {"config", " paused synchronous 30000-1000-10000", "", ""},
    {"sync", " active standbys-pg2 quorum-0", "", ""},
    {"status", " position", " slot", ""},
    {"failover", " switchover candidate-pg2 scheduled", "", ""},
};

/* What a struct says, as a set of words. */
struct words {
    char text[32][64];
    size_t count;
};

__attribute__((format(printf, 3, 4))) static void say(struct words *words, bool applies,
                                                      const char *format, ...)
{
    va_list arguments;

    if (applies) {
        va_start(arguments, format);
        (void)vsnprintf(words->text[words->count++], sizeof(words->text[0]), format, arguments);
        va_end(arguments);
    }
}

static void say_report(struct words *words, struct slice text, uint64_t version)
{
    const struct patroni_report report = patroni_report_parse(text);
    struct patroni_sender sender;

    assert_false(report.malformed);
    assert_int_equal(report.version, report.api_url.size > 0 ? version : 0);
    /* The state machine has lookups of its own. */
    assert_int_equal(patroni_report_leads(&report), patroni_member_leads(text));
    assert_int_equal(patroni_report_replicates(&report), patroni_member_replicates(text));
    assert_int_equal(report.paused == TRISTATE_YES, patroni_is_paused(text));

    say(words, patroni_report_leads(&report), "leads");
    say(words, patroni_report_replicates(&report), "replicates");
    say(words, report.state == PATRONI_PG_STOPPED, "stopped");
    say(words, report.paused != TRISTATE_NO, "paused");
    say(words, report.pending_restart, "restart");
    say(words, report.timeline > 0, "timeline-%" PRIu64, report.timeline);
    say(words, report.api_url.size > 0 && report.conn_url_escaped.size > 0, "api");
    say(words, report.position > 0, "position");
    say(words, report.replay.received > 0 && report.replay.replayed > 0, "replay");
    say(words, report.streaming, "streaming");
    say(words, report.write_position > 0, "promoted");
    say(words, report.started_at.size > 0, "started");
    say(words, report.dcs_last_seen_s > 0, "seen");
    say(words, report.synchronous, "synchronous");
    say(words, report.nofailover != TRISTATE_NO, "nofailover");
    say(words, report.nosync != TRISTATE_NO, "nosync");
    say(words, report.noloadbalance, "noloadbalance");
    say(words, report.cascading, "below-%.*s", (int)report.upstream.size, report.upstream.data);
    for (struct slice rest = report.senders; patroni_api_next_sender(&rest, &sender);) {
        const int size = (int)sender.name.size;

        say(words, sender.sync_state == PATRONI_SENDER_SYNC, "sync-%.*s", size, sender.name.data);
        say(words, sender.sync_state == PATRONI_SENDER_ASYNC, "async-%.*s", size, sender.name.data);
    }
}

static void say_document(struct words *words, const char *name, struct slice text, uint64_t version)
{
    if (strcmp(name, "config") == 0) {
        const struct patroni_config config = patroni_config_parse(text);
        const struct patroni_timeouts timeouts = patroni_config_timeouts(&config, version);

        assert_null(patroni_config_unclear(&config, version));
        say(words, config.paused == TRISTATE_YES, "paused");
        say(words, config.failsafe != TRISTATE_NO, "failsafe");
        say(words, config.standby != TRISTATE_NO, "standby");
        say(words, config.sync_mode == PATRONI_SYNC_ON, "synchronous");
        say(words, true, "%u-%u-%u", timeouts.ttl_ms, timeouts.loop_wait_ms, timeouts.retry_ms);
    } else if (strcmp(name, "sync") == 0) {
        const struct patroni_sync sync = patroni_sync_parse(text);

        say(words, sync.active && !sync.malformed, "active");
        say(words, true, "standbys-%.*s", (int)sync.standbys_escaped.size,
            sync.standbys_escaped.data);
        say(words, true, "quorum-%" PRId64, sync.quorum);
    } else if (strcmp(name, "status") == 0) {
        const struct patroni_status status = patroni_status_parse(text);

        say(words, status.position > 0 && !status.malformed, "position");
        say(words, patroni_status_slot(&status, SLICE_LITERAL("pg2")) > 0, "slot");
    } else if (strcmp(name, "failover") == 0) {
        const struct patroni_failover request = patroni_failover_parse(text);

        say(words, request.switchover && !request.malformed, "switchover");
        say(words, true, "candidate-%.*s", (int)request.candidate_escaped.size,
            request.candidate_escaped.data);
        say(words, request.scheduled_at.size > 0, "scheduled");
    } else {
        say_report(words, text, version);
    }
}

static FILE *recording_open(const struct release *release)
{
    char path[LINE_BYTES];

    (void)snprintf(path, sizeof(path), "%s/%s.txt", PATRONI_RECORDINGS, release->name);
    FILE *file = fopen(path, "r");

    assert_non_null(file);
    return file;
}

/* Returns the next document with this name, which borrows from `line`, or an empty slice. */
static struct slice recording_next(FILE *file, const char *name, char line[LINE_BYTES])
{
    while (fgets(line, LINE_BYTES, file) != NULL) {
        struct slice rest = slice_from(line, strcspn(line, "\n"));

        if (slice_equal(slice_take_field(&rest, ' '), slice_from_text(name))) {
            return rest;
        }
    }
    return SLICE_EMPTY;
}

static void the_structs_have_what_each_release_has_written(void **state)
{
    (void)state;
    for (const struct release *one = releases; one < releases + ARRAY_COUNT(releases); one++) {
        FILE *file = recording_open(one);

        for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
            char line[LINE_BYTES], expected[LINE_BYTES], word[LINE_BYTES];
            struct words words = {0};
            size_t size = 1;

            rewind(file);
            say_document(&words, rows[i].name, recording_next(file, rows[i].name, line),
                         one->version);
            (void)snprintf(expected, sizeof(expected), "%s%s%s ", rows[i].words,
                           one->version >= PATRONI_VERSION(4, 0, 0) ? rows[i].since_4_0 : "",
                           one->version >= PATRONI_VERSION(4, 1, 0) ? rows[i].since_4_1 : "");
            for (size_t k = 0; k < words.count; k++) {
                size += (size_t)snprintf(word, sizeof(word), " %s ", words.text[k]) - 1;
                if (strstr(expected, word) == NULL) {
                    fail_msg("%s of %s also says%s", rows[i].name, one->name, word);
                }
            }
            if (size != strlen(expected)) {
                fail_msg("%s of %s says less than%s", rows[i].name, one->name, expected);
            }
        }
        assert_int_equal(fclose(file), 0);
    }
}

/* Returns a timeout that Patroni has saved. It saves a string or a fraction as it was written. */
static uint32_t saved_ms(const json_t *saved, const char *name)
{
    const json_t *value = json_object_get(saved, name);

    return 1000 * (uint32_t)(json_is_string(value) ? strtod(json_string_value(value), NULL)
                                                   : json_number_value(value));
}

static void the_timeouts_are_unclear_exactly_if_patroni_has_rejected_the_edit(void **state)
{
    (void)state;
    for (const struct release *one = releases; one < releases + ARRAY_COUNT(releases); one++) {
        FILE *file = recording_open(one);
        char line[LINE_BYTES], effect_line[LINE_BYTES];
        json_int_t number = 0;

        for (struct slice edit; (edit = recording_next(file, "edit", line)).size > 0; number++) {
            const struct slice effect = recording_next(file, "effect", effect_line);
            json_t *saved = json_loadb(effect.data, effect.size, 0, NULL);
            const bool rejected = json_integer_value(json_object_get(saved, "edit")) != number;
            const struct patroni_config config = patroni_config_parse(edit);
            const struct patroni_timeouts timeouts = patroni_config_timeouts(&config, one->version);

            if (timeouts.unclear != rejected ||
                (!rejected && (timeouts.ttl_ms != saved_ms(saved, "ttl") ||
                               timeouts.loop_wait_ms != saved_ms(saved, "loop_wait") ||
                               timeouts.retry_ms != saved_ms(saved, "retry_timeout")))) {
                fail_msg("Patroni %s: %s%s", one->name, line, effect_line);
            }
            assert_int_equal(patroni_timing_of(edit, one->version).demotes, !rejected);
            assert_int_equal(
                patroni_config_parameters(&config, PATRONI_ROLE_PRIMARY, one->version).unclear,
                rejected);
            json_decref(saved);
        }
        assert_true(number > 10);
        assert_int_equal(fclose(file), 0);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_structs_have_what_each_release_has_written),
        cmocka_unit_test(the_timeouts_are_unclear_exactly_if_patroni_has_rejected_the_edit),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
