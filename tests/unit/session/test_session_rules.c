/* Tests sessions and their locks with a simulated clock: lock-delay, invalidation and health
 * checks. The expected results were recorded from Consul 1.8.7. The scenarios named below are in
 * tests/conformance/http. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "kv/catalog/catalog_key.h"
#include "session/session.h"
#include "tests/unit/support/kv_story.h"
#include "tests/unit/support/unit.h"

#define STORY(lines) run_story(lines, sizeof(lines) / sizeof((lines)[0]))

/* --- catalog records --- */

static void record_put(struct story *story, enum store_table table, struct slice node,
                       struct slice check_id, struct slice value)
{
    struct buffer record = {0};
    struct catalog_key key;

    assert_true(catalog_key_begin(&key, node));
    if (table == STORE_NODE) {
        catalog_node_encode(&record, &(struct catalog_node){.name = node});
    } else {
        assert_true(catalog_key_add(&key, check_id));
        catalog_check_encode(
            &record, &(struct catalog_check){.node = node, .id = check_id, .status = value});
    }
    store_put_buffer(&story->txn, table, catalog_key_slice(&key), &record);
}

/* --- story commands --- */

/* Parses a word of the form "term:milliseconds", which gives the leader's term and clock reading
 * for a command. */
static struct session_stamp story_stamp(const struct story *story, size_t word)
{
    char *end;
    struct session_stamp stamp = {0};

    stamp.term = strtoull(story->words[word], &end, 10);
    assert_int_equal(*end, ':');
    stamp.now_ms = strtoull(end + 1, NULL, 10);
    return stamp;
}

/* Parses a word as a comma-separated list. "-" is the empty list and "null" is the null list. If
 * `pairs` is set, an empty string is added after each item. */
static struct strings story_strings(const struct story *story, size_t word, bool pairs,
                                    struct buffer *packed)
{
    const char *at = story->words[word];
    uint32_t count = 0;

    if (strcmp(at, "null") == 0 || at[0] == '\0') {
        return STRINGS_NULL;
    }
    while (*at != '\0' && strcmp(at, "-") != 0) {
        const size_t size = strcspn(at, ",");
        strings_pack_add(packed, slice_from(at, size));
        count++;
        if (pairs) {
            strings_pack_add(packed, SLICE_EMPTY);
            count++;
        }
        at += size + (at[size] == ',' ? 1 : 0);
    }
    return strings_from_packed(buffer_slice(packed), count);
}

/* Runs "create SESSION NODE release|delete LOCK-DELAY-NS [NODE-CHECKS SERVICE-CHECKS CHECKS]". */
static void story_create(struct story *story)
{
    struct buffer lists[3] = {{0}};
    struct errmsg err = {""};
    const struct session session = {
        .id = story_uuid(story, 1),
        .name = text("name"),
        .node = story_slice(story, 2),
        .behavior = strcmp(story->words[3], "delete") == 0 ? SESSION_DELETE : SESSION_RELEASE,
        .lock_delay_ns = (uint64_t)strtoll(story->words[4], NULL, 10),
        .ttl = text("15.0s"),
        .ttl_ms = 15000,
        .node_checks = story_strings(story, 5, false, &lists[0]),
        .service_checks = story_strings(story, 6, true, &lists[1]),
        .checks = story_strings(story, 7, false, &lists[2]),
    };

    const int rc = session_create(&story->txn, story->index, &session, &err);
    if (rc != 0) {
        assert_true(rc <= SESSION_ENODE);
    }
    buffer_append_text(&story->out, rc == 0 ? "yes" : err.text);
    for (size_t i = 0; i < 3; i++) {
        buffer_deinit(&lists[i]);
    }
}

/* Runs "acquire SESSION KEY VALUE STAMP". */
static void story_acquire(struct story *story)
{
    const struct uuid id = story_uuid(story, 1);
    struct errmsg err = {""};
    const char *const texts[] = {[SESSION_LOCK_GRANTED] = "yes",
                                 [SESSION_LOCK_HELD] = "no",
                                 [SESSION_LOCK_DELAYED] = "delayed",
                                 [SESSION_LOCK_INVALID] = err.text};
    const enum session_lock_result result =
        session_lock(&story->txn, story->index, story_stamp(story, 4), story_slice(story, 2),
                     story_slice(story, 3), 0, &id, &err);

    buffer_append_text(&story->out, texts[result]);
}

