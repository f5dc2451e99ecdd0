/* Tests recovery from data loss. A wiped or damaged server must not vote until it has caught up,
 * and a peers.json file must be applied only once. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <signal.h>

#include "kv/util/macros.h"
#include "raft/raft_internal.h"
#include "server/base/file_queue.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/membership/consensus_vitals.h"
#include "tests/unit/support/consensus_fixture.h"
#include "tests/unit/support/unit.h"

/* --- wiped servers --- */

static bool target_is_configured(struct cluster *cluster)
{
    return configured_server(cluster, cluster->target, cluster->target) != NULL;
}

static void a_wiped_server_does_not_make_a_cluster_of_its_own(void **state)
{
    struct cluster *cluster =
        cluster_new_as((struct cluster_plan){.servers = 3, .stable_ms = CLUSTER_NEVER_STABLE_MS});
    const int wiped = (cluster_leader(cluster) + 1) % 3;
    raft_id ids[RAFT_SERVERS_MAX];

    (void)state;
    cluster_stop(cluster, wiped);
    cluster_wipe(cluster, wiped);
    /* The wiped data directory held the node ID, so the server restarts with a new one. */
    random_bytes(cluster->servers[wiped].self.id.bytes, UUID_BYTES);
    cluster_start(cluster, wiped);
    /* The cluster removes the server's old ID and then adds the server as a non-voter. If the old
     * ID stayed as a dead fourth voter, the next failure would cost the cluster its majority. */
    cluster->target = wiped;
    cluster_wait(cluster, target_is_configured);
    assert_int_equal(voters_of(cluster, wiped, ids), 2);
    cluster_run(cluster, 2500);
    assert_int_equal(voters_of(cluster, wiped, ids), 2);
    assert_false(has_vote(cluster, wiped));
    cluster_free(cluster);
}

static bool target_may_vote(struct cluster *cluster)
{
    return !cluster->servers[cluster->target].consensus->catch_up.active;
}

/* Two of three servers acknowledge a write, and then one of them loses its log. That server must
 * not help elect the third server, which lacks the write. etcd has the same rule. */
static void a_wiped_server_under_its_old_id_does_not_vote(void **state)
{
    struct cluster *cluster = cluster_new(3);
    const int leader = cluster_leader(cluster);
    const int behind = (leader + 1) % 3;
    const int wiped = (leader + 2) % 3;

    (void)state;
    cluster_fill(cluster);
    cluster_stop(cluster, behind);
    cluster_put(cluster, leader, "acknowledged", "1");
    cluster_written(cluster);
    cluster_stop(cluster, wiped);
    cluster_stop(cluster, leader);
    cluster_wipe(cluster, wiped);
    cluster_start(cluster, wiped);
    cluster_start(cluster, behind);
    cluster_run(cluster, 2500);
    assert_int_equal(leader_of(cluster), -1);
    /* The wiped server must not vote after another restart either. */
    cluster_stop(cluster, wiped);
    cluster_start(cluster, wiped);
    cluster_run(cluster, 2000);
    assert_int_equal(leader_of(cluster), -1);
    cluster_start(cluster, leader);
    (void)cluster_leader(cluster);
    cluster_wait(cluster, all_stores_equal);
    cluster->target = wiped;
    cluster_wait(cluster, target_may_vote);
    cluster_free(cluster);
}

static bool target_has_caught_up(struct cluster *cluster)
{
    return target_may_vote(cluster) && target_votes(cluster);
}

/* Sets `cluster->target` to a follower of the current leader. Returns true once that follower has
 * acknowledged the whole log. If the test wipes the follower after that, the leader's match index
 * for it is too high, which is the situation under test. */
static bool target_has_acknowledged(struct cluster *cluster)
{
    const int leader = leader_of(cluster);
    struct raft_progress progress;

    cluster->target = (leader + 1) % 3;
    return leader >= 0 &&
           raft_progress(cluster->servers[leader].consensus->raft,
                         peers_id(&cluster->servers[cluster->target].self.id), 0, &progress) &&
           progress.match_index == raft_last_index(cluster->servers[leader].consensus->raft);
}

