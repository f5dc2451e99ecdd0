#ifndef TESTS_UNIT_SUPPORT_PRIMARY_SCRIPT_H
#define TESTS_UNIT_SUPPORT_PRIMARY_SCRIPT_H

/* Runs scripts that change the catalog and Patroni's keys, and check which hosts DNS names. Include
 * this file after cmocka.h.
 *
 * Every query in a script is answered from the store, from a DNS thread's cache, and from a mirror
 * in each encoding. At the end, the same log is applied in one batch to a second store, which must
 * reach the same state.
 *
 * Semicolons separate the steps of a script, and spaces separate the words of a step:
 *
 *   on, off                         turn primary_follows_lock on or off
 *   reg NODE ID HOST TAGS [KEY NAME]  register an instance of "pg" at 10.0.0.HOST, maybe declared
 *   dereg NODE [ID]                 remove an instance or a node
 *   check NODE ID STATUS            set an instance's check; with the ID serfHealth, the node's
 *   silent NODE ID [PORT [HOST]]    an HTTP check gets no response, by default at 127.0.0.1:8008
 *   denies NODE ID                  it gets the status 503
 *   replica NODE ID                 likewise, and the response reports a replica
 *   renewed NODE ID SESSION 0|1     like `keep`, for an instance whose check gets no response
 *   timely NODE ID SESSION 0|1      like `keep`, for a holder; 0 means that its renewal is overdue
 *   session NAME NODE, end NAME     create or destroy a session; "#2" is not part of the name
 *   member KEY SESSION HOST [ROLE]  lock a member key; `rogue` does so without permission, and
 *                                   `local` with permission only for the session's node
 *   lock KEY SESSION VALUE          lock a key
 *   put KEY VALUE, del KEY          write or delete a key
 *   keep NODE ID SESSION 0|1        the leader's finding for an instance whose node has failed
 *   server NODE N, agent NODE N     gossip reports a server, or an agent registers, with the ID N
 *   swap NODE ID                    in one transaction, remove an instance and change the node's ID
 *   flip NODE ID                    likewise, add an instance at 10.0.0.9 between two such changes
 *   gone NODE, left NODE            the leader removes a member, without or with its sessions
 *   pruned NODE 0|1                 expect whether the leader has nothing to remove from the node
 *   day N                           the leader ages the remembered ties
 *   noport                          from now on, connect_address has no port
 *   journal                         from now on, the commands add entries to the journal
 *   api HOST                        from now on, api_url has this host instead of 127.0.0.1
 *   upgrade                         raise the feature level; every script starts with this step
 *   old                             as the first step instead, raise the level to that of 0.8.0
 *   previous                        like `old`, for the level of 0.9.0
 *   stable                          like `old`, for the level of 1.0.0 to 1.2.0
 *   save, restore                   take a backup, and restore it
 *   times N STEP                    repeat a step, with each "%" replaced by a counter
 *   ask TAG HOSTS                   expect these hosts; "-" is no tag or no host
 *   noted KIND CAUSE HOLDER         expect these in the last journal entry of a tie; "-" is none
 *   flags NODE ID LETTERS           expect these flags (see run_flags), or "untied" */

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "dns/resolver/dns_resolver.h"
#include "kv/catalog/catalog_health.h"
#include "kv/util/hash.h"
#include "server/cluster/feed/feed_record.h"
#include "server/state/commands/command.h"
#include "server/state/tables/derived.h"
#include "tests/unit/support/dns_fixture.h"

struct run {
    struct store *store;
    struct dns_config config;
    struct dns_resolver *cached, *plain;
    struct dns_zone *cached_zone, *plain_zone;
    struct buffer command, log, backup;
    uint64_t record_count;
    uint64_t index;
    bool no_port, journaled;
    const char *api_host; /* or NULL */
    char *words[8];
};

static struct store *store_in_memory(void)
{
    const struct store_options options = {.bytes_max = DNS_FIXTURE_STORE_BYTES,
                                          .derive = derived_tables};
    struct store *store;
    struct errmsg err;