static void story_ended(struct story *story, struct buffer *ended)
{
    struct reader it = reader_from(buffer_slice(ended));

    buffer_append_text(&story->out, "ended");
    while (!reader_done(&it)) {
        buffer_printf(&story->out, " %c", *reader_bytes(&it, UUID_BYTES).data);
        assert_int_equal(reader_u32(&it), 0);
        assert_false(it.failed);
    }
    buffer_deinit(ended);
}

/* Runs create, acquire, a write command of kv_story.h, or one of these: node NAME, check NODE ID
 * STATUS, destroy SESSION STAMP, check-ended NODE CHECK STAMP, node-ended NODE STAMP, restart
 * STAMP, reap-delays STAMP. */
static bool story_write(struct story *story)
{
    const char *verb = story->words[0];
    struct store_txn *txn = &story->txn;
    const struct slice one = story_slice(story, 1);
    struct buffer ended = {0};

    if (strcmp(verb, "node") == 0) {
        record_put(story, STORE_NODE, one, SLICE_EMPTY, SLICE_EMPTY);
    } else if (strcmp(verb, "check") == 0) {
        record_put(story, STORE_CHECK, one, story_slice(story, 2), story_slice(story, 3));
    } else if (strcmp(verb, "create") == 0) {
        story_create(story);
    } else if (strcmp(verb, "acquire") == 0) {
        story_acquire(story);
    } else if (strcmp(verb, "destroy") == 0) {
        const struct uuid id = story_uuid(story, 1);
        session_invalidate(txn, story->index, story_stamp(story, 2), &id);
    } else if (strcmp(verb, "check-ended") == 0) {
        const struct slice check_id = story_slice(story, 2);
        session_invalidate_checks(txn, story->index, story_stamp(story, 3), one, &check_id, 1,
                                  &ended);
        story_ended(story, &ended);
    } else if (strcmp(verb, "node-ended") == 0) {
        session_invalidate_node(txn, story->index, story_stamp(story, 2), one, false, &ended);
        story_ended(story, &ended);
    } else if (strcmp(verb, "restart") == 0) {
        session_lock_delay_restart(txn, story_stamp(story, 1));
    } else if (strcmp(verb, "reap-delays") == 0) {
        session_lock_delay_reap(txn, story_stamp(story, 1));
    } else {
        return story_run_kv_write(story);
    }
    return true;
}

static void story_sessions(struct story *story)
{
    struct session_scan scan;
    struct session session;

    if (story->words[1][0] == '\0') {
        session_scan_begin(&scan, &story->txn);
    } else {
        session_scan_begin_node(&scan, &story->txn, story_slice(story, 1));
    }
    while (session_scan_next(&scan, &session)) {
        buffer_printf(&story->out, "%s%c", story->out.size == 0 ? "" : " ", session.id.bytes[0]);
    }
    session_scan_end(&scan);
}

/* Runs a read command of kv_story.h, or one of these: sessions [NODE], session-index, delays
 * (prints the number of stored lock-delays). */
static bool story_read(struct story *story)
{
    const char *verb = story->words[0];

    if (strcmp(verb, "sessions") == 0) {
        story_sessions(story);
    } else if (strcmp(verb, "session-index") == 0) {
        buffer_printf(&story->out, "%" PRIu64, session_index(&story->txn));
    } else if (strcmp(verb, "delays") == 0) {
        buffer_printf(&story->out, "%" PRIu64, store_table_count(&story->txn, STORE_LOCK_DELAY));
    } else {
        return story_run_kv_read(story);
    }
    return true;
}

static void run_story(const struct story_line *lines, size_t count)
{
    struct story story;

    story_begin(&story);
    for (size_t i = 0; i < count; i++) {
        story_step(&story, &lines[i], story_write, story_read);
    }
    story_end(&story);
}

/* --- creating sessions --- */

/* Conformance scenarios: session-checks-missing, session-checks-critical, session-checks-legacy,
 * session-service-checks. Separate tests against Consul showed that names are case-insensitive.
 * They also determined the order in which errors are reported. */
