/* The `lock` command. It runs a program while holding a lock or a slot of a semaphore. It uses the
 * same keys, flags and values as Consul's CLI, so the two can compete for the same lock.
 *
 * One helper process renews the session, and another monitors the lock. Both helpers die with this
 * process. If the command is killed, its session therefore expires and the lock is released. If
 * either helper ends, the lock counts as lost. */

#include <errno.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#include "kv/util/units.h"
#include "kv/util/uuid.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/cli/cli.h"
#include "server/cli/cli_child.h"
#include "server/cli/core/cli_client.h"

enum {
    LOCK_TTL_S = 15,
    /* Time between renewals. The rest of the TTL must suffice for an election. */
    LOCK_RENEW_S = 2,
    LOCK_RENEW_RETRY_S = 1,   /* time between a failed renewal and the next attempt */
    LOCK_RENEW_SILENCE_S = 5, /* inactivity timeout of a renewal */
    LOCK_WAIT_MS = 15000,     /* wait time of a blocking query while the lock is held */
    /* Wait time of a blocking query while the lock is being acquired. It is short, because signals
     * are checked only between queries. */
    LOCK_WAIT_TAKE_MS = 3000,
    /* Inactivity timeout of the blocking queries on the lock's key. It must exceed their wait time
     * plus the jitter of up to 1/16 that the server adds. */
    LOCK_SILENCE_S = 30,
    /* retry interval while the key is unlocked but its lock-delay still prevents acquiring it */
    LOCK_DELAY_RETRY_S = 1,
    /* time between sending SIGTERM and SIGKILL to the child after the lock is lost */
    LOCK_CHILD_GRACE_S = 5,
};

#define LOCK_FLAGS "3304740253564472344"
#define LOCK_SEMAPHORE_FLAGS "16210313421097356768"

struct lock {
    const struct cli_call *call;
    const char *prefix;
    uint64_t limit;
    char session[UUID_TEXT_BYTES + 1];
    uint64_t deadline_ms; /* time by which the lock must be acquired; UINT64_MAX for no limit */
    uint64_t created_ms;  /* when the request that created the session was sent */
    bool verbose;
    pid_t renewer, watcher, child; /* 0 for a helper that has ended */
};

/* State for the signal handlers: the last signal received, and the process ID of the child to which
 * signals are forwarded. */
static volatile sig_atomic_t lock_signalled;
static volatile sig_atomic_t lock_child;

static void lock_on_signal(int number)
{
    lock_signalled = number;
    if (lock_child > 0) {
        (void)kill((pid_t)lock_child, number);
    }
}

static void lock_say(const struct lock *lock, const char *text)
{
    if (lock->verbose) {
        (void)printf("%s\n", text);
        (void)fflush(stdout); /* The child shares stdout, so flush to keep the output in order. */
    }
}

/* --- requests --- */

/* Calls cli_write() for the key PREFIX/NAME, with `query` appended to its path. */
static int lock_write(const struct lock *lock, const char *method, const char *name,
                      const char *query, struct slice value, struct errmsg *err)
{
    struct buffer path = {0};

    cli_put_key(&path, lock->prefix);
    buffer_printf(&path, "/%s%s", name, query);
    return cli_write(lock->call, method, &path, value, err);
}

/* Deletes the .lock key unless it has changed since `entry` was read. Returns as cli_write(). */
static int lock_delete(const struct lock *lock, const json_t *entry, struct errmsg *err)
{
    char query[32];

    (void)snprintf(query, sizeof(query), "?cas=%" JSON_INTEGER_FORMAT,
                   json_integer_value(json_object_get(entry, "ModifyIndex")));
    return lock_write(lock, "DELETE", ".lock", query, SLICE_EMPTY, err);
}

/* Returns the ?wait time for the next blocking query on the lock's key. Until the lock is acquired,
 * the time is short and ends by the -timeout deadline. */