    assert_int_equal(store_open(&options, &store, &err), 0);
    return store;
}

static struct slice word(const struct run *run, size_t at)
{
    return dns_fixture_slice(run->words[at]);
}

static bool is(const struct run *run, const char *verb)
{
    return strcmp(run->words[0], verb) == 0;
}

static void apply_in(struct store_txn *txn, uint64_t index, struct slice command)
{
    struct command_result result;

    assert_int_equal(command_apply(txn, 1, index, command, NULL, &result), 0);
    if (!result.ok) {
        fail_msg("command %d was refused: %s", (int)index, result.error.text);
    }
}

static void commit(struct store_txn *txn)
{
    assert_int_equal(store_write_commit(txn), 0);
    store_changes_free(txn);
}

static void run_apply(struct run *run)
{
    struct store_txn txn;

    if (run->journaled) {
        struct buffer plain = run->command;

        run->command = (struct buffer){0};
        command_encode_journaled(&run->command, &(struct journal_entry){.time_ms = 1},
                                 buffer_slice(&plain));
        buffer_deinit(&plain);
    }
    store_write_begin(run->store, &txn);
    apply_in(&txn, ++run->index, buffer_slice(&run->command));
    commit(&txn);
    buffer_put_string(&run->log, buffer_slice(&run->command));
    buffer_clear(&run->command);
}

static struct uuid session_id(struct slice name)
{
    const uint64_t hash = hash_slice(HASH_INITIAL, name);
    struct uuid id = {{0}};

    memcpy(id.bytes, &hash, sizeof(hash));
    return id;
}

/* --- commands --- */

static void encode_node(struct run *run, struct catalog_registration *registration,
                        struct slice node)
{
    registration->node = (struct catalog_node){.name = node, .address = SLICE_LITERAL("10.9.9.9")};
    registration->skip_node_update = true;
    command_encode_register(&run->command, registration);
}

static void encode_reg(struct run *run)
{
    struct buffer tags = {0}, meta = {0};
    char address[32], pairs[256] = "";

    for (char *comma = strchr(run->words[4], ','); comma != NULL; comma = strchr(comma, ',')) {
        *comma = ' ';
    }
    if (run->words[5] != NULL) {
        (void)snprintf(pairs, sizeof(pairs), PRIMARY_META_KEY " %s " PRIMARY_META_MEMBER " %s",
                       run->words[5], run->words[6]);
    }
    (void)snprintf(address, sizeof(address), "10.0.0.%s", run->words[3]);
    encode_node(
        run,
        &(struct catalog_registration){.has_service = true,
                                       .service = {.id = word(run, 2),
                                                   .name = SLICE_LITERAL("pg"),
                                                   .address = slice_from_text(address),
                                                   .port = run->no_port ? 0 : 5432,
                                                   .tags = dns_fixture_list(&tags, run->words[4]),
                                                   .meta = dns_fixture_list(&meta, pairs)}},
        word(run, 1));
    buffer_deinit(&tags);
    buffer_deinit(&meta);
}

static void add_check(struct buffer *checks, const struct catalog_check *check)
{
    struct buffer record = {0};

    catalog_check_encode(&record, check);
    buffer_put_string(checks, buffer_slice(&record));
    buffer_deinit(&record);
}

static void encode_one_check(struct run *run, const struct catalog_check *check)
{
    struct buffer checks = {0};

    add_check(&checks, check);
    encode_node(run,
                &(struct catalog_registration){.check_count = 1, .checks = buffer_slice(&checks)},
                word(run, 1));
    buffer_deinit(&checks);
}

static void encode_check(struct run *run)
{
    const bool of_service = strncmp(run->words[2], "pg/", 3) == 0;
    char id[64];

    (void)snprintf(id, sizeof(id), "%s%s", of_service ? "service:" : "", run->words[2]);
    struct catalog_check check = {.id = slice_from_text(id), .status = word(run, 3)};

    if (strstr(id, "pg/") != NULL) {
        check.service_id = slice_from_text(strstr(id, "pg/"));
    }
    encode_one_check(run, &check);
}