/* A follower loses its log but keeps its node ID. */
static void a_wiped_server_under_its_old_id_catches_up(void **state)
{
    struct cluster *cluster = cluster_new(3);

    (void)state;
    cluster_fill(cluster);
    cluster_wait(cluster, target_has_acknowledged);
    cluster_stop(cluster, cluster->target);
    cluster_wipe(cluster, cluster->target);
    cluster_start(cluster, cluster->target);
    cluster_wait(cluster, target_has_caught_up);
    cluster_wait(cluster, all_stores_equal);
    cluster_free(cluster);
}

static bool target_may_not_vote(struct cluster *cluster)
{
    return !target_may_vote(cluster);
}

/* Runs a shell command, with the data directory of server `which` in $d. */
static void run_in_data_dir(struct cluster *cluster, int which, const char *script)
{
    char command[512];

    (void)snprintf(command, sizeof(command), "d=%s; %s", cluster->dirs[which], script);
    assert_int_equal(system(command), 0);
}

/* Restarts the target, and meanwhile passes `script` to run_in_data_dir. */
static void restart_target(struct cluster *cluster, const char *script)
{
    cluster_stop(cluster, cluster->target);
    run_in_data_dir(cluster, cluster->target, script);
    cluster_start(cluster, cluster->target);
}

/* Regression test: the leader never sent entries again that a follower had once acknowledged. */
static void a_reverted_server_does_not_vote_until_it_has_caught_up(void **state)
{
    /* Only the leader that has received the acknowledgements can notice the loss. */
    struct cluster *cluster =
        cluster_new_as((struct cluster_plan){.servers = 3, .raft_multiplier = 10});

    (void)state;
    cluster_fill(cluster);
    cluster_wait(cluster, target_has_acknowledged);
    restart_target(cluster, "cp -a $d $d.image");
    cluster_put(cluster, leader_of(cluster), "newer", "1");
    cluster_written(cluster);
    cluster_wait(cluster, target_has_acknowledged);
    /* The ordinary restart has not begun a catch-up phase. */
    assert_int_equal(cluster->servers[cluster->target].consensus->raft->catch_up_term, 0);

    restart_target(cluster, "rm -r $d && mv $d.image $d");
    cluster_wait(cluster, target_may_not_vote);
    restart_target(cluster, "test -f $d/catching-up");
    cluster_wait(cluster, target_has_caught_up);
    cluster_wait(cluster, all_stores_equal);
    cluster_free(cluster);
}

static bool target_campaigns(struct cluster *cluster)
{
    return cluster->servers[cluster->target].consensus->role != RAFT_FOLLOWER;
}

/* Only the dead leader has a write. The reverted server must not help the third one to lose it. */
static void a_reverted_server_does_not_vote_after_its_leader_has_died(void **state)
{
    /* The leader must stay in office while it has no quorum. */
    struct cluster *cluster =
        cluster_new_as((struct cluster_plan){.servers = 3, .raft_multiplier = 10});

    (void)state;
    cluster_fill(cluster);
    cluster_wait(cluster, target_has_acknowledged);
    const int leader = leader_of(cluster);
    const int reverted = cluster->target;
    const int behind = 3 - leader - reverted;

    restart_target(cluster, "cp -a $d $d.image");
    cluster_wait(cluster, all_stores_equal);
    cluster_stop(cluster, behind);
    cluster_put(cluster, leader, "newer", "1");
    cluster_written(cluster);
    cluster->servers[reverted].options.raft_multiplier = 1;
    cluster->servers[behind].options.raft_multiplier = 1;
    restart_target(cluster, "rm -r $d && mv $d.image $d");
    cluster_wait(cluster, target_may_not_vote);
    cluster_stop(cluster, leader);

    cluster_start(cluster, behind);
    cluster->target = behind;
    cluster_wait(cluster, target_campaigns);
    cluster_run(cluster, 2 * CONSENSUS_ELECTION_MS);
    assert_int_equal(leader_of(cluster), -1);
    cluster->target = reverted;
    restart_target(cluster, "grep -qx unverified $d/catching-up");
    assert_int_equal(raft_catch_up(cluster->servers[reverted].consensus->raft),
                     RAFT_CATCHING_UP_UNVERIFIED);

    cluster->servers[leader].options.raft_multiplier = 1;
    cluster_start(cluster, leader);
    cluster_wait(cluster, target_has_caught_up);
    cluster_wait(cluster, all_stores_equal);
    cluster_free(cluster);
}

