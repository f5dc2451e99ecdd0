/* Finds out which instances DNS returns under the name of a Patroni cluster's primary, and whether
 * the rule for that name covers all of them. Unlike the rule, this file may guess: a cluster
 * without ties is assumed to use the service name that Patroni would register. */

#include "kv/catalog/instance_view.h"
#include "server/base/json.h"
#include "server/diagnostics/patroni/patroni_internal.h"
#include "server/state/primary/claim.h"
#include "server/state/primary/primary_check.h"

/* The DNS names that an instance's tags put it under. */
enum { NAME_PRIMARY = 1, NAME_MASTER = 2, NAME_STANDBY_LEADER = 4 };
/* A check, which runs every 5 s, notices within this time that its member has started. */
enum { NEXT_CHECK_MS = 8000 };

struct naming {
    struct patroni_cluster *cluster;
    struct slice services[PATRONI_SERVICES_MAX];
    size_t service_count;
    /* The tags under which the cluster's primary is looked up. If it is declared without a leader
     * tag, `names` is 0, and `tags` holds whatever tags it has. */
    unsigned names;
    struct strings tags;
    bool names_known;  /* `names` comes from an instance, not from the holder's role. */
    bool holder_tied;  /* An instance is tied to the holder. */
    bool holder_known; /* The rule has recognized the holder. */
    bool holder_named;
    bool registered; /* The cluster has an instance, tied or not. */
};

/* An instance of one of the cluster's services. */
struct instance {
    struct catalog_service service;
    struct slice address;
    struct primary_tie tie; /* Its flags are 0 and its names empty if the instance has no tie. */
    bool foreign;           /* It is tied to another cluster. */
    bool of_holder;
    bool checked; /* It has a check of its own, other than maintenance mode. */
    bool claims;  /* It is under the primary's name, unless it is omitted or unhealthy. */
};

static unsigned names_of(struct strings tags)
{
    struct reader it = strings_begin(tags);
    struct slice tag;
    unsigned names = 0;

    while (strings_next(&it, &tag)) {
        names |= slice_equal_nocase(tag, SLICE_LITERAL("primary")) ? NAME_PRIMARY : 0;
        names |= slice_equal_nocase(tag, SLICE_LITERAL("master")) ? NAME_MASTER : 0;
        names |= slice_equal_nocase(tag, SLICE_LITERAL("standby-leader")) ? NAME_STANDBY_LEADER : 0;
    }
    return names;
}

/* Returns true if a lookup of the cluster's primary matches an instance with these tags. */
static bool naming_matches(const struct naming *naming, struct strings tags)
{
    return naming->names != 0 ? (names_of(tags) & naming->names) != 0
                              : slice_equal(tags.packed, naming->tags.packed);
}

static void naming_unprotected(struct naming *naming, enum patroni_reason reason,
                               struct slice subject)
{
    struct patroni_cluster *cluster = naming->cluster;

    if (cluster->held && cluster->reason == REASON_NONE) {
        cluster->reason = reason;
        patroni_flag(cluster, PATRONI_UNPROTECTED, subject);
    }
}

static bool node_has_claim(const struct patroni_cluster *cluster, struct slice node,
                           enum claim_state state)
{
    struct primary_scan scan;
    struct claim claim;
    bool has = false;

    if (cluster->prefix.size == 0) {
        return false;
    }
    claim_scan_begin(&scan, cluster->txn, state, cluster->prefix);
    while (!has && claim_scan_next(&scan, &claim)) {
        has = slice_equal_nocase(claim.node, node);
    }
    primary_scan_end(&scan);
    return has;
}

/* Any service can declare any leader key. Returns true if the cluster confirms the tie, by having a
 * member or a former primary on its node. */
static bool tie_is_confirmed(const struct patroni_cluster *cluster, const struct primary_tie *tie)
{
    return (tie->flags & (PRIMARY_DECLARED | PRIMARY_LIVE)) != PRIMARY_DECLARED ||
           slice_equal_nocase(tie->node, cluster->holder_node) ||
           node_has_claim(cluster, tie->node, CLAIM_SILENT) ||
           node_has_claim(cluster, tie->node, CLAIM_FORMER);
}

