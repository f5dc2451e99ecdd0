/* Parses the keys as the methods from_node in Patroni's dcs/__init__.py do. */

#include "server/state/patroni/patroni_keys.h"

#include <stdio.h>

#include "kv/util/ascii.h"
#include "server/state/patroni/patroni_json.h"

enum { SLOT_NAME_BYTES_MAX = 63 };

static bool is_optional_string(struct slice value)
{
    return !patroni_json_is_set(value) || value.data[0] == '"';
}

struct patroni_sync patroni_sync_parse(struct slice text)
{
    enum { LEADER, STANDBYS, QUORUM, FIELDS };
    static const char *const names[FIELDS] = {"leader", "sync_standby", "quorum"};
    struct slice values[FIELDS];
    struct patroni_sync sync = {0};

    sync.malformed =
        !patroni_json_read(text, names, values, FIELDS) || !is_optional_string(values[STANDBYS]) ||
        (patroni_json_is_true(values[QUORUM]) && !patroni_json_whole(values[QUORUM], &sync.quorum));
    sync.active = patroni_json_is_true(values[LEADER]);
    sync.standbys_escaped = patroni_json_escaped(values[STANDBYS]);
    return sync;
}

struct patroni_status patroni_status_parse(struct slice text)
{
    enum { OPTIME, SLOTS, SITE, FIELDS };
    static const char *const names[FIELDS] = {"optime", "slots", "current_site"};
    struct slice values[FIELDS];
    const bool valid = patroni_json_read(text, names, values, FIELDS);

    return (struct patroni_status){.malformed = !valid,
                                   .position = patroni_json_number(values[OPTIME]),
                                   .slots = values[SLOTS],
                                   .site_json = patroni_json_or_empty(values[SITE])};
}

/* The slot's name follows slot_name_from_member_name. */
uint64_t patroni_status_slot(const struct patroni_status *status, struct slice member)
{
    char name[SLOT_NAME_BYTES_MAX + sizeof("u0255")];
    size_t size = 0;

    for (size_t i = 0; i < member.size && size < SLOT_NAME_BYTES_MAX; i++) {
        const char c = slice_lower(member.data[i]);

        if (c == '-' || c == '.' || c == '_') {
            name[size++] = '_';
        } else if ((c >= 'a' && c <= 'z') || ascii_is_digit(c)) {
            name[size++] = c;
        } else {
            size += (size_t)snprintf(name + size, sizeof(name) - size, "u%04u", (unsigned char)c);
        }
    }
    name[size] = '\0';
    name[SLOT_NAME_BYTES_MAX] = '\0';
    return patroni_json_number(patroni_json_find(status->slots, name));
}

struct patroni_failover patroni_failover_parse(struct slice text)
{
    enum { LEADER, CANDIDATE, SITE, SCHEDULED_AT, FIELDS };
    static const char *const names[FIELDS] = {"leader", "member", "site", "scheduled_at"};
    struct slice values[FIELDS];
    const bool valid = patroni_json_read(text, names, values, FIELDS);

    return (struct patroni_failover){.malformed = !valid ||
                                                  !is_optional_string(values[CANDIDATE]) ||
                                                  !is_optional_string(values[SCHEDULED_AT]),
                                     .switchover = patroni_json_is_true(values[LEADER]),
                                     .candidate_escaped = patroni_json_escaped(values[CANDIDATE]),
                                     .site_json = patroni_json_or_empty(values[SITE]),
                                     .scheduled_at = patroni_json_escaped(values[SCHEDULED_AT])};
}