static uint64_t lock_wait_ms(const struct lock *lock)
{
    const uint64_t now_ms = monotonic_now_ms();

    if (lock->child != 0) {
        return LOCK_WAIT_MS;
    }
    const uint64_t left_ms = lock->deadline_ms > now_ms ? lock->deadline_ms - now_ms : 1;
    return left_ms < LOCK_WAIT_TAKE_MS ? left_ms : LOCK_WAIT_TAKE_MS;
}

/* Reads the lock's key, or with `all` every key below the prefix, with a blocking query on
 * `*index`, and updates `*index`. The caller owns the list of entries. Returns NULL with a message
 * in `err` if the request fails. */
static json_t *lock_list(const struct lock *lock, bool all, uint64_t *index, struct errmsg *err)
{
    struct cli_response response = {0};
    struct buffer target = {0};

    err->text[0] = 0;
    cli_put_key(&target, lock->prefix);
    buffer_append_text(&target, all ? "/?recurse=&" : "/.lock?");
    buffer_printf(&target, "consistent=&index=%" PRIu64 "&wait=%" PRIu64 "ms", *index,
                  lock_wait_ms(lock));
    json_t *list = cli_read(lock->call, &target, LOCK_SILENCE_S, &response, err);

    if (list != NULL) {
        *index = response.index;
    }
    return list;
}

/* Like lock_list(), but returns the entry of the lock's key. Returns NULL with an empty `err` if
 * the key does not exist. */
static json_t *lock_read(const struct lock *lock, uint64_t *index, struct errmsg *err)
{
    json_t *list = lock_list(lock, false, index, err);
    json_t *entry = json_incref(json_array_get(list, 0));

    json_decref(list);
    return entry;
}

static int lock_session_open(struct lock *lock, struct errmsg *err)
{
    const char *name = cli_option_text(lock->call, "name");
    struct cli_response response = {0};
    struct buffer body = {0};
    char text[512];
    int rc;

    (void)snprintf(text, sizeof(text), "Consul lock for '%s' at '%s'", lock->call->argv[1],
                   lock->prefix);
    json_open(&body, '{');
    json_member_text(&body, "Name", name == NULL ? text : name);
    (void)snprintf(text, sizeof(text), "%ds", LOCK_TTL_S);
    json_member_text(&body, "TTL", text);
    buffer_append_char(&body, '}');
    lock->created_ms = monotonic_now_ms();
    rc = cli_send_buffered(lock->call, "PUT", "/v1/session/create", buffer_slice(&body), &response,
                           err);
    if (rc == 0) {
        json_t *root = json_loadb(response.body.data, response.body.size, 0, NULL);

        (void)snprintf(lock->session, sizeof(lock->session), "%s", json_get_text(root, "ID"));
        json_decref(root);
    }
    buffer_deinit(&body);
    buffer_deinit(&response.body);
    return rc;
}

/* Returns true if the request has succeeded. `silence_s` is as in struct cli_request. */
static bool lock_session_put(const struct lock *lock, const char *what, unsigned silence_s)
{
    char path[128];
    const struct cli_request request = {
        .method = "PUT", .path = path, .body_fd = -1, .response_fd = -1, .silence_s = silence_s};

    (void)snprintf(path, sizeof(path), "/v1/session/%s/%s", what, lock->session);
    return cli_send(lock->call, &request, NULL, &(struct errmsg){""}) == 0;
}

/* Makes SIGALRM end this process one TTL after `sent_ms`, even in the middle of a request. */
static void lock_renew_expire(uint64_t sent_ms)
{
    const uint64_t end_ms = sent_ms + (uint64_t)LOCK_TTL_S * MS_PER_S;
    const uint64_t now_ms = monotonic_now_ms();
    const uint64_t left_ms = end_ms > now_ms ? end_ms - now_ms : 1;
    const struct itimerval timer = {
        .it_value = {.tv_sec = (time_t)(left_ms / MS_PER_S),
                     .tv_usec = (suseconds_t)(left_ms % MS_PER_S * (US_PER_S / MS_PER_S))}};

    (void)setitimer(ITIMER_REAL, &timer, NULL); /* fails only for an invalid time */
}

