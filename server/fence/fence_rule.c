/* Start reading at fence_step. The functions above it come in the order of the rules. */

#include "server/fence/fence_rule.h"

#include "kv/util/macros.h"

enum {
    LATE_MS = 900,     /* A lease that is this much shorter than a new one lacks a promise. */
    SILENT_MS = 3000,  /* After this time without a promise, the record says so. */
    PAUSE_MS = 750,    /* A longer time between two steps is a pause of the process. */
    GRACE_MS = 500,    /* for one exchange after a pause */
    GRACES_MAX = 5,    /* after the end of one lease */
    RENEWAL_MS = 2500, /* for one write, once a read has shown that it is worth trying */
    INSPECT_MS = 300,  /* A stop waits this long for the news that PostgreSQL has shut down. */
    RECENT_MS = 2500,  /* An older inspection, connection or request is no evidence. */
    SETTLED_MS = 1900, /* between two inspections of a primary that holds the lock */
    QUIET_MS = 2000,   /* After this silence, a member connects to the owner's host. */
    HURRY_MS = 100,    /* between two requests in the last second of a lease */
    RETRY_MS = 250,
    BETWEEN_WRITES_MS = 20,
    WITHDRAWAL_MS = 2500,
};

static uint32_t set_position(const struct fence_set *set, fence_member member)
{
    uint32_t i = 0;

    while (i < set->count && set->items[i] != member) {
        i++;
    }
    return i;
}

bool fence_set_has(const struct fence_set *set, fence_member member)
{
    return set_position(set, member) < set->count;
}

bool fence_set_add(struct fence_set *set, fence_member member)
{
    if (!fence_set_has(set, member) && set->count < FENCE_MEMBERS_MAX) {
        set->items[set->count++] = member;
    }
    return fence_set_has(set, member);
}

static bool set_contains(const struct fence_set *set, const struct fence_set *part)
{
    for (uint32_t i = 0; i < part->count; i++) {
        if (!fence_set_has(set, part->items[i])) {
            return false;
        }
    }
    return true;
}

static bool set_equal(const struct fence_set *a, const struct fence_set *b)
{
    return set_contains(a, b) && set_contains(b, a);
}

/* Returns true if `at_ms` has come. Otherwise asks for a step at that time. */
static bool is_due(uint64_t at_ms, uint64_t now_ms, struct fence_actions *out)
{
    if (now_ms < at_ms) {
        out->wake_ms = min_u64(out->wake_ms, at_ms);
    }
    return now_ms >= at_ms;
}

/* A response that has waited for a paused process may be of any age. */
static bool view_is_current(const struct fence *fence, uint64_t now_ms)
{
    return now_ms < fence->current_ms && fence->view_ms >= fence->grace_ms;
}

static bool holds_lock(const struct fence *fence)
{
    return fence->view.holder == fence->self;
}

static bool record_is_own(const struct fence *fence)
{
    return fence->view.record.owner == fence->self;
}

static bool record_is_of_tenure(const struct fence *fence)
{
    return record_is_own(fence) && fence->view.record.tenure == fence->tenure;
}

/* An inspection that began before the end of a tenure may show a primary that has since stopped. */
static enum fence_postgres recent_postgres(const struct fence *fence, uint64_t now_ms)
{
    const bool recent =
        fence->postgres_ms > fence->ending_ms && now_ms <= fence->postgres_ms + RECENT_MS;

    return recent ? fence->postgres : FENCE_POSTGRES_UNKNOWN;
}

/* --- rule 2: the lease --- */

static uint64_t lease_from(uint64_t stamp_ms, uint32_t delay_ms)
{
    return stamp_ms + delay_ms - FENCE_MARGIN_MS;
}

/* Returns NULL if the member has not responded in this tenure. */
static struct fence_peer *peer_find(struct fence *fence, fence_member member)
{
    for (uint32_t i = 0; i < fence->peer_count; i++) {
        if (fence->peers[i].member == member) {
            return &fence->peers[i];
        }
    }
    return NULL;
}

static bool peer_matters(const struct fence *fence, fence_member member)
{
    return fence_set_has(&fence->needed, member) || fence_set_has(&fence->view.members, member);
}

