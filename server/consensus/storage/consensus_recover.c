/* Recovers a cluster that has permanently lost a majority of its servers. An operator lists the
 * surviving servers in data_dir/raft/peers.json, in Consul's format. At the next start, the server
 * appends that list to its log as a configuration entry and removes the file.
 *
 * Each survivor does this independently, and their logs may differ. The server with the most
 * up-to-date log (compared by last term, then by last index) must still win the election. Every
 * server therefore computes the new entry's term by adding the same constant to the term of its
 * last entry. The constant is large, because a lost server may have used the next few terms for
 * other entries.
 *
 * The entry is written only once, even if the server stops before it removes the file. A second
 * entry would make this log look more up to date than longer logs. Entries that only those logs
 * hold would then be lost. */

#include "server/consensus/storage/consensus_recover.h"

#include <assert.h>
#include <jansson.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "server/base/file.h"
#include "server/base/hcl.h"
#include "server/base/json.h"
#include "server/base/log.h"
#include "server/base/text.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_catch_up.h"
#include "server/consensus/membership/consensus_servers.h"
#include "server/consensus/storage/consensus_conflict.h"
#include "server/net/address.h"

enum {
    RECOVER_PATH_BYTES_MAX = 4096,     /* longest path of peers.json */
    RECOVER_FILE_BYTES_MAX = 64 * 1024 /* largest size of peers.json */
};

static const raft_term RECOVER_TERM_STEP = RAFT_RECOVERY_TERMS;

bool consensus_recover_path(const struct consensus *consensus, char *out, size_t out_bytes)
{
    const char *dir = consensus->options.data_dir;

    if (dir == NULL) {
        return false;
    }
    (void)snprintf(out, out_bytes, "%s/raft/peers.json", dir);
    return access(out, F_OK) == 0;
}

/* --- reading --- */

static int recover_fail(struct errmsg *err, const char *path, const char *what)
{
    return errmsg_set(err, STORE_ECORRUPT, "recovery failed to parse %.300s: %s", path, what);
}

static int recover_fail_peer(struct errmsg *err, const char *path, size_t position,
                             const char *what)
{
    return errmsg_set(err, STORE_ECORRUPT, "recovery failed to parse %.300s: peer %zu: %s", path,
                      position + 1, what);
}

/* Returns the flaw of a peer of which a field would be lost, or NULL. As in Consul, names ignore
 * case and other fields are allowed. An unknown boolean, however, can only be meant as "non_voter".
 */
static const char *recover_review_fields(const json_t *peer)
{
    static const char *const known[] = {"id", "address", "non_voter", NULL};
    const char *name;
    json_t *value;

    json_object_foreach(json_unconst(peer), name, value)
    {
        if (slice_is_one_of_nocase(slice_from_text(name), known)) {
            if (!json_equal(value, json_find(peer, name))) {
                return "a field is given in two spellings; keep one";
            }
        } else if (json_is_boolean(value)) {
            return "only the field \"non_voter\" can be true or false; check its spelling";
        } else {
            log_write(LOG_WARN, CONSENSUS_LOG,
                      "ignored an unknown field in peers.json: field=%.100s", name);
        }
    }
    return NULL;
}

/* Copies a peer's address without the blanks around it. Returns false unless it is "host:port". */
static bool recover_read_address(const json_t *peer, char out[CONSENSUS_ADDRESS_BYTES])
{
    const struct slice text = text_trim(json_slice(json_find(peer, "address")));
    char host[CONSENSUS_ADDRESS_BYTES];
    uint16_t port = 0;

    for (size_t i = 0; i < text.size; i++) {
        if ((unsigned char)text.data[i] <= ' ' || (unsigned char)text.data[i] > '~') {
            return false;
        }
    }
    return slice_copy_text(text, out, CONSENSUS_ADDRESS_BYTES) && strchr(out, ':') != NULL &&
           address_parse(out, 1, host, sizeof(host), &port);
}

static int recover_add(const json_t *peer, const struct raft_configuration *before,
                       struct raft_configuration *out, const char *path, struct errmsg *err)
{
    const char *flaw = recover_review_fields(peer);
    const json_t *non_voter = json_find(peer, "non_voter");
    char address[CONSENSUS_ADDRESS_BYTES];
    struct consensus_server_info former;
    struct uuid uuid;