static void encode_failure(struct run *run)
{
    char id[64], output[128] = "HTTP GET http://127.0.0.1:8008/primary: 503  Output: ";

    (void)snprintf(id, sizeof(id), "service:%s", run->words[2]);
    if (is(run, "silent")) {
        (void)snprintf(output, sizeof(output), "Get \"http://%s:%s/primary\": EOF",
                       run->words[4] == NULL ? "127.0.0.1" : run->words[4],
                       run->words[3] == NULL ? "8008" : run->words[3]);
    } else if (is(run, "replica")) {
        (void)snprintf(output + strlen(output), sizeof(output) - strlen(output),
                       "{\"state\":\"running\",\"role\":\"replica\"}");
    }
    encode_one_check(run, &(struct catalog_check){.id = slice_from_text(id),
                                                  .status = SLICE_LITERAL("critical"),
                                                  .type = SLICE_LITERAL("http"),
                                                  .output = slice_from_text(output),
                                                  .service_id = word(run, 2)});
}

/* Encodes the arrival of a server through gossip, or the registration of a node by its agent. */
static void encode_arrival(struct run *run, bool server)
{
    char id[] = "00000000-0000-0000-0000-000000000000";
    struct catalog_registration registration = {.node = {.id = slice_from_text(id),
                                                         .name = word(run, 1),
                                                         .address = SLICE_LITERAL("10.9.9.9")}};
    struct buffer checks = {0};

    id[0] = run->words[2][0];
    if (!server) {
        command_encode_register(&run->command, &registration);
        return;
    }
    add_check(&checks, &(struct catalog_check){.id = SLICE_LITERAL(CATALOG_SERF_CHECK_ID),
                                               .status = SLICE_LITERAL("passing")});
    registration.has_service = true;
    registration.service.name = SLICE_LITERAL(CATALOG_CONSUL_SERVICE_ID);
    registration.check_count = 1;
    registration.checks = buffer_slice(&checks);
    command_encode_member(&run->command, CATALOG_MEMBER_ALIVE, &registration);
    buffer_deinit(&checks);
}

static void add_id_change(struct buffer *ops, struct slice node, const char *id)
{
    txn_op_encode(ops, &(struct txn_op){.kind = TXN_NODE,
                                        .verb = TXN_SET,
                                        .node = {.id = slice_from_text(id),
                                                 .name = node,
                                                 .address = SLICE_LITERAL("10.9.9.9")}});
}

static void encode_transaction(struct run *run)
{
    struct txn_op op = {
        .kind = TXN_SERVICE,
        .verb = TXN_DELETE,
        .service = {.node = word(run, 1), .id = word(run, 2), .name = SLICE_LITERAL("pg")}};
    struct buffer ops = {0};

    if (is(run, "flip")) {
        add_id_change(&ops, word(run, 1), "e0000000-0000-0000-0000-000000000000");
        op.verb = TXN_SET;
        op.service.address = SLICE_LITERAL("10.0.0.9");
    }
    txn_op_encode(&ops, &op);
    add_id_change(&ops, word(run, 1), "f0000000-0000-0000-0000-000000000000");
    command_encode_txn(&run->command, buffer_slice(&ops));
    buffer_deinit(&ops);
}

/* Encodes the removal of a member. Returns true if the leader would find nothing to do. */
static bool encode_departure(struct run *run, enum catalog_member_status status)
{
    struct catalog_registration registration = {0};
    struct store_txn txn;

    store_read_begin(run->store, &txn);
    assert_true(catalog_node_find(&txn, word(run, 1), &registration.node));
    command_encode_member(&run->command, status, &registration);
    const bool current = catalog_member_is_current(&txn, status, &registration);

    assert_int_equal(store_read_end(&txn), 0);
    return current;
}

static void encode_session(struct run *run)
{
    encode_node(run, &(struct catalog_registration){0}, word(run, 2));
    run_apply(run);
    command_encode_session_create(
        &run->command, &(struct session){.id = session_id(word(run, 1)),
                                         .name = {run->words[1], strcspn(run->words[1], "#")},
                                         .node = word(run, 2),
                                         .behavior = SESSION_DELETE,
                                         .ttl = SLICE_LITERAL("15s"),
                                         .ttl_ms = 15000});
}