/* Returns NULL if the member is not in the cluster, or if there is no room. */
static struct fence_peer *peer_get(struct fence *fence, fence_member member)
{
    struct fence_peer *peer = peer_find(fence, member);
    uint32_t i = 0;

    if (peer != NULL || !peer_matters(fence, member)) {
        return peer;
    }
    while (i < fence->peer_count && peer_matters(fence, fence->peers[i].member)) {
        i++;
    }
    if (i == FENCE_MEMBERS_MAX) {
        return NULL;
    }
    fence->peer_count += i == fence->peer_count;
    fence->peers[i] = (struct fence_peer){.member = member};
    return &fence->peers[i];
}

/* Members may count with a lower delay as soon as it is in the record. */
static void lease_set_delay(struct fence *fence, uint32_t delay_ms, uint64_t now_ms)
{
    const uint64_t longest_ms = lease_from(now_ms, delay_ms);

    fence->delay_ms = delay_ms;
    fence->lease_ms = min_u64(fence->lease_ms, longest_ms);
    for (uint32_t i = 0; i < fence->peer_count; i++) {
        fence->peers[i].lease_ms = min_u64(fence->peers[i].lease_ms, longest_ms);
    }
}

/* A member without a fence promises nothing. A Patroni that runs demotes its primary when it
 * reaches neither the servers nor that member, so its liveness stands in for the promise. */
static bool lease_needs_patroni(const struct fence *fence)
{
    return !set_contains(&fence->needed, &fence->view.members);
}

static void lease_extend(struct fence *fence, uint64_t now_ms)
{
    uint64_t end_ms =
        lease_from(lease_needs_patroni(fence) ? fence->alive_ms : now_ms, fence->delay_ms);

    for (uint32_t i = 0; i < fence->needed.count; i++) {
        const struct fence_peer *peer = peer_find(fence, fence->needed.items[i]);

        end_ms = min_u64(end_ms, peer == NULL ? 0 : peer->lease_ms);
    }
    fence->lease_ms = max_u64(fence->lease_ms, end_ms);
}

static uint64_t lease_end_ms(const struct fence *fence)
{
    const bool renewable = fence->view_ms >= fence->grace_ms && holds_lock(fence);

    return max_u64(fence->lease_ms, fence->grace_ms + (renewable ? RENEWAL_MS : GRACE_MS));
}

/* A cut that ends just before the lease does must not stop the primary. */
static bool lease_is_ending(const struct fence *fence, uint64_t now_ms)
{
    return fence->tenure != 0 && !fence->stopping && fence->lease_ms <= now_ms + 2 * FENCE_TICK_MS;
}

/* Even a short pause can take the whole exchange from a grace period. */
static bool grace_is_lost(const struct fence *fence, uint64_t now_ms)
{
    return fence->tenure != 0 && fence->lease_ms <= fence->stepped_ms &&
           fence->stepped_ms < fence->grace_ms + GRACE_MS &&
           now_ms > fence->stepped_ms + GRACE_MS / 2;
}

/* Without a bound, a process that is always late would never stop anything. */
static void grace_begin(struct fence *fence, uint64_t now_ms)
{
    fence->graces = fence->tenure != 0 && fence->lease_ms < fence->grace_ms ? fence->graces + 1 : 0;
    if (fence->graces < GRACES_MAX) {
        fence->grace_ms = now_ms;
    }
}

static void lease_on_response(struct fence *fence, const struct fence_message *message,
                              uint64_t now_ms)
{
    const bool ours = message->tenure == fence->tenure && message->stamp_ms <= now_ms;
    struct fence_peer *peer = fence->tenure != 0 && ours ? peer_get(fence, message->from) : NULL;

    if (peer == NULL || message->stamp_ms < peer->stamp_ms) {
        return;
    }
    if (message->kind == FENCE_LEAVE) {
        peer->willing = false;
    } else if (message->stamp_ms > peer->stamp_ms) {
        peer->willing = true;
        peer->lease_ms = lease_from(message->stamp_ms, fence->delay_ms);
    }
    peer->stamp_ms = message->stamp_ms;
}

static void lease_ask(struct fence *fence, uint64_t now_ms, struct fence_actions *out)
{
    out->message = (struct fence_message){.kind = FENCE_ASK,
                                          .from = fence->self,
                                          .tenure = fence->tenure,
                                          .stamp_ms = now_ms,
                                          .delay_ms = fence->delay_ms};
    out->receivers = fence->needed;
    for (uint32_t i = 0; i < fence->view.members.count; i++) {
        (void)fence_set_add(&out->receivers, fence->view.members.items[i]);
    }
}

