/* The `snapshot save`, `snapshot restore` and `snapshot inspect` commands. */

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <jansson.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "kv/util/decimal.h"
#include "server/api/consul/snapshot/consul_state.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/cli/cli.h"
#include "server/cli/cli_inspect.h"
#include "server/cli/cli_rehearse.h"
#include "server/cli/cli_undo.h"
#include "server/cli/core/cli_client.h"
#include "server/cli/core/cli_download.h"
#include "server/state/snapshot/archive.h"

enum {
    SNAPSHOT_PATH_BYTES_MAX = 4096, /* maximum length of the path that `snapshot save` writes */
    /* A server sends nothing while it saves or restores, which takes long for a large state. */
    SNAPSHOT_SILENCE_S = 15 * 60,
};

/* --- files --- */

/* Calls archive_open for a file of either format. `import` must outlive `*out`. */
static int file_unpack(int fd, struct consul_import *import, struct archive **out,
                       struct errmsg *err)
{
    return archive_open(fd, cli_temporary_directory(), cli_temporary_bytes_max(), &import->archive,
                        out, err);
}

/* Prints an error about a snapshot file in Go's words, and returns the exit status. */
static int file_fail(const char *doing, const char *path, int error)
{
    const char *text = strerror(error);

    return cli_fail("Error %s snapshot file: open %s: %c%s", doing, path, slice_lower(text[0]),
                    text + 1);
}

/* --- subcommands --- */

/* Handles one of the fields that -append-filename can add to a snapshot's file name. `list` is that
 * option's comma-separated value, `word` is the field's name, and `text` is the field's value. If
 * `list` contains `word` and `text` is not NULL, appends "-" and `text` to `out`. Prints an error
 * and returns false if the text to append contains a slash. */
static bool name_append(struct buffer *out, const char *list, const char *word, const char *text)
{
    bool listed = false;

    for (struct slice rest = slice_from_text(list); rest.size > 0;) {
        listed |= slice_equal(slice_take_field(&rest, ','), slice_from_text(word));
    }
    if (!listed || text == NULL) {
        return true;
    }
    if (strchr(text, '/') != NULL) {
        cli_fprintf(stderr, "Error: %s is \"%s\", which cannot be part of a file name\n", word,
                    text);
        return false;
    }
    buffer_printf(out, "-%s", text);
    return true;
}

static const char *member_text(const json_t *object, const char *name)
{
    return json_string_value(json_object_get(object, name));
}

/* Appends to a file name each field that `list`, the value of -append-filename, selects. The
 * fields' values come from `self`, the response of /v1/agent/self. Prints an error and returns
 * false if a value cannot be part of a file name. */
static bool name_append_all(struct buffer *out, const char *list, const json_t *self)
{
    const json_t *config = json_object_get(self, "Config");
    const json_t *stats = json_object_get(json_object_get(self, "Stats"), "consul");
    const char *leader = member_text(stats, "leader");
    const char *status = leader == NULL                ? NULL
                         : strcmp(leader, "true") == 0 ? "leader"
                                                       : "follower";

    return name_append(out, list, "version", member_text(config, "Version")) &&
           name_append(out, list, "dc", member_text(config, "Datacenter")) &&
           name_append(out, list, "node", member_text(config, "NodeName")) &&
           name_append(out, list, "status", status);
}

/* Appends `path` to `out` as a NUL-terminated string, with the fields selected by -append-filename
 * inserted before the extension. Prints an error and returns false on failure. */
static bool snapshot_name(const struct cli_call *call, const char *path, struct buffer *out)
{
    const char *list = cli_option(call, "append-filename");
    const char *slash = strrchr(path, '/');
    const char *dot = strrchr(slash != NULL ? slash : path, '.');
    struct cli_response response = {0};
    struct errmsg err = {""};
    bool done = true;

    buffer_append(out, path, dot != NULL ? (size_t)(dot - path) : strlen(path));
    if (list != NULL && list[0] != '\0') {
        done = cli_send_buffered(call, "GET", "/v1/agent/self", SLICE_EMPTY, &response, &err) == 0;
        if (done) {
            json_t *self = json_loadb(response.body.data, response.body.size, 0, NULL);

            done = name_append_all(out, list, self);
            json_decref(self);
        } else {
            cli_fprintf(stderr,
                        "Error connecting to Consul agent and fetching datacenter/version: %s\n",
                        err.text);
        }
        buffer_deinit(&response.body);
    }
    buffer_append_text(out, dot != NULL ? dot : "");
    buffer_append_char(out, '\0');
    if (done && out->failed) {
        cli_fprintf(stderr, "Error: out of memory\n");
    }
    return done && !out->failed;
}