static void encode_member(struct run *run, enum lock_trust trust)
{
    const struct uuid id = session_id(word(run, 2));
    char value[256];

    (void)snprintf(value, sizeof(value),
                   "{\"conn_url\":\"postgres://10.0.0.%s%s/postgres\",\"state\":\"running\","
                   "\"api_url\":\"http://%s:8008/patroni\",\"role\":\"%s\"}",
                   run->words[3], run->no_port ? "" : ":5432",
                   run->api_host == NULL ? "127.0.0.1" : run->api_host,
                   run->words[4] == NULL ? "replica" : run->words[4]);
    command_encode_lock(&run->command, word(run, 1), slice_from_text(value), 0, &id, trust);
}

static void encode_keep(struct run *run)
{
    struct catalog_check check = {0};
    struct store_txn txn;
    char id[64] = CATALOG_SERF_CHECK_ID;

    if (is(run, "renewed")) {
        (void)snprintf(id, sizeof(id), "service:%s", run->words[2]);
    }
    store_read_begin(run->store, &txn);
    if (!is(run, "timely")) {
        assert_true(catalog_check_find(&txn, word(run, 1), slice_from_text(id), &check));
    }
    command_encode_primary_keep(&run->command,
                                &(struct primary_keep){.node = word(run, 1),
                                                       .service_id = word(run, 2),
                                                       .session = session_id(word(run, 3)),
                                                       .check_index = check.modify_index,
                                                       .kept = run->words[4][0] == '1',
                                                       .of_checks = is(run, "renewed"),
                                                       .of_renewals = is(run, "timely")});
    assert_int_equal(store_read_end(&txn), 0);
}

static void encode_restore(struct run *run)
{
    const struct uuid id = {{(uint8_t)run->index}};

    command_encode_restore(&run->command, COMMAND_RESTORE_BEGIN, &id, SLICE_EMPTY, 0);
    run_apply(run);
    command_encode_restore(&run->command, COMMAND_RESTORE_ADD, &id, buffer_slice(&run->backup), 0);
    run_apply(run);
    command_encode_restore(&run->command, COMMAND_RESTORE_FINISH, &id, SLICE_EMPTY,
                           run->record_count);
}

static void run_save(struct run *run)
{
    struct store_txn txn;
    struct store_scan scan;
    struct slice key, value;

    store_read_begin(run->store, &txn);
    for (enum store_table table = STORE_INDEX; table < STORE_TABLE_COUNT; table++) {
        store_scan_begin(&scan, &txn, table, SLICE_EMPTY);
        while (restore_takes(table) && store_scan_next(&scan, &key, &value)) {
            restore_record_put(&run->backup, table, key, value);
            run->record_count++;
        }
        store_scan_end(&scan);
    }
    assert_int_equal(store_read_end(&txn), 0);
}

/* --- expectations --- */

/* Returns a new store that models a client agent's DNS mirror. It holds the instances of the
 * service "pg" in the form in which a server would send them to that agent. */
static struct store *mirror_of(struct store_txn *txn)
{
    struct store *mirror = store_in_memory();
    struct buffer checks = {0}, sent = {0}, command = {0};
    struct catalog_health health = {0};
    struct catalog_service service;
    struct catalog_node node;
    struct catalog_scan scan;
    struct feed_record record;
    struct store_txn into;

    catalog_instances_begin(&scan, txn, SLICE_LITERAL("pg"));
    while (catalog_instances_next(&scan, &service, &node)) {
        const size_t start = buffer_string_begin(&sent);

        feed_record_read(txn, &health, &node, &service, false, &checks, &record);
        feed_record_encode(&sent, &record);
        buffer_string_end(&sent, start);
    }
    catalog_scan_end(&scan);
    store_write_begin(mirror, &into);
    for (struct reader it = reader_from(buffer_slice(&sent)); !reader_done(&it);) {
        assert_true(feed_record_next(&it, &record));
        buffer_clear(&command);
        command_encode_register(&command, &record.registration);
        apply_in(&into, 1, buffer_slice(&command));
        feed_record_store(&into, 1, &record);
    }
    commit(&into);
    catalog_health_deinit(&health);
    buffer_deinit(&checks);
    buffer_deinit(&sent);
    buffer_deinit(&command);
    return mirror;
}

