/* Ties a service from the configuration to the Patroni member that its check asks for /primary. The
 * agent adds the metadata that an operator would otherwise write, so the servers see an ordinary
 * declared tie. A third entry marks the metadata as automatic. declare_rule.c has the rule.
 *
 * A service that asks for /replica gets the metadata for readers in the same way. */

#include "kv/catalog/readers.h"
#include "server/agent/agent_internal.h"
#include "server/agent/primary/declare_rule.h"
#include "server/base/log.h"
#include "server/state/commands/validate.h"
#include "server/state/primary/node_members.h"

#define META_MARK SLICE_LITERAL("patroni-tie")
#define META_MARK_VALUE SLICE_LITERAL("automatic")
#define NO_DECLARATION ((struct declaration){.leader_key = SLICE_EMPTY, .member = SLICE_EMPTY})

enum { META_ADDED_PAIRS = 3 };

/* --- the metadata --- */

static bool meta_is_about_tie(struct slice name)
{
    return slice_equal(name, SLICE_LITERAL(PRIMARY_META_KEY)) ||
           slice_equal(name, SLICE_LITERAL(PRIMARY_META_MEMBER)) || slice_equal(name, META_MARK);
}

static bool record_is_marked(const struct catalog_service *record)
{
    struct reader it = strings_begin(record->meta);
    struct slice name, value;

    while (strings_next(&it, &name) && strings_next(&it, &value)) {
        if (slice_equal(name, META_MARK) && slice_equal(value, META_MARK_VALUE)) {
            return true;
        }
    }
    return false;
}

/* Returns the record's automatic declaration, which borrows from it, or NO_DECLARATION. */
static struct declaration record_declaration(const struct catalog_service *record)
{
    struct declaration found;

    if (record_is_marked(record) && primary_declared(record, &found.leader_key, &found.member)) {
        return found;
    }
    return NO_DECLARATION;
}

/* Returns true if the agent has added the record's metadata for readers. */
static bool record_has_default_readers(const struct catalog_service *record)
{
    struct slice value;

    return record_is_marked(record) && !primary_concerns(record) &&
           readers_meta_find(record, &value) && slice_equal(value, READERS_META_DEFAULT);
}

static bool record_is_automatic(const struct catalog_service *record)
{
    return record_declaration(record).member.size > 0;
}

/* Returns true if the record has room for automatic metadata, and nothing else ties it. */
static bool record_is_untied(const struct catalog_service *record)
{
    struct reader it = strings_begin(record->meta);
    struct slice name, value;

    if (primary_concerns(record) ||
        record->meta.count / 2 + META_ADDED_PAIRS > CATALOG_META_PAIRS_MAX) {
        return false;
    }
    while (strings_next(&it, &name) && strings_next(&it, &value)) {
        if (meta_is_about_tie(name)) {
            return false;
        }
    }
    return true;
}

/* Returns true if the agent may add a declaration to this record from the configuration. */
static bool record_is_open(const struct catalog_service *record)
{
    /* With EnableTagOverride, a write could replace tags that the agent has not adopted yet. */
    return !record->enable_tag_override && record_is_untied(record);
}

static void meta_add(struct buffer *meta, uint32_t *count, struct slice name, struct slice value)
{
    strings_pack_add(meta, name);
    strings_pack_add(meta, value);
    *count += 2;
}

/* Appends `record` to `out`, with other automatic metadata: `declaration`, or the default for
 * `readers`. Returns false if memory runs out, or if the catalog would reject the result. */
static bool record_encode(struct buffer *out, struct catalog_service record,
                          struct declaration declaration, bool readers)
{
    const bool had_readers = record_has_default_readers(&record);
    struct reader it = strings_begin(record.meta);
    struct buffer meta = {0};
    struct slice name, value;
    struct errmsg ignored;
    uint32_t count = 0;

