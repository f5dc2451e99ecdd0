#ifndef SERVER_CLI_SITE_SITE_INTERNAL_H
#define SERVER_CLI_SITE_SITE_INTERNAL_H

/* Every `site` command takes the same steps: it loads the description and the secrets, changes them
 * in memory, generates all files in memory, and writes those that differ. docs/reference/site.md
 * describes the files.
 *
 * All functions borrow their arguments. Returned text and JSON values belong to the site. A
 * function that can fail returns false with a message in site->err. File names are relative to the
 * site directory. The process exits if memory runs out, so that no incomplete file is written. */

#include "server/base/json.h"
#include "server/cli/core/cli_call.h"
#include "server/cli/core/cli_client.h"
#include "server/state/tables/site_token.h"

#define SITE_REPLICA_SERVICE "db-replica"
#define SITE_DESCRIPTION "description.hcl"
#define SITE_SECRETS "secrets.json"
#define SITE_CHECKSUMS "checksums.json"
#define SITE_HTTPS_PORT "8501"

enum { SITE_DEFAULT_PORT = 5432 }; /* PostgreSQL's default port */

struct site {
    const struct cli_call *call;
    const char *dir;
    int lock_fd; /* the locked site directory, or -1 */
    struct errmsg err;
    json_t *pool; /* owns all text and JSON values */

    struct slice description; /* the text that was read */
    json_t *settings;         /* the description's top-level attributes */
    json_t *hosts, *clusters; /* name -> the attributes of its block */
    json_t *positions;        /* where the text has each block and attribute */

    /* The contents of secrets.json, and four of its members. An owner is the name of a host, or is
     * empty for the operator's and the monitoring token. */
    json_t *secrets;
    json_t *tokens;  /* "OWNER/PURPOSE" -> secret */
    json_t *unused;  /* accessor ID -> owner, for valid tokens that are in no generated file */
    json_t *revoked; /* accessor ID -> owner */
    json_t *servers; /* address -> name, for the servers and for former ones that may still run */

    json_t *local;     /* file name -> content, for the files in `local` that exist */
    json_t *checksums; /* file name -> checksum of what was generated last time */
    json_t *files;     /* file name -> generated content */
    json_t *extras;    /* file name -> content, for files that are written but not tracked */
    json_t *changes;   /* file name -> present content or null, for files that will change */
    json_t *edited;    /* the members of `changes` that differ from their checksums */

    struct cli_server server; /* Its address is NULL until site_choose_server has succeeded. */
};

/* --- site_values.c --- */