/* Path of the temporary file that is being written. The signal handler removes it, so that an
 * interrupted save leaves no partial file. */
static char save_name[SNAPSHOT_PATH_BYTES_MAX];

static void save_on_signal(int number)
{
    (void)unlink(save_name);
    (void)signal(number, SIG_DFL);
    (void)raise(number);
}

static void save_guard(void (*handler)(int))
{
    (void)signal(SIGINT, handler);
    (void)signal(SIGTERM, handler);
    (void)signal(SIGHUP, handler);
}

static int save_fetch(const struct cli_call *call, int fd)
{
    const struct cli_request request = {.method = "GET",
                                        .path = cli_option_text(call, "format") != NULL
                                                    ? "/v1/snapshot?format=consul"
                                                    : "/v1/snapshot",
                                        .body_fd = -1,
                                        .response_fd = fd,
                                        .silence_s = SNAPSHOT_SILENCE_S,
                                        .progress = "KiB received"};
    struct errmsg err = {""};

    if (cli_send(call, &request, NULL, &err) != 0) {
        return cli_fail("Error saving snapshot: %s", err.text);
    }
    return 0;
}

/* Verifies the downloaded file and only then renames it to `path`, so that a corrupt file is never
 * mistaken for a snapshot. Returns the exit status. */
static int save_verify(int fd, const char *path)
{
    struct consul_import import = consul_import_begin("");
    struct archive *archive = NULL;
    struct errmsg err = {""};
    int status = 1;

    /* The disk can write the file while it is verified. fsync reports any error. */
    (void)sync_file_range(fd, 0, 0, SYNC_FILE_RANGE_WRITE);
    const int rc = file_unpack(fd, &import, &archive, &err);

    /* A host may keep its version for years after the servers' upgrade. Its backups must go on. */
    if (rc != SNAPSHOT_OK && rc != SNAPSHOT_ELEVEL) {
        cli_fprintf(stderr, "Error verifying snapshot: %s\n", err.text);
    } else if (fsync(fd) != 0 || rename(save_name, path) != 0) {
        status = file_fail("writing", path, errno);
    } else if (rc == SNAPSHOT_ELEVEL) {
        cli_printf("Saved snapshot and verified its checksums\n");
        cli_fprintf(stderr, "Its records were not verified, because %s\n", err.text);
        status = 0;
    } else {
        cli_printf("Saved and verified snapshot to index %" PRIu64 "\n",
                   archive_meta(archive)->index);
        status = 0;
    }
    archive_free(archive);
    return status;
}

static int snapshot_save_as(const struct cli_call *call, const char *path)
{
    const int size = snprintf(save_name, sizeof(save_name), "%s.unverified", path);

    if (size < 0 || (size_t)size >= sizeof(save_name)) {
        return file_fail("writing", path, ENAMETOOLONG);
    }
    const int fd = open(save_name, O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);

    if (fd < 0) {
        return file_fail("writing", path, errno);
    }
    save_guard(save_on_signal);
    const int status = save_fetch(call, fd) == 0 ? save_verify(fd, path) : 1;

    if (status != 0) {
        (void)unlink(save_name);
    }
    save_guard(SIG_DFL);
    (void)close(fd); /* The file has already been synced or removed. */
    return status;
}

/* Returns the FILE argument. Prints an error and returns NULL if it is missing. */
static const char *snapshot_path(const struct cli_call *call)
{
    if (call->argc == 0) {
        (void)cli_fail("Missing FILE argument");
        return NULL;
    }
    return call->argv[0];
}

int cli_snapshot_save(const struct cli_call *call)
{
    const char *path = snapshot_path(call);
    const char *format = cli_option_text(call, "format");
    struct buffer name = {0};

    if (format != NULL && strcmp(format, "consul") != 0) {
        return cli_fail("-format must be \"consul\" or omitted");
    }
    const int status =
        path != NULL && snapshot_name(call, path, &name) ? snapshot_save_as(call, name.data) : 1;

    buffer_deinit(&name);
    return status;
}

