/* The `site` commands that revoke tokens. They revoke each token in the running cluster, and list
 * it in server.hcl for a cluster that is rebuilt later. A command that has failed can be repeated.
 */

#include <dirent.h>
#include <errno.h>
#include <ftw.h>
#include <limits.h>
#include <unistd.h>

#include "server/base/file.h"
#include "server/base/json.h"
#include "server/cli/cli_site.h"
#include "server/cli/core/cli_client.h"

#define LIST_START "\nrevoked_tokens = [\n"

/* A list of accessor IDs has one on each line, like the file token-ids. */
enum { ID_LINE_BYTES = UUID_TEXT_BYTES + 1, FILE_BYTES_MAX = 1024 * 1024 };

/* The functions that return int return an exit status, and print their errors. */

static const char *site_dir(const struct cli_call *call)
{
    return cli_option(call, "dir") != NULL ? cli_option(call, "dir") : "site";
}

/* Returns the path of `file` in the directory `parent`/NAME of the host that the command names. */
static const char *host_path(char path[PATH_MAX], const struct cli_call *call, const char *parent,
                             const char *file)
{
    if (snprintf(path, PATH_MAX, "%s/%s/%s/%s", site_dir(call), parent, call->argv[0], file) >=
        PATH_MAX) {
        path[0] = '\0';
    }
    return path;
}

/* Appends the accessor IDs of the host that the command names. */
static int ids_read(const struct cli_call *call, const char *parent, struct buffer *ids)
{
    char path[PATH_MAX];

    if (call->argc == 0 || call->argv[0][0] == '.' || strchr(call->argv[0], '/') != NULL) {
        return cli_misuse(call, "Give the name of one host");
    }
    const int error = file_read(host_path(path, call, parent, "token-ids"), FILE_BYTES_MAX, ids);
    bool valid = ids->size > 0 && ids->size % ID_LINE_BYTES == 0;

    if (error != 0) {
        return cli_fail("Cannot read %s: %s. Check the name and -dir", path, strerror(error));
    }
    for (size_t at = 0; valid && at < ids->size; at += ID_LINE_BYTES) {
        valid = site_token_id_is_reserved(slice_from(ids->data + at, UUID_TEXT_BYTES));
    }
    return valid ? 0 : cli_fail("%s must have one accessor ID on each line", path);
}

/* Adds the IDs to revoked_tokens in the server.hcl of `directory`, if it has that file. */
static int ids_record(const char *directory, struct slice ids)
{
    struct buffer old = {0}, new = {0};
    char path[PATH_MAX];

    (void)snprintf(path, sizeof(path), "%s/server.hcl", directory);
    int error = file_read(path, FILE_BYTES_MAX, &old);

    if (error == 0 &&
        memmem(old.data, old.size, "revoked_tokens", strlen("revoked_tokens")) == NULL) {
        buffer_append_text(&old, "\n# `proconsul site` adds to this list." LIST_START "]\n");
    }
    const char *list =
        error != 0 ? NULL : memmem(old.data, old.size, LIST_START, strlen(LIST_START));

    if (list != NULL) {
        const size_t head = (size_t)(list - old.data) + strlen(LIST_START);

        buffer_append(&new, old.data, head);
        for (size_t at = 0; at < ids.size; at += ID_LINE_BYTES) {
            if (memmem(old.data, old.size, ids.data + at, UUID_TEXT_BYTES) == NULL) {
                buffer_printf(&new, "  \"%.*s\",\n", UUID_TEXT_BYTES, ids.data + at);
            }
        }
        buffer_append(&new, old.data + head, old.size - head);
        error =
            new.failed ? ENOMEM : file_replace(directory, "server.hcl", buffer_slice(&new), true);
    }
    const bool malformed = error == 0 && list == NULL;

    buffer_deinit(&old);
    buffer_deinit(&new);
    if (malformed) {
        return cli_fail("Cannot update %s: put `revoked_tokens = [` on a line of its own", path);
    }
    if (error != 0 && error != ENOENT && error != ENOTDIR) {
        return cli_fail("Cannot update %s: %s", path, strerror(error));
    }
    return 0;
}

static int ids_record_everywhere(const char *dir, struct slice ids)
{
    char path[PATH_MAX];
    int status = ids_record(dir, ids);

    (void)snprintf(path, sizeof(path), "%s/hosts", dir);
    DIR *hosts = opendir(path);

    if (hosts == NULL) {
        return cli_fail("Cannot read %s: %s", path, strerror(errno));
    }
    for (const struct dirent *host; status == 0 && (host = readdir(hosts)) != NULL;) {
        (void)snprintf(path, sizeof(path), "%s/hosts/%s", dir, host->d_name);
        status = host->d_name[0] == '.' ? 0 : ids_record(path, ids);
    }
    (void)closedir(hosts);
    return status;
}

/* Sends a request. With `optional`, status 404 counts as success. */
static int send_request(const struct cli_call *call, const char *method, const char *path,
                        struct slice body, bool optional)
{
    struct cli_response response = {0};
    struct errmsg err;
    const int rc = cli_send_buffered(call, method, path, body, &response, &err);

    buffer_deinit(&response.body);
    if (rc == 0 || (optional && response.status == 404)) {
        return 0;
    }
    return cli_fail("%s %s has failed: %s", method, path, err.text);
}