/* --- servers that are catching up --- */

/* A server that starts with an empty log normally may not vote until it has caught up with a
 * leader. It must still vote for the server that it chose to bootstrap the cluster, even after a
 * restart. Otherwise a new cluster whose servers restart during bootstrapping could never elect a
 * leader. */
static void the_bootstrap_choice_gets_the_vote_after_a_restart(void **state)
{
    static const struct {
        const char *name;
        raft_id from;
        raft_index last_index;
        enum raft_message_type type;
        bool votes;
    } cases[] = {
        {"another server", 9, 1, RAFT_VOTE_REQUEST, false},
        {"one with more than the first entry", 7, 2, RAFT_VOTE_REQUEST, false},
        {"a hand-over", 7, 1, RAFT_TIMEOUT_NOW, false},
        {"an append", 9, 5, RAFT_APPEND_REQUEST, false},
        {"the chosen one", 7, 1, RAFT_PRE_VOTE_REQUEST, true},
        {"after that, anybody", 9, 2, RAFT_VOTE_REQUEST, true},
    };
    struct cluster *cluster = cluster_new_as((struct cluster_plan){.servers = 1, .expect = 3});

    (void)state;
    assert_true(cluster->servers[0].consensus->catch_up.active);
    consensus_catch_up_chose(cluster->servers[0].consensus, 7);
    consensus_catch_up_chose(cluster->servers[0].consensus, 8);
    /* Restart the server twice and run all cases each time. Its log is still empty at the second
     * restart, so it must accept and reject the same messages as after the first. */
    for (int start = 1; start <= 2; start++) {
        cluster_stop(cluster, 0);
        cluster_start(cluster, 0);
        assert_true(cluster->servers[0].consensus->catch_up.active);
        for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
            const struct raft_message message = {
                .type = cases[i].type, .from = cases[i].from, .last_index = cases[i].last_index};
            struct consensus *consensus = cluster->servers[0].consensus;

            consensus_catch_up_allow_first_vote(consensus, &message);
            if ((raft_catch_up(consensus->raft) == RAFT_CAUGHT_UP) != cases[i].votes) {
                fail_msg("start %d: %s", start, cases[i].name);
            }
        }
    }
    cluster_free(cluster);
}

static void catching_up_path(struct cluster *cluster, int which, char out[128])
{
    (void)snprintf(out, 128, "%s/catching-up", cluster->dirs[which]);
}

/* Writes the marker file that keeps a server from voting until it has caught up. */
static void write_catching_up(struct cluster *cluster, int which, const char *text)
{
    char path[128];
    FILE *file;

    catching_up_path(cluster, which, path);
    file = fopen(path, "w");
    assert_non_null(file);
    (void)fputs(text, file);
    assert_int_equal(fclose(file), 0);
}

/* Returns true if no running server has the "catching-up" marker file, which keeps a server from
 * voting until it has caught up with a leader. */
static bool all_have_caught_up(struct cluster *cluster)
{
    for (int i = 0; i < CLUSTER_SERVERS_MAX; i++) {
        char path[128];

        catching_up_path(cluster, i, path);
        if (cluster->servers[i].consensus != NULL && access(path, F_OK) == 0) {
            return false;
        }
    }
    return true;
}

/* All three servers restart with a "catching-up" marker file, which would keep them from voting.
 * The files say that they voted during bootstrapping, and their logs are not empty, so they must
 * count as caught up. Otherwise all of them would wait to catch up with a leader, and no leader
 * could be elected. */
static void a_bootstrap_voter_keeps_voting_once_it_has_an_entry(void **state)
{
    struct cluster *cluster = cluster_new(3);

    (void)state;
    cluster_wait(cluster, all_have_caught_up);
    cluster_stop_all(cluster);
    for (int i = 0; i < 3; i++) {
        write_catching_up(cluster, i, "This server has not caught up.\n0000000000000007\nvoted\n");
        cluster_start(cluster, i);
        assert_false(cluster->servers[i].consensus->catch_up.active);
    }
    assert_true(all_have_caught_up(cluster));
    (void)cluster_leader(cluster);
    cluster_free(cluster);
}

