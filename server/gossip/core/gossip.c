/* Creates and frees the gossip core, runs its timers, and implements its accessors. */

#include "server/gossip/core/gossip.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/util/hash.h"
#include "kv/util/splitmix.h"
#include "server/gossip/core/gossip_internal.h"

enum {
    META_TAGS = 0xff, /* First byte of the encoded tags. A MessagePack map follows. */
    FORGET_FAILED_S = 72 * 3600,
};

/* The protocol versions that Consul 1.8.7 advertises: memberlist's minimum, maximum and current
 * version, then the same three for Serf. */
static const uint8_t VERSIONS[GOSSIP_VERSION_BYTES] = {1, 5, 2, 2, 5, 4};

/* --- helpers --- */

uint64_t gossip_random(struct gossip *gossip, uint64_t below)
{
    assert(below > 0);
    return splitmix_next(&gossip->random) % below;
}

uint64_t gossip_hash(struct slice text)
{
    const uint64_t hash = hash_slice(HASH_INITIAL, text);

    return hash ^ hash >> 32;
}

void gossip_wake(struct gossip *gossip, enum timer timer, uint64_t due_us)
{
    gossip->due_us[timer] = min_u64(gossip->due_us[timer], due_us);
}

void gossip_notify(struct gossip *gossip, enum gossip_event_type type,
                   const struct gossip_peer *member)
{
    const struct gossip_event event = {.type = type,
                                       .member = member == NULL ? NULL : &member->shown};

    gossip->callbacks.notify(gossip->callbacks.context, &event);
}

bool gossip_address_from(struct slice ip, uint32_t port, struct gossip_address *out)
{
    /* prefix of an IPv4-mapped IPv6 address */
    static const char mapped[12] = {[10] = (char)0xff, [11] = (char)0xff};

    if ((ip.size != 4 && ip.size != 16) || port == 0 || port > UINT16_MAX) {
        return false;
    }
    if (ip.size == 16 && memcmp(ip.data, mapped, sizeof(mapped)) == 0) {
        ip = slice_from(ip.data + sizeof(mapped), 4);
    }
    *out = (struct gossip_address){.ip_size = (uint8_t)ip.size, .port = (uint16_t)port};
    memcpy(out->ip, ip.data, ip.size);
    return true;
}

struct slice gossip_address_ip(const struct gossip_address *address)
{
    return slice_from((const char *)address->ip, address->ip_size);
}

bool gossip_address_equal(const struct gossip_address *a, const struct gossip_address *b)
{
    return a->port == b->port && slice_equal(gossip_address_ip(a), gossip_address_ip(b));
}

/* --- tags --- */

/* Replaces this member's tags. Returns false if they are too long or memory runs out. */
static bool tags_store(struct gossip_member *self, const struct gossip_tag *tags, size_t tag_count)
{
    struct buffer meta = {0};
    msgpack_packer packer = pack_into(&meta);

    buffer_append_char(&meta, (char)META_TAGS);
    msgpack_pack_map(&packer, tag_count);
    for (size_t i = 0; i < tag_count; i++) {
        pack_raw(&packer, tags[i].key);
        pack_raw(&packer, tags[i].value);
    }
    if (meta.failed || meta.size > GOSSIP_META_BYTES_MAX) {
        buffer_deinit(&meta);
        return false;
    }
    free((char *)(uintptr_t)self->meta.data);
    self->meta = buffer_slice(&meta);
    return true;
}

bool gossip_tag_next(const struct gossip_member *member, size_t *position, struct gossip_tag *out)
{
    struct reader reader = reader_from(member->meta);

    if (*position == 0) {
        if (reader_u8(&reader) != META_TAGS) {
            return false;
        }
        (void)pack_read_head(&reader, PACK_MAP);
    } else {
        (void)reader_bytes(&reader, *position);
    }
    if (reader.at == reader.end) {
        return false;
    }
    out->key = pack_read_raw(&reader);
    out->value = pack_read_raw(&reader);
    *position = (size_t)(reader.at - member->meta.data);
    return !reader.failed;
}