/* Sends a query, and writes the last digits of the addresses in the response to `hosts`. */
static void resolve(struct dns_resolver *resolver, struct dns_zone *zone, struct store *store,
                    const char *tag, char hosts[16])
{
    static uint8_t response[DNS_MESSAGE_BYTES_MAX];
    uint8_t query[DNS_UDP_BYTES_DEFAULT];
    struct buffer text = {0};
    struct store_txn txn;
    char question[64];
    uint64_t shuffle = 1;
    size_t count = 0;

    (void)snprintf(question, sizeof(question), "%s%spg.service.consul A", tag[0] == '-' ? "" : tag,
                   tag[0] == '-' ? "" : ".");
    const size_t size = dns_fixture_query(question, 0, query, sizeof(query));

    store_read_begin(store, &txn);
    if (resolver->cache != NULL) {
        dns_cache_renew(resolver->cache, &txn);
    }
    dns_fixture_print(response,
                      dns_resolver_respond(resolver, zone, &txn, query, size, true,
                                           DNS_FIXTURE_NOW_S, &shuffle, response, sizeof(response)),
                      &text);
    assert_int_equal(store_read_end(&txn), 0);
    assert_null(strstr(text.data, "SERVFAIL"));
    strcpy(hosts, "-");
    for (const char *at = text.data; (at = strstr(at, "10.0.0.")) != NULL; at++) {
        hosts[count++] = at[strlen("10.0.0.")];
        hosts[count] = '\0';
    }
    buffer_deinit(&text);
}

static void run_query(struct run *run)
{
    char plain[16], cached[16], mirrored[16];
    struct store_txn txn;

    resolve(run->plain, run->plain_zone, run->store, run->words[1], plain);
    resolve(run->cached, run->cached_zone, run->store, run->words[1], cached);
    store_read_begin(run->store, &txn);
    struct store *mirror = mirror_of(&txn);

    assert_int_equal(store_read_end(&txn), 0);
    resolve(run->plain, run->plain_zone, mirror, run->words[1], mirrored);
    store_close(mirror);
    if (strcmp(plain, run->words[2]) != 0 || strcmp(cached, plain) != 0 ||
        strcmp(mirrored, plain) != 0) {
        fail_msg("ask %s %s: store %s, cache %s, mirror %s", run->words[1], run->words[2], plain,
                 cached, mirrored);
    }
}

static void run_flags(struct run *run)
{
    /* In the order of enum primary_flag. The flags that only repeat the tags are left out. */
    static const char letters[] = "dlhokL..Rxm";
    char found[sizeof(letters)] = "untied";
    struct primary_tie tie;
    struct store_txn txn;

    store_read_begin(run->store, &txn);
    if (primary_tie_find(&txn, word(run, 1), word(run, 2), &tie)) {
        memset(found, 0, sizeof(found));
        found[0] = '-';
        for (size_t bit = 0, count = 0; letters[bit] != '\0'; bit++) {
            if ((tie.flags >> bit & 1) != 0 && letters[bit] != '.') {
                found[count++] = letters[bit];
            }
        }
    }
    assert_int_equal(store_read_end(&txn), 0);
    assert_string_equal(found, run->words[3]);
}