/* --- recovery with peers.json --- */

/* Writes a peers.json for server `which` that lists the first `count` servers. */
static void write_peers(struct cluster *cluster, int which, int count)
{
    char path[128];
    FILE *file;

    (void)snprintf(path, sizeof(path), "%s/raft/peers.json", cluster->dirs[which]);
    file = fopen(path, "w");
    assert_non_null(file);
    for (int i = 0; i < count; i++) {
        (void)fprintf(file, "%s{\"id\": \"%s\", \"address\": \"%s:%d\"}", i == 0 ? "[" : ",",
                      node_id_of(cluster, i), cluster->servers[i].self.address,
                      cluster->servers[i].self.server_port);
    }
    (void)fprintf(file, "]");
    assert_int_equal(fclose(file), 0);
}

/* The same peers.json must not be applied twice. Regression test: a server crashed after applying
 * the file but before removing it. At the next start it appended the configuration again, in a term
 * far ahead of the other servers' terms. It then became leader although its log was behind, and the
 * entries that only the other servers had were lost. */
static void an_interrupted_recovery_is_not_applied_twice(void **state)
{
    struct cluster *cluster = cluster_new(3);
    raft_index last;
    raft_term term;

    (void)state;
    cluster_fill(cluster);
    cluster_stop_all(cluster);
    write_peers(cluster, 0, 2);
    cluster_start(cluster, 0);
    last = raft_last_index(cluster->servers[0].consensus->raft);
    term = raft_last_term(cluster->servers[0].consensus->raft);
    cluster_stop(cluster, 0);
    /* Write the same file again, as if the server had crashed before removing it. */
    write_peers(cluster, 0, 2);
    cluster_start(cluster, 0);
    assert_int_equal(raft_last_index(cluster->servers[0].consensus->raft), last);
    assert_int_equal(raft_last_term(cluster->servers[0].consensus->raft), term);
    cluster_stop(cluster, 0);
    write_peers(cluster, 0, 1); /* A file with different contents is applied. */
    cluster_start(cluster, 0);
    assert_int_equal(raft_last_index(cluster->servers[0].consensus->raft), last + 1);
    assert_true(raft_last_term(cluster->servers[0].consensus->raft) > term);
    cluster_free(cluster);
}

/* Appends a configuration entry to a server's log, as if a leader had sent it. */
static void log_append(struct consensus *consensus, const struct raft_configuration *configuration)
{
    uint8_t bytes[RAFT_CONFIGURATION_BYTES_MAX];
    const struct raft_entry entry = {.index = raft_last_index(consensus->raft) + 1,
                                     .term = raft_last_term(consensus->raft),
                                     .type = RAFT_ENTRY_CONFIGURATION,
                                     .data = bytes,
                                     .size = raft_configuration_encode(configuration, bytes)};
    const struct wal_write write = {.sequence = 1 << 20, .entries = &entry, .entry_count = 1};

    assert_int_equal(wal_write(consensus->wal, &write), WAL_OK);
}

/* Regression test: a leader replicated a configuration change to only one follower and was then
 * lost. After recovery with peers.json, that follower rejected all entries from the new leader. */