/* Runs in a helper process and renews the session. The process ends after a TTL without a
 * successful renewal, because the servers may then give the lock to another session. */
static void lock_renew(void *context)
{
    const struct lock *lock = context;
    uint64_t sent_ms = lock->created_ms;

    (void)signal(SIGALRM, SIG_DFL);
    /* systemd sends SIGTERM to all processes of a unit. The job needs the lock until it ends. */
    (void)signal(SIGTERM, SIG_IGN);
    for (;;) {
        lock_renew_expire(sent_ms);
        (void)sleep(LOCK_RENEW_S);
        sent_ms = monotonic_now_ms();
        while (!lock_session_put(lock, "renew", LOCK_RENEW_SILENCE_S)) {
            (void)sleep(LOCK_RENEW_RETRY_S);
            sent_ms = monotonic_now_ms();
        }
    }
}

/* --- exclusive lock --- */

/* Returns true if this command's session holds the entry. */
static bool lock_is_ours(const struct lock *lock, const json_t *entry)
{
    return strcmp(json_get_text(entry, "Session"), lock->session) == 0;
}

/* Makes one attempt to acquire the lock, whose `entry` may be NULL. Returns 1 on success, 0 if
 * the caller should retry, or -1 with a message in `err`. */
static int lock_try(const struct lock *lock, const json_t *entry, uint64_t *index,
                    struct errmsg *err)
{
    char query[128];

    if (entry != NULL && strcmp(json_get_text(entry, "Flags"), LOCK_FLAGS) != 0) {
        return errmsg_set(err, -1, "Existing key does not match lock use");
    }
    if (json_get_text(entry, "Session")[0] != 0) {
        /* Another session holds the lock. The next attempt's read blocks until the entry
         * changes. */
        return 0;
    }
    (void)snprintf(query, sizeof(query), "?acquire=%s&flags=%s", lock->session, LOCK_FLAGS);
    const int rc = lock_write(lock, "PUT", ".lock", query, SLICE_EMPTY, err);

    if (rc == 0) {
        *index = 0;
        (void)sleep(LOCK_DELAY_RETRY_S);
    }
    return rc;
}

/* Releases the lock, then deletes the key unless another session has acquired it in the
 * meantime. */
static void lock_free(const struct lock *lock)
{
    struct errmsg err = {""};
    uint64_t index = 0;
    char query[128];

    (void)snprintf(query, sizeof(query), "?release=%s&flags=%s", lock->session, LOCK_FLAGS);
    (void)lock_write(lock, "PUT", ".lock", query, SLICE_EMPTY, &err);
    json_t *entry = lock_read(lock, &index, &err);

    if (entry != NULL && json_get_text(entry, "Session")[0] == 0) {
        (void)lock_delete(lock, entry, &err);
    }
    json_decref(entry);
}

/* --- semaphore ---
 *
 * The value of the .lock key lists the sessions that hold a slot. Each contender also locks a key
 * that is named after its session, which shows that the session is alive. */

/* Returns a new JSON object whose keys are the sessions that still hold a slot of the semaphore.
 * `entry` is the .lock key, which lists the holders. Each contender also locks a key named after
 * its session, so a listed holder is dropped if it no longer locks such a key. Returns NULL and
 * sets `err` if those keys cannot be listed. */
static json_t *semaphore_holders(const struct lock *lock, const json_t *entry, struct errmsg *err)
{
    struct buffer text = {0};
    struct buffer path = {0};
    const char *session;
    json_t *held;

    cli_put_key(&path, lock->prefix);
    buffer_append_text(&path, "/?recurse=&consistent=");
    (void)json_base64_decode(&text, json_get_slice(entry, "Value"), NULL);
    json_t *listed = json_loadb(text.data == NULL ? "" : text.data, text.size, 0, NULL);
    json_t *contenders = cli_read(lock->call, &path, 0, &(struct cli_response){0}, err);
    json_t *holders = contenders != NULL ? json_object() : NULL;

    json_object_foreach(json_object_get(listed, "Holders"), session, held)
    {
        for (size_t i = 0; i < json_array_size(contenders); i++) {
            if (strcmp(json_get_text(json_array_get(contenders, i), "Session"), session) == 0) {
                (void)json_object_set_new(holders, session, json_true());
            }
        }
    }
    json_decref(listed);
    json_decref(contenders);
    buffer_deinit(&text);
    return holders;
}

