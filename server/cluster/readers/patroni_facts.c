/* Reads what the members of a Patroni cluster report, and what that shows about replication. */

#include "server/cluster/readers/patroni_facts.h"

#include "kv/catalog/catalog_subset.h"

enum {
    /* Parsing takes most of the time, so a value counts as one record for this many bytes. */
    PARSED_BYTES_PER_RECORD = 64,
    CYCLE_SLACK_MS = 5000, /* One of Patroni's cycles may take this much longer than loop_wait. */
    DUPLICATE_MS = 60000,  /* Two returns of an address within this time are not a move. */
};

/* --- reading --- */

void patroni_members_visit(struct store_txn *txn, struct slice prefix,
                           void (*visit)(void *context, const struct patroni_member_key *key),
                           void *context, size_t *records)
{
    struct patroni_key bytes;
    struct kv_scan scan;
    struct patroni_member_key key;
    const struct slice members = patroni_key(&bytes, prefix, PATRONI_MEMBERS, SLICE_EMPTY);

    if (members.size == 0) {
        return;
    }
    kv_scan_begin(&scan, txn, members);
    for (size_t i = 0, names_size = 0;
         i < PATRONI_RECORDS_MAX && names_size < PATRONI_NAMES_BYTES_MAX &&
         kv_scan_next(&scan, &key.entry);
         i++) {
        (*records)++;
        key.name = key.entry.key;
        if (uuid_is_zero(&key.entry.session) || !slice_take_prefix(&key.name, members)) {
            continue;
        }
        if (!session_find(txn, &key.entry.session, &key.session)) {
            break;
        }
        names_size += key.name.size;
        visit(context, &key);
    }
    kv_scan_end(&scan);
}

struct slice patroni_facts_admit(struct patroni_facts *facts, struct slice value, size_t *records)
{
    if (value.size > PATRONI_VALUE_BYTES_MAX ||
        facts->parsed_bytes + value.size > PATRONI_PARSED_BYTES_MAX) {
        facts->too_large = true;
        return SLICE_EMPTY;
    }
    facts->parsed_bytes += value.size;
    *records += value.size / PARSED_BYTES_PER_RECORD;
    return value;
}

/* Returns true if a member of another cluster has responded to the check of a tied instance. */
static bool is_from_other_cluster(struct slice body, const struct primary_tie *tie)
{
    const struct patroni_identity sender = patroni_api_identity(body);
    struct slice prefix;

    return patroni_leader_key(tie->leader_key, &prefix) &&
           patroni_identity_compare(&sender, prefix, SLICE_EMPTY) == PATRONI_MATCH_DIFFERENT;
}

void patroni_facts_add_checks(struct patroni_facts *facts, struct store_txn *txn,
                              const struct primary_tie *tie, size_t *records)
{
    struct patroni_member_facts *report = patroni_facts_member(facts, tie->member);
    struct catalog_subset checks;
    struct catalog_check check;

    /* A member that has moved leaves its instance behind. */
    if (report == NULL ||
        (report->key.text.size > 0 && !slice_equal_nocase(report->node, tie->node))) {
        return;
    }
    catalog_subset_of_service(&checks, txn, tie->node, tie->service_id);
    while (catalog_subset_next(&checks, &check)) {
        (*records)++;
        if (check.modify_index <= report->body_index) {
            continue;
        }
        const struct slice body = patroni_check_body(check.output);

        if (body.size > 0 && !is_from_other_cluster(body, tie)) {
            report->body = patroni_report_parse(body);
            report->body_index = check.modify_index;
        }
    }
    catalog_subset_end(&checks);
}

struct patroni_member_facts *patroni_facts_member(struct patroni_facts *facts, struct slice name)
{
    for (size_t i = 0; i < facts->count; i++) {
        if (slice_equal(facts->reports[i].name, name)) {
            return &facts->reports[i];
        }
    }
    if (facts->count == PATRONI_MEMBERS_MAX ||
        name.size > sizeof(facts->names) - facts->names_size) {
        facts->too_large = true;
        return NULL;
    }
    memcpy(facts->names + facts->names_size, name.data, name.size);
    facts->reports[facts->count].name = slice_from(facts->names + facts->names_size, name.size);
    facts->names_size += name.size;
    return &facts->reports[facts->count++];
}

/* --- conclusions --- */

