/* Finds and parses a grant. */

#include "server/cli/core/cli_grant.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "kv/util/decimal.h"
#include "server/base/file.h"
#include "server/base/hcl.h"
#include "server/base/json.h"
#include "server/base/text.h"
#include "server/cli/core/cli_client.h"
#include "server/net/address.h"

enum { GRANT_BYTES_MAX = 1024 * 1024, GRANT_ADDRESSES_MAX = 64 };

static bool is_word(struct slice text)
{
    const size_t size = text.size;

    return size > 0 && cli_take_word(&text, NULL) && text.size == size &&
           memchr(text.data, ' ', size) == NULL;
}

static bool addresses_are_valid(const json_t *addresses)
{
    const size_t count = json_array_size(addresses);
    struct slice host, port;
    uint64_t number;

    for (size_t i = 0; i < count; i++) {
        const struct slice address = json_slice(json_array_get(addresses, i));

        if (!is_word(address) || !address_split(address, &host, &port) || host.size == 0 ||
            !decimal_parse(port, UINT16_MAX, &number)) {
            return false;
        }
    }
    return count > 0 && count <= GRANT_ADDRESSES_MAX;
}

/* Returns what the parsed file lacks, or NULL. */
static const char *find_fault(const struct cli_grant *grant)
{
    if (!addresses_are_valid(grant->addresses)) {
        return "addresses must be a list of 1 to 64 items such as \"10.0.0.1:8501\"";
    }
    if (!is_word(json_get_slice(grant->root, "server_name"))) {
        return "server_name must be a name such as \"server.dc1.consul\"";
    }
    if (!is_word(json_get_slice(grant->root, "token"))) {
        return "token must be a text without blanks";
    }
    return grant->ca[0] == '\0' ? "ca must be the text of a certificate" : NULL;
}

bool cli_grant_parse(struct slice text, struct cli_grant *grant, struct errmsg *err)
{
    struct errmsg reason = {""};

    /* A byte that is not UTF-8 is harmless in a comment, and the parser rejects it elsewhere. */
    grant->root = text_read(&text, &reason) == TEXT_DAMAGED
                      ? NULL
                      : hcl_parse_either(text, HCL_REPEATS_AGREE, &reason);
    if (grant->root == NULL) {
        return errmsg_fail(err, "%.200s:%.300s", grant->path, reason.text);
    }
    grant->addresses = json_object_get(grant->root, "addresses");
    grant->server_name = json_get_text(grant->root, "server_name");
    grant->ca = json_get_text(grant->root, "ca");
    grant->token = json_get_text(grant->root, "token");
    const char *fault = find_fault(grant);

    return fault == NULL || errmsg_fail(err, "%.200s: %s", grant->path, fault);
}

bool cli_grant_find(char path[PATH_MAX + 1])
{
    const char *config = getenv("XDG_CONFIG_HOME"), *home = getenv("HOME");

    /* As the XDG specification demands, a relative directory is ignored. */
    if (config != NULL && config[0] == '/') {
        (void)snprintf(path, PATH_MAX + 1, "%s/proconsul/grant.hcl", config);
    } else if (home != NULL && home[0] == '/') {
        (void)snprintf(path, PATH_MAX + 1, "%s/.config/proconsul/grant.hcl", home);
    } else {
        return false;
    }
    return access(path, F_OK) == 0;
}

const struct cli_grant *cli_grant_load(const char *path, struct errmsg *err)
{
    static struct cli_grant grant;
    static bool loaded;
    struct buffer text = {0};
    struct stat status;

    if (loaded && strcmp(grant.path, path) == 0) {
        return &grant;
    }
    json_decref(grant.root);
    grant.root = NULL;
    (void)snprintf(grant.path, sizeof(grant.path), "%s", path);
    const int error = file_read(path, GRANT_BYTES_MAX, &text);

    loaded = error == 0
                 ? cli_grant_parse(buffer_slice(&text), &grant, err)
                 : errmsg_fail(err, "cannot read the grant %.300s: %s", path, strerror(error));
    buffer_deinit(&text);
    if (loaded && stat(path, &status) == 0 && S_ISREG(status.st_mode) &&
        (status.st_mode & S_IRWXO) != 0) {
        (void)cli_fail(
            "Warning: other users have access to the token in %s. Run `chmod 600` on it.", path);
    }
    return loaded ? &grant : NULL;
}
