/* Asks the members for their reports, checks their tokens, and compares what they report. */

#include <stdlib.h>
#include <string.h>

#include "server/base/json.h"
#include "server/base/random.h"
#include "server/base/version.h"
#include "server/base/wall.h"
#include "server/config/config.h"
#include "server/consensus/consensus.h"
#include "server/diagnostics/doctor/doctor_internal.h"
#include "server/gossip/membership.h"
#include "server/gossip/pool.h"

enum {
    HOSTS_MAX = 4096, /* Further members are not asked. */
    /* Each host makes a TLS handshake with this server. After the first ones, a step therefore asks
     * only a few, which makes 100 per second. */
    CALLS_AT_FIRST = 16,
    CALLS_PER_STEP = 2,
    CALL_REPEAT_MS = 500,
    CALL_LATE_MS = 200, /* A longer delay of a call shows that this server has stalled. */
    /* A host has 15 s to report. It may first need MUX_CONN_STALLED_MS to find that it cannot
     * connect. The calls are counted, so that a stall of this server does not use up the time. */
    CALLS_MAX = 15 * 1000 / CALL_REPEAT_MS,
    /* If more calls were late, this server may have been too slow to receive the report. */
    LATE_CALLS_MAX = CALLS_MAX / 3,
    CLOCK_TOLERANCE_MS = 2000,
    HOST_FINDINGS_MAX = 32, /* Further findings in a report are ignored. */
    SETTINGS_MAX = 128,     /* A report with more settings is refused. */
};

/* --- asking --- */

/* Returns true if the member is in the Raft configuration, and is not responding. */
static bool server_is_silent(const struct consensus_vitals *servers, size_t count,
                             const struct member *member)
{
    for (size_t i = 0; i < count; i++) {
        if (strcmp(servers[i].peer.name, member->name) == 0) {
            return !servers[i].heard;
        }
    }
    return false;
}

/* Returns true if the member would send a report. Consul's agents do not, and lack the tag. */
static bool member_can_report(const struct member *member)
{
    return member->server_port != 0 || member_tag(member, GOSSIP_TAG_MEMBER_OF).size > 0;
}

static void hosts_add(struct doctor_round *round, const struct member *member)
{
    struct doctor_host *host = &round->hosts[round->host_count];
    const uint16_t position = (uint16_t)round->host_count++;

    memcpy(host->name, member->name, sizeof(host->name));
    host->server = member->server_port != 0;
    random_bytes(&host->ticket, sizeof(host->ticket));
    memcpy(&host->ticket, &position, sizeof(position));
}

static bool host_is_removed(struct doctor_round *round, const struct member *member)
{
    struct store_txn txn;

    doctor_read_begin(round, &txn);
    const bool removed = consensus_member_is_removed(&txn, member);

    return doctor_read_end(round, &txn) && removed;
}

void doctor_hosts_begin(struct doctor_round *round, const json_t *only)
{
    const struct membership *membership = round->options->membership;
    const size_t count = membership_count(membership);
    struct consensus_vitals servers[CONSENSUS_HEALTH_MAX];
    const size_t server_count =
        consensus_vitals(round->options->consensus, servers, CONSENSUS_HEALTH_MAX);

    round->hosts = calloc(count < HOSTS_MAX ? count : HOSTS_MAX, sizeof(*round->hosts));
    for (size_t i = 0; i < count; i++) {
        const struct member *member = membership_at(membership, i);

        /* A failed member and a server that does not respond already have a finding. */
        if (member->status != MEMBER_ALIVE || server_is_silent(servers, server_count, member) ||
            (only != NULL && json_object_get(only, member->name) == NULL)) {
            continue;
        }
        if (host_is_removed(round, member)) {
            doctor_add(&round->findings, DOCTOR_HOST_REMOVED,
                       (struct doctor_subject){.node = member->name}, "%s", "");
        } else if (!member_can_report(member)) {
            doctor_add(&round->findings, DOCTOR_NOT_CHECKED,
                       (struct doctor_subject){.node = member->name}, "%s", "");
        } else if (round->hosts == NULL || round->host_count == HOSTS_MAX) {
            doctor_add(&round->findings, DOCTOR_INCOMPLETE,
                       (struct doctor_subject){.confirmed = true}, "only %zu hosts were asked",
                       round->host_count);
        } else {
            hosts_add(round, member);
        }
    }
}

