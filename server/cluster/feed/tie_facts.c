/* Derives the facts about a tied instance, and encodes them for the DNS mirrors. */

#include "server/cluster/feed/tie_facts.h"

#include "kv/catalog/instance_view.h"
#include "kv/util/macros.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/patroni/patroni_report.h"
#include "server/state/primary/primary_check.h"
#include "server/state/tables/check_schedule.h"

/* --- checks --- */

/* Returns the flags that follow from one check of the instance or its node. */
static unsigned check_facts(const struct catalog_check *check, const struct primary_tie *tie,
                            const struct primary_endpoint *api)
{
    const struct instance_view view = instance_view_of(tie->flags);
    const bool critical = catalog_check_is_critical(check);
    const unsigned hidden = critical ? TIE_HIDDEN : 0;

    if (catalog_check_is_passing(check) || instance_view_ignores_check(&view, check)) {
        return 0;
    }
    if (slice_equal_nocase(check->id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID))) {
        return hidden | TIE_UNHEARD | TIE_SILENT;
    }
    if (primary_check_is_of_api(check, tie, api, FEATURE_LEVEL_MAX)) {
        return hidden | TIE_API_FAILING;
    }
    return critical ? TIE_HIDDEN | TIE_BLOCKED : TIE_WARNING;
}

/* --- the facts --- */

static unsigned flag_facts(const struct primary_tie *tie)
{
    static const struct {
        unsigned flag, fact;
    } pairs[] = {{PRIMARY_DECLARED, TIE_DECLARED},
                 {PRIMARY_LIVE, TIE_LIVE},
                 {PRIMARY_HOLDER, TIE_HOLDER},
                 {PRIMARY_REPLICA, TIE_REPLICA},
                 {PRIMARY_OMITTED, TIE_HIDDEN},
                 {PRIMARY_OUTDATED, TIE_BLOCKED},
                 {PRIMARY_OVERDUE, TIE_HIDDEN | TIE_OVERDUE}};
    unsigned facts = tie->holder.size > 0 ? TIE_LOCKED : 0;

    for (size_t i = 0; i < ARRAY_COUNT(pairs); i++) {
        if ((tie->flags & pairs[i].flag) != 0) {
            facts |= pairs[i].fact;
        }
    }
    return facts;
}

/* Returns true if TIE_OTHER_HOLDER applies. The member key has confirmed the instance's name, so no
 * typing error can be the reason that the name differs from the holder's. */
static bool tie_has_other_holder(struct store_txn *txn, const struct primary_tie *tie)
{
    struct patroni_lock lock;

    if ((tie->flags & (PRIMARY_LIVE | PRIMARY_CONFIRMED)) == 0 || tie->holder.size > 0) {
        return false;
    }
    return patroni_lock_find(txn, tie->leader_key, &lock) && lock.own_session &&
           !slice_equal(lock.holder, tie->member);
}

static void facts_set_api(struct tie_facts *facts, const struct primary_endpoint *api,
                          const struct catalog_node *node, const struct catalog_service *service)
{
    if (api->port == 0) {
        return;
    }
    /* Whoever may write a member key must not be able to send the agents to any other host. */
    if (slice_equal_nocase(api->host, node->address)) {
        facts->flags |= TIE_API_ON_NODE;
    } else if (!slice_equal_nocase(api->host, service->address)) {
        facts->flags |= TIE_API_ELSEWHERE;
        return;
    }
    facts->api_port = api->port;
    facts->flags |= api->tls ? TIE_API_TLS : 0;
}

bool tie_facts_find(struct store_txn *txn, struct catalog_health *health,
                    const struct tie_silence *silence, const struct catalog_node *node,
                    const struct catalog_service *service, struct tie_facts *out)
{
    const struct catalog_check *check;
    struct primary_tie tie;

    if (!primary_concerns(service) || !primary_tie_find(txn, node->name, service->id, &tie)) {
        return false;
    }
    const struct slice member = primary_member_value(txn, &tie);
    const struct primary_endpoint api = primary_api_endpoint(txn, &tie, member);

    *out = (struct tie_facts){
        .flags = flag_facts(&tie), .leader_key = tie.leader_key, .member = tie.member};
    if ((tie.flags & PRIMARY_HOLDER) != 0) {
        out->timeline = patroni_report_parse(member).timeline;
        out->timing = patroni_timing_find(txn, tie.leader_key);
    }
    catalog_health_begin(health, txn, node->name, service->id);
    while ((check = catalog_health_next(health)) != NULL) {
        out->flags |= check_facts(check, &tie, &api);
        if (api.tls && out->tls_server_name.size == 0 &&
            primary_check_is_of_api(check, &tie, &api, FEATURE_LEVEL_MAX)) {
            out->tls_server_name = check_schedule_server_name(check->definition);
        }
    }
    if (silence->facts_of != NULL) {
        out->flags |= silence->facts_of(silence->context, node->name);
    }
    /* Behind a load balancer, the holder can leave an outdated copy on a server that has failed. */
    if ((tie.flags & (PRIMARY_HOLDER | PRIMARY_OUTDATED)) != PRIMARY_HOLDER) {
        out->flags &= ~(unsigned)(TIE_UNHEARD | TIE_SILENT);
    }
    if (tie_has_other_holder(txn, &tie)) {
        out->flags |= TIE_OTHER_HOLDER;
    }
    facts_set_api(out, &api, node, service);
    return store_ok(txn);
}

/* --- the mirror --- */

void tie_facts_encode(struct buffer *out, const struct tie_facts *facts)
{
    buffer_put_u32(out, facts->flags);
    buffer_put_u16(out, facts->api_port);
    buffer_put_string(out, facts->leader_key);
    buffer_put_string(out, facts->member);
    buffer_put_u64(out, facts->timeline);
    if (facts->tls_server_name.size > 0 || facts->timing.demotes) {
        buffer_put_string(out, facts->tls_server_name);
    }
    if (facts->timing.demotes) {
        buffer_put_u32(out, facts->timing.loop_wait_ms);
        buffer_put_u32(out, facts->timing.withdrawal_ms);
    }
}

bool tie_facts_decode(struct slice bytes, struct tie_facts *out)
{
    struct reader it = reader_from(bytes);

    out->flags = reader_u32(&it);
    out->api_port = reader_u16(&it);
    out->leader_key = reader_string(&it);
    out->member = reader_string(&it);
    out->timeline = reader_u64(&it);
    const bool valid = !it.failed;

    /* The rest is optional, and a later release may append more. */
    out->tls_server_name = reader_string(&it);
    out->timing.loop_wait_ms = reader_u32(&it);
    out->timing.withdrawal_ms = reader_u32(&it);
    out->timing.demotes = !it.failed;
    return valid;
}

bool tie_facts_find_mirrored(struct store_txn *txn, const struct catalog_service *service,
                             struct tie_facts *out)
{
    struct slice stored;

    if (!instance_view_find_stored(txn, service->node, service->id, &stored)) {
        return false;
    }
    struct reader it = reader_from(stored);

    (void)instance_view_decode(&it); /* The facts follow the view. */
    return tie_facts_decode(reader_bytes(&it, (size_t)(it.end - it.at)), out);
}