static void a_session_needs_its_node_and_checks(void **state)
{
    static const struct story_line lines[] = {
        {"create A n1 release 0", "Missing node registration"},
        {"node n1", ""},
        {"create A n1 release 0 serfHealth", "Missing check 'serfHealth' registration"},
        {"check n1 serfHealth passing", ""},
        {"check n1 c1 critical", ""},
        {"check n1 c2 warning", ""},
        {"create A n1 release 0 serfHealth,c1", "Check 'c1' is in critical state"},
        {"create A n1 release 0 x y z", "Missing check 'z' registration"},
        {"create A n1 release 0 x y null", "Missing check 'x' registration"},
        {"create A n1 release 0 - y null", "Missing check 'y' registration"},
        {"create A n1 release 0 - c1 null", "Check 'c1' is in critical state"},
        {"sessions", ""},
        {"session-index", "0"},
        {"create A N1 release 0 SERFHEALTH,c2 c2 c2", "yes !sessions"},
        {"create B n1 release 0 - null null", "yes !sessions"},
        {"create A n1 release 0", "Session id is taken"},
        {"sessions", "A B"},
        {"session-index", "13"},
    };

    (void)state;
    STORY(lines);
}

static void sessions_are_listed_by_node(void **state)
{
    static const struct story_line lines[] = {
        {"node n1", ""},
        {"node n11", ""},
        {"node N2", ""},
        {"create C n1 release 0", "yes !sessions"},
        {"create A N1 release 0", "yes !sessions"},
        {"create B n11 release 0", "yes !sessions"},
        {"create D n2 release 0", "yes !sessions"},
        {"sessions", "A B C D"},
        {"sessions n1", "A C"},
        {"sessions N11", "B"},
        {"sessions n2", "D"},
        {"sessions n", ""},
        {"destroy A 1:0", " !sessions"},
        {"sessions n1", "C"},
    };

    (void)state;
    STORY(lines);
}

static void a_session_round_trips(void **state)
{
    static const struct story_line lines[] = {
        {"node Node", ""},
        {"check node c1 passing", ""},
        {"create A NODE delete -5 c1 c1 null", "yes !sessions"},
    };
    struct story story;
    struct session session;

    (void)state;
    story_begin(&story);
    for (size_t i = 0; i < sizeof(lines) / sizeof(lines[0]); i++) {
        story_step(&story, &lines[i], story_write, story_read);
    }
    const struct uuid id = story_uuid(&story, 1);
    store_read_begin(story.fixture.store, &story.txn);
    assert_true(session_find(&story.txn, &id, &session));
    assert_true(uuid_equal(&session.id, &id));
    assert_true(slice_equal(session.node, text("NODE")));
    assert_true(slice_equal(session.name, text("name")));
    assert_true(slice_equal(session.ttl, text("15.0s")));
    assert_int_equal(session.ttl_ms, 15000);
    assert_int_equal(session.behavior, SESSION_DELETE);
    assert_true((int64_t)session.lock_delay_ns == -5);
    assert_int_equal(session.node_checks.count, 1);
    assert_int_equal(session.service_checks.count, 2);
    assert_true(session.checks.null);
    assert_int_equal(session.create_index, 3);
    assert_int_equal(session.modify_index, 3);
    check_ok(store_read_end(&story.txn));
    story_end(&story);
}

/* Raft commands contain sessions in this encoding, so truncated or invalid input must be
 * rejected. */
static void malformed_sessions_are_refused(void **state)
{
    struct buffer list = {0};
    struct buffer bytes = {0};
    struct session session = {.behavior = SESSION_DELETE, .node = text("n")};

    (void)state;
    memset(session.id.bytes, 'A', UUID_BYTES);
    strings_pack_add(&list, text("c1"));
    strings_pack_add(&list, text(""));
    session.service_checks = strings_from_packed(buffer_slice(&list), 2);
    session_encode(&bytes, &session);
    assert_true(session_decode(buffer_slice(&bytes), &session));
    for (size_t size = 0; size < bytes.size; size++) {
        char *copy = malloc(size + 1);
        memcpy(copy, bytes.data, size);
        assert_false(session_decode(slice_from(copy, size), &session));
        free(copy);
    }
    buffer_append_char(&bytes, 'x');
    assert_false(session_decode(buffer_slice(&bytes), &session));

    const struct session odd[] = {
        {.node = text("n")}, /* invalid: no session ID */
        {.id = session.id, .behavior = (enum session_behavior)2},
        {.id = session.id,
         /* invalid: a service check needs a pair of strings */
         .service_checks = strings_from_packed(slice_from(list.data, 6), 1)},
    };
    for (size_t i = 0; i < sizeof(odd) / sizeof(odd[0]); i++) {
        buffer_clear(&bytes);
        session_encode(&bytes, &odd[i]);
        if (session_decode(buffer_slice(&bytes), &session)) {
            fail_msg("case %zu was taken", i);
        }
    }
    buffer_deinit(&bytes);
    buffer_deinit(&list);
}