    if (flaw != NULL) {
        return recover_fail_peer(err, path, out->count, flaw);
    }
    if (!uuid_parse(text_trim(json_slice(json_find(peer, "id"))), &uuid) || uuid_is_zero(&uuid)) {
        return recover_fail_peer(err, path, out->count,
                                 "each peer needs the \"id\" of a server (its node-id file)");
    }
    if (!recover_read_address(peer, address)) {
        return recover_fail_peer(
            err, path, out->count,
            "each peer needs an \"address\", IP:port, without a blank or a no-break space in it");
    }
    if (non_voter != NULL && !json_is_null(non_voter) && !json_is_boolean(non_voter)) {
        return recover_fail_peer(err, path, out->count, "\"non_voter\" must be true or false");
    }
    for (size_t i = 0; i < out->count; i++) {
        struct consensus_server_info info;

        if (out->servers[i].id == peers_id(&uuid) ||
            (consensus_server_info(&out->servers[i], &info) &&
             strcmp(info.address, address) == 0)) {
            return recover_fail_peer(err, path, out->count,
                                     "two peers have the same id or address");
        }
    }
    /* Take the name from the previous configuration, or "" if the server is not listed there.
     * All servers agree on that name, whereas their gossip data may differ. */
    (void)consensus_server_info(raft_configuration_find(before, peers_id(&uuid)), &former);
    consensus_configuration_add(out, &uuid, former.name, address)->voter = !json_is_true(non_voter);
    return 0;
}

static int recover_read_peers(const json_t *root, const struct consensus *consensus,
                              const struct raft_configuration *before,
                              struct raft_configuration *out, const char *path, struct errmsg *err)
{
    bool voter = false;
    bool self = false;

    if (!json_is_array(root) || json_array_size(root) == 0 ||
        json_array_size(root) > RAFT_SERVERS_MAX) {
        return errmsg_set(err, STORE_ECORRUPT,
                          "recovery failed to parse %.300s: the file must contain a list of 1 to "
                          "16 peers%s",
                          path, json_is_string(root) ? TEXT_ENCODED_TWICE : "");
    }
    memset(out, 0, sizeof(*out));
    for (size_t i = 0; i < json_array_size(root); i++) {
        const int rc = recover_add(json_array_get(root, i), before, out, path, err);

        if (rc != 0) {
            return rc;
        }
    }
    for (size_t i = 0; i < out->count; i++) {
        voter = voter || out->servers[i].voter;
        self = self || out->servers[i].id == consensus->id;
    }
    if (!voter || !self) {
        return recover_fail(err, path,
                            voter ? "the file does not list this server's own id"
                                  : "the file lists no voter");
    }
    return 0;
}

static int recover_read(const struct consensus *consensus, const struct raft_configuration *before,
                        struct raft_configuration *out, const char *path, struct errmsg *err)
{
    struct buffer text = {0};
    struct errmsg cause;
    const int error = file_read(path, RECOVER_FILE_BYTES_MAX, &text);
    json_t *root = error == 0 ? hcl_parse_json(buffer_slice(&text),
                                               JSON_REJECT_DUPLICATES | JSON_DECODE_ANY, &cause)
                              : NULL;

    buffer_deinit(&text);
    if (error != 0) {
        return errmsg_set(err, STORE_EIO, "cannot read %.300s: %s", path, strerror(error));
    }
    if (root == NULL) {
        return errmsg_set(err, STORE_ECORRUPT, "recovery failed to parse %.300s:%.200s", path,
                          cause.text);
    }
    const int rc = recover_read_peers(root, consensus, before, out, path, err);
    json_decref(root);
    return rc;
}

/* --- writing --- */

/* Returns whether the log ends with an entry from peers.json. Unlike an ordinary configuration
 * change, its term is exactly RECOVER_TERM_STEP higher than that of the previous entry. */
static bool recover_ends_log(const struct raft_state *state)
{
    if (state->configuration == NULL || state->configuration->index != state->last_index ||
        state->run_count == 0) {
        return false;
    }
    const struct raft_term_run *last = &state->runs[state->run_count - 1];
    raft_term previous_term = state->prev_term;

    if (state->run_count > 1) {
        previous_term = last[-1].term;
    }
    return last->first == state->last_index && last->term == previous_term + RECOVER_TERM_STEP;
}

/* Returns whether the log already ends with the recovery entry for `wanted`. This happens if the
 * server stopped before it removed peers.json. */
static bool recover_is_written(const struct raft_state *state,
                               const struct raft_configuration *wanted)
{
    uint8_t found_bytes[RAFT_CONFIGURATION_BYTES_MAX];
    uint8_t wanted_bytes[RAFT_CONFIGURATION_BYTES_MAX];

    if (!recover_ends_log(state)) {
        return false;
    }
    const size_t size = raft_configuration_encode(wanted, wanted_bytes);
    return raft_configuration_encode(state->configuration, found_bytes) == size &&
           memcmp(found_bytes, wanted_bytes, size) == 0;
}

