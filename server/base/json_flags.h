#ifndef SERVER_BASE_JSON_FLAGS_H
#define SERVER_BASE_JSON_FLAGS_H

/* The flags of a key are an unsigned 64-bit number, but jansson's integers are signed. The flags
 * therefore pass through jansson as a string. */

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* Appends a copy of the untrusted `json`, in which each valid number of a member "Flags" has
 * quotes. The name may have any case, and must be inside exactly `depth` brackets. A string in such
 * a member gets a leading blank, so that it cannot pass for a number. Sets `out->failed` if memory
 * runs out. */
void json_quote_flags(struct buffer *out, struct slice json, size_t depth);

#endif