/* --- ending sessions --- */

/* Conformance scenarios: session-destroy-releases, session-destroy-deletes,
 * kv-two-locks-one-session. */
static void ending_a_session_releases_or_deletes_all_keys_at_one_index(void **state)
{
    static const struct story_line lines[] = {
        {"node n", ""},
        {"create A n release 0", "yes !sessions"},
        {"create B n delete 0", "yes !sessions"},
        {"acquire A l1 1 1:0", "yes !l1"},
        {"acquire A l2 2 1:0", "yes !l2"},
        {"acquire B l3 3 1:0", "yes !l3"},
        {"acquire B l4 4 1:0", "yes !l4"},
        {"set other x", "yes !other"},
        {"unlock B l4 4", "yes !l4"}, /* B releases l4, so destroying B must not delete it */
        {"destroy A 1:0", " !l1 !l2 !sessions"},
        {"get l1", "l1=1 lock=1 create=4 modify=10"},
        {"get l2", "l2=2 lock=1 create=5 modify=10"},
        {"destroy B 1:0", " !l3 !sessions"},
        {"get l3", "none"},
        {"tombstone l3", "11"},
        {"get l4", "l4=4 lock=1 create=7 modify=9"},
        {"get other", "other=x lock=0 create=8 modify=8"},
        {"sessions", ""},
        {"session-index", "11"},
        {"destroy A 1:0", ""}, /* already destroyed */
        {"session-index", "11"},
    };

    (void)state;
    STORY(lines);
}

/* The session's check sorts after all lost ones, and follows them in memory. A search that reads
 * beyond the last ID therefore finds it. */
static void a_check_beyond_the_lost_ones_ends_no_session(void **state)
{
    const struct slice ids[] = {text("a"), text("b"), text("c"), text("d")};
    const struct session_stamp stamp = {.term = 1, .now_ms = 1};
    struct buffer packed = {0}, ended = {0};
    struct story story = {0};

    (void)state;
    fixture_init(&story.fixture);
    for (size_t count = 0; count < sizeof(ids) / sizeof(ids[0]); count++) {
        buffer_clear(&packed);
        strings_pack_add(&packed, ids[count]);
        const struct session session = {.id = {{1}},
                                        .node = text("n"),
                                        .node_checks =
                                            strings_from_packed(buffer_slice(&packed), 1)};

        store_write_begin(story.fixture.store, &story.txn);
        record_put(&story, STORE_NODE, text("n"), SLICE_EMPTY, SLICE_EMPTY);
        record_put(&story, STORE_CHECK, text("n"), ids[count], text("passing"));
        check_ok(session_create(&story.txn, 1, &session, NULL));
        session_invalidate_checks(&story.txn, 2, stamp, text("n"), ids, count, &ended);
        assert_int_equal(store_table_count(&story.txn, STORE_SESSION), 1);
        session_invalidate_checks(&story.txn, 3, stamp, text("n"), ids, count + 1, &ended);
        assert_int_equal(store_table_count(&story.txn, STORE_SESSION), 0);
        check_ok(story.txn.failure);
        store_write_abort(&story.txn);
    }
    buffer_deinit(&packed);
    buffer_deinit(&ended);
    fixture_deinit(&story.fixture);
}

/* Conformance scenarios: session-invalidate-*, session-other-check-critical. */
static void a_check_ends_the_sessions_that_name_it(void **state)
{
    static const struct story_line lines[] = {
        {"node n", ""},
        {"node m", ""},
        {"check n c1 passing", ""},
        {"check n c2 passing", ""},
        {"check m c1 passing", ""},
        {"create A n release 0 c1 null null", "yes !sessions"},
        {"create B n release 0 - c1 null", "yes !sessions"},
        {"create C n release 0 c2 null c1", "yes !sessions"},
        {"create D n release 0 c2 null null", "yes !sessions"},
        {"create E n release 0 - null null", "yes !sessions"}, /* no checks, as in Patroni */
        {"create F m release 0 c1 null null", "yes !sessions"},
        {"acquire C l v 1:0", "yes !l"},
        {"check-ended n nothing 1:0", "ended"},
        {"check-ended N C1 1:0", "ended A B C !sessions !l"},
        {"get l", "l=v lock=1 create=12 modify=14"},
        {"sessions", "D E F"},
        {"node-ended N 1:0", "ended D E !sessions"},
        {"sessions", "F"},
        {"node-ended unknown 1:0", "ended"},
    };

    (void)state;
    STORY(lines);
}

