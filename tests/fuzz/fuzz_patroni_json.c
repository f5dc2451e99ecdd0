/* Fuzzes the strict JSON reader, which must agree with Jansson, and two of its users. */

#include <assert.h>
#include <jansson.h>

#include "server/state/patroni/patroni.h"
#include "server/state/patroni/patroni_api.h"
#include "server/state/patroni/patroni_json.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void fuzz_json(struct slice input)
{
    json_t *parsed = json_loadb(input.data, input.size, JSON_REJECT_DUPLICATES, NULL);
    const struct slice value = patroni_json_get(input, "a");
    struct slice host;
    uint32_t port;

    /* Jansson refuses more than the grammar does, such as huge numbers and invalid UTF-8. */
    if (patroni_json_is_object(input) && parsed != NULL &&
        !slice_equal(value, PATRONI_JSON_UNCLEAR)) {
        const json_t *member = json_object_get(parsed, "a");

        assert(json_is_object(parsed));
        assert((value.size == 0) == (member == NULL || json_is_null(member)));
        assert(slice_equal(value, SLICE_LITERAL("true")) == json_is_true(member));
    }
    (void)patroni_json_is(patroni_json_get_nocase(value, "a"), "on off");
    (void)patroni_json_number(value);
    (void)patroni_json_thousandths(value);
    (void)patroni_url_endpoint(patroni_json_text(value), &host, &port);
    json_decref(parsed);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct slice input = size > 0 ? slice_from((const char *)data, size) : SLICE_EMPTY;

    fuzz_json(input);
    (void)patroni_api_is_promoted(input);
    (void)patroni_api_is_replica(input);
    return 0;
}
