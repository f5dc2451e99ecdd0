/* Implements the agent's on-disk store. */

#include "server/agent/agent_store.h"

#include <dirent.h>
#include <errno.h>
#include <inttypes.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/base/file_queue.h"
#include "server/base/json.h"
#include "server/base/log.h"

enum {
    /* Maximum length of the path of a saved service or check. */
    AGENT_STORE_PATH_BYTES_MAX = 4096,
    AGENT_STORE_NAME_BYTES = 33,
};

static const char *const directory_names[] = {"services", "checks", "check-states"};
/* Consul saves the states of TTL checks in this subdirectory of "checks". */
#define CONSUL_STATES "state"

struct agent_store {
    char *data_dir;
    struct file_queue *queue;
};

static void agent_store_name(struct slice id, char out[AGENT_STORE_NAME_BYTES])
{
    (void)snprintf(out, AGENT_STORE_NAME_BYTES, "%016" PRIx64 "%016" PRIx64,
                   hash_slice(HASH_INITIAL, id), hash_slice(0x9E3779B97F4A7C15ULL, id));
}

static bool agent_store_path(const struct agent_store *store, enum agent_store_directory directory,
                             const char *name, char out[AGENT_STORE_PATH_BYTES_MAX])
{
    const int size = snprintf(out, AGENT_STORE_PATH_BYTES_MAX, "%s/%s%s%s", store->data_dir,
                              directory_names[directory], name[0] == '\0' ? "" : "/", name);
    return size > 0 && size < AGENT_STORE_PATH_BYTES_MAX;
}

struct agent_store *agent_store_new(uv_loop_t *loop, const char *data_dir)
{
    char path[AGENT_STORE_PATH_BYTES_MAX];
    struct agent_store *store = malloc(sizeof(*store));

    if (store == NULL) {
        return NULL;
    }
    *store = (struct agent_store){strdup(data_dir), file_queue_new(loop, LOG_ERROR, "agent")};
    if (store->data_dir == NULL || store->queue == NULL) {
        agent_store_free(store);
        return NULL;
    }
    for (int directory = AGENT_STORE_SERVICES; directory <= AGENT_STORE_STATES; directory++) {
        if (agent_store_path(store, (enum agent_store_directory)directory, "", path)) {
            (void)mkdir(path, 0700); /* The queue tries again, and reports a failure. */
        }
    }
    return store;
}

void agent_store_free(struct agent_store *store)
{
    if (store != NULL) {
        file_queue_free(store->queue);
        free(store->data_dir);
        free(store);
    }
}

struct file_queue *agent_store_queue(const struct agent_store *store)
{
    return store->queue;
}

static int agent_store_is_file(const struct dirent *entry)
{
    /* Names with a dot are those of temporary files left behind by a crash. */
    return strchr(entry->d_name, '.') == NULL && strcmp(entry->d_name, CONSUL_STATES) != 0;
}

static json_t *agent_store_read(const char *path, char *problem, size_t problem_bytes)
{
    struct stat status;

    if (stat(path, &status) != 0) {
        (void)snprintf(problem, problem_bytes, "%s", strerror(errno));
        return NULL;
    }
    if (!S_ISREG(status.st_mode) || status.st_size > AGENT_STORE_FILE_BYTES_MAX) {
        (void)snprintf(problem, problem_bytes, "not a regular file, or too large");
        return NULL;
    }
    json_t *document = json_load_file(path, 0, NULL);
    if (document == NULL) {
        /* The parser's message could quote a token. */
        (void)snprintf(problem, problem_bytes, "unreadable, or not valid JSON");
    }
    return document;
}

/* Removes the members that have Go's zero value. Consul writes every field that it knows, and a
 * field of a later release must not make a definition invalid unless it is used. */
static void agent_store_drop_unset(json_t *definition)
{
    const char *name;
    json_t *value;
    void *next;

    json_object_foreach_safe(definition, next, name, value)
    {
        const bool unset = json_is_null(value) || json_is_false(value) ||
                           (json_is_integer(value) && json_integer_value(value) == 0) ||
                           (json_is_string(value) && json_string_length(value) == 0);

        /* H2PingUseTLS is the only field whose default is not the zero value. */
        if (unset && strcmp(name, "H2PingUseTLS") != 0) {
            (void)json_object_del(definition, name);
        }
    }
}

/* Converts a service or check document that a Consul agent saved into Proconsul's format, in place.
 * Returns the id of the service or check, or an empty slice if the document is already in
 * Proconsul's format. */
static struct slice agent_store_translate(json_t *document)
{
    static const char *const of_check[] = {"CheckID", "Name", "Notes", "ServiceID"};
    static const char *const unwanted[] = {"Service", "CreateIndex", "ModifyIndex", "PeerName"};
    json_t *service = json_object_get(document, "Service"),
           *check = json_object_get(document, "Check");
    json_t *definition = json_object_get(document, "ChkType");