/* --- lock-delay --- */

/* Conformance scenarios: session-lock-delay, session-lock-delay-delete,
 * session-no-lock-delay-on-release, session-ttl-lock-delay. */
static void a_lock_stays_free_for_its_delay(void **state)
{
    static const struct story_line lines[] = {
        {"node n", ""},
        {"create A n release 2000000000", "yes !sessions"},
        {"create B n delete 2000000000", "yes !sessions"},
        {"create C n release 0", "yes !sessions"},
        {"acquire A l 1 1:1000", "yes !l"},
        {"acquire A given-up 1 1:1000", "yes !given-up"},
        {"unlock A given-up 1", "yes !given-up"},
        {"acquire B d 1 1:1000", "yes !d"},
        {"destroy A 1:5000", " !l !sessions"},
        {"destroy B 1:5000", " !d !sessions"},
        {"acquire C l 2 1:5000", "delayed"},
        {"acquire C l 2 1:6999", "delayed"},
        /* Session Z does not exist, but the lock-delay is checked before the session is looked
         * up. */
        {"acquire Z l 2 1:6999", "delayed"},
        {"acquire C given-up 2 1:5000", "yes !given-up"},
        {"set l plain", "yes !l"}, /* lock-delay does not block plain writes */
        {"acquire C d 2 1:6999", "delayed"},
        {"get d", "none"},
        {"acquire Z l 2 1:7000", "invalid session \"5a5a5a5a-5a5a-5a5a-5a5a-5a5a5a5a5a5a\""},
        {"acquire C l 2 1:7000", "yes !l"},
        {"acquire C d 2 1:7000", "yes !d"},
        {"get d", "d=2 lock=1 create=19 modify=19 session=C"},
        {"destroy C 1:8000", " !d !given-up !l !sessions"}, /* C has no lock-delay */
    };

    (void)state;
    STORY(lines);
}

/* The lock-delay is rounded up to a whole millisecond and capped at one minute. A negative value
 * means no delay. */
static void the_delay_is_rounded_up_and_capped(void **state)
{
    static const struct {
        const char *name, *lock_delay_ns;
        uint64_t expected_ms;
    } cases[] = {
        {"none", "0", 0},
        {"a nanosecond", "1", 1},
        {"Patroni's", "1000000", 1},
        {"just above", "1000001", 2},
        {"the default", "15000000000", 15000},
        {"a minute", "60000000000", 60000},
        {"more", "100000000000", 60000},
        {"the longest", "9223372036854775807", 60000},
        {"negative", "-1", 0},
        {"most negative", "-9223372036854775808", 0},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct story story;
        char create[64];
        struct session_stamp stamp = {.term = 1, .now_ms = 1000};

        (void)snprintf(create, sizeof(create), "create A n release %s", cases[i].lock_delay_ns);
        const struct story_line lines[] = {{"node n", ""},
                                           {create, "yes !sessions"},
                                           {"acquire A l 1 1:0", "yes !l"},
                                           {"destroy A 1:1000", " !l !sessions"},
                                           {"delays", cases[i].expected_ms > 0 ? "1" : "0"}};
        story_begin(&story);
        for (size_t j = 0; j < sizeof(lines) / sizeof(lines[0]); j++) {
            story_step(&story, &lines[j], story_write, story_read);
        }
        store_read_begin(story.fixture.store, &story.txn);
        stamp.now_ms = 1000 + cases[i].expected_ms;
        if (session_key_is_delayed(&story.txn, stamp, text("l"))) {
            fail_msg("%s: runs longer than %d ms", cases[i].name, (int)cases[i].expected_ms);
        }
        stamp.now_ms -= 1;
        if (session_key_is_delayed(&story.txn, stamp, text("l")) != (cases[i].expected_ms > 0)) {
            fail_msg("%s: does not run for %d ms", cases[i].name, (int)cases[i].expected_ms);
        }
        check_ok(store_read_end(&story.txn));
        story_end(&story);
    }
}