static void expect_unshared_configuration_to_be_replaced(bool restarts)
{
    struct cluster *cluster = cluster_new(3);
    struct raft_configuration change;
    struct raft_entry noop = {.type = RAFT_ENTRY_NOOP};
    struct raft_message message = {.type = RAFT_APPEND_REQUEST, .entry_count = 1, .round = 1};
    struct raft_event event = {
        .type = RAFT_EVENT_MESSAGE, .message = &message, .entries = &noop, .entry_count = 1};
    struct consensus *consensus;
    int rc;

    cluster_fill(cluster);
    cluster_stop_all(cluster);
    cluster_start(cluster, 0);
    consensus = cluster->servers[0].consensus;
    message.prev_index = raft_last_index(consensus->raft);
    message.prev_term = raft_last_term(consensus->raft);
    change = *raft_configuration(consensus->raft);
    change.servers[0].voter = !change.servers[0].voter;
    log_append(consensus, &change);
    cluster_stop(cluster, 0);
    write_peers(cluster, 0, 2);
    cluster_start(cluster, 0);
    if (restarts) {
        cluster_stop(cluster, 0);
        cluster_start(cluster, 0);
    }
    consensus = cluster->servers[0].consensus;
    assert_int_equal(raft_last_index(consensus->raft), message.prev_index + 2);
    /* Simulate that server 1 has won the election, because its log has entries of a later term. It
     * sends an entry that replaces the configuration change that only server 0 has. */
    message.from = peers_id(&cluster->servers[1].self.id);
    message.to = consensus->id;
    message.term = raft_term_now(consensus->raft) + 1;
    noop.index = message.prev_index + 1;
    noop.term = message.term;
    event.now_ms = consensus_clock_ms(consensus);
    rc = consensus_step(consensus, &event);
    assert_int_equal(rc, RAFT_OK);
    assert_int_equal(raft_last_index(consensus->raft), message.prev_index + 1);
    assert_int_equal(raft_configuration(consensus->raft)->count, 2);
    cluster_free(cluster);
}

static void a_recovered_server_gives_up_a_configuration_that_only_it_has(void **state)
{
    (void)state;
    expect_unshared_configuration_to_be_replaced(false);
}

/* The first start deletes peers.json, so the second has only the log to show the recovery. */
static void a_recovered_server_gives_it_up_after_a_restart_too(void **state)
{
    (void)state;
    expect_unshared_configuration_to_be_replaced(true);
}

/* A server that peers.json lists must vote even if it has not caught up with a leader. Regression
 * test: some servers were still catching up when the others were lost. Without a leader they could
 * not finish, so they never voted, and the recovery failed. */
static void a_server_in_peers_json_votes_before_it_has_caught_up(void **state)
{
    struct cluster *cluster = cluster_new(3);

    (void)state;
    cluster_fill(cluster);
    cluster_stop_all(cluster);
    for (int i = 0; i < 2; i++) {
        write_catching_up(cluster, i, "");
        write_peers(cluster, i, 2);
    }
    cluster_start(cluster, 0);
    cluster_start(cluster, 1);
    (void)cluster_leader(cluster);
    cluster_wait(cluster, all_stores_equal);
    cluster_free(cluster);
}

/* Expects server `which` to refuse to open with an error that contains `expected`. */
static void expect_refusal(struct cluster *cluster, int which, const char *expected)
{
    struct errmsg err = {{0}};
    struct consensus *consensus;

    assert_int_not_equal(consensus_open(&cluster->servers[which].options, &consensus, &err), 0);
    if (strstr(err.text, expected) == NULL) {
        fail_msg("\"%s\" lacks \"%s\"", err.text, expected);
    }
}

/* Writes a peers.json that lists only the first server, as an editor or a script might. */
static void write_respelled_peers(struct cluster *cluster, unsigned seed)
{
    static const char *const marks[] = {"", "\xef\xbb\xbf"}, *const ends[] = {"", "\n", "\r\n"};
    static const char *const blanks[] = {"", " ", "\\t", "\\r\\n"};
    static const char *const ids[] = {"id", "ID", "Id"}, *const addresses[] = {"address",
                                                                               "Address"};
    static const char *const others[] = {"", ", \"non_voter\": false", ", \"non_voter\": null",
                                         ", \"name\": \"a\""};
    char path[128];

    (void)snprintf(path, sizeof(path), "%s/raft/peers.json", cluster->dirs[0]);
    FILE *file = fopen(path, "w");

    assert_non_null(file);
#define ANY(choices) (choices)[(size_t)rand_r(&seed) % ARRAY_COUNT(choices)]
    (void)fputs(ANY(marks), file);
    (void)fprintf(file, "[{\"%s\": \"%s", ANY(ids), node_id_of(cluster, 0));
    (void)fprintf(file, "%s\",", ANY(blanks));
    (void)fputs(ANY(ends), file);
    (void)fprintf(file, "\"%s\": \"", ANY(addresses));
    (void)fprintf(file, "%s%s:%d", ANY(blanks), cluster->servers[0].self.address,
                  cluster->servers[0].self.server_port);
    (void)fprintf(file, "%s\"", ANY(blanks));
    (void)fprintf(file, "%s}]", ANY(others));
    (void)fputs(ANY(ends), file);
    assert_int_equal(fclose(file), 0);
}