/* Verifies and reads the snapshot file `fd`. Returns false with a message in `err` on failure. */
static bool contents_of_file(int fd, struct cli_contents *out, struct errmsg *err)
{
    struct consul_import import = consul_import_begin("");
    struct archive *archive = NULL;
    const bool done = file_unpack(fd, &import, &archive, err) == SNAPSHOT_OK &&
                      cli_contents_read(archive, out, err);

    archive_free(archive);
    return done;
}

/* Saves a new snapshot of the cluster in a temporary file. Returns its descriptor, or -1 with a
 * message in `err`. A token that may restore snapshots may lack permission to read keys, and a
 * listing would silently omit those keys. */
static int download_cluster(const struct cli_call *call, struct errmsg *err)
{
    const struct cli_request request = {.method = "GET",
                                        .path = "/v1/snapshot",
                                        .body_fd = -1,
                                        .silence_s = SNAPSHOT_SILENCE_S,
                                        .progress = "KiB received"};

    return cli_download(call, request, NULL, err);
}

/* Prints what a restore does to one Patroni cluster (server/state/commands/restore_patroni.c).
 * Removes the locks that the restore spares from both contents. */
static void print_cluster(const char *prefix, struct cli_contents *now, struct cli_contents *saved)
{
    const bool spares = now->site.level != 0; /* Consul has none. */
    json_t *current = json_object_get(now->keys, prefix);
    json_t *old = json_object_get(saved->keys, prefix);
    json_t *all = json_object(), *value;
    const char *name;
    char key[SNAPSHOT_PATH_BYTES_MAX];
    size_t count = 0;

    (void)json_object_update(all, current); /* Either side may lack the cluster. */
    (void)json_object_update(all, old);
    cli_printf("Patroni cluster %s\n  Keys that differ in the snapshot:", prefix);
    json_object_foreach(all, name, value)
    {
        if (!json_equal(json_object_get(current, name), json_object_get(old, name))) {
            cli_printf("%s %s", count++ > 0 ? "," : "", name);
        }
        if (spares) {
            (void)snprintf(key, sizeof(key), "%s/%s", prefix, name);
            (void)json_object_del(now->locks, key);
            (void)json_object_del(saved->locks, key);
        }
    }
    json_decref(all);
    (void)puts(count == 0 ? " none" : "");
    if (!spares) {
        (void)puts("  These keys GO BACK IN TIME, which can lose database rows. Only Proconsul's "
                   "servers keep them.");
    } else if (json_object_get(current, "config") != NULL ||
               json_object_get(current, "leader") != NULL) {
        (void)puts("  The cluster keeps its current keys, so none goes back in time.");
    } else {
        (void)puts(
            "  The keys config, history and initialize go back in time, and the others are "
            "dropped.\n"
            "  The cluster is PAUSED until you have confirmed its configuration and its primary.\n"
            "  See docs/how-to/recovery.md#bring-back-a-patroni-cluster.");
    }
}

static void put_lock_row(struct buffer *table, const char *key, const json_t *now,
                         const json_t *restored)
{
    cli_put_cell(table, key);
    cli_put_cell(table, now != NULL ? json_string_value(now) : "nobody");
    cli_put_cell(table, restored != NULL ? json_string_value(restored) : "nobody");
}

/* Prints the locks that a restore would change. `now` and `restored` map locked keys to their
 * holders in the cluster and in the snapshot. Returns the exit status. */
static int print_lock_changes(const struct cli_call *call, json_t *now, json_t *restored)
{
    struct buffer table = {0};
    const char *key;
    json_t *holder;

    cli_put_cell(&table, "Lock");
    cli_put_cell(&table, "Holder now");
    cli_put_cell(&table, "Holder after the restore");
    const size_t heading = table.size;

    json_object_foreach(now, key, holder)
    {
        if (!json_equal(holder, json_object_get(restored, key))) {
            put_lock_row(&table, key, holder, json_object_get(restored, key));
        }
    }
    json_object_foreach(restored, key, holder)
    {
        if (json_object_get(now, key) == NULL) {
            put_lock_row(&table, key, NULL, holder);
        }
    }
    const int status = table.failed ? cli_fail("out of memory") : 0;

    if (status == 0 && table.size == heading) {
        cli_printf("No lock would change hands.\n");
    } else if (status == 0) {
        cli_print_table(call, &table, 3);
    }
    buffer_deinit(&table);
    return status;
}