/* Returns the response of this kind to the latest request. */
static struct fence_message response_of(const struct fence *fence, enum fence_kind kind)
{
    struct fence_message response = fence->asked;

    response.kind = kind;
    response.to = response.from;
    response.from = fence->self;
    return response;
}

static void respond_again(const struct fence *fence, enum fence_kind kind,
                          struct fence_actions *out)
{
    if (fence->asked.kind == FENCE_ASK) {
        out->message = response_of(fence, kind);
        out->receivers = (struct fence_set){.count = 1, .items = {fence->asked.from}};
    }
}

/* A promise delays a failover and replaces the last one, so a repeated or late request gets none.
 * Tenures increase, except on rebuilt servers, where the record shows the current one. */
static bool ask_is_outdated(const struct fence *fence, const struct fence_message *ask)
{
    const struct fence_message *last = &fence->promised;
    const uint64_t recorded = fence->view.record.tenure;

    return ask->tenure < recorded || (ask->tenure < last->tenure && ask->tenure != recorded) ||
           (ask->tenure == last->tenure && ask->from == last->from &&
            ask->stamp_ms <= last->stamp_ms);
}

static struct fence_message promise_on_ask(struct fence *fence, const struct fence_message *ask,
                                           uint64_t now_ms)
{
    const fence_member holder = view_is_current(fence, now_ms) ? fence->view.holder : 0;

    if (ask_is_outdated(fence, ask)) {
        return (struct fence_message){0};
    }
    fence->asked = *ask;
    fence->told_ms = 0;
    if (fence->exit_ms != 0) {
        return response_of(fence, FENCE_LEAVE);
    }
    if (fence->hook_ms != 0 || fence->tenure != 0 || (holder != 0 && holder != ask->from)) {
        return (struct fence_message){0};
    }
    fence->promised = *ask;
    fence->promised_ms = now_ms;
    return response_of(fence, FENCE_PROMISE);
}

/* --- rule 1: the record --- */

static void tenure_begin(struct fence *fence, uint64_t now_ms)
{
    const struct fence_view *view = &fence->view;

    if (fence->exit_ms != 0) { /* Its report would replace that of a real tenure. */
        return;
    }
    fence->tenure = max_u64(view->index, max_u64(view->record.tenure, fence->last.tenure) + 1);
    fence->peer_count = 0;
    fence->needed.count = 0;
    fence->delay_ms = view->delay_ms;
    fence->lease_ms = lease_from(now_ms, view->delay_ms);
    fence->tick_ms = now_ms;
}

static void tenure_end(struct fence *fence, enum patroni_fence_end reason, uint64_t at_ms,
                       uint64_t now_ms)
{
    fence->last = (struct fence_end){.tenure = fence->tenure, .at_ms = at_ms, .reason = reason};
    fence->unreported = true;
    fence->tenure = fence->suspected_ms = 0;
    fence->promoting = fence->stopping = fence->stopped = false;
    fence->ending = PATRONI_FENCE_END_UNKNOWN;
    fence->ending_ms = now_ms;
}

/* Returns true for a primary that has not come through the hook. A record with this member's name
 * is no reason for a tenure, because the name may be from a copy of another member's file. */
static bool is_adoptable(const struct fence *fence, uint64_t now_ms)
{
    return recent_postgres(fence, now_ms) == FENCE_POSTGRES_PRIMARY && holds_lock(fence) &&
           !fence->view.off && view_is_current(fence, now_ms);
}

static void record_compose(struct fence *fence, uint64_t now_ms, struct fence_record *record)
{
    *record = (struct fence_record){.owner = fence->self,
                                    .tenure = fence->tenure,
                                    .stamp_ms = now_ms,
                                    .delay_ms = fence->view.delay_ms,
                                    .early = fence->view.early};
    for (uint32_t i = 0; i < fence->view.members.count; i++) {
        const struct fence_peer *peer = peer_find(fence, fence->view.members.items[i]);

        if (peer != NULL && peer->willing) {
            (void)fence_set_add(&record->listed, peer->member);
        }
        if (peer != NULL && peer->willing && now_ms > peer->stamp_ms + SILENT_MS) {
            (void)fence_set_add(&record->silent, peer->member);
        }
    }
}

