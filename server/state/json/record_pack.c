/* Converts records between MessagePack and JSON. */

#include "server/state/json/record_pack.h"

#include <math.h>
#include <stdlib.h>

#include "kv/catalog/catalog_fields.h"
#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/pack.h"
#include "server/base/wall.h"

/* Go's binary time format is big-endian and consists of a version byte (1), the seconds since the
 * year 1, the nanoseconds and the zone offset. */
enum { TIME_BYTES = 15 };
#define TIME_1970_S UINT64_C(62135596800)

enum form {
    FORM_RECORD,
    FORM_DATA,       /* a map with user-defined keys, which get no special treatment */
    FORM_DEFINITION, /* a check's definition, the only record whose Interval and Timeout are numbers
                      */
    FORM_VARIABLES,  /* the variables of a templated policy, which are in lower case only in JSON */
    FORM_BYTES,
    FORM_TIME,
    FORM_DURATION,
    FORM_FLAGS,  /* the flags of a key, which json_quote_flags may have made a string */
    FORM_STATUS, /* a Serf status, which is a number in MessagePack */
    FORM_UNSAID, /* a field that is omitted from JSON */
};

static const char *const statuses[] = {"none", "alive", "leaving", "left", "failed"};

static enum form form_of(struct slice name, enum form parent)
{
    /* clang-format off */
#define IS(name, form) {{name, sizeof(name) - 1}, FORM_##form}
    static const struct { struct slice name; enum form form; } members[] = {
        IS("Meta", DATA), IS("NodeMeta", DATA), IS("ServiceMeta", DATA), IS("Header", DATA),
        IS("TaggedAddresses", DATA), IS("ServiceTaggedAddresses", DATA), IS("Config", DATA),
        IS("Value", BYTES), IS("Hash", BYTES), IS("SerfStatus", STATUS), IS("Flags", FLAGS),
        IS("CreateTime", TIME), IS("ExpirationTime", TIME), IS("StableSince", TIME),
        IS("LastSuccess", TIME), IS("LastError", TIME),
        IS("Definition", DEFINITION), IS("TemplateVariables", VARIABLES), IS("LastContact", DURATION),
        IS("NotBefore", TIME), IS("NotAfter", TIME), IS("ValidAfter", TIME), IS("ValidBefore", TIME),
        IS("DeregisterCriticalServiceAfter", DURATION), IS("LastContactThreshold", DURATION),
        IS("ServerStabilizationTime", DURATION), IS("ExpirationTTL", DURATION),
        IS("LocallyRegisteredAsSidecar", UNSAID), IS("Syntax", UNSAID),
    };
    /* clang-format on */

    if (parent == FORM_DEFINITION && (slice_equal(name, SLICE_LITERAL("Interval")) ||
                                      slice_equal(name, SLICE_LITERAL("Timeout")))) {
        return FORM_DURATION;
    }
    if (parent == FORM_DATA) {
        return FORM_DATA;
    }
    for (size_t i = 0; i < ARRAY_COUNT(members); i++) {
        if (slice_equal(members[i].name, name)) {
            return members[i].form;
        }
    }
    const struct catalog_field *field = catalog_field_find_optional(name);

    return field != NULL && field->type == CATALOG_MAP ? FORM_DATA : FORM_RECORD;
}

/* --- to JSON; each helper returns whether its value is nonzero --- */

static bool raw_to_json(struct buffer *out, struct slice bytes, enum form form)
{
    char text[WALL_TEXT_BYTES];

    if (form == FORM_TIME && bytes.size >= TIME_BYTES) {
        struct reader it = reader_from(slice_from(bytes.data + 1, bytes.size - 1));
        const uint64_t seconds = __builtin_bswap64(reader_u64(&it));
        const uint32_t ms = (uint32_t)(__builtin_bswap32(reader_u32(&it)) / NS_PER_MS);

        json_put_string(
            out, slice_from_text(wall_format(
                     seconds <= TIME_1970_S ? 1 : (seconds - TIME_1970_S) * 1000 + ms, text)));
        return seconds != 0;
    }
    if (form == FORM_BYTES) {
        json_put_base64(out, bytes);
    } else {
        json_put_string(out, bytes);
    }
    return bytes.size > 0;
}

