/* Reads and writes the site directory. The secrets are written before any file that contains them,
 * and the checksums last, so `site generate` can complete a command that was interrupted. */

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "server/base/file.h"
#include "server/base/text.h"
#include "server/cli/site/site_internal.h"
#include "server/config/config_generated.h"

enum { SITE_FILE_BYTES_MAX = 16 * 1024 * 1024 }; /* maximum size of a file in a site directory */

static const char ignored_by_git[] =
    "# Keeps the site's secrets out of Git. Add the line !/local/ if that directory has none.\n"
    "/*\n"
    "!/.gitignore\n"
    "!/" SITE_DESCRIPTION "\n"
    "!/group_vars/\n";

const char *site_path(struct site *site, const char *name)
{
    return site_format(site, "%s/%s", site->dir, name);
}

bool site_has_file(struct site *site, const char *name)
{
    return access(site_path(site, name), F_OK) == 0;
}

const char *site_checksum(struct site *site, const json_t *content)
{
    struct buffer text = {0};

    buffer_append_text(&text, config_checksum(json_slice(content)).text);
    text.failed |= text.size == 0;
    return json_string_value(site_keep_buffer(site, &text));
}

/* --- loading --- */

bool site_read(struct site *site, const char *name, bool required, json_t **content)
{
    struct buffer text = {0};
    const int error = file_read(site_path(site, name), SITE_FILE_BYTES_MAX, &text);

    *content = site_keep_buffer(site, &text);
    if (error == ENOENT && !required) {
        *content = NULL;
        return true;
    }
    return error == 0 ||
           site_error(site, "Cannot read %s: %s", site_path(site, name), strerror(error));
}

bool site_read_text(struct site *site, const char *name, json_t **content)
{
    struct errmsg err;

    if (!site_read(site, name, false, content)) {
        return false;
    }
    if (*content == NULL) {
        return true;
    }
    struct slice text = json_slice(*content);

    /* A byte that is not UTF-8 is harmless in a comment, and the parsers reject it elsewhere. */
    if (text_read(&text, &err) == TEXT_DAMAGED) {
        return site_error(site, "%s:%s", site_path(site, name), err.text);
    }
    *content = site_keep(site, json_stringn_nocheck(text.data, text.size));
    return true;
}

/* Leaves `*object` unchanged if the file is missing. */
static bool read_json(struct site *site, const char *name, json_t **object)
{
    json_error_t error = {0};
    json_t *text;

    if (!site_read_text(site, name, &text)) {
        return false;
    }
    if (text != NULL) {
        *object =
            site_keep(site, json_loads(json_slice(text).data, JSON_REJECT_DUPLICATES, &error));
    }
    /* The parser's own message could quote a secret. */
    return json_is_object(*object) ||
           site_error(site, "%s:%d: Invalid JSON. Repair the file, or restore it from a backup",
                      site_path(site, name), error.line);
}

