/* Pins the number and the bytes of one message of each type that servers exchange. The code of
 * version 1.3.0 produces them, and a server of that version may read them during an upgrade.
 * Never change a row. */

#include <string.h>

#include "kv/util/macros.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_announce.h"
#include "server/consensus/message.h"
#include "server/net/hello.h"
#include "tests/unit/support/pinned.h"
#include "tests/unit/support/unit.h"

static const struct {
    enum message_type type;
    int number;
    const char *hex; /* A "*" at the end permits further bytes, which the readers skip. */
} pins[] = {
    {MESSAGE_RAFT, 16,
     "050100000000000000020000000000000003000000000000000400000000000000050000000000000006000000000"
     "00000070000000000000008000000000000000900000000000000010a000000000000000b000000000000000c0000"
     "0000000000010000000d00000000000000020100000063"},
    {MESSAGE_PROPOSE, 17, "0200000000000000010000000100000063"},
    {MESSAGE_PROPOSED, 18, "03000000000000000201000000650400000000000000050000000000000001"},
    {MESSAGE_READ, 19, "020000000000000001"},
    {MESSAGE_READ_AT, 20, "03000000000000000101000000650400000000000000050000000000000001"},
    {MESSAGE_RENEW, 21, "0100000000000000a1a200000000000000000000000000af73"},
    {MESSAGE_RENEWED, 22, "03000000000000000001000000650400000000000000050000000000000001"},
    {MESSAGE_SNAPSHOT_GET, 23,
     "01000000000000000200000000000000030000000000000004000000050000000000000000000000"},
    {MESSAGE_SNAPSHOT_CHUNK, 24,
     "0100000000000000020000000000000003000000000000000400000005000000000000000100000064"},
    {MESSAGE_OPERATE, 25, "0100000000000000040100000061"},
    {MESSAGE_OPERATED, 26, "0100000000000000020100000065"},
    {MESSAGE_UNUSED, 27, ""}, /* The constant keeps a new type from taking this number. */
    {MESSAGE_SPACE, 28, "01*"},
    {MESSAGE_PEER_STATUS, 29, "0203000000000000000000*"},
    {MESSAGE_FAILURE_REPORT, 30, "a1a200000000000000000000000000af"},
    {MESSAGE_VITALS, 31,
     "010000007602000000000000000300000000000000040000000000000005000000000000000100*"},
    {MESSAGE_PRIMARY, 32, "01*"},
    {MESSAGE_FITNESS, 33, "21"},
    {MESSAGE_ACL, 34, "0309*"},
    {MESSAGE_FEATURE_LEVEL, 35, "0a"},
    {MESSAGE_TIMERS, 36,
     "01000000000000000200000000000000a1a200000000000000000000000000af03000000000000000400000000000"
     "00005000000000000000100000073"},
    {MESSAGE_EARLY_POLL, 37, "0100010000000000"},
    {MESSAGE_EARLY_SETTING, 38, "010001000000000001*"},
    {MESSAGE_UNREACHED, 39, "03000000000000000400000000000000"},
    {MESSAGE_STATE_REPORT, 40,
     "010000000000000002000000000000000300000000000000040000000000000005000000000000000100010001a1a"
     "200000000000000000000000000af0600000000000000070000000000000001000800000000000000090000000000"
     "00000a000000000000000104*"},
    {MESSAGE_AGENT_HEARTBEATS, 41, "a1a200000000000000000000000000afad4286d1ba1b2f3c02"},
    {MESSAGE_REJOIN, 42, "01000000000000000200000000000000"},
    {MESSAGE_DEADLINES, 43,
     "01000000000000000200000000000000a1a200000000000000000000000000af03000000000000000000000000000"
     "000"},
    {MESSAGE_SILENT_AGENTS, 44, "ad4286d1ba1b2f3c"},
    {MESSAGE_WATCHED, 45, ""},
    {MESSAGE_CLOCK, 46, "??????????0[1-9]0000"},
};

static const struct uuid some_id = {{0xa1, 0xa2, [15] = 0xaf}};

