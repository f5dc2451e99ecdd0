#ifndef SERVER_CONFIG_CONFIG_GENERATED_H
#define SERVER_CONFIG_CONFIG_GENERATED_H

/* Identifies the contents of the files that `proconsul site` has generated. A *checksum* is the
 * SHA-256 of a file. It stays on its machine, because it would confirm a guess of a password in
 * that file. Hosts report the *digest*, which is an HMAC of the checksum under the gossip key. */

#include <jansson.h>

#include "kv/util/slice.h"

struct config;

/* Hexadecimal digits. The text is empty if the computation has failed. */
struct config_hash {
    char text[64 + 1];
};

struct config_hash config_checksum(struct slice content);
/* Returns an empty text for an empty checksum. */
struct config_hash config_digest(struct slice gossip_key, struct slice checksum);

/* The digest of this text shows whether two sides have the same key. */
#define CONFIG_KEY_PROBE SLICE_LITERAL("key")

/* Returns true if an agent reads a generated file of this name. */
bool config_is_generated_file(const char *name);
/* Returns an owned object with the checksum of each such file in `directory`, which is "" for an
 * unreadable file. Returns NULL if the directory cannot be listed. It blocks,
 * and may run on any thread. */
json_t *config_scan_generated(const char *directory);

/* Returns what config_scan_generated has found just before `config` was read, and sets
 * `*directory`. Both are borrowed from `config`, and are NULL if no directory had generated files.
 */
json_t *config_generated(const struct config *config, const char **directory);

#endif