static void run_noted(struct run *run)
{
    char found[128] = "", expected[128];
    struct journal_scan scan;
    struct journal_entry entry;
    struct store_txn txn;

    store_read_begin(run->store, &txn);
    journal_scan_begin(&scan, &txn, 0, 0);
    while (journal_scan_next(&scan, &entry)) {
        const char *kind = journal_kind_names[entry.kind];
        const char *cause =
            entry.cause == JOURNAL_NO_CAUSE ? "-" : journal_cause_names[entry.cause];
        const struct slice holder =
            entry.text[JOURNAL_DETAIL].size == 0 ? SLICE_LITERAL("-") : entry.text[JOURNAL_DETAIL];

        if (strncmp(kind, "primary-", strlen("primary-")) == 0) {
            (void)snprintf(found, sizeof(found), "%s %s %.*s", kind, cause, (int)holder.size,
                           holder.data);
        }
    }
    journal_scan_end(&scan);
    assert_int_equal(store_read_end(&txn), 0);
    (void)snprintf(expected, sizeof(expected), "%s %s %s", run->words[1], run->words[2],
                   run->words[3]);
    assert_string_equal(found, expected);
}

/* --- scripts --- */

static void run_encode(struct run *run)
{
    const struct uuid id = session_id(word(run, is(run, "end") ? 1 : 2));

    if (is(run, "on") || is(run, "off")) {
        command_encode_primary_switch(&run->command, is(run, "on"));
    } else if (is(run, "reg")) {
        encode_reg(run);
    } else if (is(run, "dereg")) {
        command_encode_deregister(&run->command, word(run, 1), word(run, 2), SLICE_EMPTY);
    } else if (is(run, "check")) {
        encode_check(run);
    } else if (is(run, "session")) {
        encode_session(run);
    } else if (is(run, "end")) {
        command_encode_session_destroy(&run->command, &id, SLICE_EMPTY);
    } else if (is(run, "member") || is(run, "rogue")) {
        encode_member(run, is(run, "rogue") ? LOCK_UNTRUSTED : LOCK_TRUSTED);
    } else if (is(run, "local")) {
        encode_member(run, LOCK_TRUSTED_LOCALLY);
    } else if (is(run, "server") || is(run, "agent")) {
        encode_arrival(run, is(run, "server"));
    } else if (is(run, "gone") || is(run, "left")) {
        (void)encode_departure(run, is(run, "gone") ? CATALOG_MEMBER_GONE : CATALOG_MEMBER_REMOVED);
    } else if (is(run, "swap") || is(run, "flip")) {
        encode_transaction(run);
    } else if (is(run, "day")) {
        command_encode_primary_expire(&run->command, strtoull(run->words[1], NULL, 10) * 86400000);
    } else if (is(run, "upgrade")) {
        command_encode_feature_level(&run->command, FEATURE_LEVEL_MAX);
    } else if (is(run, "old")) {
        command_encode_feature_level(&run->command, FEATURE_LEVEL_0_8);
    } else if (is(run, "previous")) {
        command_encode_feature_level(&run->command, FEATURE_LEVEL_0_9);
    } else if (is(run, "stable")) {
        command_encode_feature_level(&run->command, FEATURE_LEVEL_1_0);
    } else if (is(run, "lock")) {
        command_encode_kv(&run->command, COMMAND_KV_LOCK, word(run, 1), word(run, 3), 0, 0, &id);
    } else if (is(run, "put") || is(run, "del")) {
        command_encode_kv(&run->command, is(run, "put") ? COMMAND_KV_SET : COMMAND_KV_DELETE,
                          word(run, 1), word(run, 2), 0, 0, NULL);
    } else if (is(run, "silent") || is(run, "denies") || is(run, "replica")) {
        encode_failure(run);
    } else if (is(run, "keep") || is(run, "renewed") || is(run, "timely")) {
        encode_keep(run);
    } else {
        assert_string_equal(run->words[0], "restore");
        encode_restore(run);
    }
}

static void run_split(struct run *run, char *step)
{
    for (size_t i = 0; i < sizeof(run->words) / sizeof(run->words[0]); i++) {
        run->words[i] = strtok_r(step, " ", &step);
    }
}