static bool record_needs_write(const struct fence *fence, const struct fence_record *wanted,
                               uint64_t now_ms)
{
    const struct fence_record *stored = &fence->view.record;

    if (!holds_lock(fence) && stored->owner != 0 && !record_is_own(fence)) {
        return false;
    }
    return !record_is_of_tenure(fence) || now_ms >= stored->stamp_ms + PATRONI_FENCE_REFRESH_MS ||
           fence->lease_ms + LATE_MS <= lease_from(now_ms, fence->delay_ms) ||
           stored->delay_ms != wanted->delay_ms || stored->early != wanted->early ||
           !set_equal(&stored->listed, &wanted->listed) ||
           !set_equal(&stored->silent, &wanted->silent);
}

/* A write may be applied even if it fails, so the owner obeys it from now on. */
static bool record_anticipate(struct fence *fence, const struct fence_record *record,
                              uint64_t now_ms)
{
    lease_set_delay(fence, (uint32_t)min_u64(fence->delay_ms, record->delay_ms), now_ms);
    for (uint32_t i = 0; i < record->listed.count; i++) {
        if (!fence_set_add(&fence->needed, record->listed.items[i])) {
            return false;
        }
    }
    return true;
}

/* Each write requires the version before this one, so none of the earlier ones can follow. */
static void record_on_change(struct fence *fence, uint64_t now_ms)
{
    const struct fence_record *record = &fence->view.record;

    if (!record_is_of_tenure(fence)) {
        return;
    }
    fence->needed = record->listed;
    lease_set_delay(fence, record->delay_ms, now_ms);
    if (record->stamp_ms <= now_ms) {
        fence->lease_ms = max_u64(fence->lease_ms, lease_from(record->stamp_ms, record->delay_ms));
    }
}

/* --- rules 3 and 6: the stop --- */

static void stop_begin(struct fence *fence, enum patroni_fence_end reason, uint64_t now_ms)
{
    if (fence->ending == PATRONI_FENCE_END_UNKNOWN) {
        fence->ending = reason;
        fence->ending_ms = now_ms;
    }
}

static bool seems_abandoned(const struct fence *fence, uint64_t now_ms)
{
    return fence->view.holder == 0 && fence->view.replaceable && view_is_current(fence, now_ms);
}

/* Patroni restarts a primary without the hook for as long as it holds the lock. */
static bool is_demoted(const struct fence *fence)
{
    if (fence->promoting || (fence->hook_ms != 0 && holds_lock(fence))) {
        return false;
    }
    return fence->postgres == FENCE_POSTGRES_STANDBY ||
           (fence->postgres == FENCE_POSTGRES_DOWN && fence->suspected_ms != 0 &&
            fence->postgres_ms >= fence->suspected_ms);
}

static void stop_consider(struct fence *fence, uint64_t now_ms, struct fence_actions *out)
{
    /* The member may have been promoted again while this process was paused. */
    if (fence->view.holder != 0 && !holds_lock(fence) && fence->view_ms >= fence->grace_ms) {
        stop_begin(fence, PATRONI_FENCE_END_SUCCEEDED, now_ms);
    }
    if (is_due(lease_end_ms(fence), now_ms, out)) {
        stop_begin(fence, PATRONI_FENCE_END_LEASE, now_ms);
    }
    if (holds_lock(fence) && fence->ending != PATRONI_FENCE_END_SUCCEEDED) {
        fence->suspected_ms = 0;
    } else if (fence->suspected_ms == 0) {
        fence->suspected_ms = now_ms;
    }
    if (seems_abandoned(fence, now_ms) && fence->dead_ms >= fence->suspected_ms) {
        stop_begin(fence, PATRONI_FENCE_END_ABANDONED, now_ms);
    }
}

