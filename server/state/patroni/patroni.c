/* Parses the names and values that Patroni writes (patroni/dcs/consul.py, versions 3 to 5). */

#include "server/state/patroni/patroni.h"

#include "kv/util/ascii.h"
#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "server/state/patroni/patroni_json.h"

enum { SERVICE_NAME_BYTES_MAX = 230 }; /* Patroni cuts a service name to this length. */

static struct slice text_after(struct slice text, size_t size)
{
    return slice_from(text.data + size, text.size - size);
}

/* --- keys and sessions --- */

bool patroni_leader_key(struct slice key, struct slice *prefix)
{
    *prefix = key;
    return slice_take_suffix(prefix, PATRONI_LEADER);
}

bool patroni_member_key_next(struct slice key, struct slice *prefix, struct slice *member)
{
    const struct slice middle = PATRONI_MEMBERS;
    const size_t from = prefix->size + 1;
    const char *found =
        from < key.size ? memmem(key.data + from, key.size - from, middle.data, middle.size) : NULL;

    if (found == NULL) {
        return false;
    }
    *prefix = slice_from(key.data, (size_t)(found - key.data));
    *member = text_after(key, prefix->size + middle.size);
    return true;
}

static bool ends_with_segments(struct slice path, struct slice segments)
{
    return slice_take_suffix(&path, segments) &&
           (path.size == 0 || path.data[path.size - 1] == '/');
}

bool patroni_prefix_has_scope(struct slice prefix, struct slice scope)
{
    struct slice before_group = prefix;

    if (scope.size == 0) {
        return false;
    }
    while (before_group.size > 0 && ascii_is_digit(before_group.data[before_group.size - 1])) {
        before_group.size--;
    }
    return ends_with_segments(prefix, scope) ||
           (before_group.size < prefix.size &&
            slice_take_suffix(&before_group, SLICE_LITERAL("/")) &&
            ends_with_segments(before_group, scope));
}

bool patroni_in_default_namespace(struct slice prefix)
{
    return slice_take_prefix(&prefix, PATRONI_DEFAULT_NAMESPACE) &&
           memchr(prefix.data, '/', prefix.size) == NULL;
}

bool patroni_session_matches(struct slice session_name, struct slice prefix, struct slice member,
                             struct slice *scope)
{
    *scope = session_name;
    return member.size > 0 && slice_take_suffix(scope, member) &&
           slice_take_suffix(scope, SLICE_LITERAL("-")) && patroni_prefix_has_scope(prefix, *scope);
}

void patroni_service_name(struct buffer *out, struct slice scope)
{
    const size_t end = out->size + SERVICE_NAME_BYTES_MAX;

    for (size_t i = 0; i < scope.size; i++) {
        const char c = slice_lower(scope.data[i]);

        if (ascii_is_digit(c) || (c >= 'a' && c <= 'z')) {
            buffer_append_char(out, c);
        } else if (c == '-' || c == '.' || c == ' ' || c == '_') {
            buffer_append_char(out, '-');
        } else {
            buffer_printf(out, "u%04u", (unsigned char)c);
        }
    }
    out->size = out->size < end ? out->size : end;
}

/* --- the value of a member key --- */

/* Returns a string in a member key without decoding escapes, or an empty slice. A conn_url has
 * escapes if the database's name is not ASCII. Patroni writes the fields that matter here first, so
 * long or unusual tags cannot hide them. */
static struct slice member_text(struct slice json, const char *name)
{
    return patroni_json_escaped(patroni_json_get_first(json, name));
}

/* Returns the HOST or HOST:PORT of a URL, or an empty slice. */
static struct slice url_address(struct slice url)
{
    const char *slashes = url.size == 0 ? NULL : memmem(url.data, url.size, "://", 3);

    if (slashes == NULL) {
        return SLICE_EMPTY;
    }
    const struct slice rest = text_after(url, (size_t)(slashes - url.data) + 3);
    size_t begin = 0, end = 0;

    for (; end < rest.size && rest.data[end] != '/' && rest.data[end] != '?'; end++) {
        begin = rest.data[end] == '@' ? end + 1 : begin;
    }
    return slice_from(rest.data + begin, end - begin);
}

bool patroni_member_endpoint(struct slice value, struct slice *host, uint32_t *port)
{
    return patroni_url_endpoint(member_text(value, "conn_url"), host, port);
}

bool patroni_url_endpoint(struct slice url, struct slice *host, uint32_t *port)
{
    struct slice rest = url_address(url);

    if (rest.size == 0) {
        return false;
    }
    *host = rest;
    *port = 0;
    for (uint32_t unit = 1;
         unit <= UINT16_MAX && rest.size > 0 && ascii_is_digit(rest.data[rest.size - 1]);
         unit *= 10) {
        *port += unit * (uint32_t)(rest.data[--rest.size] - '0');
    }
    if (slice_take_suffix(&rest, SLICE_LITERAL(":"))) {
        *host = rest;
    } else {
        *port = PATRONI_NO_PORT;
    }
    if (slice_starts_with(*host, SLICE_LITERAL("[")) &&
        slice_take_suffix(host, SLICE_LITERAL("]"))) {
        *host = text_after(*host, 1);
    }
    return true;
}