/* --- messages that message.c encodes --- */

static void put_raft(struct buffer *out)
{
    message_put_raft(out, &(struct raft_message){.type = RAFT_APPEND_REQUEST,
                                                 .from = 1,
                                                 .to = 2,
                                                 .term = 3,
                                                 .last_index = 4,
                                                 .last_term = 5,
                                                 .prev_index = 6,
                                                 .prev_term = 7,
                                                 .commit_index = 8,
                                                 .round = 9,
                                                 .granted = true,
                                                 .match_index = 10,
                                                 .hint_index = 11,
                                                 .hint_term = 12,
                                                 .entry_count = 1});
    message_put_entry(
        out, &(struct raft_entry){.term = 13, .type = RAFT_ENTRY_COMMAND, .data = "c", .size = 1});
}

static void put_response(struct buffer *out, enum message_status status)
{
    message_put_response(out, &(struct message_response){.request = 3,
                                                         .status = status,
                                                         .error = SLICE_LITERAL("e"),
                                                         .term = 4,
                                                         .index = 5,
                                                         .found = true});
}

static void put_snapshot(struct buffer *out, struct slice data)
{
    message_put_snapshot(
        out, &(struct message_snapshot){
                 .index = 1, .term = 2, .bytes = 3, .checksum = 4, .offset = 5, .data = data});
}

static void put_vitals(struct buffer *out)
{
    message_put_vitals(out, &(struct consensus_condition){.version = "v",
                                                          .applied_index = 2,
                                                          .sync_us = 3,
                                                          .state_bytes = 4,
                                                          .disk_free_bytes = 5,
                                                          .short_of_space = true});
}

static void put_timers(struct buffer *out, uint64_t renewal_index)
{
    const struct message_timer timer = {.session = some_id,
                                        .remaining_ms = 3,
                                        .renewal_index = renewal_index,
                                        .renewal_age_ms = 5,
                                        .sender = SLICE_LITERAL("s")};

    message_put_timers(out, 1, 2);
    assert_true(message_put_timer(out, &timer));
}

static void put_state_report(struct buffer *out)
{
    const struct raft_position position = {.last_index = 6,
                                           .last_term = 7,
                                           .may_campaign = true,
                                           .leader = 8,
                                           .leader_term = 9,
                                           .configuration_index = 10};

    message_put_state_report(
        out, &(struct message_state_report){.index = 1,
                                            .term = 2,
                                            .hash = 3,
                                            .wanted_index = 4,
                                            .limit_bytes = 5,
                                            .mismatch = true,
                                            .unusable = true,
                                            .lost_writes = true,
                                            .certificate_alarm = CERTIFICATE_ALARM_INVALID,
                                            .cluster_id = some_id,
                                            .position = position});
}

/* --- messages that their senders encode --- */

enum { NOW_MS = 0x10000 };

/* The linker replaces the clock, and passes the frames to `sent`, which is indexed by their type.
 */
static struct buffer sent[UINT8_MAX + 1];

__typeof__(uv_now) __wrap_uv_now;
__typeof__(peers_send) __wrap_peers_send;
__typeof__(peers_send_all) __wrap_peers_send_all;
__typeof__(peers_send_all_lazily) __wrap_peers_send_all_lazily;

uint64_t __wrap_uv_now(const uv_loop_t *loop)
{
    (void)loop;
    return NOW_MS;
}

void __wrap_peers_send_all(struct peers *peers, uint8_t type, struct slice payload)
{
    (void)peers;
    buffer_append_slice(&sent[type], payload);
}

bool __wrap_peers_send(struct peers *peers, raft_id to, uint8_t type, struct slice payload)
{
    (void)to;
    __wrap_peers_send_all(peers, type, payload);
    return true;
}

void __wrap_peers_send_all_lazily(struct peers *peers, uint8_t type, struct slice payload,
                                  uint64_t due_ns)
{
    (void)due_ns;
    __wrap_peers_send_all(peers, type, payload);
}

