#ifndef TESTS_UNIT_SUPPORT_MIRROR_SCRIPT_H
#define TESTS_UNIT_SUPPORT_MIRROR_SCRIPT_H

/* Runs scripts against a DNS mirror whose servers have no change feed. Include it after
 * cmocka.h. */

#include <stdio.h>
#include <stdlib.h>

#include "kv/catalog/catalog.h"
#include "kv/catalog/catalog_health.h"
#include "server/agent/mirror/mirror.h"
#include "server/state/commands/command.h"
#include "server/state/tables/catalog_write.h"
#include "tests/unit/support/mirror_fixture.h"

/* WORDS_MAX is the maximum number of words in a script line. */
enum { WORDS_MAX = 16, KINDS = DNS_MIRROR_KINDS };

static const char *const kinds[KINDS] = {"service", "node", "address", "query", "failover"};

static struct world {
    struct store *store;
    struct mirror *mirror;
    uint64_t now_ms;
    struct buffer out;
    uint64_t silence_ms; /* for mirror_options */
    bool offline;        /* if true, the mirror's attempts to send a query to the servers fail */
    bool polls;          /* A request to the change feed is in progress. */
    struct {
        bool used;
        char entry[300];
    } fetches[MIRROR_QUERIES_MAX];
    struct {
        char entry[300];
        uint32_t second;
    } queried[8];
} world;

static void say(const char *format, ...) __attribute__((format(printf, 1, 2)));

static void say(const char *format, ...)
{
    char line[1024];
    va_list arguments;

    va_start(arguments, format);
    (void)vsnprintf(line, sizeof(line), format, arguments);
    va_end(arguments);
    buffer_printf(&world.out, "> %s\n", line);
}

/* --- mirror callbacks --- */

static void entry_text(char out[300], enum dns_mirror_kind kind, struct slice name)
{
    (void)snprintf(out, 300, "%s %.*s", kinds[kind], (int)name.size, name.data);
}

static bool on_fetch(void *context, unsigned slot, const struct mirror_fetch *fetch)
{
    char index[32] = "";

    (void)context;
    if (fetch->feed != NULL) {
        world.polls = world.polls || slot == MIRROR_SLOT_POLL;
        return slot == MIRROR_SLOT_POLL;
    }
    if (world.offline) {
        return false;
    }
    assert_false(world.fetches[slot].used);
    world.fetches[slot].used = true;
    entry_text(world.fetches[slot].entry, fetch->kind, fetch->name);
    (void)snprintf(index, sizeof(index), " index=%llu", (unsigned long long)fetch->index);
    say("ask %s%s%s%s", world.fetches[slot].entry, fetch->index != 0 ? index : "",
        fetch->stale ? " of any server" : "", fetch->timeout_ms != 0 ? " for a second" : "");
    return true;
}

static void on_cancel(void *context, unsigned slot)
{
    (void)context;
    assert_true(world.fetches[slot].used);
    world.fetches[slot].used = false;
    say("cancel %s", world.fetches[slot].entry);
}

static uint32_t on_queried_s(void *context, enum dns_mirror_kind kind, struct slice name)
{
    char entry[300];

    (void)context;
    entry_text(entry, kind, name);
    for (size_t i = 0; i < sizeof(world.queried) / sizeof(world.queried[0]); i++) {
        if (strcmp(world.queried[i].entry, entry) == 0) {
            return world.queried[i].second;
        }
    }
    return 0;
}

static void on_update(void *context)
{
    (void)context;
    say("news");
}

static void on_confirmed(void *context, bool good)
{
    (void)context;
    say(good ? "confirmed" : "not confirmed");
}

/* Calls mirror_tick, and rejects requests to the change feed at once. */
static uint64_t tick(void)
{
    uint64_t next_ms = mirror_tick(world.mirror, world.now_ms);

    while (world.polls) {
        world.polls = false;
        mirror_on_feed(world.mirror, world.now_ms, MIRROR_SLOT_POLL, MIRROR_UNSUPPORTED,
                       SLICE_EMPTY);
        next_ms = mirror_tick(world.mirror, world.now_ms);
    }
    return next_ms;
}

static void start(void)
{
    const struct mirror_options options = {.store = world.store,
                                           .withhold_ms = MIRROR_WITHHOLD_MS,
                                           .silence_ms = world.silence_ms,
                                           .fetch = on_fetch,
                                           .cancel = on_cancel,
                                           .queried_s = on_queried_s,
                                           .on_update = on_update,
                                           .on_confirmed = on_confirmed};
    struct errmsg err = {""};

    if (mirror_new(&options, world.now_ms, &world.mirror, &err) != 0) {
        fail_msg("%s", err.text);
    }
}

