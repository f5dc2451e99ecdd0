/* Implements the agent's on-disk store: a queue of file writes, and loading at startup. */

#include "server/agent/agent_store.h"

#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/agent/agent.h"
#include "server/base/file.h"
#include "server/base/json.h"
#include "server/base/log.h"

enum {
    /* Maximum length of the path of a saved service or check. */
    AGENT_STORE_PATH_BYTES_MAX = 4096,
    AGENT_STORE_NAME_BYTES = 33,
    /* Maximum number of pending writes of saved services and checks. */
    AGENT_STORE_JOBS_MAX = 65536,
    /* Maximum total size of the pending writes of saved services and checks. */
    AGENT_STORE_JOBS_BYTES_MAX = 32 * 1024 * 1024,
};

static const char *const directory_names[] = {"services", "checks", "check-states"};
/* Consul saves the states of TTL checks in this subdirectory of "checks". */
#define CONSUL_STATES "state"

/* One file to write, or to remove if `text` is NULL. */
struct agent_store_job {
    struct agent_store_job *next;
    enum agent_store_directory directory;
    char name[AGENT_STORE_NAME_BYTES];
    char *text;
    size_t text_bytes;
    int failed_errno;
};

struct agent_store {
    uv_loop_t *loop;
    char *data_dir;
    uv_work_t work;
    bool working;
    bool orphaned;
    /* The queue of jobs. While `working` is set, a worker thread owns `first`. */
    struct agent_store_job *first, *last;
    size_t job_count, job_bytes; /* number of queued jobs and total size of their texts */
    uint64_t written;            /* number of jobs finished since startup */
    void (*on_written)(void *context);
    void *context;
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

/* --- on the worker thread --- */

static int agent_store_run(const struct agent_store *store, const struct agent_store_job *job)
{
    const bool durable = job->directory != AGENT_STORE_STATES;
    char directory[AGENT_STORE_PATH_BYTES_MAX];
    char path[AGENT_STORE_PATH_BYTES_MAX];

    if (!agent_store_path(store, job->directory, "", directory) ||
        !agent_store_path(store, job->directory, job->name, path)) {
        return ENAMETOOLONG;
    }
    if (job->text != NULL) {
        return file_replace(directory, job->name, slice_from_text(job->text), durable);
    }
    if (unlink(path) != 0 && errno != ENOENT) {
        return errno;
    }
    return durable ? file_sync_directory(directory) : 0;
}

static void agent_store_on_work(uv_work_t *work)
{
    const struct agent_store *store = work->data;

    /* This worker owns the first job until agent_store_on_done() runs. Meanwhile the event loop
     * touches only later jobs. */
    store->first->failed_errno = agent_store_run(store, store->first);
}

/* --- on the event loop --- */

static void agent_store_destroy(struct agent_store *store)
{
    assert(store->first == NULL);
    free(store->data_dir);
    free(store);
}

static void agent_store_pump(struct agent_store *store);

static void agent_store_on_done(uv_work_t *work, int status)
{
    struct agent_store *store = work->data;
    struct agent_store_job *job = store->first;

    (void)status; /* The work is never cancelled. */
    if (job->failed_errno != 0) {
        log_write(LOG_ERROR, "agent",
                  "failed to update the saved registration %s/%s/%s; the change will be lost at "
                  "the next restart: %s",
                  store->data_dir, directory_names[job->directory], job->name,
                  strerror(job->failed_errno));
    }
    store->first = job->next;
    if (store->first == NULL) {
        store->last = NULL;
    }
    store->job_count--;
    store->job_bytes -= job->text_bytes;
    free(job->text);
    free(job);
    store->working = false;
    store->written++;
    if (store->on_written != NULL && !store->orphaned) {
        store->on_written(store->context);
    }
    agent_store_pump(store);
}

static void agent_store_pump(struct agent_store *store)
{
    if (store->working) {
        return;
    }
    if (store->first == NULL) {
        if (store->orphaned) {
            agent_store_destroy(store);
        }
        return;
    }
    store->work.data = store;
    store->working = true;
    const int rc =
        uv_queue_work(store->loop, &store->work, agent_store_on_work, agent_store_on_done);
    assert(rc == 0); /* uv_queue_work() fails only if the callback is NULL. */
    (void)rc;
}

int agent_store_new(uv_loop_t *loop, const char *data_dir, void (*on_written)(void *context),
                    void *context, struct agent_store **out, struct errmsg *err)
{
    char path[AGENT_STORE_PATH_BYTES_MAX];
    struct agent_store *store = calloc(1, sizeof(*store));

    if (store == NULL || (store->data_dir = strdup(data_dir)) == NULL) {
        free(store);
        return errmsg_set(err, AGENT_EINTERNAL, "out of memory");
    }
    store->loop = loop;
    store->on_written = on_written;
    store->context = context;
    for (int directory = AGENT_STORE_SERVICES; directory <= AGENT_STORE_STATES; directory++) {
        if (!agent_store_path(store, (enum agent_store_directory)directory, "", path)) {
            errno = ENAMETOOLONG;
        } else if (mkdir(path, 0700) == 0 || errno == EEXIST) {
            continue;
        }
        const int rc = errmsg_set_errno(err, AGENT_EINTERNAL, "cannot create directory %s/%s",
                                        data_dir, directory_names[directory]);
        agent_store_destroy(store);
        return rc;
    }
    *out = store;
    return AGENT_OK;
}

void agent_store_free(struct agent_store *store)
{
    if (store == NULL) {
        return;
    }
    store->orphaned = true;
    agent_store_pump(store);
}

static int agent_store_is_file(const struct dirent *entry)
{
    /* Names with a dot are those of temporary files left behind by a crash. */
    return strchr(entry->d_name, '.') == NULL && strcmp(entry->d_name, CONSUL_STATES) != 0;
}

static json_t *agent_store_read(const char *path, char *problem, size_t problem_bytes)
{
    json_error_t error;
    struct stat status;

    if (stat(path, &status) != 0) {
        (void)snprintf(problem, problem_bytes, "%s", strerror(errno));
        return NULL;
    }
    if (!S_ISREG(status.st_mode) || status.st_size > AGENT_STORE_FILE_BYTES_MAX) {
        (void)snprintf(problem, problem_bytes, "not a regular file, or too large");
        return NULL;
    }
    json_t *document = json_load_file(path, 0, &error);
    if (document == NULL) {
        (void)snprintf(problem, problem_bytes, "%s", error.text);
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

static int agent_store_load_directory(struct agent_store *store,
                                      enum agent_store_directory directory,
                                      const char *directory_path,
                                      void (*visit)(void *context, const json_t *document),
                                      void *context, struct errmsg *err)
{
    struct dirent **entries = NULL;
    const int count = scandir(directory_path, &entries, agent_store_is_file, alphasort);

    if (count < 0) {
        return errmsg_set_errno(err, AGENT_EINTERNAL, "cannot read %.300s", directory_path);
    }
    for (int i = 0; i < count; i++) {
        char path[AGENT_STORE_PATH_BYTES_MAX];
        char problem[256] = "the path is too long, or the directory has too many files";
        json_t *document = NULL;

        if (i < AGENT_STORE_FILES_MAX && snprintf(path, sizeof(path), "%s/%s", directory_path,
                                                  entries[i]->d_name) < (int)sizeof(path)) {
            document = agent_store_read(path, problem, sizeof(problem));
        }
        if (document == NULL) {
            log_write(LOG_ERROR, "agent", "skipping the saved registration %s/%s: %s",
                      directory_path, entries[i]->d_name, problem);
        } else {
            agent_store_adopt(store, directory, path, document);
            visit(context, document);
            json_decref(document);
        }
        free(entries[i]);
    }
    free(entries);
    return AGENT_OK;
}

int agent_store_load(struct agent_store *store, enum agent_store_directory directory,
                     void (*visit)(void *context, const json_t *document), void *context,
                     struct errmsg *err)
{
    char path[AGENT_STORE_PATH_BYTES_MAX];

    if (!agent_store_path(store, directory, "", path)) {
        return errmsg_set(err, AGENT_EINTERNAL, "data_dir is too long");
    }
    const int rc = agent_store_load_directory(store, directory, path, visit, context, err);

    /* Loading moves Consul's files away, so any that exist are newer than Proconsul's. */
    if (rc == AGENT_OK && directory == AGENT_STORE_STATES &&
        agent_store_path(store, AGENT_STORE_CHECKS, CONSUL_STATES, path) &&
        access(path, R_OK) == 0) {
        return agent_store_load_directory(store, directory, path, visit, context, err);
    }
    return rc;
}

/* Returns the queued job for the file `name` if that job has not started yet, or NULL. A new write
 * to the same file reuses the job, so at most one job per file waits while the disk hangs. */
static struct agent_store_job *agent_store_waiting(const struct agent_store *store,
                                                   enum agent_store_directory directory,
                                                   const char name[AGENT_STORE_NAME_BYTES])
{
    struct agent_store_job *job = store->first;

    if (job != NULL && store->working) {
        job = job->next;
    }
    while (job != NULL && (job->directory != directory || strcmp(job->name, name) != 0)) {
        job = job->next;
    }
    return job;
}

/* Appends a new job for the file `name` to the queue. Returns the job, or NULL if memory runs out
 * or the queue is full. */
static struct agent_store_job *agent_store_append(struct agent_store *store,
                                                  enum agent_store_directory directory,
                                                  const char name[AGENT_STORE_NAME_BYTES])
{
    struct agent_store_job *job =
        store->job_count < AGENT_STORE_JOBS_MAX ? calloc(1, sizeof(*job)) : NULL;

    if (job == NULL) {
        return NULL;
    }
    job->directory = directory;
    memcpy(job->name, name, sizeof(job->name));
    if (store->last == NULL) {
        store->first = job;
    } else {
        store->last->next = job;
    }
    store->last = job;
    store->job_count++;
    return job;
}

/* Queues a write, or a removal if `text` is NULL. Takes ownership of `text`. */
static void agent_store_queue(struct agent_store *store, enum agent_store_directory directory,
                              struct slice id, char *text)
{
    const size_t text_bytes = text == NULL ? 0 : strlen(text);
    char name[AGENT_STORE_NAME_BYTES];

    agent_store_name(id, name);
    struct agent_store_job *job = agent_store_waiting(store, directory, name);
    const size_t replaced_bytes = job == NULL ? 0 : job->text_bytes;
    const bool fits = text_bytes <= AGENT_STORE_FILE_BYTES_MAX &&
                      (text == NULL || store->job_bytes - replaced_bytes + text_bytes <=
                                           AGENT_STORE_JOBS_BYTES_MAX);

    if (fits && job == NULL) {
        job = agent_store_append(store, directory, name);
    }
    if (!fits || job == NULL) {
        log_write(
            LOG_ERROR, "agent",
            "failed to update the saved registration %s/%s/%s; the change will be lost at the next "
            "restart: it is too large, memory ran out, or too many disk writes are pending",
            store->data_dir, directory_names[directory], name);
        free(text);
        return;
    }
    store->job_bytes += text_bytes - replaced_bytes;
    free(job->text);
    job->text = text;
    job->text_bytes = text_bytes;
    agent_store_pump(store);
}

void agent_store_put(struct agent_store *store, enum agent_store_directory directory,
                     struct slice id, const json_t *document)
{
    char *text = json_dumps(document, JSON_COMPACT);

    if (text == NULL) {
        log_write(LOG_ERROR, "agent", "failed to save a registration to disk: out of memory");
        return;
    }
    agent_store_queue(store, directory, id, text);
}

void agent_store_remove(struct agent_store *store, enum agent_store_directory directory,
                        struct slice id)
{
    agent_store_queue(store, directory, id, NULL);
}

uint64_t agent_store_queued(const struct agent_store *store)
{
    return store->written + store->job_count;
}

uint64_t agent_store_written(const struct agent_store *store)
{
    return store->written;
}