static void owner_step(struct fence *fence, uint64_t now_ms, struct fence_actions *out)
{
    if (fence->stopped) {
        tenure_end(fence, fence->ending, fence->ending_ms, now_ms);
    }
    if (fence->tenure == 0 || fence->stopping) {
        return;
    }
    lease_extend(fence, now_ms);
    stop_consider(fence, now_ms, out);
    if (fence->view.off) {
        tenure_end(fence, PATRONI_FENCE_END_OFF, now_ms, now_ms);
    } else if (is_demoted(fence)) {
        tenure_end(fence, PATRONI_FENCE_END_DEMOTED, now_ms, now_ms);
    } else if (fence->ending != PATRONI_FENCE_END_UNKNOWN &&
               (fence->postgres_ms >= fence->ending_ms ||
                is_due(fence->ending_ms + INSPECT_MS, now_ms, out))) {
        fence->stopping = true;
        out->stop = fence->ending;
    }
}

static struct fence_message stopped_message(const struct fence *fence, fence_member to)
{
    if (fence->tenure != 0 || !patroni_fence_end_is_confirmed(fence->last.reason)) {
        return (struct fence_message){0};
    }
    return (struct fence_message){
        .kind = FENCE_STOPPED, .from = fence->self, .to = to, .tenure = fence->last.tenure};
}

/* A late datagram may come from a hook that has failed, after which this member took the lock. */
static struct fence_message stop_on_take(struct fence *fence, const struct fence_message *take,
                                         uint64_t now_ms)
{
    if (fence->tenure != 0 && take->tenure == fence->tenure &&
        now_ms <= take->stamp_ms + RECENT_MS) {
        stop_begin(fence, PATRONI_FENCE_END_SUCCEEDED, now_ms);
        fence->waiting = take->from;
    }
    return stopped_message(fence, take->from);
}

/* --- rule 4: the hook --- */

static uint64_t heard_ms(const struct fence *fence)
{
    return max_u64(fence->promised_ms, fence->changed_ms);
}

static bool has_confirmed(const struct fence *fence, fence_member owner, uint64_t tenure)
{
    return fence->confirmed.from == owner && fence->confirmed.tenure >= tenure;
}

/* Returns when the last promise ends. It outlasts the record, which a restore may have removed. */
static uint64_t promise_end_ms(const struct fence *fence)
{
    const struct fence_message *ask = &fence->promised;
    const uint32_t i = set_position(&fence->view.members, ask->from);

    if (has_confirmed(fence, ask->from, ask->tenure) ||
        (i < fence->view.members.count && fence->view.ended[i] >= ask->tenure)) {
        return 0;
    }
    return fence->promised_ms + ask->delay_ms;
}

/* Returns when the lease of the record's owner has ended for certain. */
static uint64_t record_end_ms(const struct fence *fence)
{
    const struct fence_record *record = &fence->view.record;

    if (record->owner == 0 || record_is_own(fence) ||
        has_confirmed(fence, record->owner, record->tenure)) {
        return 0;
    }
    if (fence_set_has(&record->listed, fence->self)) {
        return min_u64(heard_ms(fence), fence->hook_ms) + record->delay_ms;
    }
    return fence->hook_ms + record->delay_ms;
}

bool fence_view_refuses(const struct fence_view *view, fence_member self, bool *held)
{
    *held |= view->holder == self;
    /* With a wrong name in the file, the holder is this member, and is not a primary yet. */
    return view->holder != 0 && view->holder != self && (*held || view->holder_leads);
}

static void hook_wait(struct fence *fence, uint64_t now_ms, struct fence_actions *out)
{
    if (!is_due(max_u64(promise_end_ms(fence), record_end_ms(fence)), now_ms, out)) {
        if (view_is_current(fence, now_ms) && is_due(fence->told_ms, now_ms, out)) {
            fence->told_ms = now_ms + FENCE_TICK_MS;
            respond_again(fence, FENCE_TAKE, out);
        }
        return;
    }
    /* A fence that does not see its PostgreSQL could not stop it, and must not claim to. */
    if (recent_postgres(fence, now_ms) != FENCE_POSTGRES_UNKNOWN) {
        tenure_begin(fence, now_ms);
    }
}

static void hook_step(struct fence *fence, uint64_t now_ms, struct fence_actions *out)
{
    if (fence->hook_ms == 0 || fence->view_ms < fence->hook_ms) {
        return;
    }
    if (fence_view_refuses(&fence->view, fence->self, &fence->hook_held)) {
        out->verdict = FENCE_REFUSE;
    } else if (!holds_lock(fence)) {
        return;
    } else if (fence->view.off || (fence->tenure != 0 && record_is_of_tenure(fence))) {
        out->verdict = FENCE_PROMOTE;
        fence->promoting = fence->tenure != 0;
    } else if (fence->tenure == 0) {
        hook_wait(fence, now_ms, out);
    }
    if (out->verdict != FENCE_WAIT) {
        fence->hook_ms = 0;
    }
}