/* Returns whether the field `name`, whose value is next in `it`, is an empty list that only a later
 * release of Consul has. The decoders would refuse it. The known lists are retained, because an
 * empty one can differ from a missing one. */
static bool is_unknown_empty_list(struct slice name, struct reader it)
{
    static const char *const known[] = {
        "AccessorIDs",    "Checks",     "Datacenters",    "EnvoyExtensions",
        "IgnoreCheckIDs", "NodeChecks", "NodeIdentities", "Paths",
        "Policies",       "PolicyIDs",  "Ports",          "RoleIDs",
        "Roles",          "ScriptArgs", "ServiceChecks",  "ServiceIdentities",
        "ServiceTags",    "Tags",       "Targets",        "TemplatedPolicies",
        "Upstreams",      "Vec"};
    struct pack_value value;
    bool unknown = pack_read(&it, &value) && value.kind == PACK_LIST && value.number == 0;

    for (size_t i = 0; unknown && i < ARRAY_COUNT(known); i++) {
        unknown = !slice_equal(name, slice_from_text(known[i]));
    }
    return unknown;
}

static bool value_to_json(struct buffer *out, struct reader *it, enum form form, unsigned depth);

static bool map_to_json(struct buffer *out, struct reader *it, uint64_t count, enum form form,
                        unsigned depth)
{
    bool any = form == FORM_DATA;

    buffer_append_char(out, '{');
    for (; count > 0 && !it->failed; count--) {
        const struct slice name = pack_read_raw(it);
        const enum form inner = form_of(name, form);
        const bool omitted = inner == FORM_UNSAID || is_unknown_empty_list(name, *it);
        const size_t start = out->size;

        json_member_named(out, name);
        if ((value_to_json(out, it, inner, depth + 1) && !omitted) || form == FORM_DATA) {
            any = true;
        } else {
            out->size = start;
        }
    }
    buffer_append_char(out, '}');
    return any;
}

static bool value_to_json(struct buffer *out, struct reader *it, enum form form, unsigned depth)
{
    struct pack_value value;

    if (!pack_read(it, &value) || depth > RECORD_DEPTH_MAX || !isfinite(value.real)) {
        value.kind = PACK_OTHER;
    }
    switch (value.kind) {
    case PACK_NIL:
        buffer_append_text(out, "null");
        break;
    case PACK_BOOL:
        json_put_bool(out, value.number != 0);
        break;
    case PACK_NUMBER:
        json_put_i64(out, (int64_t)value.number);
        break;
    case PACK_REAL:
        json_put_double(out, value.real);
        break;
    case PACK_RAW:
        return raw_to_json(out, value.bytes, form);
    case PACK_MAP:
        return map_to_json(out, it, value.number, form, depth);
    case PACK_LIST:
        buffer_append_char(out, '[');
        for (; value.number > 0 && !it->failed; value.number--) {
            json_next(out);
            (void)value_to_json(out, it, form, depth + 1);
        }
        buffer_append_char(out, ']');
        return true;
    case PACK_OTHER:
        it->failed = true;
        break;
    }
    return value.number != 0;
}

bool record_to_json(struct buffer *out, struct slice packed)
{
    struct reader it = reader_from(packed);

    (void)value_to_json(out, &it, FORM_RECORD, 0);
    return !it.failed && !out->failed;
}

/* --- to the JSON of Consul's HTTP API --- */

/* Returns true if the space-separated `rules` name the field as "parent.name", ".name" or
 * "parent.". */
static bool rules_name(const char *rules, struct slice parent, struct slice name)
{
    for (const char *at = rules; *at != '\0'; at += *at == ' ') {
        const struct slice left = slice_from(at, strcspn(at, "."));
        const struct slice right = slice_from(at + left.size + 1, strcspn(at, " ") - left.size - 1);

        if ((left.size == 0 || slice_equal(left, parent)) &&
            (right.size == 0 || slice_equal(right, name))) {
            return true;
        }
        at = right.data + right.size;
    }
    return false;
}