static void run_repeat(struct run *run, unsigned long count, const char *pattern)
{
    struct buffer step = {0};

    for (unsigned long i = 1; i <= count; i++) {
        buffer_clear(&step);
        for (const char *c = pattern; *c != '\0'; c++) {
            if (*c == '%') {
                buffer_printf(&step, "%lu", i);
            } else {
                buffer_append_char(&step, *c);
            }
        }
        buffer_append_char(&step, '\0');
        run_split(run, step.data);
        run_encode(run);
        run_apply(run);
    }
    buffer_deinit(&step);
}

static void run_step(struct run *run, char *step)
{
    char hosts[16];

    step += strspn(step, " ");
    if (strncmp(step, "times ", strlen("times ")) == 0) {
        const unsigned long count = strtoul(step + strlen("times "), &step, 10);

        run_repeat(run, count, step);
        return;
    }
    run_split(run, step);
    if (is(run, "noport")) {
        run->no_port = true;
    } else if (is(run, "journal")) {
        run->journaled = true;
    } else if (is(run, "noted")) {
        run_noted(run);
    } else if (is(run, "api")) {
        run->api_host = run->words[1];
    } else if (is(run, "pruned")) {
        assert_int_equal(encode_departure(run, CATALOG_MEMBER_GONE), run->words[2][0] == '1');
        buffer_clear(&run->command);
    } else if (is(run, "ask")) {
        run_query(run);
    } else if (is(run, "flags")) {
        run_flags(run);
    } else if (is(run, "save")) {
        run_save(run);
    } else {
        run_encode(run);
        run_apply(run);
        /* Query twice, because a service is cached on its second query. The script's next command
         * then has to invalidate the cached service. */
        resolve(run->cached, run->cached_zone, run->store, "-", hosts);
        resolve(run->cached, run->cached_zone, run->store, "-", hosts);
    }
}

/* Applies the script's whole log to a second store in one transaction, and checks that the state is
 * the same. Real servers split the log into batches in different ways, which must not affect the
 * state. */
static void expect_same_in_one_batch(struct run *run)
{
    struct store *other = store_in_memory();
    struct reader it = reader_from(buffer_slice(&run->log));
    struct store_txn txn;
    uint64_t batched, single;

    store_write_begin(other, &txn);
    for (uint64_t index = 1; !reader_done(&it); index++) {
        apply_in(&txn, index, reader_string(&it));
    }
    batched = store_checksum(&txn);
    commit(&txn);
    store_close(other);
    store_read_begin(run->store, &txn);
    single = store_checksum(&txn);
    assert_int_equal(store_read_end(&txn), 0);
    assert_int_equal(batched, single);
}

/* Begins a run on a new store. It must not be moved until run_deinit. */
static void run_init(struct run *run)
{
    *run = (struct run){.store = store_in_memory(),
                        .config = {.domain = "consul", .datacenter = "dc1"},
                        .cached = dns_resolver_new(),
                        .plain = dns_resolver_new()};
    run->cached->cache = dns_cache_new();
    run->cached_zone = dns_zone_new(&run->config);
    run->plain_zone = dns_zone_new(&run->config);
}

static void run_deinit(struct run *run)
{
    dns_zone_free(run->cached_zone);
    dns_zone_free(run->plain_zone);
    dns_cache_free(run->cached->cache);
    dns_resolver_free(run->cached);
    dns_resolver_free(run->plain);
    buffer_deinit(&run->command);
    buffer_deinit(&run->log);
    buffer_deinit(&run->backup);
    store_close(run->store);
}

/* Runs a script on a new store, and fails the test at the first unmet expectation. Borrows
 * `script`. */
static inline void primary_script_run(const char *script)
{
    struct run run;
    char *text = strdup(script);
    char *rest = text;

    run_init(&run);
    if (strncmp(text, "old;", strlen("old;")) != 0 &&
        strncmp(text, "stable;", strlen("stable;")) != 0 &&
        strncmp(text, "previous;", strlen("previous;")) != 0) {
        run_step(&run, (char[]){"upgrade"});
    }
    for (char *step; (step = strtok_r(rest, ";", &rest)) != NULL;) {
        run_step(&run, step);
    }
    expect_same_in_one_batch(&run);
    free(text);
    run_deinit(&run);
}

#endif