int site_revoke_ids(const struct cli_call *call, struct slice ids, bool optional)
{
    const bool offline = cli_option_on(call, "offline");
    char path[PATH_MAX];

    (void)snprintf(path, sizeof(path), "%s/server.hcl", site_dir(call));
    if (access(path, R_OK | W_OK) != 0) {
        return cli_fail("Cannot update %s: %s. Check -dir", path, strerror(errno));
    }
    /* A host's own token comes first in its list. It must remain if Patroni's is still in use. */
    for (size_t end = ids.size; !offline && end > 0; end -= ID_LINE_BYTES) {
        (void)snprintf(path, sizeof(path), "/v1/acl/token/%.*s?%s", UUID_TEXT_BYTES,
                       ids.data + end - ID_LINE_BYTES,
                       cli_option_on(call, "force") ? "force" : "careful");
        if (send_request(call, "DELETE", path, SLICE_EMPTY, optional) != 0) {
            return 1;
        }
    }
    if (ids_record_everywhere(site_dir(call), ids) != 0) {
        return 1;
    }
    (void)printf("==> Added the revocation to server.hcl. Install that file on every server.\n%s\n",
                 offline ? "    The revocation takes effect only when the servers have restarted."
                         : "    The revocation is already in effect, so no restart is needed.");
    return 0;
}

static int file_remove(const char *path, const struct stat *status, int type, struct FTW *walk)
{
    (void)status;
    (void)type;
    (void)walk;
    return remove(path);
}

static int host_delete(const struct cli_call *call, const char *parent)
{
    char path[PATH_MAX];

    if (nftw(host_path(path, call, parent, ""), file_remove, 1, FTW_DEPTH | FTW_PHYS) != 0) {
        return cli_fail("Cannot delete %s: %s", path, strerror(errno));
    }
    (void)printf("==> Deleted %s\n", path);
    return 0;
}

int site_revoke(const struct cli_call *call)
{
    struct buffer ids = {0};
    char line[ID_LINE_BYTES + 1];

    if (call->argc == 1 && uuid_parse(slice_from_text(call->argv[0]), &(struct uuid){0})) {
        (void)snprintf(line, sizeof(line), "%s\n", call->argv[0]);
        return site_revoke_ids(call, slice_from_text(line), false);
    }
    const bool failed = ids_read(call, "replaced", &ids) != 0 ||
                        site_revoke_ids(call, buffer_slice(&ids), true) != 0;

    buffer_deinit(&ids);
    return failed ? 1 : host_delete(call, "replaced");
}

/* --- site remove --- */

/* The servers check each token too, but by then others of the host may have been revoked. */
static int host_check_locks(const struct cli_call *call)
{
    struct errmsg err;
    json_t *clusters = cli_fetch(call, "/v1/operator/patroni", &err);
    int status = 0;

    if (clusters == NULL) {
        return cli_fail("Cannot query the cluster: %s. Give the address of an agent and the "
                        "management token, or use -offline",
                        err.text);
    }
    for (size_t i = 0; i < json_array_size(clusters); i++) {
        const json_t *cluster = json_array_get(clusters, i);

        if (strcmp(json_get_text(cluster, "HolderNode"), call->argv[0]) == 0) {
            status = cli_fail("%s holds the lock %s. Switch over first, or use -force to demote it",
                              call->argv[0], json_get_text(cluster, "LeaderKey"));
        }
    }
    json_decref(clusters);
    return status;
}

static int host_deregister(const struct cli_call *call)
{
    char body[PATH_MAX];

    (void)snprintf(body, sizeof(body), "{\"Node\":\"%s\"}", call->argv[0]);
    return send_request(call, "PUT", "/v1/catalog/deregister", slice_from_text(body), false);
}

int site_remove(const struct cli_call *call)
{
    const bool online = !cli_option_on(call, "offline");
    struct buffer ids = {0};
    char path[PATH_MAX];
    bool good = ids_read(call, "hosts", &ids) == 0;
    const bool replaced = good && access(host_path(path, call, "replaced", ""), F_OK) == 0;
    const bool server = good && access(host_path(path, call, "hosts", "server.hcl"), F_OK) == 0;

    good = good && (!replaced || ids_read(call, "replaced", &ids) == 0);
    good = good && (!online || cli_option_on(call, "force") || host_check_locks(call) == 0);
    good = good && site_revoke_ids(call, buffer_slice(&ids), true) == 0;
    good = good && (!online || host_deregister(call) == 0);
    good = good && (!replaced || host_delete(call, "replaced") == 0);
    good = good && host_delete(call, "hosts") == 0;
    buffer_deinit(&ids);
    if (good && server) {
        (void)printf(
            "%s was a server. Stop it, and take its address out of retry_join in site.hcl.\n"
            "It knew all secrets of the site, and can rejoin with them. Unless its disks and "
            "backups\n"
            "have been erased, replace these secrets as docs/how-to/security.md describes:\n"
            "  the CA's key          Replace the CA (docs/how-to/certificates.md).\n"
            "  the gossip key        Use `proconsul keygen` and `proconsul keyring`.\n"
            "  the management token  Change initial_management, and `site revoke` the old token.\n"
            "  the site key          Change site_key, reissue all tokens, and `site revoke` the "
            "old key.\n"
            "  all other tokens      Clone each one, and delete the original.\n",
            call->argv[0]);
    }
    return good ? 0 : 1;
}