uint32_t fence_view_delay_ms(const struct fence_view *view)
{
    return view->record.delay_ms;
}

uint32_t fence_known_delay_ms(const struct fence *fence)
{
    return (uint32_t)max_u64(fence_view_delay_ms(&fence->view), fence->promised.delay_ms);
}

/* --- rule 5: the early end --- */

/* If the owner's host has responded during the silence, only its fence has failed. */
static bool owner_may_be_gone(const struct fence *fence)
{
    const struct fence_view *view = &fence->view;

    return !view->off && view->record.early && view->record.owner == view->holder &&
           fence_set_has(&view->record.listed, fence->self) && fence->reached_ms < heard_ms(fence);
}

static bool lock_may_end(const struct fence *fence, uint64_t now_ms, struct fence_actions *out)
{
    return owner_may_be_gone(fence) &&
           is_due(heard_ms(fence) + fence->view.record.delay_ms, now_ms, out) &&
           fence->failed_ms > heard_ms(fence) && now_ms <= fence->failed_ms + RECENT_MS;
}

/* --- requests to the servers --- */

static enum fence_request write_choose(struct fence *fence, uint64_t now_ms,
                                       struct fence_actions *out)
{
    const bool remains = record_is_own(fence) && fence->view.record.tenure <= fence->last.tenure;

    if (fence->unreported || (fence->tenure == 0 && remains)) {
        out->report = fence->last;
        out->deletes = fence->tenure == 0 && remains;
        /* The member may have been promoted again while this process did not run. */
        return fence->postgres_ms >= fence->grace_ms ? FENCE_REPORT : FENCE_IDLE;
    }
    if (fence->tenure == 0) {
        return lock_may_end(fence, now_ms, out) ? FENCE_END_LOCK : FENCE_IDLE;
    }
    if (fence->ending != PATRONI_FENCE_END_UNKNOWN) {
        return FENCE_IDLE;
    }
    if (fence->exit_ms != 0) {
        out->report = (struct fence_end){
            .tenure = fence->tenure, .at_ms = now_ms, .reason = PATRONI_FENCE_END_WITHDRAWN};
        out->deletes = record_is_own(fence);
        return FENCE_REPORT;
    }
    record_compose(fence, now_ms, &out->record);
    return record_needs_write(fence, &out->record, now_ms) &&
                   record_anticipate(fence, &out->record, now_ms)
               ? FENCE_CLAIM
               : FENCE_IDLE;
}

static void store_step(struct fence *fence, uint64_t now_ms, struct fence_actions *out)
{
    if ((fence->request != FENCE_IDLE && fence->request != FENCE_WATCH) ||
        !is_due(fence->retry_ms, now_ms, out)) {
        return;
    }
    if (fence->outdated || fence->view_ms < max_u64(fence->hook_ms, fence->grace_ms)) {
        out->request = FENCE_READ;
    } else if (is_due(fence->write_ms, now_ms, out)) {
        out->request = write_choose(fence, now_ms, out);
    }
    if (out->request == FENCE_IDLE && fence->request == FENCE_IDLE) {
        out->request = FENCE_WATCH;
    }
    if (out->request != FENCE_IDLE) {
        fence->request = out->request;
        fence->request_ms = now_ms;
    }
}

void fence_on_view(struct fence *fence, const struct fence_view *view, uint64_t now_ms)
{
    const bool changed = fence->view.index == 0 || view->record_index != fence->view.record_index;

    fence->view = *view;
    fence->view_ms = fence->request_ms;
    fence->current_ms = now_ms + FENCE_WATCH_MS + FENCE_MARGIN_MS;
    fence->request = FENCE_IDLE;
    fence->outdated = false;
    fence->denied &= fence->tenure != 0;
    if (changed) {
        fence->changed_ms = now_ms;
        fence->write_ms = min_u64(fence->write_ms, now_ms + BETWEEN_WRITES_MS);
        record_on_change(fence, now_ms);
    }
}

