/* Encodes and decodes base64 (RFC 4648, section 4) as Go's JSON package does for byte slices. */

#include <assert.h>
#include <openssl/evp.h>
#if defined(__x86_64__)
#include <tmmintrin.h>
#endif

#include "server/base/json.h"

/* A few members usually follow a value. Without room for them, a buffer that has grown to hold a
 * large value would be copied again at once. */
enum { BASE64_TAIL_BYTES = 256 };

#if defined(__x86_64__)
/* Encodes twelve bytes at a time, by the method of Mula and Lemire, "Faster Base64 Encoding and
 * Decoding Using AVX2 Instructions" (2018). Returns the number of bytes that it has encoded. */
__attribute__((target("ssse3"))) static size_t
base64_encode_ssse3(char *to, const unsigned char *in, size_t size)
{
    const __m128i spread = _mm_setr_epi8(1, 0, 2, 1, 4, 3, 5, 4, 7, 6, 8, 7, 10, 9, 11, 10);
    /* What to add to a digit to get its character, for each range of digits. */
    const __m128i offsets =
        _mm_setr_epi8('A', 'a' - 26, '0' - 52, '0' - 52, '0' - 52, '0' - 52, '0' - 52, '0' - 52,
                      '0' - 52, '0' - 52, '0' - 52, '0' - 52, '+' - 62, '/' - 63, 0, 0);
    size_t at = 0;

    for (; at + sizeof(__m128i) <= size; at += 12, to += sizeof(__m128i)) {
        const __m128i words = _mm_shuffle_epi8(_mm_loadu_si128((const void *)(in + at)), spread);
        /* The multiplications shift each group of six bits into a byte of its own. */
        const __m128i even = _mm_mulhi_epu16(_mm_and_si128(words, _mm_set1_epi32(0x0fc0fc00)),
                                             _mm_set1_epi32(0x04000040));
        const __m128i odd = _mm_mullo_epi16(_mm_and_si128(words, _mm_set1_epi32(0x003f03f0)),
                                            _mm_set1_epi32(0x01000010));
        const __m128i digits = _mm_or_si128(even, odd);
        const __m128i ranges = _mm_sub_epi8(_mm_subs_epu8(digits, _mm_set1_epi8(51)),
                                            _mm_cmpgt_epi8(digits, _mm_set1_epi8(25)));

        _mm_storeu_si128((void *)to, _mm_add_epi8(digits, _mm_shuffle_epi8(offsets, ranges)));
    }
    return at;
}
#endif

void json_put_base64(struct buffer *out, struct slice bytes)
{
    const unsigned char *in = (const unsigned char *)bytes.data;
    const size_t size = (bytes.size + 2) / 3 * 4 + 2;

    if (bytes.size == 0) {
        buffer_append_text(out, "null");
        return;
    }
    char *to = buffer_reserve(out, size + BASE64_TAIL_BYTES);

    if (to == NULL) {
        return; /* buffer_reserve has set out->failed. */
    }
    *to++ = '"';
    size_t at = 0;

#if defined(__x86_64__)
    if (__builtin_cpu_supports("ssse3")) {
        at = base64_encode_ssse3(to, in, bytes.size);
        to += at / 3 * 4;
    }
#endif
    to += EVP_EncodeBlock((unsigned char *)to, in + at, (int)(bytes.size - at));
    *to++ = '"';
    out->size += size;
    assert(to == out->data + out->size);
}

/* Returns the value of a base64 digit, or -1. A table avoids branches, which random data defeats.
 */
static int base64_digit(char c)
{
    /* clang-format off */
    static const signed char digits[128] = {
        -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1,
        -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1,
        -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, 62, -1, -1, -1, 63,
        52, 53, 54, 55, 56, 57, 58, 59, 60, 61, -1, -1, -1, -1, -1, -1,
        -1,  0,  1,  2,  3,  4,  5,  6,  7,  8,  9, 10, 11, 12, 13, 14,
        15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, -1, -1, -1, -1, -1,
        -1, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38, 39, 40,
        41, 42, 43, 44, 45, 46, 47, 48, 49, 50, 51, -1, -1, -1, -1, -1,
    };
    /* clang-format on */

    return (unsigned char)c < sizeof(digits) ? digits[(unsigned char)c] : -1;
}

/* Decodes groups of four digits until it meets another character. Returns the number of characters
 * that it has decoded. */
static size_t base64_decode_groups(struct buffer *out, struct slice text)
{
    char *to = buffer_reserve(out, text.size / 4 * 3);
    size_t at = 0;

    for (; to != NULL && at + 4 <= text.size; at += 4) {
        const int group =
            base64_digit(text.data[at]) * (1 << 18) | base64_digit(text.data[at + 1]) * (1 << 12) |
            base64_digit(text.data[at + 2]) * (1 << 6) | base64_digit(text.data[at + 3]);

        if (group < 0) {
            break;
        }
        *to++ = (char)(group >> 16);
        *to++ = (char)(group >> 8);
        *to++ = (char)group;
    }
    out->size += at / 4 * 3;
    return at;
}

bool json_base64_decode(struct buffer *out, struct slice text, struct errmsg *err)
{
    unsigned digits = 0; /* number of base64 digits read of the current group of four */
    unsigned padding = 0;
    uint32_t group = 0;
    /* set after a group that ends in '=' padding, which must be the last group */
    bool over = false;

    /* The loop handles what remains: padding, line breaks and errors. */
    for (size_t at = base64_decode_groups(out, text); at < text.size; at++) {
        const char c = text.data[at];
        const int digit = base64_digit(c);
        const bool pads = c == '=' && digits >= 2;

        if (c == '\r' || c == '\n') {
            continue;
        }
        if (over || (digit < 0 && !pads) || (padding > 0 && !pads)) {
            return errmsg_fail(err, "illegal base64 data at input byte %zu", at);
        }
        group = group << 6 | (pads ? 0 : (uint32_t)digit);
        padding += pads;
        if (++digits == 4) {
            for (unsigned i = 0; i < 3 - padding; i++) {
                buffer_put_u8(out, (uint8_t)(group >> (16 - 8 * i)));
            }
            over = padding > 0;
            digits = 0;
            group = 0;
        }
    }
    if (digits != 0) {
        return errmsg_fail(err, "illegal base64 data at input byte %zu", text.size);
    }
    return true;
}