    /* Errors are ignored here. If a field cannot be set, loading later rejects the definition and
     * logs it. */
    if (json_object_get(service, "Service") != NULL) {
        definition = service;
        (void)json_object_set(service, "Name", json_object_get(service, "Service"));
    } else if (definition != NULL) {
        definition = json_is_object(definition) ? json_incref(definition) : json_object();
        for (size_t i = 0; i < ARRAY_COUNT(of_check); i++) {
            (void)json_object_set(definition, of_check[i], json_object_get(check, of_check[i]));
        }
        (void)json_object_set(document, "Type", json_object_get(check, "Type"));
        definition = json_object_set_new(document, "Check", definition) == 0 ? definition : NULL;
    }
    (void)json_object_set(definition, "Token", json_object_get(document, "Token"));
    for (size_t i = 0; i < ARRAY_COUNT(unwanted); i++) {
        (void)json_object_del(definition, unwanted[i]);
    }
    agent_store_drop_unset(definition);
    return json_slice(json_object_get(definition, definition == service ? "ID" : "CheckID"));
}

/* Converts a file that Consul wrote to Proconsul's format and renames it as Proconsul would name
 * it. Later updates and removals can then find the file. */
static void agent_store_adopt(const struct agent_store *store, enum agent_store_directory directory,
                              const char *path, json_t *document)
{
    const struct slice id = directory == AGENT_STORE_STATES
                                ? json_slice(json_object_get(document, "CheckID"))
                                : agent_store_translate(document);
    char name[AGENT_STORE_NAME_BYTES], local[AGENT_STORE_PATH_BYTES_MAX];

    agent_store_name(id, name);
    if (id.size > 0 && agent_store_path(store, directory, name, local) &&
        rename(path, local) != 0) {
        log_write(LOG_ERROR, "agent",
                  "failed to rename the registration file %s that Consul wrote: %s", path,
                  strerror(errno));
    }
}

static void agent_store_load_directory(struct agent_store *store,
                                       enum agent_store_directory directory,
                                       const char *directory_path,
                                       void (*visit)(void *context, const json_t *document),
                                       void *context)
{
    struct dirent **entries = NULL;
    const int count = scandir(directory_path, &entries, agent_store_is_file, alphasort);

    if (count < 0 && errno != ENOENT) {
        file_queue_report(store->queue, directory_path, strerror(errno));
    }
    for (int i = 0; i < count; i++) {
        char path[AGENT_STORE_PATH_BYTES_MAX];
        char problem[256] = "the path is too long, or the directory has too many files";
        json_t *document = NULL;

        if (snprintf(path, sizeof(path), "%s/%s", directory_path, entries[i]->d_name) <
                (int)sizeof(path) &&
            i < AGENT_STORE_FILES_MAX) {
            document = agent_store_read(path, problem, sizeof(problem));
        }
        if (document != NULL) {
            agent_store_adopt(store, directory, path, document);
            visit(context, document);
            json_decref(document);
        } else if (directory != AGENT_STORE_STATES) { /* A crash may damage those. */
            file_queue_report(store->queue, path, problem);
        }
        free(entries[i]);
    }
    free(entries);
}

void agent_store_load(struct agent_store *store, enum agent_store_directory directory,
                      void (*visit)(void *context, const json_t *document), void *context)
{
    char path[AGENT_STORE_PATH_BYTES_MAX];

    if (agent_store_path(store, directory, "", path)) {
        agent_store_load_directory(store, directory, path, visit, context);
    }
    /* Loading moves Consul's files away, so any that exist are newer than Proconsul's. */
    if (directory == AGENT_STORE_STATES &&
        agent_store_path(store, AGENT_STORE_CHECKS, CONSUL_STATES, path)) {
        agent_store_load_directory(store, directory, path, visit, context);
    }
}

static void agent_store_write(struct agent_store *store, enum agent_store_directory directory,
                              struct slice id, const json_t *document, bool sync)
{
    char name[AGENT_STORE_NAME_BYTES], path[AGENT_STORE_PATH_BYTES_MAX];
    char *text = json_dumps(document, JSON_COMPACT);

    agent_store_name(id, name);
    if (!agent_store_path(store, directory, "", path) || text == NULL ||
        strlen(text) > AGENT_STORE_FILE_BYTES_MAX) {
        file_queue_report(store->queue, name, "the registration is too large to be saved");
    } else if (sync) {
        file_queue_replace(store->queue, path, name, slice_from_text(text));
    } else {
        file_queue_replace_unsynced(store->queue, path, name, slice_from_text(text));
    }
    free(text);
}

void agent_store_put(struct agent_store *store, enum agent_store_directory directory,
                     struct slice id, const json_t *document)
{
    agent_store_write(store, directory, id, document, true);
}

void agent_store_put_status(struct agent_store *store, struct slice id, const json_t *document)
{
    agent_store_write(store, AGENT_STORE_STATES, id, document, false);
}

bool agent_store_is_writable(const struct agent_store *store, enum agent_store_directory directory)
{
    char path[AGENT_STORE_PATH_BYTES_MAX];

    return agent_store_path(store, directory, "", path) && access(path, W_OK) == 0;
}

void agent_store_remove(struct agent_store *store, enum agent_store_directory directory,
                        struct slice id)
{
    char name[AGENT_STORE_NAME_BYTES], path[AGENT_STORE_PATH_BYTES_MAX];

    agent_store_name(id, name);
    if (agent_store_path(store, directory, "", path)) {
        file_queue_remove(store->queue, path, name);
    }
}