static bool directory_lock(struct site *site)
{
    site->lock_fd = open(site->dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    return (site->lock_fd >= 0 && flock(site->lock_fd, LOCK_EX) == 0) ||
           site_error(site, "Cannot open %s: %s. Set -dir to the site directory", site->dir,
                      strerror(errno));
}

bool site_open(struct site *site)
{
    json_t *text;

    if (!directory_lock(site) || !site_read_text(site, SITE_DESCRIPTION, &text)) {
        return false;
    }
    site->description = json_slice(text);
    return text == NULL || site_description_read(site);
}

bool site_load(struct site *site)
{
    if (!site_open(site)) {
        return false;
    }
    if (!site_has_file(site, SITE_DESCRIPTION) || !site_has_file(site, SITE_SECRETS)) {
        return site_error(site,
                          "%s needs both " SITE_DESCRIPTION " and " SITE_SECRETS ". Restore the "
                          "missing file. Use `site create` only for a new site",
                          site->dir);
    }
    if (!read_json(site, SITE_SECRETS, &site->secrets) || !site_secrets_open(site)) {
        return false;
    }
    site_find_existing(site);
    return site_revisions_check(site) && read_json(site, SITE_CHECKSUMS, &site->checksums);
}

/* --- planning --- */

bool site_plan(struct site *site)
{
    json_t *names = site_keep(site, json_copy(site->checksums)), *value, *present;
    const char *name;

    if (!site_generate(site)) {
        return false;
    }
    site->changes = site_keep(site, json_object());
    site->edited = site_keep(site, json_object());
    (void)json_object_update(names, site->files);
    json_object_foreach(names, name, value)
    {
        const json_t *wanted = json_object_get(site->files, name);

        if (name[0] == '/' || strstr(site_format(site, "/%s/", name), "/../") != NULL) {
            return site_error(
                site, SITE_CHECKSUMS " names %s, which is outside the site. Remove that entry",
                name);
        }
        if (!site_read(site, name, false, &present)) {
            return false;
        }
        const char *recorded = json_get_text(site->checksums, name);
        const bool as_recorded = strcmp(site_checksum(site, present), recorded) == 0;
        const bool as_wanted = json_equal(present, wanted);

        if (present != NULL && !as_wanted) {
            (void)json_object_set(site->changes, name, present);
            if (!as_recorded) {
                (void)json_object_set(site->edited, name, present);
            }
        } else if (wanted != NULL && !(as_wanted && as_recorded)) {
            /* The file is missing, or an interrupted command has written it without a report. */
            (void)json_object_set(site->changes, name, json_null());
        }
    }
    if (json_object_size(site->edited) == 0 || cli_option_on(site->call, "overwrite")) {
        return true;
    }
    json_object_foreach(site->edited, name, value)
    {
        (void)cli_fail("%s has been edited.", site_path(site, name));
    }
    return site_error(site,
                      "Nothing was changed. Put your settings into %s/local, as docs/reference/"
                      "site.md describes. Then use -overwrite, which saves a copy of each file",
                      site->dir);
}

/* --- writing --- */

/* Writes a file unless it already has this content, and creates the directories that it needs. */
static bool file_update(struct site *site, const char *name, const json_t *content)
{
    const char *directory = site->dir, *base = name;
    json_t *present;
    int error = 0;

    if (site_read(site, name, false, &present) && json_equal(present, content)) {
        return true;
    }
    for (const char *slash; error == 0 && (slash = strchr(base, '/')) != NULL; base = slash + 1) {
        const char *parent = directory;

        directory = site_format(site, "%s/%.*s", parent, (int)(slash - base), base);
        if (mkdir(directory, 0700) == 0) {
            error = file_sync_directory(parent);
        } else if (errno != EEXIST) {
            error = errno;
        }
    }
    if (error == 0) {
        error = file_replace(directory, base, json_slice(content), true);
    }
    return error == 0 || site_error(site, "Cannot write %s: %s. Fix that, and run `site generate`",
                                    site_path(site, name), strerror(error));
}

static bool file_update_json(struct site *site, const char *name, const json_t *value)
{
    char *text = json_dumps(value, JSON_INDENT(2));
    const bool good = text != NULL || site_error(site, "%s would not be valid UTF-8", name);
    const json_t *content = good ? site_keep(site, json_sprintf("%s\n", text)) : NULL;

    free(text);
    return good && file_update(site, name, content);
}

/* Deletes a file, and its directory if nothing else is in there. */
static bool file_delete(struct site *site, const char *name)
{
    const char *path = site_path(site, name);

    if (unlink(path) != 0) {
        return site_error(site, "Cannot delete %s: %s", path, strerror(errno));
    }
    (void)rmdir(site_format(site, "%.*s", (int)(strrchr(path, '/') - path), path));
    return true;
}

/* Copies are made of the edited files. */
static bool write_all(struct site *site, const char *saved)
{
    json_t *checksums = site_keep(site, json_object()), *content;
    const char *name;

    /* This file comes before any secret, and then belongs to the operator. */
    if (!site_has_file(site, ".gitignore") &&
        !file_update(site, ".gitignore", site_keep(site, json_string(ignored_by_git)))) {
        return false;
    }
    json_object_foreach(site->edited, name, content)
    {
        if (json_is_string(content) &&
            !file_update(site, site_format(site, "%s/%s", saved, name), content)) {
            return false;
        }
    }
    json_object_foreach(site->extras, name, content)
    {
        if (!file_update(site, name, content)) {
            return false;
        }
    }
    if (!file_update_json(site, SITE_SECRETS, site->secrets) ||
        !file_update(site, SITE_DESCRIPTION, site_description_write(site))) {
        return false;
    }
    json_object_foreach(site->files, name, content)
    {
        site_set(checksums, name, site_checksum(site, content));
        if (!file_update(site, name, content)) {
            return false;
        }
    }
    json_object_foreach(site->changes, name, content)
    {
        if (json_object_get(site->files, name) == NULL && !file_delete(site, name)) {
            return false;
        }
    }
    return file_update_json(site, SITE_CHECKSUMS, checksums);
}

bool site_commit(struct site *site)
{
    const char *saved = "saved/1";

    if (!site_plan(site) || !site_revisions_update(site)) {
        return false;
    }
    for (unsigned number = 2; site_has_file(site, saved); number++) {
        saved = site_format(site, "saved/%u", number);
    }
    if (cli_option_on(site->call, "dry-run")) {
        cli_say(SITE_DRY_RUN);
    } else if (site->lock_fd < 0 && (mkdir(site->dir, 0700) != 0 || !directory_lock(site))) {
        return site_error(site, "Cannot create %s: %s", site->dir, strerror(errno));
    } else if (!write_all(site, saved)) {
        return false;
    }
    site_report(site, site_path(site, saved));
    return true;
}
