/* Reads the operator's own settings from the directory `local`. */

#include <dirent.h>
#include <stdlib.h>

#include "server/cli/site/site_internal.h"
#include "server/config/config.h"

/* Passes the file's content to `take`, unless the file is missing. */
static bool read_optional(struct site *site, const char *name,
                          bool (*take)(struct site *site, const char *name, json_t *content))
{
    json_t *content;

    return site_read_text(site, name, &content) && (content == NULL || take(site, name, content));
}

/* Reads the file as an agent will, so that its flaws show before it is installed on the hosts. */
static bool take_settings(struct site *site, const char *name, json_t *content)
{
    struct errmsg err;

    (void)json_object_set(site->local, name, content);
    return site_keep(site, config_read_services(site_path(site, name), &err)) != NULL ||
           site_error(site, "%s", err.text);
}

/* Leaves out hidden files and the backups of editors. */
static int is_visible(const struct dirent *entry)
{
    return entry->d_name[0] != '.' && entry->d_name[strlen(entry->d_name) - 1] != '~';
}

/* A file under a name that is nearly right, such as all.hcl.txt, would lose its settings. The
 * recursion looks into `depth` levels of subdirectories. */
static void warn_of_unread(struct site *site, const char *directory, int depth)
{
    struct dirent **entries = NULL;
    const int count = scandir(site_path(site, directory), &entries, is_visible, alphasort);

    for (int i = 0; i < count; i++) {
        const char *name = site_format(site, "%s/%s", directory, entries[i]->d_name);

        if (depth > 0 && site_has_file(site, site_format(site, "%s/.", name))) {
            warn_of_unread(site, name, depth - 1);
        } else if (json_object_get(site->local, name) == NULL) {
            cli_fprintf(stderr,
                        "Warning: %s applies to no host. Only all.hcl, servers.hcl, pgbouncer.ini "
                        "and hosts/NAME.hcl for a host of the site are read there. A cluster with "
                        "configure_patroni adds patroni/SCOPE.hcl and patroni/SCOPE/NAME.hcl.\n",
                        site_path(site, name));
        }
        free(entries[i]);
    }
    free(entries);
}

bool site_local_read(struct site *site)
{
    const char *name;
    json_t *host, *cluster;

    if (site->local != NULL) {
        return true; /* A command may generate the files several times. */
    }
    site->local = site_keep(site, json_object());
    cli_show_warnings(true);
    if (!read_optional(site, "local/pgbouncer.ini", site_take_pgbouncer) ||
        !read_optional(site, "local/all.hcl", take_settings) ||
        !read_optional(site, "local/servers.hcl", take_settings)) {
        return false;
    }
    json_object_foreach(site->hosts, name, host)
    {
        if (!read_optional(site, site_format(site, "local/hosts/%s.hcl", name), take_settings)) {
            return false;
        }
    }
    json_object_foreach(site->clusters, name, cluster)
    {
        if (site_configures_patroni(cluster) && !site_read_local_patroni(site, name)) {
            return false;
        }
    }
    warn_of_unread(site, "local", 2);
    return true;
}