/* --- server responses --- */

/* Appends one catalog registration to a simulated server response. `text` describes the
 * registration in this form, in which only the node is required:
 *   node@node-address/service#service-id!check-status~node-check-status%service-address */
static void add_record(struct buffer *response, const char *text)
{
    static const char marks[] = "@/#!~%";
    char parts[sizeof(marks)][64] = {""};
    struct catalog_registration registration = {.has_service = strchr(text, '/') != NULL};
    struct buffer checks = {0}, command = {0};
    size_t part = 0, size = 0;

    for (; *text != '\0'; text++) {
        const char *mark = strchr(marks, *text);

        if (mark != NULL) {
            part = (size_t)(mark - marks) + 1;
            size = 0;
        } else {
            parts[part][size++] = *text;
        }
    }
    registration.node.name = slice_from_text(parts[0]);
    registration.node.address = slice_from_text(parts[1]);
    /* Every node in the simulated responses has this same ID. */
    registration.node.id = SLICE_LITERAL("11111111-2222-3333-4444-555555555555");
    registration.service.name = slice_from_text(parts[2]);
    registration.service.id = slice_from_text(parts[3][0] != '\0' ? parts[3] : parts[2]);
    registration.service.address = slice_from_text(parts[6]);
    if (parts[4][0] != '\0') {
        add_check(&checks, &registration, parts[4], false);
    }
    if (parts[5][0] != '\0') {
        add_check(&checks, &registration, parts[5], true);
    }
    registration.checks = buffer_slice(&checks);
    command_encode_register(&command, &registration);
    buffer_put_string(response, buffer_slice(&command));
    buffer_deinit(&command);
    buffer_deinit(&checks);
}

static void respond(const char *entry, uint64_t index, char **records, size_t count)
{
    struct buffer body = {0};

    for (size_t i = 0; i < count; i++) {
        if (strcmp(records[i], "garbage") == 0) {
            buffer_append_text(&body, "garbage");
        } else {
            add_record(&body, records[i]);
        }
    }
    for (unsigned slot = 0; slot < MIRROR_QUERIES_MAX; slot++) {
        if (world.fetches[slot].used && strcmp(world.fetches[slot].entry, entry) == 0) {
            world.fetches[slot].used = false;
            mirror_on_response(world.mirror, world.now_ms, slot, index, buffer_slice(&body));
            buffer_deinit(&body);
            return;
        }
    }
    fail_msg("nobody asks for %s", entry);
}

/* --- the mirror's contents as DNS sees them --- */

static void show(enum dns_mirror_kind kind, const char *name)
{
    struct store_txn txn;
    struct dns_mirrored found;
    struct catalog_node node;
    struct buffer line = {0};

    store_read_begin(world.store, &txn);
    buffer_printf(&line, "%s %s:", kinds[kind], name);
    if (!mirror_find(&txn, kind, slice_from_text(name), &found)) {
        buffer_append_text(&line, " unknown");
    } else if (kind == DNS_MIRROR_SERVICE) {
        struct catalog_scan scan;
        struct catalog_service service;

        catalog_instances_begin(&scan, &txn, slice_from_text(name));
        while (catalog_instances_next(&scan, &service, &node)) {
            buffer_printf(&line, " %.*s@%.*s%s", (int)node.name.size, node.name.data,
                          (int)node.address.size, node.address.data, worst_of(&txn, &service));
        }
        catalog_scan_end(&scan);
    } else if (kind == DNS_MIRROR_NODE && found.name.size > 0) {
        assert_true(catalog_node_find(&txn, found.name, &node));
        buffer_printf(&line, " %.*s@%.*s", (int)node.name.size, node.name.data,
                      (int)node.address.size, node.address.data);
    } else {
        buffer_printf(&line, " %s%.*s", found.of_service ? "service " : "", (int)found.name.size,
                      found.name.data);
    }
    say("%.*s", (int)line.size, line.data);
    buffer_deinit(&line);
    assert_int_equal(store_read_end(&txn), 0);
}

static void count_nodes(void)
{
    struct store_txn txn;

    store_read_begin(world.store, &txn);
    const uint64_t count = store_table_count(&txn, STORE_NODE);

    say("%llu nodes", (unsigned long long)count);
    assert_int_equal(store_read_end(&txn), 0);
}

/* --- script interpreter --- */

