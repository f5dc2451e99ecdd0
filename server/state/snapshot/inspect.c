/* Verifies the snapshot files of a data directory and prints a report about them. */

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "server/state/snapshot/inspect.h"
#include "server/state/snapshot/snapshot_internal.h"

/* The maximum number of snapshot files that one inspection covers. */
enum { SNAPSHOT_INSPECT_FILES_MAX = 64 };

struct snapshot_inspect_files {
    size_t count;
    /* each file's term and index, parsed from its name */
    struct snapshot_meta metas[SNAPSHOT_INSPECT_FILES_MAX];
};

/* Adds a complete snapshot file to the list, which is sorted by term and index, newest first. */
static int inspect_collect(void *context, const char *name, struct errmsg *err)
{
    struct snapshot_inspect_files *files = context;
    struct snapshot_meta meta;
    size_t at = files->count;

    (void)err;
    if (snapshot_name_parse(name, &meta) != SNAPSHOT_NAME_WHOLE ||
        files->count == SNAPSHOT_INSPECT_FILES_MAX) {
        return SNAPSHOT_OK;
    }
    while (at > 0 &&
           (meta.term > files->metas[at - 1].term ||
            (meta.term == files->metas[at - 1].term && meta.index > files->metas[at - 1].index))) {
        files->metas[at] = files->metas[at - 1];
        at--;
    }
    files->metas[at] = meta;
    files->count++;
    return SNAPSHOT_OK;
}

/* Prints a key in quotes. Keys may contain any bytes, so unprintable ones use C escapes. */
static void inspect_text(FILE *out, struct slice text)
{
    (void)fputc('"', out);
    for (size_t i = 0; i < text.size; i++) {
        const unsigned char c = (unsigned char)text.data[i];
        if (c == '"' || c == '\\') {
            (void)fprintf(out, "\\%c", c);
        } else if (c >= 0x20 && c < 0x7f) {
            (void)fputc(c, out);
        } else {
            (void)fprintf(out, "\\x%02x", c);
        }
    }
    (void)fputc('"', out);
}

static void inspect_header(const struct snapshot_meta *meta, const char *name, FILE *out)
{
    (void)fprintf(out,
                  "snapshot %s index=%" PRIu64 " term=%" PRIu64 " bytes=%" PRIu64
                  " checksum=%08" PRIx32 " configuration-index=%" PRIu64,
                  name, meta->index, meta->term, meta->bytes, meta->checksum,
                  meta->configuration.index);
    if (meta->written_by.level != 0) {
        (void)fprintf(out, " version=%s feature-level=%d", meta->written_by.version,
                      meta->written_by.level);
    }
    (void)fputc('\n', out);
    for (size_t i = 0; i < meta->configuration.count; i++) {
        const struct raft_server *server = &meta->configuration.servers[i];
        (void)fprintf(out, "  server %016" PRIx64 " %s\n", server->id,
                      server->voter ? "voter" : "non-voter");
    }
}

static int inspect_records(struct snapshot_reader *reader, bool records, FILE *out)
{
    enum store_table table = STORE_META;
    enum store_table last = STORE_META; /* No snapshot contains this table. */
    struct slice key = SLICE_EMPTY;
    struct slice value = SLICE_EMPTY;
    uint64_t count = 0;
    uint64_t bytes = 0;
    int rc;

    for (;;) {
        rc = snapshot_reader_next(reader, &table, &key, &value);
        if (last != STORE_META && (rc != SNAPSHOT_OK || table != last)) {
            (void)fprintf(out, "  table %s records=%" PRIu64 " bytes=%" PRIu64 "\n",
                          store_table_name(last), count, bytes);
            (void)fflush(out); /* Show progress, because a large snapshot takes a while. */
            count = 0;
            bytes = 0;
        }
        if (rc != SNAPSHOT_OK) {
            return rc == SNAPSHOT_ENOTFOUND ? SNAPSHOT_OK : rc;
        }
        last = table;
        count++;
        bytes += key.size + value.size;
        if (records) {
            (void)fprintf(out, "    %s ", store_table_name(table));
            inspect_text(out, key);
            (void)fprintf(out, " size=%zu\n", value.size);
        }
    }
}

static int inspect_file(struct snapshot_dir *dir, const char *name, bool records, FILE *out,
                        struct errmsg *err)
{
    struct snapshot_reader reader;
    int rc = snapshot_reader_open(&reader, dir, name, NULL, err);

    if (rc == SNAPSHOT_OK) {
        inspect_header(&reader.meta, name, out);
        rc = inspect_records(&reader, records, out);
        snapshot_reader_close(&reader);
    }
    if (rc == SNAPSHOT_OK) {
        (void)fprintf(out, "  valid: all checksums match\n");
    } else if (rc == SNAPSHOT_ELEVEL) {
        (void)fprintf(out, "  not verified: %s\n", err->text);
    } else {
        (void)fprintf(out, "  INVALID: %s\n", err->text);
    }
    return rc;
}

static int inspect_directory(struct snapshot_dir *dir, bool records, FILE *out, struct errmsg *err)
{
    struct snapshot_inspect_files *files = calloc(1, sizeof(*files));
    char name[SNAPSHOT_NAME_BYTES_MAX];

    if (files == NULL) {
        return errmsg_set(err, SNAPSHOT_ENOMEM, "out of memory");
    }
    int rc = snapshot_dir_visit(dir, inspect_collect, files, err);
    if (rc == SNAPSHOT_OK && files->count == 0) {
        rc = errmsg_set(err, SNAPSHOT_ENOTFOUND, "%s: no snapshot found", dir->path);
    }
    const size_t count = records && files->count > 1 ? 1 : files->count;
    for (size_t i = 0; i < count; i++) {
        struct errmsg reason = {""};
        snapshot_name(&files->metas[i], SNAPSHOT_NAME_WHOLE, name);
        const int file_rc = inspect_file(dir, name, records, out, &reason);
        if (rc == SNAPSHOT_OK && file_rc != SNAPSHOT_OK) {
            rc = errmsg_set(err, file_rc, "%s", reason.text);
        }
    }
    free(files);
    return rc;
}

int snapshot_inspect(const struct snapshot_inspect_options *options, FILE *out, struct errmsg *err)
{
    struct snapshot_dir *dir;
    int rc = snapshot_dir_open_existing(options->dir, &dir, err);

    if (rc != SNAPSHOT_OK) {
        return rc;
    }
    if (options->name == NULL) {
        rc = inspect_directory(dir, options->records, out, err);
    } else if (strlen(options->name) >= SNAPSHOT_NAME_BYTES_MAX ||
               strchr(options->name, '/') != NULL) {
        rc = errmsg_set(err, SNAPSHOT_EINVAL, "%s: not the name of a snapshot in %s", options->name,
                        options->dir);
    } else {
        rc = inspect_file(dir, options->name, options->records, out, err);
    }
    snapshot_dir_close(dir);
    return rc;
}