struct slice gossip_tag(const struct gossip_member *member, const char *key)
{
    const struct slice wanted = slice_from_text(key);
    struct gossip_tag tag;

    for (size_t position = 0; gossip_tag_next(member, &position, &tag);) {
        if (slice_equal(tag.key, wanted)) {
            return tag.value;
        }
    }
    return SLICE_EMPTY;
}

bool gossip_set_tags(struct gossip *gossip, uint64_t now_us, const struct gossip_tag *tags,
                     size_t tag_count)
{
    gossip->now_us = now_us;
    if (!tags_store(&gossip->self->shown, tags, tag_count)) {
        return false;
    }
    /* An alive message with a new incarnation would bring a leaving member back into the pool. */
    if (gossip->leave == LEAVE_NONE) {
        gossip->self->shown.incarnation++;
        gossip_announce(gossip);
    }
    return true;
}

/* --- creation and destruction --- */

struct gossip *gossip_new(const struct gossip_options *options, uint64_t now_us)
{
    struct gossip *gossip = calloc(1, sizeof(*gossip));

    if (gossip == NULL) {
        return NULL;
    }
    gossip->callbacks = options->callbacks;
    gossip->timing = options->timing;
    gossip->forget_failed_us =
        (options->forget_failed_s > 0 ? options->forget_failed_s : FORGET_FAILED_S) *
        (uint64_t)SECOND;
    gossip->wan = options->wan;
    gossip->observe = options->observe;
    gossip->accept_plain = options->accept_plain;
    gossip->send_plain = options->send_plain;
    gossip->keyring = options->keyring;
    memcpy(gossip->nonce, options->nonce, sizeof(gossip->nonce));
    gossip->random = options->seed;
    gossip->now_us = gossip->heard_us = now_us;
    gossip->clock = gossip->query_clock = 1;
    gossip->knows_events = options->event_clock > 0;
    gossip->event_clock = gossip->knows_events ? options->event_clock : 1;
    gossip->events.forgotten_ltime = gossip->event_clock - 1;
    gossip_coordinate_init(&gossip->coordinate);
    for (size_t i = 0; i < TOPICS * TRANSMITS_MAX; i++) {
        TAILQ_INIT(&gossip->queue[i / TRANSMITS_MAX][i % TRANSMITS_MAX]);
    }
    for (size_t i = 0; i < TIMERS; i++) {
        gossip->due_us[i] = GOSSIP_NEVER;
    }
    gossip->query_salt = gossip_random(gossip, UINT64_MAX);
    /* Ping sequence numbers start at a random value, so that an attacker cannot guess them and
     * forge acks. */
    gossip->number = (uint32_t)gossip->query_salt;
    gossip->self = gossip_member_add(gossip, options->name);
    if (gossip->self == NULL ||
        !tags_store(&gossip->self->shown, options->tags, options->tag_count)) {
        gossip_free(gossip);
        return NULL;
    }
    gossip->self->shown.address = options->address;
    gossip->self->shown.incarnation = 1;
    memcpy(gossip->self->shown.versions, VERSIONS, sizeof(VERSIONS));
    gossip_member_become(gossip, gossip->self, STATE_ALIVE, GOSSIP_ALIVE);
    gossip_announce(gossip);
    gossip_wake(gossip, TIMER_PROBE,
                now_us + gossip_random(gossip, gossip->timing.probe_interval_ms * (uint64_t)MS));
    gossip_wake(gossip, TIMER_SYNC, now_us + gossip_random(gossip, 30 * (uint64_t)SECOND));
    gossip_wake(gossip, TIMER_REAP, now_us);
    return gossip;
}

void gossip_free(struct gossip *gossip)
{
    if (gossip == NULL) {
        return;
    }
    gossip_queue_clear(gossip);
    gossip_table_deinit(gossip);
    gossip_recent_deinit(&gossip->events);
    gossip_recent_deinit(&gossip->queries);
    buffer_deinit(&gossip->out.messages);
    buffer_deinit(&gossip->scratch);
    buffer_deinit(&gossip->unsaved);
    buffer_deinit(&gossip->packet);
    free(gossip);
}