static void print_acls(const struct restore_site *site, struct restore_options options)
{
    if (restore_keeps(site, options).acls) {
        (void)puts(RESTORE_ACLS_KEPT ". To get the snapshot's, add -replace-acls.");
    } else if (options.replaces_acls || site->migrating || site->level < FEATURE_LEVEL_MIN) {
        (void)puts(RESTORE_ACLS_REPLACED ".");
    } else {
        (void)puts(RESTORE_ACLS_REPLACED ", because the site is new.");
    }
}

/* Prints when the snapshot was saved. As in Consul, its ID ends with that Unix time. */
static void print_date(const struct archive *archive)
{
    const struct slice text = archive_description(archive);
    json_t *root = json_loadb(text.data, text.size, 0, NULL);
    const char *dash = strrchr(json_get_text(root, "ID"), '-');
    char date[WALL_TEXT_BYTES];
    uint64_t ms;

    if (dash != NULL && decimal_parse(slice_from_text(dash + 1), INT64_MAX, &ms)) {
        cli_printf("The snapshot was saved at %s, %s ago.\n", wall_format(ms, date),
                   duration_round(duration_since_ms(ms, wall_now_ms())).text);
    } else {
        (void)puts("The snapshot does not say when it was saved.");
    }
    json_decref(root);
}

/* Prints the date of the snapshot file `fd`, and what its restore would do to the records of the
 * snapshot file `site_fd`. Returns the exit status. */
static int print_losses(int site_fd, int fd, struct restore_options options)
{
    struct consul_import site_import = consul_import_begin(""), import = consul_import_begin("");
    struct archive *site = NULL, *backup = NULL;
    struct errmsg err = {""};
    bool done = file_unpack(site_fd, &site_import, &site, &err) == SNAPSHOT_OK &&
                file_unpack(fd, &import, &backup, &err) == SNAPSHOT_OK;

    if (done) {
        print_date(backup);
    }
    if (done && site_import.archive.origin.index > 0) {
        (void)puts("The servers run Consul, so the snapshot would replace all keys and tokens.");
    } else if (done) {
        done = cli_rehearse(site, backup, &import.archive.origin, options, &err);
    }
    archive_free(site);
    archive_free(backup);
    return done ? 0 : cli_fail("Error trying the restore on a copy of the site: %s", err.text);
}

/* Prints what a restore would do to the ACLs and the locks. Returns the exit status. */
static int print_dry_run(const struct cli_call *call, const struct cli_contents *now,
                         const struct cli_contents *saved, struct restore_options options)
{
    const bool keeps_locks = restore_keeps(&now->site, options).sessions;

    if (now->has_tokens || saved->has_tokens) {
        print_acls(&now->site, options);
    }
    const int status =
        print_lock_changes(call, now->locks, keeps_locks ? now->locks : saved->locks);

    if (status == 0) {
        (void)puts("This was a dry run. Nothing was restored.");
    }
    return status;
}

/* What a restore without options does to the ACLs. */
enum acl_forecast { ACLS_UNKNOWN, ACLS_KEPT, ACLS_REPLACED };

/* Reports how restoring the snapshot file `fd` affects Patroni, and in a dry run also the other
 * keys, the ACLs and the locks. Sets `*acls` if the file has tokens and the site could be read.
 * Returns the exit status of a dry run. */
static int restore_preview(const struct cli_call *call, int fd, bool dry_run,
                           enum acl_forecast *acls)
{
    struct cli_contents now = {0}, saved = {0};
    struct errmsg err = {""};
    const bool valid = contents_of_file(fd, &saved, &err);
    const bool wanted =
        valid && (dry_run || saved.has_tokens || json_object_size(saved.clusters) > 0);
    const int site_fd = wanted ? download_cluster(call, &err) : -1;
    int status = 1;

    if (site_fd >= 0 && contents_of_file(site_fd, &now, &err)) {
        const struct restore_options plain = {.own_backup =
                                                  restore_site_is_same(&now.site, &saved.site)};
        const struct restore_options options = {
            .own_backup = plain.own_backup, .replaces_acls = cli_option_on(call, "replace-acls")};
        const char *prefix;
        json_t *value;

        status = dry_run ? print_losses(site_fd, fd, options) : 0;
        (void)json_object_update(now.clusters, saved.clusters);
        json_object_foreach(now.clusters, prefix, value)
        {
            print_cluster(prefix, &now, &saved);
        }
        if (dry_run && status == 0) {
            status = print_dry_run(call, &now, &saved, options);
        }
        if (saved.has_tokens) {
            *acls = restore_keeps(&now.site, plain).acls ? ACLS_KEPT : ACLS_REPLACED;
        }
    } else if (wanted || dry_run) {
        cli_fprintf(stderr, "Error %s: %s\n",
                    valid ? "reading the current locks" : "verifying snapshot", err.text);
    }
    if (site_fd >= 0) {
        (void)close(site_fd); /* The file is temporary, so an error loses nothing. */
    }
    cli_contents_deinit(&now);
    cli_contents_deinit(&saved);
    return status;
}