bool patroni_member_is_at(struct slice value, struct slice host, uint32_t port)
{
    struct slice own_host;
    uint32_t own_port;

    return patroni_member_endpoint(value, &own_host, &own_port) &&
           slice_equal_nocase(own_host, host) &&
           (own_port == PATRONI_NO_PORT ? 0 : own_port) == port;
}

bool patroni_member_leads(struct slice value)
{
    const struct slice role = member_text(value, "role");

    return slice_equal(member_text(value, "state"), SLICE_LITERAL("running")) &&
           (slice_equal(role, SLICE_LITERAL("primary")) ||
            slice_equal(role, SLICE_LITERAL("master")) ||
            slice_equal(role, SLICE_LITERAL("standby_leader")));
}

bool patroni_member_writes(struct slice value, bool holds_lock)
{
    static const char *const read_only[] = {"standby_leader", "demoted", NULL};
    static const char *const writing[] = {"primary", "master", "promoted", NULL};
    static const char *const down[] = {"stopping", "stopped", "crashed", "start failed", NULL};
    const struct slice role = member_text(value, "role");

    return holds_lock ? !slice_is_one_of_nocase(role, read_only)
                      : slice_is_one_of_nocase(role, writing) &&
                            !slice_is_one_of_nocase(member_text(value, "state"), down);
}

bool patroni_member_runs(struct slice value)
{
    static const char *const up[] = {"running", "streaming", NULL};

    return slice_is_one_of_nocase(member_text(value, "state"), up);
}

bool patroni_member_replicates(struct slice value)
{
    return slice_equal(member_text(value, "role"), SLICE_LITERAL("replica")) &&
           patroni_member_runs(value);
}

bool patroni_member_is_standby_leader(struct slice value)
{
    return slice_equal(member_text(value, "role"), SLICE_LITERAL("standby_leader"));
}

uint64_t patroni_version_parse(struct slice version)
{
    struct slice text = patroni_json_text(version);
    uint64_t parts[3] = {0};

    for (size_t i = 0; i < 3 && decimal_take(&text, UINT32_MAX, &parts[i]); i++) {
        parts[i] = parts[i] < 999 ? parts[i] : 999;
        (void)slice_take_prefix(&text, SLICE_LITERAL("."));
    }
    return PATRONI_VERSION(parts[0], parts[1], parts[2]);
}

bool patroni_predates(uint64_t version, uint64_t release)
{
    return version != 0 && version < release;
}

struct slice patroni_member_address(struct slice value)
{
    return url_address(member_text(value, "conn_url"));
}

bool patroni_is_paused(struct slice value)
{
    return patroni_json_is(patroni_json_get(value, "pause"), PATRONI_JSON_YES);
}

bool patroni_standby_has_source(struct slice section, enum feature_level level)
{
    static const char *const sources[] = {"host", "port", "restore_command"};

    for (size_t i = 0; i < ARRAY_COUNT(sources); i++) {
        const struct slice value = patroni_json_get_last(section, sources[i]);

        if (level < FEATURE_LEVEL_1_3 ? patroni_json_truthy(value) : patroni_json_is_true(value)) {
            return true;
        }
    }
    return false;
}

bool patroni_is_standby_cluster_at(struct slice config, enum feature_level level)
{
    return patroni_standby_has_source(patroni_json_get_last(config, "standby_cluster"), level);
}

bool patroni_is_standby_cluster(struct slice config)
{
    return patroni_is_standby_cluster_at(config, FEATURE_LEVEL_MAX);
}

void patroni_config_pause(struct buffer *out, struct slice config)
{
    const struct slice old = patroni_json_get(config, "pause");

    if (!patroni_json_is_object(config) || memchr(config.data, ':', config.size) == NULL) {
        buffer_append_text(out, "{\"pause\":true}");
    } else if (old.size > 0 && !slice_equal(old, PATRONI_JSON_UNCLEAR)) {
        const size_t offset = (size_t)(old.data - config.data);

        buffer_append(out, config.data, offset);
        buffer_append_text(out, "true");
        buffer_append_slice(out, text_after(config, offset + old.size));
    } else {
        /* If the name occurs twice, Patroni uses the last value. */
        const char *end = memrchr(config.data, '}', config.size);

        buffer_append(out, config.data, (size_t)(end - config.data));
        buffer_append_text(out, ",\"pause\":true}");
    }
}

enum patroni_sync_mode patroni_sync_mode(struct slice config)
{
    const struct slice mode = patroni_json_get(config, "synchronous_mode");

    if (patroni_json_is(mode, "quorum")) {
        return PATRONI_SYNC_QUORUM;
    }
    return patroni_json_is(mode, PATRONI_JSON_YES) ? PATRONI_SYNC_ON : PATRONI_SYNC_OFF;
}