    while (strings_next(&it, &name) && strings_next(&it, &value)) {
        if (!meta_is_about_tie(name) &&
            !(had_readers && slice_equal(name, SLICE_LITERAL(READERS_META)))) {
            meta_add(&meta, &count, name, value);
        }
    }
    if (declaration.member.size > 0) {
        meta_add(&meta, &count, SLICE_LITERAL(PRIMARY_META_KEY), declaration.leader_key);
        meta_add(&meta, &count, SLICE_LITERAL(PRIMARY_META_MEMBER), declaration.member);
        meta_add(&meta, &count, META_MARK, META_MARK_VALUE);
    } else if (readers) {
        meta_add(&meta, &count, SLICE_LITERAL(READERS_META), READERS_META_DEFAULT);
        meta_add(&meta, &count, META_MARK, META_MARK_VALUE);
    }
    record.meta = strings_from_packed(buffer_slice(&meta), count);
    const bool fits = !meta.failed && declaration.leader_key.size <= CATALOG_META_VALUE_BYTES_MAX &&
                      declaration.member.size <= CATALOG_META_VALUE_BYTES_MAX &&
                      validate_service(&record, &ignored) == 0;

    if (fits) {
        catalog_service_encode(out, &record);
    }
    buffer_deinit(&meta);
    return fits && !out->failed;
}

/* --- one service --- */

/* Returns the service's only check for /primary or /master. Returns NULL if there is none, or if
 * the service may not be tied automatically. */
static const struct agent_check *service_find_check(const struct agent *agent,
                                                    const struct agent_service *service)
{
    const struct agent_check *found = NULL;

    if (!service->from_config || service->deleted || !agent->config->primary_follows_lock ||
        !(record_is_automatic(&service->record) || record_is_open(&service->record))) {
        return NULL;
    }
    const struct agent_checks checks = agent_checks_of(agent, service->record.id);

    for (size_t i = 0; i < checks.count; i++) {
        const struct agent_check *check = checks.items[i];

        if (check->deleted || check->type != AGENT_CHECK_HTTP ||
            !declare_asks_for_primary(check->spec.http)) {
            continue;
        }
        if (found != NULL) {
            return NULL;
        }
        found = check;
    }
    return found;
}

static void service_log(const struct agent_service *service)
{
    const struct declaration declaration = record_declaration(&service->record);

    if (declaration.member.size > 0) {
        log_write(LOG_INFO, "agent",
                  "Tied a service to the Patroni member that its check asks: service=%s key=%.*s "
                  "member=%.*s",
                  service->id, (int)declaration.leader_key.size, declaration.leader_key.data,
                  (int)declaration.member.size, declaration.member.data);
    } else {
        log_write(LOG_WARN, "agent",
                  "Removed the automatic tie of a service, because its Patroni member is in doubt. "
                  "Run `proconsul doctor`: service=%s",
                  service->id);
    }
}

/* Replaces the service's record, and has it sent. Takes the memory of `encoded`. */
static void service_publish(struct agent *agent, struct agent_service *service,
                            struct buffer *encoded)
{
    agent_service_set_record(agent, service, encoded);
    agent_sync_note(agent, &service->sync, AGENT_SYNC_DIRTY);
    agent_sync_kick(agent);
}

/* Gives the service this declaration, or none if that does not fit. Returns true if its record has
 * changed. If memory runs out, the next run of the check tries again. */
static bool service_declare(struct agent *agent, struct agent_service *service,
                            struct declaration wanted)
{
    const struct declaration current = record_declaration(&service->record);
    struct buffer encoded = {0};

    if (slice_equal(current.leader_key, wanted.leader_key) &&
        slice_equal(current.member, wanted.member)) {
        return false;
    }
    bool changes = record_encode(&encoded, service->record, wanted, false);

    if (!changes && current.member.size > 0) {
        changes = record_encode(&encoded, service->record, NO_DECLARATION, false);
    }
    if (changes) {
        service_publish(agent, service, &encoded);
    }
    buffer_deinit(&encoded);
    return changes;
}

void agent_declare_follow(const struct agent_check *check, enum probe_status status,
                          struct slice output)
{
    struct agent *agent = check->agent;
    struct agent_service *service = agent_service_find(agent, check->spec.service_id);