/* Writes `holders` to the semaphore's .lock key, with a check-and-set on the ModifyIndex of
 * `entry`. Takes ownership of `holders`. Returns 1 on success, 0 if the key has changed, or -1 with
 * a message in `err`. */
static int semaphore_write(const struct lock *lock, const json_t *entry, json_t *holders,
                           struct errmsg *err)
{
    struct buffer value = {0};
    char query[96];
    char *text = json_dumps(holders, JSON_COMPACT);

    json_open(&value, '{');
    json_member_u64(&value, "Limit", lock->limit);
    json_member_json(&value, "Holders", text == NULL ? "{}" : text);
    buffer_append_char(&value, '}');
    (void)snprintf(query, sizeof(query), "?cas=%" JSON_INTEGER_FORMAT "&flags=%s",
                   json_integer_value(json_object_get(entry, "ModifyIndex")), LOCK_SEMAPHORE_FLAGS);
    const int rc = lock_write(lock, "PUT", ".lock", query, buffer_slice(&value), err);

    free(text);
    buffer_deinit(&value);
    json_decref(holders);
    return rc;
}

static int semaphore_try(const struct lock *lock, const json_t *entry, uint64_t *index,
                         struct errmsg *err)
{
    int rc = 0;

    if (entry != NULL && strcmp(json_get_text(entry, "Flags"), LOCK_SEMAPHORE_FLAGS) != 0) {
        return errmsg_set(err, -1, "Existing key does not match semaphore use");
    }
    json_t *holders = semaphore_holders(lock, entry, err);

    if (holders == NULL) {
        rc = -1;
    } else if (json_object_size(holders) < lock->limit) {
        (void)json_object_set_new(holders, lock->session, json_true());
        rc = semaphore_write(lock, entry, holders, err);
        /* If the check-and-set failed because another contender wrote first, reset the index so
         * that the next read does not block. */
        *index = rc == 0 ? 0 : *index;
    } else {
        json_decref(holders);
    }
    return rc;
}

/* Locks this command's contender key, PREFIX/SESSION, to show that its session is alive. */
static int semaphore_enter(const struct lock *lock, struct errmsg *err)
{
    char query[128];

    (void)snprintf(query, sizeof(query), "?acquire=%s&flags=%s", lock->session,
                   LOCK_SEMAPHORE_FLAGS);
    const int rc = lock_write(lock, "PUT", lock->session, query, SLICE_EMPTY, err);

    return rc == 0 ? errmsg_set(err, -1, "failed to make contender entry") : rc < 0 ? -1 : 0;
}

static void semaphore_free(const struct lock *lock)
{
    struct errmsg err = {""};
    int rc = 0;

    while (rc == 0) {
        uint64_t index = 0;
        json_t *entry = lock_read(lock, &index, &err);

        if (entry == NULL) {
            break;
        }
        json_t *holders = semaphore_holders(lock, entry, &err);

        (void)json_object_del(holders, lock->session);
        if (holders == NULL) {
            /* Give up on updating the list of holders. This session's own key is deleted below, and
             * other contenders then drop the session from the list. */
            rc = -1;
        } else if (json_object_size(holders) > 0) {
            rc = semaphore_write(lock, entry, holders, &err);
        } else {
            /* The last holder deletes the .lock key. */
            json_decref(holders);
            rc = lock_delete(lock, entry, &err);
        }
        json_decref(entry);
    }
    (void)lock_write(lock, "DELETE", lock->session, "", SLICE_EMPTY, &err);
}