/* The clocks of two leaders cannot be compared, so a new leader restarts every lock-delay at its
 * full length. */
static void a_new_leader_starts_delays_in_full(void **state)
{
    static const struct story_line lines[] = {
        {"node n", ""},
        {"create A n release 2000000000", "yes !sessions"},
        {"create C n release 0", "yes !sessions"},
        {"acquire A l 1 1:0", "yes !l"},
        {"destroy A 1:1000000", " !l !sessions"},
        /* The delay from term 1 is still in force, whatever the clock of the term 2 leader says. */
        {"acquire C l 2 2:9000000", "delayed"},
        {"restart 2:500", ""},
        {"acquire C l 2 2:2499", "delayed"},
        {"acquire C l 2 2:2500", "yes !l"},
        {"delays", "1"},
        {"reap-delays 2:2499", ""},
        {"delays", "1"},
        {"reap-delays 2:2500", ""},
        {"delays", "0"},
    };

    (void)state;
    STORY(lines);
}

/* Ends a session that holds 600 locks. That is enough for the loops that delete keys and that
 * restart and remove lock-delays to need several batches each. */
static void many_locks_end_at_once(void **state)
{
    enum { COUNT = 600 };
    static const struct story_line lines[] = {{"node n", ""},
                                              {"create A n delete 1000000", "yes !sessions"}};
    struct story story;

    (void)state;
    story_begin(&story);
    for (size_t i = 0; i < sizeof(lines) / sizeof(lines[0]); i++) {
        story_step(&story, &lines[i], story_write, story_read);
    }
    const struct uuid id = story_uuid(&story, 1);
    const struct session_stamp stamp = {.term = 1, .now_ms = 10};
    const struct session_stamp next = {.term = 2, .now_ms = 20};
    store_write_begin(story.fixture.store, &story.txn);
    for (int i = 0; i < COUNT; i++) {
        char key[600];
        memset(key, 'k', sizeof(key));
        memcpy(key, &i, sizeof(i));
        assert_int_equal(session_lock(&story.txn, 3, stamp, slice_from(key, i % 2 == 0 ? 600 : 30),
                                      text("v"), 0, &id, NULL),
                         SESSION_LOCK_GRANTED);
    }
    session_invalidate(&story.txn, 4, stamp, &id);
    assert_int_equal(store_table_count(&story.txn, STORE_KV), 0);
    assert_int_equal(store_table_count(&story.txn, STORE_SESSION_KEY), 0);
    session_lock_delay_restart(&story.txn, next);
    assert_int_equal(store_table_count(&story.txn, STORE_LOCK_DELAY), COUNT);
    session_lock_delay_reap(&story.txn, (struct session_stamp){.term = 2, .now_ms = 20});
    /* All delays were restarted, so none has expired. */
    assert_int_equal(store_table_count(&story.txn, STORE_LOCK_DELAY), COUNT);
    session_lock_delay_reap(&story.txn, (struct session_stamp){.term = 2, .now_ms = 21});
    assert_int_equal(store_table_count(&story.txn, STORE_LOCK_DELAY), 0);
    check_ok(store_write_commit(&story.txn));
    store_changes_free(&story.txn);
    story_end(&story);
}

/* --- randomized test of mutual exclusion --- */

/* Runs random commands for four sessions on three keys. The table of held locks must always agree
 * with the key-value entries. No lock may have two holders, and no lock may be granted during its
 * lock-delay.
 *
 * Known bug (etcd 3.4.3): a lock is granted to a client whose session has ended. */