static void send_announcements(struct consensus *consensus)
{
    consensus->space.announced = true;
    consensus_space_broadcast(consensus);

    buffer_append(&consensus->failure_reports.failed_ids, some_id.bytes, UUID_BYTES);
    consensus_failure_report_announce_to(consensus, 2);
    buffer_deinit(&consensus->failure_reports.failed_ids);

    consensus->options.primary_follows_lock = true;
    consensus_primary_announce(consensus);

    consensus->fitness.fit = true;
    consensus_on_fitness(consensus, 2, SLICE_LITERAL("?"));

    consensus->options.acl_restrictions = ACL_RESTRICTS_TOKENS | ACL_RESTRICTS_DEFAULT;
    consensus->acl.cluster = ACL_RESTRICTS_TOKENS | ACL_RESTRICTS_OUTAGE;
    consensus_acl_announce(consensus, 2);

    consensus->options.feature_level_max = FEATURE_LEVEL_1_3;
    consensus->feature_level.stored = FEATURE_LEVEL_0_9;
    consensus_feature_level_announce(consensus, 2);
}

/* Both messages also pin the hash of a node's name. */
static void send_agents(struct consensus *consensus)
{
    TAILQ_INIT(&consensus->agents.by_age);
    consensus_hear_agent(consensus, SLICE_LITERAL("node"), &some_id, CONSENSUS_AGENT_SYNCED);
    consensus_agents_sweep(consensus, NOW_MS + CONSENSUS_AGENT_LIVE_MS);
    consensus_agents_deinit(consensus);
}

static void send_early_poll(struct consensus *consensus)
{
    consensus->peer_statuses.list[0] = (struct consensus_peer_status){.id = 2};
    consensus->peer_statuses.count = 1;
    consensus_on_primary(consensus, 2, SLICE_LITERAL("\1"));
    consensus->role = RAFT_LEADER;
    consensus_early_sweep(consensus, 0x10001);

    consensus->options.allow_early_failover = true;
    consensus_on_early_poll(consensus, 2, buffer_slice(&sent[MESSAGE_EARLY_POLL]));
}

/* The server has only the parts that the senders read. */
static void send_as_server(void)
{
    static struct consensus consensus;
    static uv_loop_t loop;

    assert_int_equal(uv_loop_init(&loop), 0);
    assert_int_equal(store_open(&(struct store_options){0}, &consensus.store, NULL), 0);
    consensus.options.loop = &loop;
    consensus.id = 1;
    consensus.leader = 2;
    send_announcements(&consensus);
    send_agents(&consensus);
    send_early_poll(&consensus);
    consensus.role = RAFT_LEADER;
    consensus_clock_announce(&consensus, 2);
    buffer_deinit(&consensus.scratch);
    store_close(consensus.store);
    assert_int_equal(uv_loop_close(&loop), 0);
}

/* --- the tests --- */

static void encode_all(void)
{
    put_raft(&sent[MESSAGE_RAFT]);
    message_put_propose(&sent[MESSAGE_PROPOSE], 2, 1);
    buffer_put_string(&sent[MESSAGE_PROPOSE], SLICE_LITERAL("c"));
    put_response(&sent[MESSAGE_PROPOSED], MESSAGE_FAILED);
    message_put_read(&sent[MESSAGE_READ], 2, true);
    put_response(&sent[MESSAGE_READ_AT], MESSAGE_NOT_LEADER);
    message_put_renew(&sent[MESSAGE_RENEW], 1, &some_id, SLICE_LITERAL("s"));
    put_response(&sent[MESSAGE_RENEWED], MESSAGE_OK);
    put_snapshot(&sent[MESSAGE_SNAPSHOT_GET], SLICE_EMPTY);
    put_snapshot(&sent[MESSAGE_SNAPSHOT_CHUNK], SLICE_LITERAL("d"));
    message_put_operate(&sent[MESSAGE_OPERATE], 1, CONSENSUS_TRANSFER, SLICE_LITERAL("a"));
    message_put_operated(&sent[MESSAGE_OPERATED], 1, MESSAGE_FAILED, SLICE_LITERAL("e"));
    message_put_peer_status(&sent[MESSAGE_PEER_STATUS],
                            &(struct message_peer_status){.led = true, .choice = 3});
    put_vitals(&sent[MESSAGE_VITALS]);
    put_timers(&sent[MESSAGE_TIMERS], 4);
    message_put_unreached(&sent[MESSAGE_UNREACHED],
                          &(struct message_unreached){.ids = {3, 4}, .count = 2});
    put_state_report(&sent[MESSAGE_STATE_REPORT]);
    message_put_rejoin(&sent[MESSAGE_REJOIN], 1, 2);
    put_timers(&sent[MESSAGE_DEADLINES], 0);
    send_as_server();
}

