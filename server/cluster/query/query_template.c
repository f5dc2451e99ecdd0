/* Fills in the templates of prepared queries. Consul evaluates them with its language HIL. This
 * file implements the documented part: four variables and the function match(). */

#include <stdio.h>

#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "server/base/regex/regex.h"
#include "server/cluster/query/query.h"

enum {
    /* Highest group number that match() can refer to in a template, plus one. */
    TEMPLATE_GROUPS_MAX = 100,
    /* Maximum product of a name's length and the compiled size of a template's Regexp. */
    TEMPLATE_WORK_MAX = 128 * 1024,
    TEXT_SHOWN_BYTES_MAX = 80, /* An error message quotes at most this much of a value. */
};

struct fill {
    struct slice full, prefix, suffix;
    struct slice groups[TEMPLATE_GROUPS_MAX];
    size_t bytes; /* The size of the texts that have been filled in. */
    struct buffer text;
    bool failed;
    struct errmsg *err;
};

/* Skips blanks, and then `word` if it comes next. */
static bool take(struct slice *text, const char *word)
{
    while (text->size > 0 && (*text->data == ' ' || *text->data == '\t' || *text->data == '\n')) {
        *text = slice_from(text->data + 1, text->size - 1);
    }
    return slice_take_prefix(text, slice_from_text(word));
}

/* Evaluates the text between "${" and "}". Returns false if it is not a known expression. */
static bool evaluate(const struct fill *fill, struct slice text, struct slice *value)
{
    uint64_t number;

    if (take(&text, "name.full")) {
        *value = fill->full;
    } else if (take(&text, "name.prefix")) {
        *value = fill->prefix;
    } else if (take(&text, "name.suffix")) {
        *value = fill->suffix;
    } else if (take(&text, "agent.segment")) {
        *value = SLICE_EMPTY;
    } else if (take(&text, "match") && take(&text, "(") && take(&text, "") &&
               decimal_take(&text, TEMPLATE_GROUPS_MAX - 1, &number) && take(&text, ")")) {
        *value = fill->groups[number];
    } else {
        return false;
    }
    return take(&text, "") && text.size == 0;
}

static void fill_fail(struct fill *fill, const char *what, struct slice text, const char *field,
                      const char *why)
{
    const int size = text.size < TEXT_SHOWN_BYTES_MAX ? (int)text.size : TEXT_SHOWN_BYTES_MAX;

    fill->failed = true;
    (void)errmsg_set(fill->err, 0, "Bad %s '%.*s' in Service.%s: %s", what, size, text.data, field,
                     why);
}

/* Appends `text` to `out` with its expressions replaced. "$$" stands for a literal "$". */
static void fill_text(struct fill *fill, struct slice text, const char *field, struct buffer *out)
{
    for (size_t at = 0; at < text.size && !fill->failed;) {
        const struct slice rest = slice_from(text.data + at, text.size - at);
        struct slice value = slice_from(rest.data, 1);

        if (slice_starts_with(rest, SLICE_LITERAL("$$"))) {
            at += 2;
        } else if (slice_starts_with(rest, SLICE_LITERAL("${"))) {
            const char *end = memchr(rest.data, '}', rest.size);

            if (end == NULL) {
                fill_fail(fill, "format", text, field, "expected \"}\"");
                return;
            }
            if (!evaluate(fill, slice_from(rest.data + 2, (size_t)(end - rest.data) - 2), &value)) {
                fill_fail(fill, "evaluation for", text, field,
                          "use name.full, name.prefix, name.suffix, agent.segment or match(N)");
                return;
            }
            at = (size_t)(end + 1 - text.data);
        } else {
            at++;
        }
        buffer_append_slice(out, value);
        fill->bytes += value.size;
        if (fill->bytes > QUERY_BYTES_MAX) {
            fill_fail(fill, "evaluation for", text, field, "the result is too large");
        }
    }
}

enum list_kind { LIST_PLAIN, LIST_WITHOUT_EMPTY, LIST_MAP };

