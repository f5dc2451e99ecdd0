/* Chooses between the configured gossip key and the keys in data_dir/serf.
 *
 * The saved keys take precedence over `encrypt` once the agent has met another member, so a
 * mistyped key cannot cut off a working agent. An agent that has missed a rotation recognizes
 * this from its failed joins, because members encrypt their errors with their primary key. It
 * replaces its keyring with `encrypt` if more members have responded with that key than it has
 * live servers. The key must not be among its last 16 primary keys, or a removed host could draw
 * the agent back to a removed key. */

#include <openssl/sha.h>

#include "server/base/log.h"
#include "server/gossip/membership_internal.h"
#include "server/gossip/serf_dir.h"

/* How long the saved keys get to find the servers, once a member has used the configured key. */
enum { SAVED_KEYS_GRACE_MS = 2000 };

static struct gossip_key key_digest(const struct gossip_key *key)
{
    struct gossip_key digest = {.size = SHA256_DIGEST_LENGTH};

    (void)SHA256((const unsigned char *)key->bytes, key->size, (unsigned char *)digest.bytes);
    return digest;
}

static bool configured_key_is_new(const struct membership_keys *keys)
{
    const struct gossip_key digest = key_digest(&keys->setting.key);

    return keys->setting.key.size > 0 && !keyring_has(&keys->used, &digest);
}

static void mark_used(struct membership *membership, const struct gossip_key *key)
{
    struct gossip_keyring *used = &membership->keys.used;

    keyring_rotate(used, &(struct keyring_setting){key_digest(key), KEYRING_STAGE_USE});
    if (membership->keys.saved) {
        serf_dir_write_keys(membership->dir, SERF_FILE_USED_KEYS, used);
    }
}

void membership_confirm_keys(struct membership *membership)
{
    if (membership->keys.untried) {
        membership->keys.untried = false;
        serf_dir_remove(membership->dir, SERF_FILE_UNTRIED_KEYS);
    }
}

void membership_save_keys(struct membership *membership, const struct gossip_keyring *keyring)
{
    if (membership->keys.saved) {
        serf_dir_write_keys(membership->dir, SERF_FILE_KEYS, keyring);
    }
    /* Many rotations must not push an outdated `encrypt` out of the list. */
    if (!configured_key_is_new(&membership->keys)) {
        mark_used(membership, &membership->keys.setting.key);
    }
    mark_used(membership, &keyring->keys[0]);
}

int membership_load_keys(struct membership *membership, struct gossip_keyring *out,
                         struct errmsg *err)
{
    struct membership_keys *keys = &membership->keys;
    struct serf_dir *dir = membership->dir;
    const struct gossip_key *key = &keys->setting.key;
    const bool damaged = keys->saved && serf_dir_read_keys(dir, SERF_FILE_KEYS, out, err) != 0;

    /* An agent may fall back on its configured key, but never on plain text. */
    if (damaged && key->size == 0) {
        return -1;
    }
    if (keys->saved) {
        struct gossip_keyring untried;

        /* These files are optional. The first is outdated if an operator has edited the keys. */
        (void)serf_dir_read_keys(dir, SERF_FILE_UNTRIED_KEYS, &untried, err);
        (void)serf_dir_read_keys(dir, SERF_FILE_USED_KEYS, &keys->used, err);
        keys->untried = out->count == 1 && keyring_has(&untried, &out->keys[0]);
    }
    if (key->size == 0) {
        return 0;
    }
    /* Without the list, nothing shows that `encrypt` has changed. It may be a removed key. */
    if (keys->used.count == 0) {
        mark_used(membership, key);
    }
    if (damaged || !keys->saved) {
        *out = (struct gossip_keyring){1, {*key}}; /* A damaged file may become readable again. */
    }
    if (keyring_has(out, key) || (out->count > 0 && !keys->untried)) {
        return 0;
    }
    *out = (struct gossip_keyring){1, {*key}};
    keys->untried = true;
    membership_save_keys(membership, out);
    serf_dir_write_keys(dir, SERF_FILE_UNTRIED_KEYS, out);
    return 0;
}

void membership_set_key(struct membership *membership, const struct keyring_setting *setting)
{
    struct gossip *gossip = pool_gossip(membership->pool);
    const struct gossip_keyring *keyring = gossip_keyring(gossip);

    membership->keys.setting = *setting;
    membership->keys.user_count = 0;
    gossip_rotate(gossip, setting);
    if (setting->key.size > 0 && keyring->count > 0 && !keyring_has(keyring, &setting->key)) {
        log_write(LOG_WARN, MEMBERSHIP_LOG,
                  "ignoring `encrypt` because this agent has other gossip keys; update `encrypt` "
                  "after a key rotation, or change the key with `encrypt_rotation`");
    }
}

const struct keyring_setting *membership_key_setting(const struct membership *membership)
{
    return &membership->keys.setting;
}

void membership_note_key(void *context, const struct gossip_address *from, struct slice response)
{
    struct membership *membership = context;
    struct membership_keys *keys = &membership->keys;

    for (size_t i = 0; i < keys->user_count; i++) {
        if (gossip_address_equal(&keys->users[i], from)) {
            return;
        }
    }
    if (keys->user_count < SAVED_SERVERS_MAX && configured_key_is_new(keys) &&
        gossip_stream_has_key(response, &keys->setting.key)) {
        keys->users[keys->user_count++] = *from;
        keys->decide_ms = uv_now(membership->loop) + SAVED_KEYS_GRACE_MS;
    }
}

void membership_follow_key(struct membership *membership)
{
    struct membership_keys *keys = &membership->keys;
    const struct keyring_setting setting = keys->setting;
    size_t servers = 0;

    if (keys->user_count == 0 || uv_now(membership->loop) < keys->decide_ms) {
        return;
    }
    for (size_t i = 0; i < membership_count(membership); i++) {
        const struct member *member = membership_at(membership, i);

        servers += member->status == MEMBER_ALIVE &&
                   (member->server_port != 0 || member_is_consul_server(member));
    }
    /* One new host with a key that has not been rolled out must not draw the others away. */
    if (keys->user_count > servers || gossip_alive(pool_gossip(membership->pool)) == 1) {
        log_write(LOG_WARN, MEMBERSHIP_LOG,
                  "replacing the saved gossip keys with `encrypt`, which the site now uses");
        membership_set_key(membership,
                           &(struct keyring_setting){setting.key, KEYRING_STAGE_FINISH});
        membership_set_key(membership, &setting);
        pool_rejoin(membership->pool, NULL);
    }
    keys->user_count = 0;
}
