/* Keeps the history of a site directory, which shows whether a copy of it is out of date.
 *
 * Each change of the generated files adds a revision to the list in secrets.json. A revision is a
 * number and a checksum, as in "7-3fa85c20d9e1". The checksum covers the files and the previous
 * revision. Two copies that make the same edit therefore agree, and a change that is taken back
 * still counts as newer. */

#include <stdlib.h>

#include "server/cli/site/site_internal.h"

#define REVISIONS "revisions"
#define FORMER_FILES "former_files"

enum { NUMBER_DIGITS_MAX = 9, CHECKSUM_DIGITS = 12 };
enum { FORMER_FILES_MAX = 20000 }; /* `site status` takes an older version for an edited one. */

static bool is_revision(const char *text)
{
    const size_t digits = strspn(text, "0123456789");

    if (digits == 0 || digits > NUMBER_DIGITS_MAX || text[digits] != '-') {
        return false;
    }
    const char *checksum = text + digits + 1;

    return strlen(checksum) == CHECKSUM_DIGITS &&
           strspn(checksum, "0123456789abcdef") == CHECKSUM_DIGITS;
}

bool site_revisions_check(struct site *site)
{
    const json_t *list = json_object_get(site->secrets, REVISIONS);
    bool good = list == NULL || json_is_array(list);

    for (size_t i = 0; good && i < json_array_size(list); i++) {
        const char *revision = site_item(site->secrets, REVISIONS, i);

        good = revision != NULL && is_revision(revision);
    }
    return good ||
           site_error(site,
                      "%s has an invalid entry in \"" REVISIONS "\". Restore it from a backup",
                      site_path(site, SITE_SECRETS));
}

/* Returns the revision that is `age` steps before the latest one, or "" if there is none. */
static const char *revision_at(const struct site *site, size_t age)
{
    const size_t count = json_array_size(json_object_get(site->secrets, REVISIONS));

    if (age >= count) {
        return "";
    }
    return site_item(site->secrets, REVISIONS, count - 1 - age);
}

/* Returns the revision that site->files have if they follow `previous`. */
static const char *revision_after(struct site *site, const char *previous)
{
    json_t *checksums = site_keep(site, json_object()), *content;
    const char *name;

    json_object_foreach(site->files, name, content)
    {
        site_set(checksums, name, site_checksum(site, content));
    }
    char *sorted = json_dumps(checksums, JSON_SORT_KEYS | JSON_COMPACT);
    const json_t *text = site_keep(site, json_sprintf("%s%s", previous, sorted));

    free(sorted);
    return site_format(site, "%lu-%.*s", strtoul(previous, NULL, 10) + 1, CHECKSUM_DIGITS,
                       site_checksum(site, text));
}

static bool option_value_check(struct site *site, const char *revision)
{
    return is_revision(revision) ||
           site_error(site, "\"%s\" is not a revision, such as 7-3fa85c20d9e1", revision);
}

/* A restored directory takes the site's revisions into its history, and continues after them. The
 * copies that it has superseded are then out of date themselves. */
static bool restore_apply(struct site *site)
{
    const json_t *options = site_options(site);
    const char *revision;

    for (size_t i = 0; (revision = site_item(options, "restore", i)) != NULL; i++) {
        if (!option_value_check(site, revision)) {
            return false;
        }
        site_list_add(site->secrets, REVISIONS, revision);
    }
    return true;
}

static bool installed_check(struct site *site)
{
    const json_t *options = site_options(site);
    json_t *unknown = site_keep(site, json_object());
    const char *revision;

    for (size_t i = 0; (revision = site_item(options, "installed", i)) != NULL; i++) {
        if (!option_value_check(site, revision)) {
            return false;
        }
        if (!site_list_has(site->secrets, REVISIONS, revision)) {
            site_list_add(unknown, "values", revision);
        }
    }
    return json_object_size(unknown) == 0 ||
           site_error(site,
                      "The site directory is out of date, or has diverged: it lacks the site's "
                      "revision %s. Use the copy that was deployed last. To replace the site's "
                      "files on purpose, name that revision in -restore, or in proconsul_restore "
                      "with Ansible",
                      site_list_join(site, unknown, "values", ","));
}

json_t *site_former_files(struct site *site)
{
    json_t *checksum;
    const char *name;

    json_object_foreach(site->checksums, name, checksum)
    {
        const json_t *content = json_object_get(site->files, name);
        const char *text = json_slice(checksum).data;

        if (slice_starts_with(slice_from_text(name), SLICE_LITERAL("hosts/")) &&
            (content == NULL || strcmp(site_checksum(site, content), text) != 0)) {
            site_set(site_child(site->secrets, FORMER_FILES), text, strrchr(name, '/') + 1);
        }
    }
    json_t *former = json_object_get(site->secrets, FORMER_FILES);

    while (json_object_size(former) > FORMER_FILES_MAX) {
        (void)json_object_del(former, json_object_iter_key(json_object_iter(former)));
    }
    return former;
}

bool site_revisions_update(struct site *site)
{
    (void)site_former_files(site);
    if (!restore_apply(site)) {
        return false;
    }
    if (strcmp(revision_after(site, revision_at(site, 1)), revision_at(site, 0)) != 0) {
        site_list_add(site->secrets, REVISIONS, revision_after(site, revision_at(site, 0)));
    }
    return installed_check(site);
}