/* Without the servers, the tenure goes on in the saved state, because the record remains. */
static void report_on_done(struct fence *fence, uint64_t now_ms)
{
    if (!fence->unreported && fence->tenure != 0 && fence->ending == PATRONI_FENCE_END_UNKNOWN) {
        tenure_end(fence, PATRONI_FENCE_END_WITHDRAWN, now_ms, now_ms);
    }
    fence->unreported &=
        fence->ending_ms > fence->request_ms && fence->last.reason != PATRONI_FENCE_END_WITHDRAWN;
}

void fence_on_store(struct fence *fence, enum fence_result result, uint64_t now_ms)
{
    const uint64_t pause_ms = result == FENCE_DENIED ? 4 * RETRY_MS : RETRY_MS;

    if (fence->request == FENCE_READ || fence->request == FENCE_WATCH) {
        fence->current_ms = 0;
        fence->retry_ms = now_ms + pause_ms;
    } else {
        fence->write_ms = now_ms + (result == FENCE_DONE ? BETWEEN_WRITES_MS : pause_ms);
    }
    if (result == FENCE_DONE && fence->request == FENCE_REPORT) {
        report_on_done(fence, now_ms);
    }
    /* A denial shows that the servers respond, and a wrong token must not stop the primary. */
    if (result == FENCE_DENIED) {
        fence->lease_ms = max_u64(fence->lease_ms, lease_from(now_ms, fence->delay_ms));
    }
    fence->denied = result == FENCE_DENIED || (fence->denied && result != FENCE_DONE);
    fence->request = FENCE_IDLE;
    fence->outdated = true;
}

/* --- other events --- */

struct fence_message fence_on_message(struct fence *fence, const struct fence_message *message,
                                      uint64_t now_ms)
{
    if (message->to != fence->self || message->from == fence->self) {
        return (struct fence_message){0};
    }
    switch (message->kind) {
    case FENCE_ASK:
        return promise_on_ask(fence, message, now_ms);
    case FENCE_PROMISE:
    case FENCE_LEAVE:
        lease_on_response(fence, message, now_ms);
        break;
    case FENCE_TAKE:
        return stop_on_take(fence, message, now_ms);
    case FENCE_STOPPED:
        fence->confirmed = *message;
        break;
    case FENCE_NOTHING:
        break;
    }
    return (struct fence_message){0};
}

void fence_on_postgres(struct fence *fence, enum fence_postgres state)
{
    fence->postgres = state;
    fence->postgres_ms = fence->inspect_ms;
    fence->inspect_ms = 0;
    fence->promoting &= state != FENCE_POSTGRES_PRIMARY;
    /* The member has been promoted again, so nobody may rely on its last stop. */
    if (state == FENCE_POSTGRES_PRIMARY && fence->postgres_ms > fence->ending_ms &&
        patroni_fence_end_is_confirmed(fence->last.reason)) {
        fence->last.reason = PATRONI_FENCE_END_UNKNOWN;
    }
}

void fence_on_stopped(struct fence *fence)
{
    fence->stopped = fence->stopping;
}

void fence_on_knock(struct fence *fence, bool reached)
{
    *(reached ? &fence->reached_ms : &fence->failed_ms) = fence->knock_ms;
    fence->knock_ms = 0;
}

void fence_on_liveness(struct fence *fence, bool alive)
{
    *(alive ? &fence->alive_ms : &fence->dead_ms) = fence->probe_ms;
    fence->probe_ms = 0;
}

void fence_on_hook(struct fence *fence, bool running, uint64_t now_ms)
{
    /* A hook that has ended by itself may have succeeded. */
    fence->promoting |= !running && fence->hook_ms != 0 && fence->tenure != 0;
    fence->hook_held = false;
    fence->hook_ms = running ? now_ms : 0;
    fence->told_ms = 0;
}

void fence_withdraw(struct fence *fence, uint64_t now_ms)
{
    if (fence->exit_ms == 0) {
        fence->exit_ms = now_ms + WITHDRAWAL_MS;
        fence->tick_ms = now_ms;
    }
}

void fence_init(struct fence *fence, fence_member self, uint64_t now_ms)
{
    *fence = (struct fence){.self = self};
    fence_resume(fence, now_ms);
}

