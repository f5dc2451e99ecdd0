/* Rejects a new registration of which a part would be lost. */

#include "server/state/json/registration_review.h"

#include "server/base/json.h"
#include "server/base/json_decode.h"
#include "server/base/text.h"

/* These lists have the names of fields in the form that review_fold gives them. */
static const char *const durations[] = {"interval", "timeout", "ttl",
                                        "deregistercriticalserviceafter", NULL};
static const char *const texts[] = {"token", "namespace", "partition", "peername",
                                    "shell", "proxyhttp", "proxygrpc", NULL};
static const char *const integers[] = {"createindex", "modifyindex", "exposedport", NULL};
/* The fields that hold further fields. The names in other objects, such as Meta, are data. */
static const char *const records[] = {"service", "check",    "checks", "definition",
                                      "weights", "locality", "ports",  NULL};

static bool review_fields(json_t *json, struct errmsg *err);

/* Replaces the content of `out` with the form that all spellings of a field have in common. */
static struct slice review_fold(struct buffer *out, const char *name)
{
    buffer_clear(out);
    for (; *name != '\0'; name++) {
        if (*name != '_') {
            buffer_append_char(out, slice_lower(*name));
        }
    }
    const struct slice folded = buffer_slice(out);

    return slice_equal(folded, SLICE_LITERAL("scriptargs")) ? SLICE_LITERAL("args") : folded;
}

/* Records `value` under `key` in `seen`. Returns false if another value is already there. */
static bool review_agrees(json_t *seen, struct slice key, json_t *value)
{
    const json_t *before = json_object_getn(seen, key.data, key.size);

    if (before != NULL) {
        return json_equal(before, value);
    }
    (void)json_object_setn_nocheck(seen, key.data, key.size, value); /* It only finds flaws. */
    return true;
}

static bool review_value(const char *name, struct slice field, json_t *value, struct errmsg *err)
{
    const char *key, *wanted = NULL;
    json_t *item;

    if (slice_is_one_of(field, durations) && !json_is_string(value) && !json_is_number(value)) {
        wanted = "a duration such as \"10s\"";
    } else if (slice_is_one_of(field, texts) && !json_is_string(value)) {
        wanted = "a string";
    } else if (slice_is_one_of(field, integers) && !json_is_integer(value)) {
        wanted = "an integer";
    }
    if (wanted != NULL) {
        return errmsg_fail(err, "%.100s must be %s, but has the type %s", name, wanted,
                           json_go_type(value));
    }
    if (slice_equal(field, SLICE_LITERAL("taggedaddresses"))) {
        json_object_foreach(value, key, item)
        {
            if (!review_fields(item, err)) {
                return false;
            }
        }
    }
    return !slice_is_one_of(field, records) || review_fields(value, err);
}

/* Check and Checks are joined, as in Consul. Of two checks with one ID, only one would remain. */
static bool review_check_ids(const json_t *json, struct errmsg *err)
{
    const json_t *checks = json_find(json, "Checks");
    json_t *seen = json_object();
    bool good = true;

    for (size_t i = 0; good && i <= json_array_size(checks); i++) {
        json_t *check = i == 0 ? json_find(json, "Check") : json_array_get(checks, i - 1);
        const struct slice id = json_slice(json_find(check, "CheckID"));

        good = id.size == 0 || review_agrees(seen, id, check) ||
               errmsg_fail(err, "two checks have the CheckID \"%.100s\"; rename one", id.data);
    }
    json_decref(seen);
    return good;
}

/* Reviews an object of fields, or a list of them. The parser's limit of the depth bounds the
 * recursion. */
static bool review_fields(json_t *json, struct errmsg *err)
{
    struct buffer folded = {0};
    json_t *seen = json_object(), *value;
    const char *name;
    bool good = review_check_ids(json, err);

    for (size_t i = 0; good && i < json_array_size(json); i++) {
        good = review_fields(json_array_get(json, i), err);
    }
    json_object_foreach(json, name, value)
    {
        const struct slice field = review_fold(&folded, name);
        /* Clients send the fields that are not set, and the decoder prefers a list of arguments
         * that is not empty. */
        const bool absent = json_is_null(value) || (slice_equal(field, SLICE_LITERAL("args")) &&
                                                    json_array_size(value) == 0);

        if (good && !absent) {
            good =
                review_agrees(seen, field, value)
                    ? review_value(name, field, value, err)
                    : errmsg_fail(err, "%.100s is also given in another spelling; keep one", name);
        }
    }
    json_decref(seen);
    buffer_deinit(&folded);
    return good;
}

json_t *registration_parse(struct slice body, struct errmsg *err)
{
    struct errmsg cause;
    json_t *json =
        text_parse_json(body, JSON_DECODE_ANY | JSON_ALLOW_NUL | JSON_REJECT_DUPLICATES, &cause);

    if (json == NULL) {
        (void)errmsg_fail(err, "invalid JSON: %.400s", cause.text);
    } else if (!review_fields(json, err)) {
        json_decref(json);
        json = NULL;
    }
    return json;
}