/* A file with the meaning of the one that was just applied adds no entry to the log. */
static void a_respelled_peers_json_means_the_same(void **state)
{
    struct cluster *cluster = cluster_new(1);

    (void)state;
    cluster_fill(cluster);
    cluster_stop(cluster, 0);
    write_peers(cluster, 0, 1);
    cluster_start(cluster, 0);
    const raft_index index = consensus_peers_index(cluster->servers[0].consensus);

    for (unsigned seed = 0; seed < 20; seed++) {
        cluster_stop(cluster, 0);
        write_respelled_peers(cluster, seed);
        cluster_start(cluster, 0);
        assert_int_equal(consensus_peers_index(cluster->servers[0].consensus), index);
    }
    cluster_free(cluster);
}

static void a_mistake_in_peers_json_changes_nothing(void **state)
{
#define PEER(id, more) "{\"id\": \"" id "\", \"address\": \"127.0.0.1:1\"" more "}"
#define OTHER_ID "11111111-1111-1111-1111-111111111111"
    static const char *const cases[][2] = {
        {"[" PEER(OTHER_ID, ""), "failed to parse"},
        {"[]", "1 to 16 peers"},
        {"[" PEER(OTHER_ID, "") ",]", "commas only between items"},
        {"\xef\xbb\xbf[" PEER(OTHER_ID, "") "] // db-11", "JSON has no comments"},
        {"\"[]\"", "encoded it twice"},
        {"[" PEER("server-0", "") "]", "needs the \"id\""},
        {"[{\"id\": \"" OTHER_ID "\"}]", "needs an \"address\""},
        {"[" PEER(OTHER_ID, ", \"non_voter\": 1") "]", "true or false"},
        {"[" PEER(OTHER_ID, "") "," PEER(OTHER_ID, "") "]", "same id or address"},
        {"[" PEER(OTHER_ID, ", \"non_voter\": true") "]", "no voter"},
        {"[" PEER(OTHER_ID, "") "]", "own id"},
        {"[" PEER(OTHER_ID, ", \"non_voter\": \"true\"") "]", "true or false"},
        {"[" PEER(OTHER_ID, ", \"non-voter\": true") "]", "peer 1: only the field"},
        {"[" PEER(OTHER_ID, ", \"address\": \"a:1\"") "]", "duplicate object key"},
        {"[" PEER(OTHER_ID, ", \"Address\": \"a:1\"") "]", "two spellings"},
        {"[{\"id\": \"" OTHER_ID "\", \"address\": \"a:port\"}]", "needs an \"address\""},
        {"[{\"id\": \"" OTHER_ID "\", \"address\": \"\u00a0a:1\"}]", "no-break space"},
        {"[{\u201cid\u201d: 1}]", "typographic quote"},
        {"\xff\xfe[", "peers.json:1:1: the text is UTF-16"},
    };
    struct cluster *cluster = cluster_new(1);
    const raft_index index = consensus_peers_index(cluster->servers[0].consensus);
    char script[256];

    (void)state;
    cluster_fill(cluster);
    cluster_stop(cluster, 0);
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        (void)snprintf(script, sizeof(script), "echo '%s' >$d/raft/peers.json", cases[i][0]);
        run_in_data_dir(cluster, 0, script);
        expect_refusal(cluster, 0, cases[i][1]);
    }
    run_in_data_dir(cluster, 0, "rm $d/raft/peers.json");
    cluster_start(cluster, 0);
    assert_int_equal(consensus_peers_index(cluster->servers[0].consensus), index);
    cluster_free(cluster);
}

/* --- unusable files --- */

#define FIRST_SEGMENT "0000000000000001.wal"
#define DAMAGE_LOG                                                                                 \
    "printf damage | dd of=$d/raft/" FIRST_SEGMENT " bs=1 seek=16 conv=notrunc status=none"