static void held_locks_always_agree_with_the_entries(void **state)
{
    enum { STEPS = 3000, SESSIONS = 4, KEYS = 3, DELAY_MS = 50 };
    static const char *const keys[KEYS] = {"a", "b", "c"};
    struct story story;
    uint64_t seed = 23;
    uint64_t free_at_ms[KEYS] = {0};
    struct session_stamp stamp = {.term = 1, .now_ms = 1000};

    (void)state;
    story_begin(&story);
    store_write_begin(story.fixture.store, &story.txn);
    record_put(&story, STORE_NODE, text("n"), SLICE_EMPTY, SLICE_EMPTY);
    for (uint64_t index = 1; index <= STEPS; index++) {
        const uint64_t which = fixture_random(&seed) % KEYS;
        const struct slice key = text(keys[which]);
        struct session session = {.node = text("n"), .lock_delay_ns = DELAY_MS * 1000000};
        struct kv_entry entry = {0};
        int rc;

        memset(session.id.bytes, (int)('A' + fixture_random(&seed) % SESSIONS), UUID_BYTES);
        session.behavior = session.id.bytes[0] % 2 == 0 ? SESSION_DELETE : SESSION_RELEASE;
        stamp.now_ms += fixture_random(&seed) % 10;
        switch (fixture_random(&seed) % 6) {
        case 0:
            rc = session_create(&story.txn, index, &session, NULL);
            assert_true(rc == 0 || rc == SESSION_EEXIST);
            break;
        case 1:
            for (int i = 0; i < KEYS; i++) {
                if (kv_find(&story.txn, text(keys[i]), &entry) &&
                    uuid_equal(&entry.session, &session.id)) {
                    free_at_ms[i] = stamp.now_ms + DELAY_MS;
                }
            }
            session_invalidate(&story.txn, index, stamp, &session.id);
            break;
        case 2:
            kv_unlock(&story.txn, index, key, text("u"), 0, &session.id);
            break;
        case 3:
            kv_delete(&story.txn, index, key);
            break;
        default: {
            const bool existed = kv_find(&story.txn, key, &entry);
            const struct uuid holder = entry.session;
            if (session_lock(&story.txn, index, stamp, key, text("v"), 0, &session.id, NULL) ==
                SESSION_LOCK_GRANTED) {
                assert_true(stamp.now_ms >= free_at_ms[which]);
                assert_true(!existed || uuid_is_zero(&holder) || uuid_equal(&holder, &session.id));
                assert_true(session_find(&story.txn, &session.id, &session));
            }
            break;
        }
        }
        uint64_t held = 0;
        for (int i = 0; i < KEYS; i++) {
            if (kv_find(&story.txn, text(keys[i]), &entry) && !uuid_is_zero(&entry.session)) {
                held++;
                /* The holder must exist. */
                assert_true(session_find(&story.txn, &entry.session, &session));
            }
        }
        assert_int_equal(store_table_count(&story.txn, STORE_SESSION_KEY), held);
    }
    check_ok(store_write_commit(&story.txn));
    store_changes_free(&story.txn);
    story_end(&story);
}

static void test_session_ids_are_validated_like_the_index_does(void **state)
{
    static const struct {
        const char *id, *error;
    } cases[] = {
        {"00000000-aaaa-bbbb-cccc-000000000001", NULL},
        /* no dashes: accepted, but matches no session */
        {"000000000aaaaabbbb1cccc1000000000001", NULL},
        {"short", "UUID must be 36 characters"},
        {"", "UUID must be 36 characters"},
        {"00000000-aaaa-bbbb-cc-c-000000000001", "UUID should have maximum of 4 \"-\"; got 5"},
        {"00000000-aaaa-bbbbacccc-000000000001", "Input (without hyphens) must be even length"},
        {"zzzzzzzz-aaaa-bbbb-cccc-000000000001",
         "Invalid UUID: encoding/hex: invalid byte: U+007A 'z'"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct errmsg err = {""};
        const bool passed = session_check_id(slice_from_text(cases[i].id), &err);

        assert_int_equal(passed, cases[i].error == NULL);
        if (!passed) {
            assert_int_equal(strncmp(err.text, "failed session lookup: index error: ", 36), 0);
            assert_string_equal(err.text + 36, cases[i].error);
        }
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_session_ids_are_validated_like_the_index_does),
        cmocka_unit_test(a_session_needs_its_node_and_checks),
        cmocka_unit_test(sessions_are_listed_by_node),
        cmocka_unit_test(a_session_round_trips),
        cmocka_unit_test(malformed_sessions_are_refused),
        cmocka_unit_test(ending_a_session_releases_or_deletes_all_keys_at_one_index),
        cmocka_unit_test(a_check_ends_the_sessions_that_name_it),
        cmocka_unit_test(a_check_beyond_the_lost_ones_ends_no_session),
        cmocka_unit_test(a_lock_stays_free_for_its_delay),
        cmocka_unit_test(the_delay_is_rounded_up_and_capped),
        cmocka_unit_test(a_new_leader_starts_delays_in_full),
        cmocka_unit_test(many_locks_end_at_once),
        cmocka_unit_test(held_locks_always_agree_with_the_entries),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