static void host_call(const struct doctor_round *round, struct doctor_host *host, uint64_t now_ms)
{
    struct pool *pool = membership_pool(round->options->membership);
    char message[1 + sizeof(host->ticket)] = {DOCTOR_MESSAGE_CALL};

    memcpy(message + 1, &host->ticket, sizeof(host->ticket));
    if (host->call_count > 0 && now_ms > host->call_ms + CALL_LATE_MS) {
        host->late_count++;
    }
    host->call_count++;
    host->call_ms = now_ms + CALL_REPEAT_MS;
    gossip_send_direct(pool_gossip(pool), slice_from_text(host->name),
                       slice_from(message, sizeof(message)));
}

/* Calls a host that has not reported, or gives up on it. The calls continue until the report
 * arrives, because an agent that restarts forgets them. */
static void host_poll(struct doctor_round *round, struct doctor_host *host, uint64_t now_ms)
{
    const struct member *member =
        membership_find_name(round->options->membership, slice_from_text(host->name));
    const char *own_name = round->options->config->node_name;

    if (member != NULL && member->status == MEMBER_ALIVE && host->call_count < CALLS_MAX) {
        host_call(round, host, now_ms);
        return;
    }
    host->done = true;
    if (member == NULL || member->status == MEMBER_LEAVING || member->status == MEMBER_LEFT) {
        return;
    }
    if (host->late_count > LATE_CALLS_MAX) {
        doctor_add(&round->findings, DOCTOR_INCOMPLETE,
                   (struct doctor_subject){.node = own_name, .confirmed = true},
                   "%s was paused too often to receive the reports of all hosts", own_name);
    } else {
        doctor_add(&round->findings, DOCTOR_HOST_SILENT,
                   (struct doctor_subject){.node = host->name}, "%s", own_name);
    }
}

bool doctor_hosts_step(struct doctor_round *round)
{
    const uint64_t now_ms = uv_now(round->options->loop);
    size_t calls = round->called_count == 0 ? CALLS_AT_FIRST : CALLS_PER_STEP;
    bool done = true;

    for (; calls > 0 && round->called_count < round->host_count; calls--) {
        round->hosts[round->called_count++].asked_wall_ms = wall_now_ms();
    }
    for (size_t i = 0; i < round->called_count; i++) {
        struct doctor_host *host = &round->hosts[i];

        if (!host->done && now_ms >= host->call_ms) {
            host_poll(round, host, now_ms);
        }
        done = done && host->done;
    }
    return done && round->called_count == round->host_count;
}

/* Returns the host that holds the ticket, unless it has already reported. */
static struct doctor_host *host_of(const struct doctor_round *round, const struct uuid *ticket)
{
    uint16_t position;

    memcpy(&position, ticket, sizeof(position));
    if (position >= round->called_count || round->hosts[position].done ||
        !uuid_equal(&round->hosts[position].ticket, ticket)) {
        return NULL;
    }
    return &round->hosts[position];
}

/* --- tokens --- */

/* Lists the names that the host's DNS token may resolve, and reports the others. */
static void host_put_names(struct doctor_round *round, const struct doctor_host *host,
                           const struct caller *caller, struct buffer *out)
{
    struct doctor_subject subject = {.node = host->name};
    const char *name, *denied = NULL;
    size_t denied_count = 0;
    json_t *primary;

    json_object_foreach(round->names, name, primary)
    {
        const struct slice texts[] = {slice_from_text(name), json_get_slice(primary, "Answer"),
                                      json_get_slice(primary, "Node"),
                                      json_get_slice(primary, "Service")};

        if (texts[1].size > 0 && caller_sees(caller, texts[2], texts[3])) {
            json_open(out, '[');
            for (size_t i = 0; i < 4; i++) {
                json_next(out);
                json_put_string(out, texts[i]);
            }
            buffer_append_char(out, ']');
        } else if (texts[1].size > 0 && denied_count++ == 0) {
            denied = name;
            subject.about_service = texts[3];
        }
    }
    if (denied_count == 1) {
        doctor_add(&round->findings, DOCTOR_DNS_DENIED, subject, "%s", denied);
    } else if (denied_count > 1) {
        doctor_add(&round->findings, DOCTOR_DNS_DENIED, subject, "%s and %zu more", denied,
                   denied_count - 1);
    }
}

