/* Fuzzes prepared queries. The input is tried as a stored record, as a result for DNS, as the key
 * of a mirror entry, and as a name followed by a newline and a JSON definition. */

#include <assert.h>
#include <string.h>

#include "server/base/regex/regex.h"
#include "server/cluster/query/query.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* Templates and filters use different programs and different matchers, which must agree. */
static void compare_matchers(struct slice pattern, struct slice text)
{
    struct errmsg err;
    struct regex *capturing = regex_new_capturing(pattern, &err);
    struct regex *plain = regex_new(pattern, &err);
    struct slice whole;

    if (capturing != NULL && plain != NULL && regex_capture(capturing, text, &whole, 1)) {
        const bool matches = regex_matches(plain, text);

        assert(regex_matches(capturing, text) == matches);
        assert(whole.size == 0 || matches);
    }
    regex_free(capturing);
    regex_free(plain);
}

static void use_query(const struct query *query, struct slice name)
{
    struct buffer out = {0};
    struct query filled;
    struct errmsg err;

    compare_matchers(query->regexp, name);
    if (query_template_fill(&out, query, name, &err) && query_decode(buffer_slice(&out), &filled)) {
        (void)query_matches(&filled, &(struct catalog_node){.meta = query->node_meta},
                            &(struct catalog_service){.tags = query->tags},
                            &(struct instance_view){0});
    }
    buffer_clear(&out);
    query_put_json(&out, query);
    buffer_deinit(&out);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct slice bytes = size == 0 ? SLICE_EMPTY : slice_from((const char *)data, size);
    const char *newline = memchr(bytes.data, '\n', size);
    const struct slice name =
        slice_from(bytes.data, newline == NULL ? 0 : (size_t)(newline - bytes.data));
    json_t *json = json_loadb(bytes.data + name.size, size - name.size, JSON_ALLOW_NUL, NULL);
    struct query_failover_key key;
    struct query_form form = {0};
    struct query query;
    struct errmsg err;

    (void)query_result_valid(bytes);
    (void)query_failover_key_parse(bytes, &key);
    if (query_decode(bytes, &query)) {
        use_query(&query, query.name);
    }
    if (json != NULL && name.size <= QUERY_NAME_BYTES_MAX && query_form_read(&form, json, &err) &&
        query_form_check(&form, &err)) {
        use_query(&form.query, name);
    }
    query_form_deinit(&form);
    json_decref(json);
    return 0;
}