static void expect_key(struct cluster *cluster, int which, const char *key)
{
    struct store_txn txn;
    struct kv_entry entry;

    store_read_begin(cluster->servers[which].store, &txn);
    assert_true(kv_find(&txn, slice_from_text(key), &entry));
    assert_int_equal(store_read_end(&txn), 0);
}

static bool target_has_usable_files(struct cluster *cluster)
{
    return !consensus_has_unusable_files(cluster->servers[cluster->target].consensus);
}

/* The server has forgotten its votes, so it must not return as a voter. */
static void a_server_with_unusable_files_rejoins_as_a_non_voter(void **state)
{
    static const struct {
        const char *damage, *check;
    } cases[] = {
        {DAMAGE_LOG, "grep -q damage $d/raft/damaged/" FIRST_SEGMENT},
        {"rm $d/raft/*.wal && touch $d/raft/cluster-id", "true"},
        {"touch $d/replacing-files", "test ! -e $d/replacing-files"},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct cluster *cluster = cluster_new_as(
            (struct cluster_plan){.servers = 3, .stable_ms = CLUSTER_NEVER_STABLE_MS});

        cluster_fill(cluster);
        cluster_wait(cluster, all_have_caught_up);
        cluster->target = 0;
        restart_target(cluster, cases[i].damage);
        assert_false(target_has_usable_files(cluster));
        cluster_wait(cluster, target_has_usable_files);
        assert_false(configured_server(cluster, cluster_leader(cluster), 0)->voter);
        cluster_wait(cluster, all_stores_equal);
        restart_target(cluster, cases[i].check);
        assert_true(target_has_usable_files(cluster));
        cluster_free(cluster);
    }
}

/* Only the damaged server and the leader have the write, so the third server must not be elected.
 */
static void a_server_with_unusable_files_waits_for_a_leader_of_the_others(void **state)
{
    struct cluster *cluster = cluster_new(3);

    (void)state;
    cluster_fill(cluster);
    cluster_wait(cluster, all_have_caught_up);
    cluster_stop(cluster, 2);
    cluster_put(cluster, 0, "acknowledged", "1");
    cluster_written(cluster);
    cluster_stop_all(cluster);
    run_in_data_dir(cluster, 0, DAMAGE_LOG);
    write_peers(cluster, 0, 1);
    expect_refusal(cluster, 0, "cannot recover the site");
    run_in_data_dir(cluster, 0, "rm $d/raft/peers.json");
    cluster_start(cluster, 0);
    cluster_start(cluster, 2);
    cluster_run(cluster, 2500);
    cluster->target = 0;
    assert_int_equal(leader_of(cluster), -1);
    assert_false(target_has_usable_files(cluster));
    run_in_data_dir(cluster, 0, "grep -q damage $d/raft/" FIRST_SEGMENT);
    cluster_start(cluster, 1);
    cluster_wait(cluster, target_has_usable_files);
    cluster_wait(cluster, all_stores_equal);
    expect_key(cluster, 0, "acknowledged");
    cluster_free(cluster);
}

static bool target_has_no_leader(struct cluster *cluster)
{
    return cluster->servers[cluster->target].consensus->leader == 0;
}

static bool target_has_given_up(struct cluster *cluster)
{
    return !target_has_usable_files(cluster);
}

/* Returns whether the server has been outvoted, and has recorded that on its disk. */
static bool target_could_give_up(struct cluster *cluster)
{
    const struct consensus *consensus = cluster->servers[cluster->target].consensus;

    return consensus->conflict.outvoted && !file_queue_busy(consensus->files);
}