/* --- Citus --- */

/* Returns the part of `leader_key` before the number of its Citus group, or an empty slice if there
 * is no such number. */
static struct slice before_group(struct slice leader_key)
{
    struct slice prefix;

    if (!patroni_leader_key(leader_key, &prefix)) {
        return SLICE_EMPTY;
    }
    const size_t size = prefix.size;

    while (prefix.size > 0 && prefix.data[prefix.size - 1] >= '0' &&
           prefix.data[prefix.size - 1] <= '9') {
        prefix.size--;
    }
    return prefix.size < size && slice_take_suffix(&prefix, SLICE_LITERAL("/")) ? prefix
                                                                                : SLICE_EMPTY;
}

/* Returns true if the cluster is a Citus group. All groups register under one name, by design. */
static bool is_group(const struct patroni_cluster *cluster)
{
    struct slice parent = before_group(cluster->leader_key);

    return slice_take_suffix(&parent, cluster->scope);
}

/* --- one instance --- */

/* Returns true if the instance is on `node` or at the address in the member key's `value`. */
static bool instance_is_near(const struct instance *instance, struct slice node, struct slice value)
{
    return slice_equal_nocase(instance->service.node, node) ||
           patroni_member_is_at(value, instance->address, instance->service.port);
}

/* Returns true if the instance leads to the holder's PostgreSQL. A renamed member leaves such an
 * instance behind, and Patroni before 3.2 passes its check. */
static bool instance_is_at_holder(const struct patroni_cluster *cluster,
                                  const struct instance *instance)
{
    return slice_equal_nocase(instance->service.node, cluster->holder_node) &&
           patroni_member_is_at(cluster->holder_value, instance->address, instance->service.port);
}

/* Returns true if a member of another cluster has responded to a check of one of this cluster's
 * instances, and records that problem. */
static bool instance_report_other(struct patroni_cluster *cluster, const struct instance *instance,
                                  const struct catalog_check *check)
{
    const struct patroni_identity sender = patroni_api_identity(check->output);

    if (instance->foreign || instance->tie.member.size == 0 || check->service_id.size == 0 ||
        patroni_identity_compare(&sender, cluster->prefix, SLICE_EMPTY) !=
            PATRONI_MATCH_DIFFERENT) {
        return false;
    }
    /* Only the agent can tell a declaration that is outdated from one that has a typing error. It
     * then replaces Patroni's response. */
    if ((instance->tie.flags & PRIMARY_DECLARED) != 0 &&
        patroni_check_body(check->output).size > 0) {
        return false;
    }
    if (!cluster->health->has[PATRONI_OTHER_CLUSTER]) {
        cluster->other_node = instance->service.node;
        cluster->other_scope = journal_cut(sender.scope);
    }
    patroni_flag(cluster, PATRONI_OTHER_CLUSTER, instance->service.id);
    return true;
}

/* Returns true if a replica's failed check still counts, although the replica has written its key
 * since. That key shows that Patroni runs, but not that its REST API responds. The other replicas
 * need that API to get this one's vote. */
static bool check_outlasts_key(const struct patroni_cluster *cluster,
                               const struct patroni_member_facts *report,
                               const struct catalog_check *check)
{
    const enum patroni_contact contact = patroni_check_contact(check->output);

    if (check->service_id.size == 0 || patroni_check_body(check->output).size > 0) {
        return false;
    }
    if (contact != PATRONI_DOWN) {
        return contact == PATRONI_SILENT;
    }
    /* Patroni creates a session when it starts, and opens its port only afterwards. */
    const uint64_t changed_ms = patroni_history_of(cluster->facts.history, report->name).changed_ms;

    return check->modify_index > report->session_index &&
           (changed_ms == 0 || patroni_is_over(changed_ms + NEXT_CHECK_MS, cluster->facts.now_ms,
                                               &cluster->health->expires_ms));
}