/* Compares the bytes with `pattern`, and frees them. */
static void expect_bytes(const char *name, struct buffer *bytes, const char *pattern)
{
    struct buffer hex = {0};

    for (size_t i = 0; i < bytes->size; i++) {
        buffer_printf(&hex, "%02x", (uint8_t)bytes->data[i]);
    }
    buffer_append_char(&hex, '\0');
    if (fnmatch(pattern, hex.data, 0) != 0) {
        fail_msg("%s is now %s, but earlier releases read %s. Keep the encoding, or add a type; "
                 "see docs/internals/feature-level.md",
                 name, hex.data, pattern);
    }
    buffer_deinit(&hex);
    buffer_deinit(bytes);
}

static void expect_pinned(const char *name, enum message_type type)
{
    for (size_t i = 0; i < ARRAY_COUNT(pins); i++) {
        if (pins[i].type != type) {
            continue;
        }
        if (pins[i].number != (int)type) {
            fail_msg("%s must keep the number %d, which earlier releases use", name,
                     pins[i].number);
        }
        expect_bytes(name, &sent[type], pins[i].hex);
        return;
    }
    fail_msg("%s is not pinned. Add a row to `pins`, and a message to encode_all", name);
}

static void each_type_of_message_keeps_its_number_and_its_bytes(void **state)
{
    (void)state;
    encode_all();
#define ENUMERATOR(type) expect_pinned(#type, type);
#include "message_type.inc"
}

static void the_hello_keeps_its_bytes(void **state)
{
    struct buffer hello = {0};

    (void)state;
    hello_put(&hello, &(struct link_identity){.id = some_id,
                                              .name = "n",
                                              .datacenter = "d",
                                              .address = "a",
                                              .serf_port = 2,
                                              .server_port = 3,
                                              .cluster_id = {{4}}});
    /* The last byte is the supported level. */
    expect_bytes("the hello", &hello,
                 "0100a1a200000000000000000000000000af010000006e01000000640100000061020003000400000"
                 "0000000000000000000000000??*");
}

/* One message has only one value of each of these enumerations. */
static void the_codes_inside_messages_keep_their_numbers(void **state)
{
    (void)state;
    assert_int_equal(RAFT_PRE_VOTE_REQUEST, 1);
    assert_int_equal(RAFT_PRE_VOTE_RESPONSE, 2);
    assert_int_equal(RAFT_VOTE_REQUEST, 3);
    assert_int_equal(RAFT_VOTE_RESPONSE, 4);
    assert_int_equal(RAFT_APPEND_REQUEST, 5);
    assert_int_equal(RAFT_APPEND_RESPONSE, 6);
    assert_int_equal(RAFT_TIMEOUT_NOW, 7);
    assert_int_equal(RAFT_SNAPSHOT_REQUEST, 8);

    assert_int_equal(CONSENSUS_HEALTH, 1);
    assert_int_equal(CONSENSUS_REMOVE_ID, 2);
    assert_int_equal(CONSENSUS_REMOVE_ADDRESS, 3);

    assert_int_equal(CONSENSUS_AGENT_LEAVING, 0);
    assert_int_equal(CONSENSUS_AGENT_UNSYNCED, 1);

    assert_int_equal(CERTIFICATE_ALARM_EXPIRING, 1);
    assert_int_equal(CERTIFICATE_ALARM_LAST_DAYS, 2);
    assert_int_equal(CERTIFICATE_ALARM_HTTPS_EXPIRED, 3);

    assert_int_equal(ACL_RESTRICTS_TOKENS, 1);
    assert_int_equal(ACL_RESTRICTS_DEFAULT, 2);
    assert_int_equal(ACL_RESTRICTS_LISTING, 4);
    assert_int_equal(ACL_RESTRICTS_OUTAGE, 8);
}

