/* Computes the checksums and the digests of generated files. */

#include "server/config/config_generated.h"

#include <dirent.h>
#include <fnmatch.h>
#include <limits.h>
#include <openssl/hmac.h>
#include <stdio.h>
#include <sys/stat.h>

#include "kv/util/macros.h"
#include "server/base/file.h"
#include "server/config/config_internal.h"
#include "server/state/snapshot/sha256.h"

enum { DIGEST_BYTES = 12 };

struct config_hash config_checksum(struct slice content)
{
    struct config_hash checksum;
    struct sha256 sha256;

    sha256_begin(&sha256);
    sha256_add(&sha256, content.data, content.size);
    (void)sha256_end(&sha256, checksum.text); /* A failure leaves the text empty. */
    return checksum;
}

struct config_hash config_digest(struct slice gossip_key, struct slice checksum)
{
    struct config_hash digest = {""};
    uint8_t bytes[SHA256_BYTES];

    if (checksum.size > 0 && HMAC(EVP_sha256(), gossip_key.data, (int)gossip_key.size,
                                  (const uint8_t *)checksum.data, checksum.size, bytes, NULL)) {
        for (size_t i = 0; i < DIGEST_BYTES; i++) {
            (void)snprintf(digest.text + 2 * i, 3, "%02x", bytes[i]);
        }
    }
    return digest;
}

bool config_is_generated_file(const char *name)
{
    static const char *const patterns[] = {
        "ca.pem",     "ca-key.pem", "coordinator.hcl",   "database-ca.pem",  "host.hcl",
        "server.hcl", "site.hcl",   "replica-ports.hcl", "user-[123]-*.hcl",
    };

    for (size_t i = 0; i < ARRAY_COUNT(patterns); i++) {
        if (fnmatch(patterns[i], name, 0) == 0) {
            return true;
        }
    }
    return false;
}

static struct config_hash checksum_of_file(const char *directory, const char *name)
{
    struct config_hash checksum = {""};
    struct buffer content = {0};
    char path[PATH_MAX];
    struct stat status;

    (void)snprintf(path, sizeof(path), "%s/%s", directory, name);
    if (stat(path, &status) == 0 && S_ISREG(status.st_mode) &&
        file_read(path, CONFIG_FILE_BYTES_MAX, &content) == 0) {
        checksum = config_checksum(buffer_slice(&content));
    }
    buffer_deinit(&content);
    return checksum;
}

json_t *config_scan_generated(const char *directory)
{
    DIR *entries = opendir(directory);

    if (entries == NULL) {
        return NULL;
    }
    json_t *files = json_object();

    for (const struct dirent *entry; files != NULL && (entry = readdir(entries)) != NULL;) {
        if (config_is_generated_file(entry->d_name) &&
            json_object_set_new(files, entry->d_name,
                                json_string(checksum_of_file(directory, entry->d_name).text)) !=
                0) {
            json_decref(files);
            files = NULL;
        }
    }
    (void)closedir(entries); /* It was only read. */
    return files;
}