/* Returns true if the entry lists this command's session as a holder. */
static bool semaphore_is_ours(const struct lock *lock, const json_t *entry)
{
    struct buffer text = {0};

    (void)json_base64_decode(&text, slice_from_text(json_get_text(entry, "Value")), NULL);
    const bool listed =
        text.size > 0 && memmem(text.data, text.size, lock->session, strlen(lock->session)) != NULL;

    buffer_deinit(&text);
    return listed;
}

/* --- running the command --- */

/* Returns true if the `entries` from lock_list() show that this command holds the lock. A semaphore
 * goes on listing a holder whose session has ended, so the contender key must be locked too. */
static bool lock_is_held(const struct lock *lock, const json_t *entries)
{
    bool locked = false;
    bool listed = lock->limit == 1;

    for (size_t i = 0; i < json_array_size(entries); i++) {
        const json_t *entry = json_array_get(entries, i);

        locked = locked || lock_is_ours(lock, entry);
        listed = listed || semaphore_is_ours(lock, entry);
    }
    return locked && listed;
}

/* Monitors the lock from a helper process. Returns when the lock is lost or more than
 * -monitor-retry consecutive queries have failed. The helper then exits, which makes the parent
 * terminate the child command. */
static void lock_watch(void *context)
{
    const struct lock *lock = context;
    const uint64_t retries = cli_option_uint(lock->call, "monitor-retry", 3);
    uint64_t failures = 0;
    uint64_t index = 0;

    while (failures <= retries) {
        struct errmsg err = {""};
        json_t *entries = lock_list(lock, lock->limit > 1, &index, &err);

        if (entries == NULL) {
            failures++;
            (void)sleep(1);
            continue;
        }
        const bool ours = lock_is_held(lock, entries);

        json_decref(entries);
        failures = 0;
        if (!ours) {
            return;
        }
    }
}

/* Blocks until the lock is acquired and returns 0. On failure, prints an error and returns the exit
 * status. */
static int lock_acquire(struct lock *lock)
{
    struct errmsg err = {""};
    uint64_t index = 0;
    int rc = lock->limit > 1 ? semaphore_enter(lock, &err) : 0;

    while (rc == 0) {
        if (lock_signalled != 0 || monotonic_now_ms() >= lock->deadline_ms) {
            return cli_fail("Shutdown triggered or timeout during lock acquisition");
        }
        json_t *entry = lock_read(lock, &index, &err);

        if (entry == NULL && err.text[0] != 0) {
            break;
        }
        if (waitpid(lock->renewer, NULL, WNOHANG) != 0) {
            lock->renewer = 0;
            json_decref(entry);
            return cli_fail("Lock acquisition failed: the session was not renewed for %d s",
                            LOCK_TTL_S);
        }
        rc = lock->limit > 1 ? semaphore_try(lock, entry, &index, &err)
                             : lock_try(lock, entry, &index, &err);
        json_decref(entry);
    }
    return rc > 0 ? 0 : cli_fail("Lock acquisition failed: %s", err.text);
}

static void lock_stop(pid_t pid)
{
    if (pid > 0) {
        (void)kill(pid, SIGKILL);
        (void)waitpid(pid, NULL, 0);
    }
}

/* Runs the child until it exits, and terminates it if the lock is lost. Returns the command's exit
 * status. */