/* Adds what a check shows about the instance's member to the facts for the prediction. */
static void instance_report_check(struct patroni_cluster *cluster, const struct instance *instance,
                                  const struct catalog_check *check)
{
    if (instance->foreign || instance->tie.member.size == 0 ||
        !tie_is_confirmed(cluster, &instance->tie)) {
        return;
    }
    struct patroni_member_facts *report =
        patroni_facts_member(&cluster->facts, instance->tie.member);

    /* A member that has moved leaves its instance behind. */
    if (report == NULL || (report->key.text.size > 0 &&
                           !instance_is_near(instance, report->node, report->key.text))) {
        return;
    }
    const struct slice body =
        check->service_id.size > 0 ? patroni_check_body(check->output) : SLICE_EMPTY;

    if (body.size > 0 && check->modify_index > report->body_index) {
        report->body = patroni_report_parse(body);
        report->body_index = check->modify_index;
    }
    const bool before_key = check->modify_index < report->value_index;

    if (!catalog_check_is_critical(check) ||
        (before_key && (instance->of_holder || !check_outlasts_key(cluster, report, check))) ||
        (report->key.text.size > 0 && !slice_equal_nocase(check->node, report->node))) {
        return;
    }
    /* The check of a declared instance may test something other than Patroni. */
    const bool of_patroni = body.size > 0 || (check->service_id.size > 0 &&
                                              (instance->tie.flags & PRIMARY_DECLARED) == 0);

    if (slice_equal(check->id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID))) {
        report->contact = PATRONI_SILENT;
    } else if (of_patroni && report->contact == PATRONI_RESPONDS) {
        report->contact = before_key ? PATRONI_SILENT : patroni_check_contact(check->output);
    }
}

/* Appends the checks that count against the instance. Returns true if there is none. */
static bool instance_check_health(struct patroni_cluster *cluster, struct instance *instance,
                                  struct buffer *out)
{
    struct catalog_health checks;
    const bool only_passing = dns_peek_config(cluster->view->dns)->only_passing;
    const struct instance_view view = instance_view_of(instance->tie.flags & PRIMARY_KEPT);
    bool healthy = true;

    patroni_checks_begin(&checks, cluster->txn, instance->service.node, instance->service.id);
    for (const struct catalog_check *next; (next = catalog_health_next(&checks)) != NULL;) {
        const struct catalog_check check = *next;

        cluster->health->records++;
        /* An excused check is reported, because its failure needs attention. */
        if (instance_view_ignores_check(&view, &check)) {
            continue;
        }
        instance->checked |=
            check.service_id.size > 0 && !slice_starts_with(check.id, PRIMARY_MAINTENANCE_PREFIX);
        if (!instance_report_other(cluster, instance, &check)) {
            instance_report_check(cluster, instance, &check);
        }
        if (only_passing ? catalog_check_is_passing(&check) : !catalog_check_is_critical(&check)) {
            continue;
        }
        healthy = false;
        if (instance->of_holder && instance->claims) {
            cluster->holder_failure = journal_cut(check.output.size > 0 ? check.output : check.id);
        }
        if (out != NULL) {
            json_open(out, '{');
            json_member_string(out, "CheckID", check.id);
            json_member_string(out, "Status", check.status);
            json_member_string(out, "Notes", check.notes);
            json_member_string(out, "Output", check.output);
            buffer_append_char(out, '}');
        }
    }
    catalog_health_deinit(&checks);
    return healthy;
}