bool patroni_facts_are_malformed(const struct patroni_facts *facts)
{
    for (size_t i = 0; i < facts->count; i++) {
        if (facts->reports[i].key.malformed) {
            return true;
        }
    }
    return facts->too_large || facts->config.malformed || facts->sync.malformed ||
           facts->status.malformed || facts->failover.malformed;
}

bool patroni_is_duplicate(const struct patroni_facts *facts, struct slice member,
                          uint64_t *expires_ms)
{
    const uint64_t returned_ms = patroni_history_of(facts->history, member).returned_ms[1];

    return returned_ms != 0 &&
           !patroni_is_over(returned_ms + DUPLICATE_MS, facts->now_ms, expires_ms);
}

uint64_t patroni_facts_version(const struct patroni_facts *facts)
{
    uint64_t version = 0;

    for (size_t i = 0; i < facts->count; i++) {
        const struct patroni_member_facts *member = &facts->reports[i];

        if (member->key.version != 0 &&
            (version == 0 || slice_equal(member->name, facts->holder))) {
            version = member->key.version;
        }
    }
    return version;
}

uint64_t patroni_cycle_ms(const struct patroni_facts *facts)
{
    return (uint64_t)patroni_config_timeouts(&facts->config, patroni_facts_version(facts))
               .loop_wait_ms +
           CYCLE_SLACK_MS;
}

struct patroni_observation patroni_replay_of(const struct patroni_member_facts *report)
{
    const struct patroni_replay in_key = report->key.replay;
    const struct patroni_replay in_check = report->body.replay;

    if (in_key.replayed > 0 &&
        (in_check.replayed == 0 || report->value_index > report->body_index)) {
        return (struct patroni_observation){.replay = in_key, .replay_index = report->value_index};
    }
    return (struct patroni_observation){.replay = in_check, .replay_index = report->body_index};
}

struct patroni_source patroni_source_of(const struct patroni_facts *facts)
{
    struct patroni_source source = {0};

    for (size_t i = 0; i < facts->count; i++) {
        const struct patroni_member_facts *report = &facts->reports[i];

        if (slice_equal(report->name, facts->holder)) {
            source.report = report;
            source.timeline = report->key.timeline;
            source.senders = report->body.senders;
            source.senders_position = patroni_senders_position(&report->body);
        }
    }
    return source;
}

/* Looks for the member in the output of the holder's check. */
static void replication_find_sender(struct patroni_replication *replication, struct slice name,
                                    struct slice rows)
{
    struct patroni_sender sender;

    replication->listed = PATRONI_NO;
    while (patroni_api_next_sender(&rows, &sender)) {
        if (slice_equal_nocase(sender.name, name)) {
            replication->listed = PATRONI_YES;
            replication->sync_state = sender.sync_state;
            return;
        }
        if (sender.garbled) {
            replication->listed = PATRONI_UNKNOWN;
        }
    }
}

static bool replication_is_broken(const struct patroni_replication *replication,
                                  const struct patroni_report *key,
                                  const struct patroni_source *source, bool check_is_later)
{
    /* Patroni omits the timeline if it cannot read it, which says nothing about streaming. */
    if ((key->timeline > 0 && key->timeline < source->timeline) ||
        (!key->streaming && key->version >= PATRONI_VERSION(3, 0, 4))) {
        return true;
    }
    /* Consul's agent sends the check's output minutes late. A replica that has passed the position
     * in that output has connected since, unless it has done so on a timeline of its own. */
    const bool own_timeline = source->timeline > 0 && key->timeline > source->timeline;
    const bool connected_since = key->position > source->senders_position && !own_timeline;

    return replication->listed == PATRONI_NO && (check_is_later || !key->streaming) &&
           !connected_since && !key->cascading;
}

struct patroni_replication patroni_replication_of(const struct patroni_member_facts *report,
                                                  const struct patroni_source *source)
{
    struct patroni_replication replication = {0};

    if (source->report == NULL) {
        return replication;
    }
    const bool check_is_later = source->report->body_index > report->value_index;

    if (source->senders_position > 0) {
        replication_find_sender(&replication, report->name, source->senders);
    }
    replication.confirmed = replication.listed == PATRONI_YES && check_is_later;
    replication.disconnected =
        !replication.confirmed &&
        replication_is_broken(&replication, &report->key, source, check_is_later);
    return replication;
}