static bool api_value(struct buffer *out, struct reader *it, struct slice name, enum form form,
                      unsigned depth);

static void api_members(struct buffer *out, struct reader *it, uint64_t count, struct slice parent,
                        enum form form, unsigned depth)
{
    /* The fields that Consul omits if they are empty, and those that it turns from nil to []. */
    static const char optional[] =
        "Entries.Session KV.Session Service.Kind Service.TaggedAddresses .ServiceTaggedAddresses "
        "Definition. Proxy. ServiceProxy. Connect. ServiceConnect. MeshGateway. Expose. Results. "
        "Sessions.Checks .Policies .Roles .ServiceIdentities .NodeIdentities .TemplatedPolicies "
        ".AuthMethod .ExpirationTime .ExpirationTTL .Legacy Token.Rules Token.Type Tokens.Rules "
        "Tokens.Type ACLToken.Rules ACLToken.Type Policy.Datacenters ServiceIdentities.Datacenters "
        "Responses.Messages Responses.Error .PeerName";
    static const char lists[] = "Service.Tags .ServiceTags Nodes.Checks";
    /* The keys of this map are the names or IDs of services. */
    const bool services = slice_equal(parent, SLICE_LITERAL("Services"));

    for (; count > 0 && !it->failed; count--) {
        const struct slice name = pack_read_raw(it);
        const enum form inner = services ? FORM_RECORD : form_of(name, form);
        const bool field = form != FORM_DATA && !services;
        const bool nil = it->at < it->end && *it->at == '\xc0';
        const size_t start = out->size;

        json_member_named(out, name);
        if (nil && (services || (field && rules_name(lists, parent, name)))) {
            it->at++;
            buffer_append_text(out, "[]");
            continue;
        }
        const bool set =
            api_value(out, it, services ? SLICE_LITERAL("Service") : name, inner, depth + 1);

        if (inner == FORM_UNSAID || (field && !set && rules_name(optional, parent, name))) {
            out->size = start;
        }
    }
}

/* Returns whether the value is nonzero by the rules of Go's omitempty. */
static bool api_value(struct buffer *out, struct reader *it, struct slice name, enum form form,
                      unsigned depth)
{
    struct reader start = *it;
    struct pack_value value;
    char text[32];

    if (!pack_read(it, &value) || depth > RECORD_DEPTH_MAX) {
        it->failed = true;
        return false;
    }
    if (value.kind == PACK_MAP) {
        buffer_append_char(out, '{');
        api_members(out, it, value.number, name, form, depth);
        buffer_append_char(out, '}');
    } else if (value.kind == PACK_LIST) {
        buffer_append_char(out, '[');
        for (uint64_t left = value.number; left > 0 && !it->failed; left--) {
            json_next(out);
            (void)api_value(out, it,
                            slice_equal(name, SLICE_LITERAL("Services")) ? SLICE_LITERAL("Service")
                                                                         : name,
                            form, depth + 1);
        }
        buffer_append_char(out, ']');
    } else if (value.kind == PACK_NUMBER && form == FORM_DURATION &&
               !(depth == 1 && slice_equal(name, SLICE_LITERAL("LastContact")))) {
        /* The reply's own LastContact, unlike that of a server in it, stays a number. */
        duration_format((int64_t)value.number, text, sizeof(text));
        json_put_string(out, slice_from_text(text));
    } else if (value.kind == PACK_NUMBER && form == FORM_STATUS && value.number <= 4) {
        json_put_string(out, slice_from_text(statuses[value.number]));
    } else if (value.kind == PACK_NUMBER && form == FORM_FLAGS) {
        json_put_u64(out, value.number);
    } else if (value.kind == PACK_RAW && form == FORM_TIME &&
               slice_starts_with(value.bytes, SLICE_LITERAL("\1\0\0\0\0\0\0\0\0"))) {
        buffer_append_text(out, "\"0001-01-01T00:00:00Z\"");
    } else {
        const bool set = value_to_json(out, &start, form, depth);

        *it = start;
        return set;
    }
    return value.kind != PACK_RAW && value.number != 0;
}