static void instance_put(struct buffer *out, const struct instance *instance)
{
    const struct catalog_service *service = &instance->service;
    const unsigned flags = instance->tie.flags;

    json_open(out, '{');
    json_member_string(out, "Member", instance->foreign ? SLICE_EMPTY : instance->tie.member);
    json_member_string(out, "Node", service->node);
    json_member_string(out, "Service", service->name);
    json_member_string(out, "ID", service->id);
    json_member_string(out, "Address", instance->address);
    json_member_u64(out, "Port", service->port);
    json_member_strings(out, "Tags", service->tags);
    json_member_bool(out, "Tied", instance->tie.leader_key.size > 0 && !instance->foreign);
    json_member_bool(out, "Foreign", instance->foreign);
    json_member_bool(out, "Declared", (flags & PRIMARY_DECLARED) != 0);
    json_member_bool(out, "Omitted", (flags & PRIMARY_OMITTED) != 0);
    json_member_bool(out, "StaleClaim", primary_is_stale_claim(flags));
    json_member_bool(out, "Kept", (flags & PRIMARY_KEPT) != 0);
    json_member_bool(out, "Excused", (flags & PRIMARY_EXCUSED) != 0);
    if ((flags & PRIMARY_LAGGING) != 0) {
        json_member_bool(out, "Lagging", true);
    }
    json_member_open(out, "Checks", '[');
}

/* Returns true if this server's DNS omits the holder's instance, or names another one, because it
 * has asked Patroni. */
static bool instance_is_contradicted(const struct patroni_cluster *cluster,
                                     const struct instance *instance)
{
    struct reader it = reader_from(dns_peek_config(cluster->view->dns)->corrections);
    struct dns_correction correction;

    while (cluster->held && !instance->foreign && dns_correction_next(&it, &correction)) {
        if (slice_equal(correction.node, instance->service.node) &&
            slice_equal(correction.id, instance->service.id) &&
            correction.named != instance->of_holder) {
            return true;
        }
    }
    return false;
}

/* Appends the instance to the report, and records what it means for the primary's name. */
static void instance_evaluate(struct naming *naming, struct instance *instance)
{
    struct patroni_cluster *cluster = naming->cluster;
    struct buffer *out = cluster->out;
    const struct primary_tie *tie = &instance->tie;
    const struct slice who = tie->member.size > 0 ? tie->member : instance->service.id;
    enum dns_offer offer = DNS_OFFER_NOTHING;

    if (out != NULL) {
        instance_put(out, instance);
    }
    const bool healthy = instance_check_health(cluster, instance, out);

    if (instance->claims) {
        offer = dns_peek_instance(cluster->view->dns, cluster->txn, &instance->service);
    }
    const bool named = offer != DNS_OFFER_NOTHING;

    if (out != NULL) {
        buffer_append_char(out, ']');
        json_member_bool(out, "Primary", named);
        buffer_append_char(out, '}');
    }
    if (named && !cluster->held) {
        cluster->subject[PATRONI_NO_PRIMARY] = instance->foreign ? instance->service.id : who;
    } else if (named && instance->foreign) {
        patroni_flag(cluster, PATRONI_SHARED_NAME,
                     patroni_sees(cluster, tie->leader_key) ? tie->leader_key : SLICE_EMPTY);
    } else if (named && !instance->of_holder) {
        patroni_flag(cluster, PATRONI_WRONG_NAME, who);
    } else if (offer == DNS_OFFER_BARE_CNAME) {
        patroni_flag(cluster, PATRONI_BARE_CNAME, instance->address);
    } else if (healthy && primary_is_stale_claim(tie->flags) &&
               !instance_is_at_holder(cluster, instance)) {
        patroni_flag(cluster, PATRONI_STALE_CLAIM, who);
    }
    if (!instance->foreign) {
        patroni_registration_add(cluster, tie, instance->checked);
    }
    cluster->facts.contradicted |= instance_is_contradicted(cluster, instance);
    cluster->facts.excused |= instance->of_holder && (tie->flags & PRIMARY_EXCUSED) != 0;
    naming->holder_named |= named && instance->of_holder;
}

/* Returns why an instance has no tie, although it belongs to the running member `name`. */
static enum patroni_reason instance_reason(const struct patroni_cluster *cluster,
                                           const struct instance *instance, struct slice name,
                                           struct slice value)
{
    struct patroni_key bytes;
    struct primary_key mark;
    const struct slice key = patroni_key(&bytes, cluster->prefix, PATRONI_MEMBERS, name);