static void record_query(const char *entry)
{
    size_t slot = 0;

    while (world.queried[slot].entry[0] != '\0' && strcmp(world.queried[slot].entry, entry) != 0) {
        slot++;
        assert_true(slot < sizeof(world.queried) / sizeof(world.queried[0]));
    }
    strcpy(world.queried[slot].entry, entry);
    world.queried[slot].second = (uint32_t)(world.now_ms / 1000);
}

/* Advances the clock and lets the mirror do the work that becomes due. */
static void elapse(uint64_t ms)
{
    const uint64_t end_ms = world.now_ms + ms;
    uint64_t next_ms = tick();

    while (next_ms <= end_ms) {
        world.now_ms = next_ms > world.now_ms ? next_ms : world.now_ms + 1;
        next_ms = tick();
    }
    world.now_ms = end_ms;
}

static void run_command(char **words, size_t count)
{
    char entry[300] = "";
    enum dns_mirror_kind kind = DNS_MIRROR_KINDS;

    for (int i = 0; i < KINDS && count >= 3; i++) {
        kind = strcmp(words[1], kinds[i]) == 0 ? (enum dns_mirror_kind)i : kind;
    }
    if (count >= 3) {
        (void)snprintf(entry, sizeof(entry), "%s %s", words[1], words[2]);
    }
    if (strcmp(words[0], "want") == 0) {
        mirror_want(world.mirror, world.now_ms, kind, slice_from_text(words[2]));
        /* Simulate a DNS query that the mirror can already serve, which only marks the entry as
         * recently used. */
    } else if (strcmp(words[0], "dns") == 0) {
        record_query(entry);
    } else if (strcmp(words[0], "answer") == 0) {
        respond(entry, strtoull(words[3], NULL, 10), words + 4, count - 4);
    } else if (strcmp(words[0], "fail") == 0) {
        respond(entry, 0, NULL, 0);
    } else if (strcmp(words[0], "elapse") == 0) {
        elapse(1000 * strtoull(words[1], NULL, 10));
    } else if (strcmp(words[0], "show") == 0) {
        show(kind, words[2]);
    } else if (strcmp(words[0], "nodes") == 0) {
        count_nodes();
    } else if (strcmp(words[0], "confirm") == 0) {
        mirror_confirm(world.mirror, world.now_ms);
    } else if (strcmp(words[0], "age") == 0) {
        const uint64_t fresh_ms = mirror_fresh_ms(world.mirror, world.now_ms);

        say(fresh_ms == 0 ? "age not known" : "age %llu s",
            (unsigned long long)((world.now_ms - fresh_ms) / 1000));
    } else if (strcmp(words[0], "restart") == 0) {
        mirror_free(world.mirror);
        start();
    } else if (strcmp(words[0], "refresh") == 0) {
        mirror_refresh(world.mirror, world.now_ms);
    } else if (strcmp(words[0], "offline") == 0) {
        world.offline = true;
    } else if (strcmp(words[0], "online") == 0) {
        world.offline = false;
    } else {
        fail_msg("no such command: %s", words[0]);
    }
    if (strcmp(words[0], "elapse") != 0) {
        (void)tick();
    }
}

/* Runs a script. Lines that start with ">" are the expected output, and all other lines are
 * commands for run_command(). */
static void run_script(const char *story)
{
    buffer_clear(&world.out);
    for (const char *line = story; *line != '\0'; line += strcspn(line, "\n") + 1) {
        char copy[512];
        char *words[WORDS_MAX], *rest = copy;
        size_t count = 0;

        (void)snprintf(copy, sizeof(copy), "%.*s", (int)strcspn(line, "\n"), line);
        if (copy[0] == '>') {
            continue;
        }
        buffer_printf(&world.out, "%s\n", copy);
        for (char *word; count < WORDS_MAX && (word = strtok_r(rest, " ", &rest)) != NULL;) {
            words[count++] = word;
        }
        run_command(words, count);
    }
    buffer_append_char(&world.out, '\0');
    assert_string_equal(world.out.data, story);
}

static int setup(void **state)
{
    (void)state;
    memset(&world, 0, sizeof(world));
    check_output = SLICE_EMPTY;
    world.now_ms = 1000 * 1000;
    assert_int_equal(store_open(&(struct store_options){.bytes_max = 64 << 20}, &world.store, NULL),
                     0);
    start();
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    mirror_free(world.mirror);
    store_close(world.store);
    buffer_deinit(&world.out);
    return 0;
}

#endif