/* The store lacks a token of another datacenter, whose lifetime then counts as unlimited. */
static bool token_expires_soon(struct doctor_round *round, const struct permissions *permissions)
{
    struct acl_record token = {.expires_ms = permissions->expires_ms}, stored;
    struct store_txn txn;

    doctor_read_begin(round, &txn);
    if (acl_find_by_id(&txn, ACL_TOKEN, permissions->accessor, &stored)) {
        token.created_ms = stored.created_ms;
    }
    return doctor_read_end(round, &txn) && acl_is_expired(acl_warning_ms(&token), wall_now_ms());
}

static void host_check_token(struct doctor_round *round, const struct doctor_host *host,
                             enum acl_use use, const struct caller *caller, struct buffer *out)
{
    const struct doctor_subject subject = {.node = host->name};

    if (!caller->unrestricted && caller->permissions == NULL) {
        doctor_add(&round->findings, DOCTOR_TOKEN_UNKNOWN, subject, "%s", acl_use_name(use));
        return;
    }
    if (caller->permissions != NULL && token_expires_soon(round, caller->permissions)) {
        doctor_add(&round->findings, DOCTOR_TOKEN_EXPIRING, subject, "%s", acl_use_name(use));
    }
    if (use == ACL_USE_AGENT &&
        !caller_may(caller, RESOURCE_NODE, slice_from_text(host->name), ACCESS_WRITE)) {
        doctor_add(&round->findings, DOCTOR_TOKEN_DENIED, subject, "%s", "");
    }
    if (use == ACL_USE_DNS) {
        host_put_names(round, host, caller, out);
    }
}

static void host_record_token(struct doctor_host *host, const struct caller *caller)
{
    if (host->token_ids == NULL) {
        host->token_ids = json_array();
    }
    if (caller->permissions != NULL) {
        const struct slice id = caller->permissions->accessor;

        (void)json_array_append_new(host->token_ids, json_stringn(id.data, id.size));
    }
}

bool doctor_hosts_check_token(struct doctor_round *round, const struct uuid *ticket,
                              enum acl_use use, const struct caller *caller, struct buffer *out)
{
    struct doctor_host *host = host_of(round, ticket);

    if (host == NULL) {
        return false;
    }
    buffer_append_char(out, '[');
    /* An outdated store may lack a valid token. A host cannot make this server repeat the work. */
    if (round->current && (host->checked_uses & 1U << use) == 0) {
        host_check_token(round, host, use, caller, out);
        host_record_token(host, caller);
    }
    host->checked_uses |= 1U << use;
    buffer_append_char(out, ']');
    return true;
}

/* --- reports --- */

/* The host has read its clock between the call and now, so a delay cannot cause this finding.
 * `time_ms` is 0 if the report lacks it. */
static void host_check_clock(struct doctor_round *round, const struct doctor_host *host,
                             json_int_t time_ms)
{
    if (time_ms > 0 && ((uint64_t)time_ms + CLOCK_TOLERANCE_MS < host->asked_wall_ms ||
                        (uint64_t)time_ms > wall_now_ms() + CLOCK_TOLERANCE_MS)) {
        doctor_add(&round->findings, DOCTOR_CLOCK_DIFFERS,
                   (struct doctor_subject){.node = host->name}, "%s",
                   round->options->config->node_name);
    }
}

bool doctor_hosts_take_report(struct doctor_round *round, const struct uuid *ticket,
                              struct slice report)
{
    struct doctor_host *host = host_of(round, ticket);
    json_t *root = host == NULL || report.size > DOCTOR_REPORT_BYTES_MAX
                       ? NULL
                       : json_loadb(report.data, report.size, 0, NULL);
    const json_t *findings = json_object_get(root, "Findings");
    json_t *settings = json_object_get(root, "Settings");