/* Warns if the restore has deleted the token that this command used, because the operator's next
 * command would fail while Patroni is stopped. */
static void restore_check_token(const struct cli_call *call)
{
    struct cli_response response = {0};
    struct errmsg err = {""};

    (void)fflush(stdout); /* The warning must follow the result. */
    json_decref(cli_fetch_next(call, "/v1/acl/token/self", 0, &response, &err));
    if (response.status == 403) {
        cli_fprintf(stderr, "The snapshot's tokens apply from now on, and the token of this "
                            "command is not among them.\nContinue with a token that existed "
                            "when the snapshot was saved.\n");
    }
}

/* Prints the servers' report on a restore, and returns the exit status. Servers before 1.3.0 do not
 * say which ACLs apply. Consul's agents drop the report, and also the restore's options. */
static int restore_print_report(const struct cli_call *call, struct slice report,
                                enum acl_forecast acls)
{
    static const char either[] = "tokens, policies and roles";

    (void)cli_print_lines(report);
    if (report.size > 0 && memmem(report.data, report.size, either, strlen(either)) != NULL) {
        acls = ACLS_UNKNOWN; /* The report has said it. */
    }
    if (acls != ACLS_UNKNOWN) {
        (void)puts(acls == ACLS_KEPT ? RESTORE_ACLS_KEPT "." : RESTORE_ACLS_REPLACED ".");
    }
    (void)puts("Restored snapshot");
    if (acls == ACLS_KEPT && cli_option_on(call, "replace-acls")) {
        (void)fflush(stdout); /* The error must follow the result. */
        return cli_fail("Consul's agent does not pass on -replace-acls; repeat the restore on a "
                        "host that runs Proconsul");
    }
    return 0;
}

/* Restores each key of -key, up to the first failure. Returns the exit status. */
static int restore_keys(const struct cli_call *call, const char *path)
{
    if (cli_option_on(call, "replace-acls") || cli_option_on(call, "without-acls")) {
        return cli_fail("-key restores no ACLs, so it excludes -replace-acls and -without-acls");
    }
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    size_t position = 0;
    int status = 0;

    if (fd < 0) {
        return file_fail("opening", path, errno);
    }
    for (const char *key; status == 0 && (key = cli_option_next(call, "key", &position)) != NULL;) {
        struct consul_import import = consul_import_begin("");
        struct archive *archive = NULL;
        struct errmsg err = {""};

        status = file_unpack(fd, &import, &archive, &err) == SNAPSHOT_OK
                     ? cli_undo_from_backup(call, archive, key + (key[0] == '/'))
                     : cli_fail("Error verifying snapshot: %s", err.text);
        archive_free(archive);
    }
    (void)close(fd); /* The file was only read, so no data can be lost. */
    return status;
}

