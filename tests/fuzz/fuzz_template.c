/* Fuzzes address templates. Any text must be expanded or rejected with a message, and the result
 * must stay within its limit. */

#include <stdint.h>
#include <stdlib.h>

#include "tests/unit/support/interfaces_fixture.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct interface items[FIXTURE_INTERFACES];
    const struct interfaces all = fixture_interfaces(items);
    char *text = size > 0 ? strndup((const char *)data, size) : NULL;
    struct errmsg err = {""};
    struct buffer out = {0};

    if (text == NULL) {
        return 0;
    }
    const int rc = template_expand(text, &all, size % 2 == 0, &out, &err);

    if (rc == 0 ? out.size > TEMPLATE_RESULT_BYTES_MAX + TEMPLATE_BYTES_MAX : err.text[0] == '\0') {
        abort();
    }
    buffer_deinit(&out);
    free(text);
    return 0;
}
