/* Fuzzes the description of a site. A valid one must be written back unchanged, and must still
 * parse to the same hosts after a command has edited it. */

#include <stdint.h>
#include <stdlib.h>

#include "server/cli/site/site_internal.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_edits(struct site *site)
{
    struct site again;
    const char *name;
    json_t *host;

    if (!slice_equal(json_slice(site_description_write(site)), site->description)) {
        abort();
    }
    (void)site_child(site->hosts, "added");
    json_object_foreach(site->hosts, name, host)
    {
        site_list_add(host, "services", "added");
    }
    (void)json_object_del(site->hosts, json_object_iter_key(json_object_iter(site->hosts)));
    site_init(&again, "site");
    again.description = json_slice(site_description_write(site));
    if (!site_description_read(&again) || !json_equal(site->hosts, again.hosts) ||
        !json_equal(site->clusters, again.clusters)) {
        abort();
    }
    site_deinit(&again);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct site site;

    site_init(&site, "site");
    site.description = slice_from((const char *)data, size);
    if (site_description_read(&site) && site_validate(&site)) {
        check_edits(&site);
    } else if (site.err.text[0] == '\0') {
        abort();
    }
    site_deinit(&site);
    return 0;
}