int cli_snapshot_restore(const struct cli_call *call)
{
    const char *path = snapshot_path(call);
    char target[sizeof("/v1/snapshot?report-acls&require-backup&replace-acls&without-acls")];
    enum acl_forecast acls = ACLS_UNKNOWN;

    if (path == NULL) {
        return 1;
    }
    if (cli_option(call, "key") != NULL) {
        return restore_keys(call, path);
    }
    (void)snprintf(target, sizeof(target), "/v1/snapshot?report-acls%s%s%s",
                   cli_option_on(call, "force") ? "" : "&require-backup",
                   cli_option_on(call, "replace-acls") ? "&replace-acls" : "",
                   cli_option_on(call, "without-acls") ? "&without-acls" : "");
    const struct cli_request request = {
        .method = "PUT",
        .progress = "KiB sent",
        .path = target,
        .body_fd = open(path, O_RDONLY | O_CLOEXEC),
        .response_fd = -1,
        .silence_s = SNAPSHOT_SILENCE_S,
    };
    struct cli_response response = {0};
    struct errmsg err = {""};

    if (request.body_fd < 0) {
        return file_fail("opening", path, errno);
    }
    /* The servers decide whether to accept the file, so a failed preview stops no restore. */
    const bool dry_run = cli_option_on(call, "dry-run");
    int status = restore_preview(call, request.body_fd, dry_run, &acls);

    if (dry_run) {
        (void)close(request.body_fd); /* The file was only read, so no data can be lost. */
        return status;
    }
    const int rc = cli_send(call, &request, &response, &err);

    if (rc != 0) {
        cli_fprintf(stderr, "Error restoring snapshot: %s\n", err.text);
    } else {
        status = restore_print_report(call, buffer_slice(&response.body), acls);
        if (cli_has_token(call)) {
            restore_check_token(call);
        }
    }
    if (response.status == 403) {
        cli_fprintf(stderr, "A restore needs a token with acl = \"write\". A new site has no "
                            "tokens yet, so run\n`proconsul acl bootstrap` first. See "
                            "docs/how-to/recovery.md#rebuild-the-cluster-from-a-backup.\n");
    }
    (void)close(request.body_fd); /* The file was only read, so no data can be lost. */
    buffer_deinit(&response.body);
    return rc == 0 ? status : 1;
}

/* Prints the snapshot's metadata in the format of Consul 1.8. */
static void inspect_print(const struct archive *archive)
{
    const struct slice text = archive_description(archive);
    json_t *root = json_loadb(text.data, text.size, 0, NULL);

    cli_printf("ID           %s\n", json_get_text(root, "ID"));
    cli_printf("Size         %" PRIu64 "\n", archive_meta(archive)->bytes);
    cli_printf("Index        %" PRIu64 "\n", archive_meta(archive)->index);
    cli_printf("Term         %" PRIu64 "\n", archive_meta(archive)->term);
    cli_printf("Version      %" PRId64 "\n\n",
               (int64_t)json_integer_value(json_object_get(root, "Version")));
    json_decref(root);
}

/* Parses the options of `snapshot inspect`. Prints an error and returns false if one is invalid. */
static bool inspect_parse(const struct cli_call *call, struct cli_inspect_options *out)
{
    const char *format = cli_option(call, "format");
    const char *prefix = cli_option(call, "kvfilter");
    const char *depth = cli_option(call, "kvdepth");

    *out = (struct cli_inspect_options){
        .details = cli_option_on(call, "kvdetails"),
        .json = format != NULL && strcmp(format, "json") == 0,
        .depth = 2,
        .key_prefix = prefix == NULL ? "" : prefix,
    };
    if (format != NULL && !out->json && strcmp(format, "pretty") != 0) {
        cli_fprintf(stderr, "Error outputting enhanced snapshot data: Unknown format: %s\n",
                    format);
        return false;
    }
    if (depth != NULL) {
        uint64_t value;

        if (!decimal_parse(slice_from_text(depth), SIZE_MAX, &value)) {
            cli_fprintf(stderr, "invalid value \"%s\" for flag -kvdepth: parse error\n", depth);
            return false;
        }
        out->depth = value;
    }
    return true;
}

int cli_snapshot_inspect(const struct cli_call *call)
{
    const char *path = snapshot_path(call);
    struct cli_inspect_options options;
    struct consul_import import = consul_import_begin("");
    struct archive *archive = NULL;
    struct errmsg err = {""};
    int status = 1;

    if (path == NULL || !inspect_parse(call, &options)) {
        return 1;
    }
    const int fd = open(path, O_RDONLY | O_CLOEXEC);

    if (fd < 0) {
        return file_fail("opening", path, errno);
    }
    if (file_unpack(fd, &import, &archive, &err) != SNAPSHOT_OK) {
        cli_fprintf(stderr, "Error verifying snapshot: %s\n", err.text);
    } else if (strcmp(call->command->name, "decode") == 0) {
        status = cli_decode(archive) ? 0 : 1;
    } else if (options.details || cli_option(call, "format") != NULL) {
        status = cli_inspect(archive, &options) ? 0 : 1;
    } else {
        struct buffer report = {0};

        inspect_print(archive);
        consul_import_report(&import, &report);
        (void)cli_print_lines(buffer_slice(&report));
        buffer_deinit(&report);
        status = 0;
    }
    archive_free(archive);
    (void)close(fd); /* The file was only read, so no data can be lost. */
    return status;
}
