/* Fuzzes filter expressions. The first byte selects the kind of object to filter. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/api/filter/filter.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const char pairs[] = "\1\0\0\0k\1\0\0\0v\1\0\0\0k";
    const struct strings list = strings_from_packed(SLICE_LITERAL(pairs), 3);
    const struct catalog_node node = {.name = SLICE_LITERAL("n"), .meta = list};
    const struct catalog_service service = {
        .tags = list,
        .tagged_addresses = list,
        .port = 1,
        .extra = SLICE_LITERAL("{\"Proxy\":{\"Upstreams\":[{},1]},\"Connect\":[]}")};
    const struct catalog_check check = {.status = SLICE_LITERAL("passing"),
                                        .output = SLICE_LITERAL("aaa\naa\u00e9b")};
    const struct filter_patroni patroni = {
        SLICE_LITERAL("pg/leader"), SLICE_LITERAL("ok"),
        SLICE_LITERAL("{\"Holder\":\"a\",\"Members\":[{\"Name\":\"a\"}],\"Problems\":[]}")};
    static json_t *member;
    struct errmsg err = {""};

    if (member == NULL) {
        member = json_loads("{\"Name\":\"n\",\"Tags\":{\"k\":\"v\"},\"Port\":1}", 0, NULL);
    }
    if (size == 0) {
        return 0;
    }
    /* Use an exact-size copy, so that the sanitizer detects reads past the end. */
    char *copy = malloc(size);
    assert(copy != NULL);
    memcpy(copy, data, size);
    const enum filter_kind kind =
        data[0] >= 0xe0 ? FILTER_PATRONI : (enum filter_kind)(data[0] % (FILTER_MEMBER + 1));
    struct filter *filter = filter_new(kind, slice_from(copy + 1, size - 1), &err);
    if (filter == NULL) {
        assert(err.text[0] != '\0');
    } else {
        (void)filter_matches(
            filter, &(struct filter_record){.node = &node,
                                            .service = &service,
                                            .checks = &check,
                                            .check_count = 1,
                                            .member = member,
                                            .patroni = kind == FILTER_PATRONI ? &patroni : NULL});
    }
    filter_free(filter);
    free(copy);
    return 0;
}