    if (service == NULL || !declare_asks_for_primary(check->spec.http) ||
        service_find_check(agent, service) != check) {
        return;
    }
    const struct declare_facts facts = {.url = check->spec.http,
                                        .passed = status != PROBE_CRITICAL,
                                        .body = probe_output_body(output),
                                        .members = buffer_slice(&agent->members),
                                        .node_address =
                                            slice_from_text(agent->config->advertise_addr),
                                        .instance_address = service->record.address,
                                        .current = record_declaration(&service->record)};

    if (service_declare(agent, service, declare_decide(&facts))) {
        service_log(service);
    }
}

void agent_declare_carry_over(const struct catalog_service *previous, struct buffer *encoded)
{
    struct catalog_service record;
    struct buffer declared = {0};

    if (record_is_automatic(previous) && catalog_service_decode(buffer_slice(encoded), &record) &&
        record_is_open(&record) &&
        record_encode(&declared, record, record_declaration(previous), false)) {
        buffer_deinit(encoded);
        *encoded = declared;
    } else {
        buffer_deinit(&declared);
    }
}

void agent_declare_recall(struct agent *agent, struct agent_service *service,
                          const struct catalog_service *theirs)
{
    if (!record_is_automatic(&service->record) && service_find_check(agent, service) != NULL) {
        (void)service_declare(agent, service, record_declaration(theirs));
    }
}

/* --- readers --- */

static bool service_asks_for_replica(const struct agent *agent, const struct agent_service *service)
{
    const struct agent_checks checks = agent_checks_of(agent, service->record.id);

    for (size_t i = 0; i < checks.count; i++) {
        const struct agent_check *check = checks.items[i];

        if (!check->deleted && check->type == AGENT_CHECK_HTTP &&
            declare_asks_for_replica(check->spec.http)) {
            return true;
        }
    }
    return false;
}

/* Adds or removes the default for readers. If memory runs out, the next review tries again. */
static void service_set_readers(struct agent *agent, struct agent_service *service, bool readers)
{
    struct buffer encoded = {0};

    if (record_encode(&encoded, service->record, NO_DECLARATION, readers)) {
        service_publish(agent, service, &encoded);
    }
    buffer_deinit(&encoded);
}

/* The URL is evidence enough, because the servers omit an instance only once a Patroni member has
 * responded to its check. */
static void service_review_readers(struct agent *agent, struct agent_service *service)
{
    struct slice value;

    if (!service_asks_for_replica(agent, service)) {
        if (record_has_default_readers(&service->record)) {
            service_set_readers(agent, service, false);
        }
    } else if (agent->config->primary_follows_lock &&
               !readers_meta_find(&service->record, &value) && record_is_untied(&service->record)) {
        service_set_readers(agent, service, true);
    }
}

/* --- all services --- */

void agent_declare_review(struct agent *agent)
{
    for (size_t i = 0; i < agent->service_count; i++) {
        struct agent_service *service = agent->services[i];

        if (service->from_config && !service->deleted && record_is_automatic(&service->record) &&
            service_find_check(agent, service) == NULL &&
            service_declare(agent, service, NO_DECLARATION)) {
            service_log(service);
        }
        if (!service->deleted) {
            service_review_readers(agent, service);
        }
    }
}

bool agent_needs_members(const struct agent *agent)
{
    for (size_t i = 0; i < agent->service_count; i++) {
        if (service_find_check(agent, agent->services[i]) != NULL) {
            return true;
        }
    }
    return false;
}

bool agent_set_members(struct agent *agent, struct slice members)
{
    struct reader it = reader_from(members);
    struct node_member member;
    struct buffer copy = {0};
    size_t count = 0;

    while (node_members_next(&it, &member)) {
        count++;
    }
    if (it.failed || count > NODE_MEMBERS_MAX) {
        return false;
    }
    buffer_append_slice(&copy, members);
    if (copy.failed) {
        buffer_deinit(&copy);
        return false;
    }
    buffer_deinit(&agent->members);
    agent->members = copy;
    return true;
}