/* Server 0 is reverted and server 2 was down, so they elect a leader that lacks a write. */
static void a_contradicted_log_is_kept_and_replaced_even_after_a_restart(void **state)
{
    struct cluster *cluster = cluster_new(3);

    (void)state;
    cluster_fill(cluster);
    cluster_wait(cluster, all_have_caught_up);
    cluster->target = 0;
    restart_target(cluster, "cp -a $d $d.image");
    cluster_stop(cluster, 2);
    cluster_put(cluster, 1, "forgotten", "1");
    cluster_written(cluster);
    cluster_stop(cluster, 0);
    run_in_data_dir(cluster, 0, "rm -r $d && mv $d.image $d");
    /* The others do not prefer a server that cannot campaign, and it ignores their requests. */
    cluster->target = 1;
    cluster_wait(cluster, target_has_no_leader);
    cluster->servers[1].consensus->catch_up = (struct consensus_catch_up){.active = true};
    cluster->servers[1].consensus->raft->catch_up = RAFT_CATCHING_UP;
    /* A backup is reading the store, which must not be emptied until it has finished. */
    struct consensus *outvoted = cluster->servers[1].consensus;
    consensus_store_hold(outvoted);
    cluster_start(cluster, 0);
    cluster_start(cluster, 2);
    cluster_wait(cluster, target_could_give_up);
    consensus_conflict_sweep(outvoted, consensus_now_ms(outvoted));
    assert_true(target_has_usable_files(cluster));
    consensus_store_release(outvoted);

    cluster_wait(cluster, target_has_given_up);
    restart_target(cluster, "test -f $d/log-conflict");
    assert_false(target_has_usable_files(cluster));
    assert_true(consensus_state_report(cluster->servers[1].consensus).lost_writes);
    cluster_wait(cluster, target_has_usable_files);
    cluster_wait(cluster, all_stores_equal);
    run_in_data_dir(cluster, 1, "test -f $d/lost-writes && grep -q forgotten $d/raft/damaged/*");
    cluster_free(cluster);
}

static bool first_segment_is_gone(struct cluster *cluster)
{
    char path[128];

    (void)snprintf(path, sizeof(path), "%s/raft/" FIRST_SEGMENT, cluster->dirs[0]);
    return access(path, F_OK) != 0;
}

static bool target_has_state(struct cluster *cluster)
{
    return consensus_has_state(cluster->servers[cluster->target].consensus);
}

/* No other server has the data, so the next start would lose it. */
static void a_running_server_replaces_a_damaged_log_with_a_snapshot(void **state)
{
    struct cluster *cluster = cluster_new(1);
    struct consensus_limits limits = cluster->servers[0].options.limits;

    (void)state;
    cluster_fill(cluster);
    run_in_data_dir(cluster, 0, DAMAGE_LOG);
    limits.check_interval_ms = 100;
    consensus_set_limits(cluster->servers[0].consensus, &limits);
    cluster_wait(cluster, first_segment_is_gone);
    assert_true(consensus_state_report(cluster->servers[0].consensus).damage);
    restart_target(cluster, "true");
    assert_true(target_has_usable_files(cluster));
    cluster_wait(cluster, target_has_state);
    expect_key(cluster, 0, "fill-99");
    cluster_free(cluster);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_wiped_server_does_not_make_a_cluster_of_its_own),
        cmocka_unit_test(a_wiped_server_under_its_old_id_does_not_vote),
        cmocka_unit_test(a_wiped_server_under_its_old_id_catches_up),
        cmocka_unit_test(a_reverted_server_does_not_vote_until_it_has_caught_up),
        cmocka_unit_test(a_reverted_server_does_not_vote_after_its_leader_has_died),
        cmocka_unit_test(the_bootstrap_choice_gets_the_vote_after_a_restart),
        cmocka_unit_test(a_bootstrap_voter_keeps_voting_once_it_has_an_entry),
        cmocka_unit_test(an_interrupted_recovery_is_not_applied_twice),
        cmocka_unit_test(a_recovered_server_gives_up_a_configuration_that_only_it_has),
        cmocka_unit_test(a_recovered_server_gives_it_up_after_a_restart_too),
        cmocka_unit_test(a_server_in_peers_json_votes_before_it_has_caught_up),
        cmocka_unit_test(a_respelled_peers_json_means_the_same),
        cmocka_unit_test(a_mistake_in_peers_json_changes_nothing),
        cmocka_unit_test(a_server_with_unusable_files_rejoins_as_a_non_voter),
        cmocka_unit_test(a_server_with_unusable_files_waits_for_a_leader_of_the_others),
        cmocka_unit_test(a_contradicted_log_is_kept_and_replaced_even_after_a_restart),
        cmocka_unit_test(a_running_server_replaces_a_damaged_log_with_a_snapshot),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