bool record_to_api_json(struct buffer *out, struct slice packed, const char *name)
{
    struct reader it = reader_from(packed);

    (void)api_value(out, &it, slice_from_text(name), FORM_RECORD, 0);
    return !it.failed && !out->failed;
}

/* --- from JSON; parsed by hand, because Jansson cannot hold the unsigned 64-bit Flags of a KV
 * entry --- */

static bool take(struct reader *it, char wanted)
{
    const bool there = it->at < it->end && *it->at == wanted;

    it->at += there;
    return there;
}

static bool text_from_json(struct buffer *out, struct slice text, enum form form)
{
    msgpack_packer packer = pack_into(out);
    struct buffer bytes = {0};
    struct errmsg err;
    uint64_t ms = 0, flags;
    int64_t number = 0;
    bool ok = true;

    if (form == FORM_BYTES) {
        ok = json_base64_decode(&bytes, text, &err);
    } else if (form == FORM_TIME && wall_parse(text, &ms)) {
        buffer_put_u8(&bytes, 1);
        buffer_put_u64(&bytes, __builtin_bswap64(ms == 0 ? 0 : TIME_1970_S + ms / 1000));
        buffer_put_u32(&bytes, __builtin_bswap32((uint32_t)(ms % 1000 * NS_PER_MS)));
        buffer_put_u16(&bytes, UINT16_MAX); /* A zone offset of -1 means UTC. */
    } else if (form == FORM_STATUS) {
        for (number = 4; number > 0 && !slice_equal(text, slice_from_text(statuses[number]));
             number--) {
        }
    }
    if (form == FORM_STATUS || (form == FORM_DURATION && duration_parse(text, &number, &err))) {
        msgpack_pack_int64(&packer, number);
    } else if (form == FORM_FLAGS && decimal_parse(text, UINT64_MAX, &flags)) {
        msgpack_pack_uint64(&packer, flags);
    } else {
        pack_raw(&packer, ok && bytes.size > 0 ? buffer_slice(&bytes) : text);
    }
    ok = !bytes.failed;
    buffer_deinit(&bytes);
    return ok;
}

/* Finds the end of the JSON string at the start of `it`, and returns its text with the escapes
 * unresolved. Returns false, and consumes nothing, if the string is incomplete. */
static bool string_take(struct record_packer *packer, struct reader *it, struct slice *text)
{
    const char *begin = it->at + 1;
    const char *quote = begin + packer->scanned;

    for (; (quote = memchr(quote, '"', (size_t)(it->end - quote))) != NULL; quote++) {
        const char *escapes = quote;

        while (escapes > begin && escapes[-1] == '\\') {
            escapes--;
        }
        if ((quote - escapes) % 2 == 0) {
            *text = slice_from(begin, (size_t)(quote - begin));
            it->at = quote + 1;
            packer->scanned = 0;
            return true;
        }
    }
    packer->scanned = (size_t)(it->end - begin);
    return false;
}

/* Appends a string from string_take as MessagePack. Returns false on failure. */
static bool string_from_json(struct buffer *out, struct slice text, enum form form)
{
    if (memchr(text.data, '\\', text.size) == NULL) {
        return text_from_json(out, text, form);
    }
    json_t *plain =
        json_loadb(text.data - 1, text.size + 2, JSON_DECODE_ANY | JSON_ALLOW_NUL, NULL);
    const bool ok = plain != NULL && text_from_json(out, json_slice(plain), form);

    json_decref(plain);
    return ok;
}

/* Converts a number, true, false or null. Returns false, and consumes nothing, if it may be
 * incomplete. */