static int lock_run(struct lock *lock)
{
    const struct cli_call *call = lock->call;
    char variable[] = "true";
    char ended[64];
    int status = 0;
    bool lost = false;
    const struct cli_child child = {.argc = call->argc - 1,
                                    .argv = call->argv + 1,
                                    .shell = cli_option(call, "shell") == NULL ||
                                             cli_option_on(call, "shell"),
                                    .input = cli_option_on(call, "pass-stdin") ? STDIN_FILENO : -1,
                                    .name = "CONSUL_LOCK_HELD",
                                    .variable = variable};

    lock_say(lock, "Starting handler");
    lock->child = cli_child_start(&child);
    if (lock->child < 0) {
        return cli_fail("Error running handler: %s", strerror(errno));
    }
    lock_child = lock->child;
    lock->watcher = cli_child_fork(lock_watch, lock);
    for (;;) {
        const pid_t pid = waitpid(-1, &status, 0);

        if (pid == lock->child) {
            break;
        }
        if (pid == lock->watcher) {
            lock->watcher = 0;
        } else if (pid == lock->renewer) {
            lock->renewer = 0;
            (void)fprintf(
                stderr, "The session was not renewed for %d s. Check the agent and the servers.\n",
                LOCK_TTL_S);
        } else {
            continue;
        }
        if (!lost) {
            lost = true;
            (void)fprintf(stderr, "Lock lost, killing child\n");
            (void)kill(lock->child, SIGTERM);
            /* lock_on_alarm() kills the child if it is still running by then. */
            (void)alarm(LOCK_CHILD_GRACE_S);
        }
    }
    (void)alarm(0);
    lock_child = 0;
    lock_say(lock, "Child terminated, releasing lock");
    cli_child_describe(status, ended, sizeof(ended));
    if (ended[0] != 0) {
        (void)cli_fail("Error running handler: %s", ended);
        return cli_option_on(call, "child-exit-code") ? 2 : 0;
    }
    return 0;
}

/* Kills a child that has not exited within LOCK_CHILD_GRACE_S of SIGTERM. */
static void lock_on_alarm(int number)
{
    (void)number;
    if (lock_child > 0) {
        (void)kill((pid_t)lock_child, SIGKILL);
    }
}

static int lock_hold(struct lock *lock)
{
    struct errmsg err = {""};
    char line[600];
    int status;

    (void)snprintf(line, sizeof(line), "Setting up lock at path: %s/.lock", lock->prefix);
    lock_say(lock, line);
    if (lock_session_open(lock, &err) != 0) {
        return cli_fail("Lock setup failed: %s", err.text);
    }
    lock->renewer = cli_child_fork(lock_renew, lock);
    if (lock->renewer < 0) {
        return cli_fail("Lock setup failed: %s", strerror(errno));
    }
    lock_say(lock, "Attempting lock acquisition");
    status = lock_acquire(lock);
    if (status == 0) {
        status = lock_run(lock);
        lock_stop(lock->watcher);
    }
    if (lock->renewer == 0) {
        return status; /* Further requests would hang too. The session ends by itself. */
    }
    if (lock->limit > 1) {
        semaphore_free(lock);
    } else if (lock->child != 0) {
        lock_free(lock);
    }
    lock_stop(lock->renewer);
    (void)lock_session_put(lock, "destroy", 0);
    lock_say(lock, "Cleanup succeeded");
    return status;
}

int cli_lock(const struct cli_call *call)
{
    const int64_t wait_ns =
        cli_option_duration(call, "timeout", cli_option_duration(call, "try", 0));
    struct errmsg err = {""};
    struct lock lock = {.call = call,
                        .limit = cli_option_uint(call, "n", 1),
                        .deadline_ms = UINT64_MAX,
                        .verbose = cli_option_on(call, "verbose")};

    if (lock.limit == 0) {
        return cli_fail("Lock holder limit must be positive");
    }
    if (call->argc < 2) {
        return cli_fail("Key prefix and child command must be specified");
    }
    if (wait_ns < 0) {
        return cli_fail("Timeout must be positive");
    }
    json_t *self = cli_fetch(call, "/v1/agent/self", &err);
    if (self == NULL) {
        return cli_fail("Error querying Consul agent: %s", err.text);
    }
    json_decref(self);
    lock.prefix = call->argv[0] + (call->argv[0][0] == '/' ? 1 : 0);
    if (wait_ns > 0) {
        lock.deadline_ms = monotonic_now_ms() + (uint64_t)wait_ns / NS_PER_MS;
    }
    (void)signal(SIGINT, lock_on_signal);
    (void)signal(SIGTERM, lock_on_signal);
    (void)signal(SIGALRM, lock_on_alarm);
    return lock_hold(&lock);
}