/* Fills in the items of a list or the values of a map. The result borrows from `out`. */
static struct strings fill_list(struct fill *fill, struct strings list, enum list_kind kind,
                                const char *name, struct buffer *out)
{
    struct reader it = strings_begin(list);
    struct slice item, key;
    uint32_t count = 0;
    char field[64];

    for (unsigned i = 0; strings_next(&it, &item); i++) {
        (void)snprintf(field, sizeof(field), "%s[%u]", name, i);
        if (kind == LIST_MAP) {
            key = item;
            (void)strings_next(&it, &item); /* A map has an even number of strings. */
            (void)snprintf(field, sizeof(field), "%s[%.*s]", name, (int)key.size, key.data);
            strings_pack_add(out, key);
            count++;
        }
        buffer_clear(&fill->text);
        fill_text(fill, item, field, &fill->text);
        out->failed |= fill->text.failed;
        if (fill->text.size > 0 || kind != LIST_WITHOUT_EMPTY) {
            strings_pack_add(out, buffer_slice(&fill->text));
            count++;
        }
    }
    return list.null && kind != LIST_WITHOUT_EMPTY ? list
                                                   : strings_from_packed(buffer_slice(out), count);
}

static bool fill_groups(struct fill *fill, struct slice pattern)
{
    struct errmsg reason;

    if (pattern.size == 0) {
        return true;
    }
    struct regex *regex = regex_new_capturing(pattern, &reason);

    if (regex == NULL) {
        return errmsg_fail(fill->err, "Bad Regexp: %s", reason.text);
    }
    const bool costly = regex_steps(regex) * fill->full.size > TEMPLATE_WORK_MAX;
    const bool ok = !costly && regex_capture(regex, fill->full, fill->groups, TEMPLATE_GROUPS_MAX);

    regex_free(regex);
    if (costly) {
        return errmsg_fail(fill->err,
                           "Regexp needs too much work for a name of %zu bytes: simplify it, or "
                           "use a shorter name",
                           fill->full.size);
    }
    if (!ok) {
        return errmsg_fail(fill->err, "out of memory");
    }
    return true;
}

bool query_template_fill(struct buffer *out, const struct query *query, struct slice name,
                         struct errmsg *err)
{
    /* As in Consul, the suffix is the whole name if the prefix differs from it in case. */
    const size_t skip = slice_starts_with(name, query->name) ? query->name.size : 0;
    struct fill fill = {.full = name,
                        .prefix = query->name,
                        .suffix = slice_from(name.data + skip, name.size - skip),
                        .err = err};
    struct buffer parts[7] = {{0}};
    struct query filled = *query;

    assert(name.size <= QUERY_NAME_BYTES_MAX);
    if (!slice_equal(query->template_type, SLICE_LITERAL("name_prefix_match"))) {
        return errmsg_fail(err, "Bad Template.Type '%.*s'", (int)query->template_type.size,
                           query->template_type.data);
    }
    if (!fill_groups(&fill, query->regexp)) {
        return false;
    }
    fill_text(&fill, query->service, "Service", &parts[0]);
    fill_text(&fill, query->near, "Near", &parts[1]);
    filled.service = buffer_slice(&parts[0]);
    filled.near = buffer_slice(&parts[1]);
    filled.tags =
        fill_list(&fill, query->tags, query->remove_empty_tags ? LIST_WITHOUT_EMPTY : LIST_PLAIN,
                  "Tags", &parts[2]);
    filled.ignored_checks =
        fill_list(&fill, query->ignored_checks, LIST_PLAIN, "IgnoreCheckIDs", &parts[3]);
    filled.datacenters =
        fill_list(&fill, query->datacenters, LIST_PLAIN, "Failover.Datacenters", &parts[4]);
    filled.node_meta = fill_list(&fill, query->node_meta, LIST_MAP, "NodeMeta", &parts[5]);
    filled.service_meta = fill_list(&fill, query->service_meta, LIST_MAP, "ServiceMeta", &parts[6]);
    query_encode(out, &filled);
    for (size_t i = 0; i < ARRAY_COUNT(parts); i++) {
        out->failed |= parts[i].failed;
        buffer_deinit(&parts[i]);
    }
    buffer_deinit(&fill.text);
    if (fill.failed) {
        return false;
    }
    if (out->failed) {
        return errmsg_fail(err, "out of memory");
    }
    return true;
}