static bool word_from_json(struct buffer *out, struct reader *it, bool last)
{
    msgpack_packer packer = pack_into(out);
    char word[40] = "";
    const char *at = it->at;

    for (size_t i = 0; i + 1 < sizeof(word) && at < it->end && strchr(",]}", *at) == NULL; i++) {
        word[i] = *at++;
    }
    if (at == it->end && !last) {
        return false;
    }
    it->at = at;
    it->failed |= word[0] == '\0';
    if (word[0] == 'n') {
        msgpack_pack_nil(&packer);
    } else if (word[0] == 't' || word[0] == 'f') {
        pack_put_bool(out, word[0] == 't');
    } else if (strpbrk(word, ".eE") != NULL) {
        msgpack_pack_double(&packer, strtod(word, NULL));
    } else if (word[0] == '-') {
        msgpack_pack_int64(&packer, strtoll(word, NULL, 10));
    } else {
        msgpack_pack_uint64(&packer, strtoull(word, NULL, 10));
    }
    return true;
}

/* The token that a record_packer reads next. */
enum expectation {
    EXPECT_VALUE,
    /* A comma or the end of the innermost container, or the start of its first item. If no
     * container is open, the conversion is complete. */
    EXPECT_ITEM,
    EXPECT_NAME,
    EXPECT_COLON,
};

/* The next three functions read one token. Those with a result return false if it is incomplete. */

static bool packer_value(struct record_packer *packer, struct buffer *out, struct reader *it,
                         bool last)
{
    const bool map = take(it, '{');
    struct slice text;

    if (map || take(it, '[')) {
        /* A service can be named Flags, and its tags are no numbers. */
        packer->form = packer->form == FORM_FLAGS ? FORM_RECORD : packer->form;
        it->failed = packer->depth > RECORD_DEPTH_MAX;
        if (!it->failed) {
            packer->open[packer->depth++] = (struct record_container){
                .start = pack_open(out, map), .form = packer->form, .map = map};
        }
    } else if (*it->at == '"') {
        if (!string_take(packer, it, &text)) {
            return false;
        }
        it->failed = !string_from_json(out, text, packer->form);
    } else if (!word_from_json(out, it, last)) {
        return false;
    }
    packer->expects = EXPECT_ITEM;
    return true;
}

static void packer_item(struct record_packer *packer, struct buffer *out, struct reader *it)
{
    struct record_container *container = &packer->open[packer->depth - 1];

    if (take(it, container->map ? '}' : ']')) {
        pack_close(out, container->start, container->count);
        packer->depth--;
        return;
    }
    it->failed = container->count++ > 0 && !take(it, ',');
    packer->form = container->form;
    packer->expects = container->map ? EXPECT_NAME : EXPECT_VALUE;
}

static bool packer_name(struct record_packer *packer, struct buffer *out, struct reader *it)
{
    struct slice name;

    it->failed = *it->at != '"';
    if (it->failed || !string_take(packer, it, &name)) {
        return false;
    }
    it->failed = !string_from_json(out, name, FORM_DATA);
    if (packer->form == FORM_VARIABLES && !out->failed &&
        slice_equal(name, SLICE_LITERAL("name"))) {
        out->data[out->size - name.size] = 'N';
    }
    packer->form = (uint8_t)form_of(name, packer->form);
    packer->expects = EXPECT_COLON;
    return true;
}

static bool packer_is_done(const struct record_packer *packer)
{
    return packer->expects == EXPECT_ITEM && packer->depth == 0;
}

bool record_packer_feed(struct record_packer *packer, struct buffer *out, struct slice *json,
                        bool last)
{
    struct reader it = reader_from(*json);
    bool more = true;

    while (more && it.at < it.end && !it.failed && !packer_is_done(packer)) {
        switch ((enum expectation)packer->expects) {
        case EXPECT_VALUE:
            more = packer_value(packer, out, &it, last);
            break;
        case EXPECT_ITEM:
            packer_item(packer, out, &it);
            break;
        case EXPECT_NAME:
            more = packer_name(packer, out, &it);
            break;
        case EXPECT_COLON:
            it.failed = !take(&it, ':');
            packer->expects = EXPECT_VALUE;
            break;
        }
    }
    *json = slice_from(it.at, (size_t)(it.end - it.at));
    return !it.failed && !out->failed && (!last || packer_is_done(packer));
}

bool record_from_json(struct buffer *out, struct slice json)
{
    struct record_packer packer = {0};

    return record_packer_feed(&packer, out, &json, true);
}