void fence_resume(struct fence *fence, uint64_t now_ms)
{
    /* The report of a withdrawal may have released the promises for this tenure. */
    fence->tenure += fence->tenure != 0 && fence->exit_ms != 0;
    fence->exit_ms = fence->retry_ms = 0;
    fence->inspect_ms = fence->probe_ms = fence->knock_ms = 0;
    fence->request = FENCE_IDLE;
    fence->outdated = true;
    fence_on_hook(fence, false, now_ms);
    /* Patroni may have promoted this member while no fence ran, so a saved stop is discarded. */
    fence->ending = PATRONI_FENCE_END_UNKNOWN;
    fence->stopping = fence->stopped = false;
    fence->postgres = FENCE_POSTGRES_UNKNOWN;
    fence->stepped_ms = fence->tick_ms = fence->grace_ms = now_ms;
}

/* --- one step --- */

static void observe(struct fence *fence, bool tick, uint64_t now_ms, struct fence_actions *out)
{
    const bool concerned = fence->tenure != 0 || fence->hook_ms != 0 || holds_lock(fence) ||
                           record_is_own(fence) || fence->unreported;
    const uint64_t news_ms =
        max_u64(max_u64(fence->hook_ms, fence->suspected_ms), fence->ending_ms);
    /* Inspections are much of an idle owner's work, and a stop begins with its own. */
    const bool settled = fence->tenure != 0 && holds_lock(fence) && !fence->unreported &&
                         fence->postgres == FENCE_POSTGRES_PRIMARY &&
                         now_ms < fence->postgres_ms + SETTLED_MS;

    if (concerned && fence->inspect_ms == 0 &&
        ((tick && !settled) || fence->postgres_ms < news_ms)) {
        fence->inspect_ms = now_ms;
        out->inspect = true;
    }
    if (fence->tenure != 0 && fence->probe_ms == 0 &&
        (seems_abandoned(fence, now_ms)
             ? tick || max_u64(fence->alive_ms, fence->dead_ms) < fence->suspected_ms
             : tick && lease_needs_patroni(fence))) {
        fence->probe_ms = now_ms;
        out->probe = true;
    }
    if (owner_may_be_gone(fence) && fence->knock_ms == 0 &&
        is_due(max_u64(heard_ms(fence) + QUIET_MS, fence->failed_ms + RETRY_MS), now_ms, out)) {
        fence->knock_ms = now_ms;
        out->knock = fence->view.record.owner;
    }
}

static bool has_withdrawn(const struct fence *fence)
{
    return fence->tenure == 0 && !fence->unreported &&
           !fence_set_has(&fence->view.record.listed, fence->self);
}

void fence_step(struct fence *fence, uint64_t now_ms, struct fence_actions *out)
{
    *out = (struct fence_actions){.wake_ms = now_ms + FENCE_TICK_MS};
    if (now_ms > fence->stepped_ms + PAUSE_MS || grace_is_lost(fence, now_ms)) {
        grace_begin(fence, now_ms);
    }
    fence->stepped_ms = now_ms;

    if (fence->tenure == 0 && fence->hook_ms == 0 && is_adoptable(fence, now_ms)) {
        tenure_begin(fence, now_ms);
    }
    owner_step(fence, now_ms, out);
    hook_step(fence, now_ms, out);

    const bool tick = is_due(fence->tick_ms, now_ms, out);

    if (tick) {
        fence->tick_ms = now_ms + (lease_is_ending(fence, now_ms) ? HURRY_MS : FENCE_TICK_MS);
        out->wake_ms = min_u64(out->wake_ms, fence->tick_ms);
    }
    if (fence->tenure == 0 && fence->waiting != 0) {
        out->message = stopped_message(fence, fence->waiting);
        out->receivers = (struct fence_set){.count = 1, .items = {fence->waiting}};
        fence->waiting = 0;
    } else if (tick && fence->tenure != 0) {
        lease_ask(fence, now_ms, out);
    } else if (tick && fence->exit_ms != 0) {
        respond_again(fence, FENCE_LEAVE, out);
    }
    observe(fence, tick, now_ms, out);
    store_step(fence, now_ms, out);
    out->exit =
        fence->exit_ms != 0 && (has_withdrawn(fence) || is_due(fence->exit_ms, now_ms, out));
}