    if (host == NULL || !json_is_array(findings) || json_object_size(settings) > SETTINGS_MAX) {
        json_decref(root);
        return false;
    }
    for (size_t i = 0; i < json_array_size(findings) && i < HOST_FINDINGS_MAX; i++) {
        doctor_add_reported(&round->findings, host->name, json_array_get(findings, i),
                            round->current);
    }
    host_check_clock(round, host, json_integer_value(json_object_get(root, "Time")));
    /* A text that is too long counts as missing. */
    (void)slice_copy_text(json_get_slice(root, "Version"), host->version, sizeof(host->version));
    (void)slice_copy_text(json_get_slice(root, "Keyring"), host->keyring, sizeof(host->keyring));
    /* Another version may have other defaults, which are no mistake of the operator. */
    if (host->server && strcmp(host->version, PROCONSUL_VERSION) == 0) {
        host->settings = json_incref(settings);
    }
    json_t *files = json_object_get(root, "Files");

    host->files = json_is_object(files) ? json_incref(files) : json_object();
    host->done = true;
    round->report_count++;
    (void)json_object_set(round->tokens, host->name, host->token_ids);
    json_decref(root);
    return true;
}

/* Returns the host whose keyring most hosts share, if there is one (Boyer and Moore's vote). */
static const struct doctor_host *hosts_usual_keyring(const struct doctor_round *round)
{
    const struct doctor_host *usual = NULL;
    size_t lead = 0;

    for (size_t i = 0; i < round->host_count; i++) {
        const struct doctor_host *host = &round->hosts[i];

        if (host->keyring[0] != '\0') {
            usual = lead == 0 ? host : usual;
            lead = strcmp(host->keyring, usual->keyring) == 0 ? lead + 1 : lead - 1;
        }
    }
    return usual;
}

/* Returns the value of a setting that the most servers have, or NULL. The servers come first among
 * the hosts. */
static const json_t *servers_usual_value(const struct doctor_round *round, const char *name)
{
    const json_t *usual = NULL;
    size_t usual_count = 0;

    for (size_t i = 0; i < round->host_count && i < CONSENSUS_HEALTH_MAX; i++) {
        const json_t *value = json_object_get(round->hosts[i].settings, name);
        size_t count = 0;

        for (size_t k = 0; k < round->host_count && k < CONSENSUS_HEALTH_MAX; k++) {
            count += json_equal(value, json_object_get(round->hosts[k].settings, name)) != 0;
        }
        if (count > usual_count) {
            usual = value;
            usual_count = count;
        }
    }
    return usual;
}

static void server_compare_settings(struct doctor_round *round, const struct doctor_host *host)
{
    const char *name;
    json_t *value;

    json_object_foreach(host->settings, name, value)
    {
        const json_t *usual = servers_usual_value(round, name);

        if (usual != NULL && !json_equal(value, usual)) {
            char *own = json_dumps(value, JSON_ENCODE_ANY | JSON_REAL_PRECISION(12));
            char *other = json_dumps(usual, JSON_ENCODE_ANY | JSON_REAL_PRECISION(12));

            doctor_add(&round->findings, DOCTOR_SETTING_DIFFERS,
                       (struct doctor_subject){.node = host->name}, "%s (%s instead of %s)", name,
                       own != NULL ? own : "?", other != NULL ? other : "?");
            free(own);
            free(other);
        }
    }
}

void doctor_hosts_compare(struct doctor_round *round)
{
    const struct doctor_host *usual = hosts_usual_keyring(round);

    for (size_t i = 0; i < round->host_count; i++) {
        const struct doctor_host *host = &round->hosts[i];
        const struct doctor_subject subject = {.node = host->name};

        if (usual != NULL && host->keyring[0] != '\0' &&
            strcmp(host->keyring, usual->keyring) != 0) {
            doctor_add(&round->findings, DOCTOR_KEYRING_DIFFERS, subject, "%s", "");
        }
        if (!host->server && host->version[0] != '\0' &&
            strcmp(host->version, PROCONSUL_VERSION) != 0) {
            doctor_add(&round->findings, DOCTOR_AGENT_VERSIONS, subject, "%s", host->version);
        }
        server_compare_settings(round, host);
    }
    doctor_files_compare(round, usual);
}

void doctor_hosts_deinit(struct doctor_round *round)
{
    for (size_t i = 0; i < round->host_count; i++) {
        json_decref(round->hosts[i].settings);
        json_decref(round->hosts[i].files);
        json_decref(round->hosts[i].token_ids);
    }
    free(round->hosts);
    round->hosts = NULL;
    round->host_count = round->called_count = 0;
}