    if (store_has(cluster->txn, STORE_PRIMARY, primary_key_untrusted(&mark, key))) {
        return REASON_UNTRUSTED;
    }
    if (!patroni_member_is_at(value, instance->address, instance->service.port)) {
        return REASON_ADDRESS;
    }
    return REASON_NOT_TIED;
}

/* Guesses whose instance an untied one is. Returns false if it does not concern the cluster, and
 * otherwise sets `*reason` to why it has no tie. */
static bool instance_attribute(const struct naming *naming, struct instance *instance,
                               enum patroni_reason *reason)
{
    const struct patroni_cluster *cluster = naming->cluster;
    struct slice name = instance->service.id;
    struct patroni_member member;
    const bool by_patroni =
        slice_take_prefix(&name, cluster->scope) && slice_take_prefix(&name, SLICE_LITERAL("/"));

    if (by_patroni && patroni_member_find(cluster->txn, cluster->prefix, name, &member) &&
        instance_is_near(instance, member.node, member.value)) {
        instance->tie.member = name;
        instance->of_holder = slice_equal(name, cluster->holder);
        *reason = instance_reason(cluster, instance, name, member.value);
        return true;
    }
    *reason = by_patroni ? REASON_NOT_TIED : REASON_NOT_DECLARED;
    instance->of_holder = !naming->holder_tied &&
                          (!by_patroni || slice_equal(name, cluster->holder)) &&
                          instance_is_near(instance, cluster->holder_node, cluster->holder_value);
    return instance->claims && (instance->of_holder || !is_group(cluster));
}

/* Returns true if an instance that is tied to another cluster is under this one's primary name. */
static bool instance_shares_name(const struct patroni_cluster *cluster,
                                 const struct instance *instance)
{
    const struct primary_tie *tie = &instance->tie;
    const bool sibling = is_group(cluster) && slice_equal(before_group(tie->leader_key),
                                                          before_group(cluster->leader_key));

    return instance->claims && (tie->flags & PRIMARY_OMITTED) == 0 && !sibling;
}

/* Examines one instance, unless it does not concern the cluster. */
static void instance_check(struct naming *naming, struct instance *instance)
{
    struct patroni_cluster *cluster = naming->cluster;
    const struct catalog_service *service = &instance->service;
    struct primary_tie *tie = &instance->tie;
    enum patroni_reason reason = REASON_NONE;
    struct catalog_node node;

    instance->address = service->address;
    if (service->address.size == 0 && catalog_node_find(cluster->txn, service->node, &node)) {
        instance->address = node.address;
    }
    instance->claims = naming_matches(naming, service->tags);
    if (!primary_tie_find(cluster->txn, service->node, service->id, tie)) {
        *tie = (struct primary_tie){.member = SLICE_EMPTY};
        if (!instance_attribute(naming, instance, &reason)) {
            return;
        }
    } else if (slice_equal(tie->leader_key, cluster->leader_key)) {
        /* Operators declare only the definition of their primary, which may have no tag. */
        instance->claims = (tie->flags & PRIMARY_DECLARED) != 0 || names_of(service->tags) != 0;
        instance->of_holder =
            slice_equal(tie->member, cluster->holder) && tie_is_confirmed(cluster, tie);
    } else if (instance_shares_name(cluster, instance)) {
        instance->foreign = true;
    } else {
        return;
    }
    naming->registered |= !instance->foreign;
    if (!patroni_may(cluster->view, RESOURCE_NODE, service->node) ||
        !patroni_may(cluster->view, RESOURCE_SERVICE, service->name)) {
        patroni_flag(cluster, PATRONI_HIDDEN, SLICE_EMPTY);
        return;
    }
    if (reason == REASON_NOT_DECLARED && cluster->reason == REASON_NONE) {
        cluster->undeclared_node = service->node;
    }
    if (reason != REASON_NONE) {
        naming_unprotected(naming, reason, service->id);
    }
    instance_evaluate(naming, instance);
}