/* Initializes an empty site for the directory `dir`, which is borrowed until site_deinit. */
void site_init(struct site *site, const char *dir);
void site_deinit(struct site *site);
/* Sets site->err, and returns false. */
bool site_error(struct site *site, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* Takes ownership of `value`, which may be NULL, and returns it. */
json_t *site_keep(struct site *site, json_t *value);
/* Frees and resets `text`, and returns its content as a JSON string. */
json_t *site_keep_buffer(struct site *site, struct buffer *text);
/* Returns the formatted text. */
const char *site_format(struct site *site, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
/* Returns `text` without the blanks around it. */
const char *site_trim(struct site *site, struct slice text);
/* Sets the member `key` to a copy of `text`. */
void site_set(json_t *object, const char *key, const char *text);
/* Returns the object that is the member `key`, and adds an empty one if there is no such member. */
json_t *site_child(json_t *object, const char *key);

/* A list is a JSON array of strings in the member `key` of an object. A missing list is empty. */

/* Returns the item at `index`, or NULL beyond the end. */
const char *site_item(const json_t *object, const char *key, size_t index);
/* Returns true if the list contains `item`. */
bool site_list_has(const json_t *object, const char *key, const char *item);
/* Appends `item`, unless the list contains it. */
void site_list_add(json_t *object, const char *key, const char *item);
/* Removes `item` if the list contains it. */
void site_list_remove(json_t *object, const char *key, const char *item);
/* Calls site_list_add for each part of the comma-separated `text`, without its blanks. */
void site_list_split(struct site *site, json_t *object, const char *key, const char *text);
/* Returns an object with a list of the comma-separated values of each option of the command. */
json_t *site_options(struct site *site);
/* Returns the items with `separator` between them. */
const char *site_list_join(struct site *site, const json_t *object, const char *key,
                           const char *separator);

/* --- site_description.c --- */

/* Reads the untrusted site->description, and checks its syntax and the types of its attributes. */
bool site_description_read(struct site *site);
/* Returns site->description with the changes that were made since. Comments and layout are kept. */
json_t *site_description_write(struct site *site);
/* Like site_error, but names the line of an attribute of `block`, or of the block itself if `key`
 * is empty. What came from the command line has no line. */
bool site_error_at(struct site *site, const json_t *block, const char *key, const char *format, ...)
    __attribute__((format(printf, 4, 5)));
/* Returns a top-level attribute or its default. The namespace has no enclosing slashes. */
const char *site_setting(struct site *site, const char *key);
/* Returns true if the block describes a server. */
bool site_is_server(const json_t *host);
/* Returns the number of servers in the description. */
size_t site_server_count(const struct site *site);
/* Gives a new cluster the defaults that it lacks: its scope as the database, and the default port
 * unless another cluster on one of its hosts may have that port. */
void site_complete_cluster(struct site *site, const char *scope);
/* Gives each host that has joined a cluster since the last run the service for readers that the
 * cluster's earlier hosts have. A host that sets replica_ports, even to [], is left as it is. */
void site_complete_new_members(struct site *site);
/* Lets an application host use every cluster that the site has now. */
void site_use_all_clusters(struct site *site, json_t *host);
/* Returns the service that Patroni registers for `scope`. */
const char *site_service_of(struct site *site, const char *scope);
/* Returns the service that leads only to the Citus coordinator of `scope`. */
const char *site_coordinator_service(struct site *site, const char *scope);
/* Returns the scope of a host's only cluster, or NULL if it has none or several. */
const char *site_only_cluster(const struct site *site, const char *host);
/* Returns the name by which clients know an item of `databases`, which is "NAME[=DATABASE]". */
const char *site_database_name(struct site *site, const char *item);
/* Returns the scope of another cluster that has `port` on a host of `cluster`, or NULL. The port 0
 * stands for an unknown one. */
const char *site_port_rival(const struct site *site, const json_t *cluster, json_int_t port);

/* --- site_validate.c --- */

/* Checks that the description is valid and unambiguous. */
bool site_validate(struct site *site);

/* --- site_secrets.c --- */

/* Checks site->secrets, and sets the pointers to its members. */
bool site_secrets_open(struct site *site);
/* Creates the secrets of a new site, and a CA unless the directory has one. */
bool site_secrets_create(struct site *site);
/* Replaces the gossip key with a random one. */
void site_new_gossip_key(struct site *site);
/* Issues the tokens that the description needs, and moves the others to site->unused. Fails if a
 * setting has changed that a running site depends on. */
bool site_secrets_update(struct site *site);
/* Moves all tokens of a host to site->unused. */
void site_retire_tokens(struct site *site, const char *host);
/* Returns the accessor ID in the secret of a site token, or NULL for any other text. */
const char *site_accessor(struct site *site, const char *secret);
/* Returns true if no server of the description has this address. */
bool site_is_former_server(const struct site *site, const char *address);

/* --- site_server.c --- */

/* Sets site->server to a server that has a leader and a server's certificate from the site's CA, so
 * that it may receive the management token. It tries -http-addr if that is given, and otherwise the
 * servers of the description. Does nothing if a server is already chosen. */
bool site_choose_server(struct site *site);

/* --- site_revision.c --- */

/* Checks the list of revisions in site->secrets. The list may be missing. */
bool site_revisions_check(struct site *site);
/* Adds the revisions of -restore to the list, and then a new one if site->files are not those of
 * the latest. Fails if a revision of -installed is still missing. */
bool site_revisions_update(struct site *site);

/* --- site_text.c --- */

/* The section [pgbouncer] of PgBouncer's configuration. */
extern const char site_pgbouncer_settings[];
/* Validates the description, updates the secrets, and fills site->files. */
bool site_generate(struct site *site);

/* --- site_local.c --- */

/* Reads and checks the files in the directory `local` into site->local. Warns of those that apply
 * to no host. */
bool site_local_read(struct site *site);

/* --- site_directory.c --- */

/* Returns the path of a file. */
const char *site_path(struct site *site, const char *name);
/* Returns true if the file exists. */
bool site_has_file(struct site *site, const char *name);
/* Sets `*content` to a JSON string, or to NULL if the file is missing and not `required`. */
bool site_read(struct site *site, const char *name, bool required, json_t **content);
/* Like site_read, for an optional file that people edit. Removes its byte order mark, and fails if
 * it is damaged or UTF-16. */
bool site_read_text(struct site *site, const char *name, json_t **content);
/* Returns the checksum of a file's content. */
const char *site_checksum(struct site *site, const json_t *content);
/* Locks the directory against other commands, and reads the description if there is one. */
bool site_open(struct site *site);
/* Calls site_open, and reads the rest of an existing site. */
bool site_load(struct site *site);
/* Generates the files, and fills site->changes. Fails for an edited file, except with -overwrite.
 */
bool site_plan(struct site *site);
/* Calls site_plan and site_revisions_update, writes the changes except with -dry-run, and prints
 * the report. */
bool site_commit(struct site *site);

/* --- site_report.c and site_remove.c --- */

/* Prints what site->changes means for each host, and what else the operator has to do. `saved` is
 * the path of the copies of overwritten files. */
void site_report(struct site *site, const char *saved);
/* These run the commands of the same names on a loaded site. They contact the cluster. */
bool site_reissue(struct site *site);
bool site_remove(struct site *site);
bool site_revoke(struct site *site);

#endif