/* --- timers --- */

/* Called when the timers run `late_us` late because this process or its machine stalled. Acks that
 * arrived during the stall are still unread, so other members must not be blamed for the silence.
 * Abandons the current probe and extends all suspicions by the delay. */
static void excuse_silence(struct gossip *gossip, uint64_t late_us)
{
    gossip->probe.target = NULL;
    gossip_suspicion_extend(gossip, late_us);
}

void gossip_tick(struct gossip *gossip, uint64_t now_us)
{
    static void (*const run[TIMERS])(struct gossip *) = {
        [TIMER_PROBE] = gossip_probe_tick,     [TIMER_RELAY] = gossip_relay_tick,
        [TIMER_GOSSIP] = gossip_queue_tick,    [TIMER_SUSPICION] = gossip_suspicion_tick,
        [TIMER_SYNC] = gossip_sync_tick,       [TIMER_RECONNECT] = gossip_reconnect_tick,
        [TIMER_OBSERVE] = gossip_observe_tick, [TIMER_SEEK] = gossip_seek_tick,
        [TIMER_REAP] = gossip_reap_tick,       [TIMER_LEAVE] = gossip_leave_tick,
    };

    const uint64_t deadline_us = gossip_deadline_us(gossip);

    assert(now_us >= gossip->now_us);
    gossip->now_us = now_us;
    if (now_us > deadline_us + gossip->timing.probe_timeout_ms * (uint64_t)MS) {
        excuse_silence(gossip, now_us - deadline_us);
    }
    for (size_t i = 0; i < TIMERS; i++) {
        if (gossip->due_us[i] <= now_us) {
            gossip->due_us[i] = GOSSIP_NEVER; /* Each handler schedules its own next run. */
            run[i](gossip);
        }
    }
}

uint64_t gossip_deadline_us(const struct gossip *gossip)
{
    uint64_t deadline_us = GOSSIP_NEVER;

    for (size_t i = 0; i < TIMERS; i++) {
        deadline_us = gossip->due_us[i] < deadline_us ? gossip->due_us[i] : deadline_us;
    }
    return deadline_us;
}

/* --- accessors --- */

size_t gossip_count(const struct gossip *gossip)
{
    return gossip->member_count;
}

const struct gossip_member *gossip_at(const struct gossip *gossip, size_t position)
{
    assert(position < gossip->member_count);
    return gossip->members[position]->state == STATE_UNKNOWN ? NULL
                                                             : &gossip->members[position]->shown;
}

const struct gossip_member *gossip_self(const struct gossip *gossip)
{
    return &gossip->self->shown;
}

size_t gossip_alive(const struct gossip *gossip)
{
    return gossip->alive_count;
}

const struct gossip_member *gossip_find(const struct gossip *gossip, struct slice name)
{
    const struct gossip_peer *member = gossip_member_find(gossip, name);

    return member == NULL || member->state == STATE_UNKNOWN ? NULL : &member->shown;
}

const struct gossip_keyring *gossip_keyring(const struct gossip *gossip)
{
    return &gossip->keyring;
}

void gossip_rotate(struct gossip *gossip, const struct keyring_setting *setting)
{
    const bool was_rotating = gossip->rotating;

    gossip->rotating = setting->stage != KEYRING_STAGE_NONE && gossip->keyring.count > 0;
    if (gossip->rotating) {
        keyring_rotate(&gossip->keyring, setting);
        gossip_queue_drop_queries(gossip); /* A restarted member would execute them again. */
    }
    if (gossip->rotating || was_rotating) {
        gossip_notify(gossip, GOSSIP_EVENT_KEYRING, NULL);
    }
}

void gossip_set_keyring(struct gossip *gossip, const struct gossip_keyring *keyring)
{
    gossip->keyring = *keyring;
}

const struct gossip_coordinate *gossip_coordinate(const struct gossip *gossip)
{
    return &gossip->coordinate;
}

const struct gossip_counters *gossip_counters(const struct gossip *gossip)
{
    return &gossip->counters;
}
