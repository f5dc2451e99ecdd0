#ifndef TESTS_UNIT_SUPPORT_PINNED_H
#define TESTS_UNIT_SUPPORT_PINNED_H

/* Compares encodings with those of earlier releases. Expected bytes are written in hexadecimal, and
 * spaces may separate their fields. */

#include "kv/util/buffer.h"
#include "tests/unit/support/unit.h"

#define PINNED_ADVICE "Earlier releases depend on it; see docs/internals/feature-level.md"

/* Fails unless the constant has the value that earlier releases use. */
#define EXPECT_NUMBER(constant, number) expect_number(#constant, constant, number)

static inline void expect_number(const char *name, uint64_t value, uint64_t number)
{
    if (value != number) {
        fail_msg("%s must remain %llu. " PINNED_ADVICE, name, (unsigned long long)number);
    }
}

/* Appends the bytes that `hex` stands for. */
static inline void pinned_parse(struct buffer *out, const char *hex)
{
    while (*hex != '\0') {
        if (*hex == ' ') {
            hex++;
            continue;
        }
        assert_true(slice_hex(hex[0]) >= 0 && slice_hex(hex[1]) >= 0);
        buffer_put_u8(out, (uint8_t)(slice_hex(hex[0]) * 16 + slice_hex(hex[1])));
        hex += 2;
    }
}

/* Fails unless `bytes` are those of `hex`. */
static inline void expect_hex(const char *name, struct slice bytes, const char *hex)
{
    struct buffer pinned = {0}, found = {0};

    pinned_parse(&pinned, hex);
    for (size_t i = 0; i < bytes.size; i++) {
        buffer_printf(&found, "%02x", (uint8_t)bytes.data[i]);
    }
    buffer_append_char(&found, '\0');
    if (!slice_equal(bytes, buffer_slice(&pinned))) {
        fail_msg("%s is now %s, but must remain %s. " PINNED_ADVICE, name, found.data, hex);
    }
    buffer_deinit(&pinned);
    buffer_deinit(&found);
}

/* Decodes `bytes`, and appends the encoding of the result to `out`. */
typedef void (*pinned_recode)(struct slice bytes, struct buffer *out);

/* Checks both directions, and frees `encoded`. The encoder must have produced `hex`, and must
 * produce it again from what the decoder reads. The decoder has then returned the original values,
 * provided that they all differ. */
static inline void expect_codec(const char *name, struct buffer *encoded, pinned_recode recode,
                                const char *hex)
{
    struct buffer again = {0};
    char label[128];

    expect_hex(name, buffer_slice(encoded), hex);
    recode(buffer_slice(encoded), &again);
    (void)snprintf(label, sizeof(label), "%s, decoded and encoded again,", name);
    expect_hex(label, buffer_slice(&again), hex);
    buffer_deinit(&again);
    buffer_deinit(encoded);
}

#endif