static void the_peer_status_keeps_its_bytes(void **state)
{
    struct message_peer_status status = {.choice = 3,
                                         .intended_voters = 5,
                                         .terminating = true,
                                         .paused_ms = 0x0607,
                                         .relieves = true};
    struct buffer out = {0};

    (void)state;
    assert_int_equal(CONSENSUS_REMOVE_SURPLUS, 5);
    message_put_peer_status(&out, &status);
    assert_true(slice_equal(buffer_slice(&out), SLICE_LITERAL("\0\3\0\0\0\0\0\0\0\5\1\7\6\1")));
    assert_false(message_get_peer_status(slice_from(out.data, out.size - 1), &status));
    buffer_deinit(&out);
}

/* The pinned report sets several flags at once, so it would not show that two have been swapped. */
static void each_flag_of_a_state_report_keeps_its_byte(void **state)
{
    static const struct {
        struct message_state_report report;
        size_t offset;
    } flags[] = {
        {{.mismatch = true}, 40},           {{.damage = true}, 41},
        {{.unusable = true}, 42},           {{.conflict = true}, 43},
        {{.lost_writes = true}, 44},        {{.position.may_campaign = true}, 77},
        {{.position.listening = true}, 78},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(flags); i++) {
        struct buffer out = {0}, again = {0};
        struct message_state_report read;

        message_put_state_report(&out, &flags[i].report);
        assert_int_equal(out.data[flags[i].offset], 1);
        assert_true(message_get_state_report(buffer_slice(&out), &read));
        message_put_state_report(&again, &read);
        assert_true(slice_equal(buffer_slice(&again), buffer_slice(&out)));
        buffer_deinit(&out);
        buffer_deinit(&again);
    }
}

/* The leader sends this report in MESSAGE_OPERATED. Each of its servers has one flag. */
static void the_health_report_is_read_from_the_same_bytes(void **state)
{
#define SERVER(flags)                                                                              \
    "a1a200000000000000000000000000af 010000006e 0100000061 04" flags                              \
    "0500000000000000 0600000000000000 0700000000000000 0800000000000000"
    struct consensus_health health;
    struct buffer bytes = {0};

    (void)state;
    pinned_parse(&bytes, "01 02000000 03000000" SERVER("010000") SERVER("000100") SERVER("000001"));
    assert_true(consensus_health_decode(buffer_slice(&bytes), &health));
    assert_true(health.healthy);
    assert_int_equal(health.failure_tolerance, 2);
    assert_int_equal(health.count, 3);
    for (size_t i = 0; i < health.count; i++) {
        const struct consensus_server_health *server = &health.servers[i];

        assert_string_equal(server->id, "a1a20000-0000-0000-0000-0000000000af");
        assert_string_equal(server->name, "n");
        assert_string_equal(server->address, "a");
        assert_int_equal(server->status, MEMBER_FAILED);
        assert_int_equal(server->leader, i == 0);
        assert_int_equal(server->voter, i == 1);
        assert_int_equal(server->healthy, i == 2);
        assert_int_equal(server->last_contact_ms, 5);
        assert_int_equal(server->last_term, 6);
        assert_int_equal(server->last_index, 7);
        assert_int_equal(server->stable_s, 8);
    }
    buffer_deinit(&bytes);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_peer_status_keeps_its_bytes),
        cmocka_unit_test(each_type_of_message_keeps_its_number_and_its_bytes),
        cmocka_unit_test(the_hello_keeps_its_bytes),
        cmocka_unit_test(the_codes_inside_messages_keep_their_numbers),
        cmocka_unit_test(each_flag_of_a_state_report_keeps_its_byte),
        cmocka_unit_test(the_health_report_is_read_from_the_same_bytes),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