int consensus_recover_write(struct consensus *consensus, const struct raft_state *state,
                            struct errmsg *err)
{
    const raft_term last_term = state->last_index >= state->first_index && state->run_count > 0
                                    ? state->runs[state->run_count - 1].term
                                    : state->prev_term;
    struct raft_configuration configuration;
    uint8_t bytes[RAFT_CONFIGURATION_BYTES_MAX];
    char path[RECOVER_PATH_BYTES_MAX];

    assert(consensus->raft == NULL); /* The core must not see its log change. */
    if (!consensus_recover_path(consensus, path, sizeof(path))) {
        return 0;
    }
    log_write(LOG_INFO, CONSENSUS_LOG, "found peers.json file, recovering Raft configuration...");
    if (state->last_index == 0) {
        return errmsg_set(err, STORE_ECORRUPT,
                          "refused to recover cluster with no initial state, this is probably an "
                          "operator error: remove %.300s",
                          path);
    }
    int rc = recover_read(consensus,
                          state->configuration != NULL ? state->configuration
                                                       : &consensus->snapshots.newest.configuration,
                          &configuration, path, err);
    if (rc != 0) {
        return rc;
    }
    consensus->recovery.done = true;
    if (recover_is_written(state, &configuration)) {
        log_write(LOG_INFO, CONSENSUS_LOG,
                  "the configuration from peers.json is already in the Raft log");
        return 0;
    }
    const struct raft_entry entry = {.index = state->last_index + 1,
                                     .term = last_term + RECOVER_TERM_STEP,
                                     .type = RAFT_ENTRY_CONFIGURATION,
                                     .data = bytes,
                                     .size = raft_configuration_encode(&configuration, bytes)};
    const bool later = state->term >= entry.term;
    const struct wal_write write = {.sequence = 1,
                                    .hard_state_changed = true,
                                    .term = later ? state->term : entry.term,
                                    .vote = later ? state->vote : 0,
                                    .entries = &entry,
                                    .entry_count = 1};

    rc = wal_write(consensus->wal, &write);
    if (rc != WAL_OK) {
        return errmsg_set(err, STORE_EIO, "cannot write the recovered configuration: %s",
                          wal_strerror(rc));
    }
    log_write(LOG_WARN, CONSENSUS_LOG,
              "forcing the Raft configuration from peers.json: servers=%zu", configuration.count);
    return 0;
}

int consensus_recover_end(struct consensus *consensus, struct errmsg *err)
{
    char path[RECOVER_PATH_BYTES_MAX];
    char directory[PATH_MAX];

    if (!consensus->recovery.done || !consensus_recover_path(consensus, path, sizeof(path))) {
        return 0;
    }
    /* A server that is catching up from an empty log normally may not vote. Lift that restriction:
     * the operator has chosen the voters in peers.json, and there may be no leader left to catch up
     * with. If this server has forgotten any votes, they belong to earlier terms and no longer
     * matter. The saved commit index could make it reject the log that the survivors elect. */
    if (consensus_conflict_forget_commit(consensus, err) != 0 ||
        consensus_catch_up_forget(consensus, err) != 0) {
        return STORE_EIO;
    }
    /* Remove peers.json and sync its directory. If the file reappeared after a power failure, the
     * next start would apply it again and undo later configuration changes. */
    if (unlink(path) != 0 ||
        (errno = file_sync_directory(consensus_path(consensus, "raft", directory))) != 0) {
        return errmsg_set_errno(err, STORE_EIO, "failed to delete %.300s, please delete it by hand",
                                path);
    }
    log_write(LOG_INFO, CONSENSUS_LOG, "deleted peers.json file after successful recovery");
    return 0;
}

/* After a recovery from peers.json, the elected leader may have a more recent log and overwrite any
 * of this server's unapplied entries, including the entry from peers.json. The Raft core would then
 * revert to the previous configuration, whose own entry may be overwritten too. If that previous
 * configuration is not applied yet, this function replaces it with a copy of the one from
 * peers.json. */
void consensus_recover_complete(struct consensus *consensus, struct raft_state *state)
{
    const raft_index certain = consensus->apply.index > 0 ? consensus->apply.index : 1;

    if (!recover_ends_log(state) || state->configuration_before == NULL ||
        state->configuration_before->index <= certain) {
        return;
    }
    consensus->recovery.before = *state->configuration;
    consensus->recovery.before.index = certain;
    state->configuration_before = &consensus->recovery.before;
}