/* --- the cluster's services --- */

static void naming_check_service(struct naming *naming, struct slice name)
{
    struct catalog_scan cursor;
    struct catalog_service service;

    patroni_depend(naming->cluster->view, name);
    catalog_instances_begin(&cursor, naming->cluster->txn, name);
    for (int i = 0; i < PATRONI_RECORDS_MAX && catalog_instances_next(&cursor, &service, NULL);
         i++) {
        naming->cluster->health->records += 3;
        instance_check(naming, &(struct instance){.service = service});
    }
    catalog_scan_end(&cursor);
}

/* Notes the service of a tie. A declared instance also shows how the primary is looked up. */
static void naming_add_tie(struct naming *naming, const struct primary_tie *tie)
{
    struct catalog_service service;
    size_t at = 0;

    while (at < naming->service_count && !slice_equal_nocase(naming->services[at], tie->service)) {
        at++;
    }
    if (at == naming->service_count && at < PATRONI_SERVICES_MAX) {
        naming->services[naming->service_count++] = tie->service;
    }
    naming->holder_tied |= slice_equal(tie->member, naming->cluster->holder);
    naming->holder_known |= tie->holder.size > 0;
    if ((tie->flags & PRIMARY_DECLARED) != 0 && !naming->names_known &&
        catalog_service_find(naming->cluster->txn, tie->node, tie->service_id, &service)) {
        patroni_depend(naming->cluster->view, tie->service);
        naming->names_known = true;
        naming->names = names_of(service.tags);
        naming->tags = service.tags;
    }
}

static void naming_read_ties(struct naming *naming)
{
    struct primary_scan cursor;
    struct primary_tie tie;

    primary_scan_cluster(&cursor, naming->cluster->txn, naming->cluster->leader_key);
    while (primary_scan_next(&cursor, &tie)) {
        naming->cluster->health->records += 2;
        if (tie_is_confirmed(naming->cluster, &tie)) {
            naming_add_tie(naming, &tie);
        }
    }
    primary_scan_end(&cursor);
}

static void naming_check_guessed_service(struct naming *naming)
{
    struct buffer name = {0};

    patroni_service_name(&name, naming->cluster->scope);
    naming_check_service(naming, store_bytes(naming->cluster->txn, &name));
    buffer_deinit(&name);
}

void patroni_check_name(struct patroni_cluster *cluster)
{
    struct naming naming = {.cluster = cluster,
                            .names = patroni_member_is_standby_leader(cluster->holder_value)
                                         ? NAME_STANDBY_LEADER
                                         : NAME_PRIMARY | NAME_MASTER};

    naming_read_ties(&naming);
    if (naming.service_count == 0) {
        if (!primary_is_on(cluster->txn)) {
            naming_unprotected(&naming, REASON_RULE_OFF, SLICE_EMPTY);
        }
        naming_check_guessed_service(&naming);
    }
    for (size_t i = 0; i < naming.service_count; i++) {
        naming_check_service(&naming, naming.services[i]);
    }
    patroni_registration_check(cluster);
    if (naming.service_count == 0 && !naming.registered && cluster->facts.lost.size == 0) {
        /* The cluster has no service. An operator may have dismissed that warning. */
        if (!patroni_find(cluster->txn, cluster->prefix, PATRONI_NO_SERVICE, SLICE_EMPTY,
                          &(struct kv_entry){0})) {
            naming_unprotected(&naming, REASON_NO_SERVICE, SLICE_EMPTY);
        }
        return;
    }
    if (naming.service_count > 0 && !naming.holder_known) {
        naming_unprotected(&naming, REASON_HOLDER, SLICE_EMPTY);
    }
    if (cluster->held && !naming.holder_named && !cluster->health->has[PATRONI_HIDDEN]) {
        patroni_flag(cluster, PATRONI_NOT_IN_DNS, cluster->holder_failure);
    }
}
