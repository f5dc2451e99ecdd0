/* The `lock` command. It runs a program while holding a lock or a slot of a semaphore. It uses the
 * same keys, flags and values as Consul's CLI, so the two can compete for the same lock.
 *
 * One helper process renews the session, and another monitors the lock. Both helpers die with this
 * process. If the command is killed, its session therefore expires and the lock is released. If
 * either helper ends, the lock counts as lost. cli_lock_job.c runs the program. */

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/time.h>
#include <unistd.h>

#include "kv/util/units.h"
#include "kv/util/uuid.h"
#include "server/base/json.h"
#include "server/base/url_path.h"
#include "server/base/wall.h"
#include "server/cli/cli.h"
#include "server/cli/cli_lock_internal.h"
#include "server/cli/core/cli_child.h"
#include "server/cli/core/cli_client.h"

enum {
    LOCK_TTL_S = 15,
    /* Time between renewals. The rest of the TTL must suffice for an election. */
    LOCK_RENEW_MS = 2000,
    /* Wait time of a blocking query while the lock is being acquired. It is short, because signals
     * are checked only between queries. */
    LOCK_WAIT_TAKE_MS = 3000,
    /* Inactivity timeout of the blocking queries on the lock's key. It must exceed their wait time
     * plus the jitter of up to 1/16 that the server adds. */
    LOCK_SILENCE_S = 30,
    /* retry interval while the key is unlocked but its lock-delay still prevents acquiring it */
    LOCK_DELAY_RETRY_S = 1,
    LOCK_MONITOR_RETRIES = 3, /* default of -monitor-retry */
    LOCK_MONITOR_RETRY_S = 1,
};

#define LOCK_FLAGS "3304740253564472344"
#define LOCK_SEMAPHORE_FLAGS "16210313421097356768"

/* The result of one read of the lock's keys. */
struct lock_state {
    json_t *entries;     /* owned; the .lock key, and for a semaphore all keys below the prefix */
    const json_t *entry; /* the .lock key among `entries`, or NULL */
    uint64_t index;      /* the index on which the next read blocks, or 0 */
    int status;          /* the HTTP status, or 0 if there was no response */
};

volatile sig_atomic_t lock_signalled;

static void lock_on_signal(int number)
{
    lock_signalled = number;
}

void lock_say(const struct lock *lock, const char *format, ...)
{
    va_list arguments;

    if (!lock->verbose) {
        return;
    }
    va_start(arguments, format);
    cli_vfprintf(stdout, format, arguments);
    va_end(arguments);
    (void)putchar('\n');
    (void)fflush(stdout); /* The child shares stdout, so flush to keep the output in order. */
}

/* Puts `what` before the message in `err`. Returns -1. */
static int lock_explain(struct errmsg *err, const char *what)
{
    const struct errmsg cause = *err;

    return errmsg_set(err, -1, "%s: %s", what, cause.text);
}

/* --- requests --- */

/* Calls cli_write() for the key `name` below the prefix, with `query` appended to its path. */
static int lock_write(const struct lock *lock, const char *method, const char *name,
                      const char *query, struct slice value, struct errmsg *err)
{
    struct buffer path = {0};

    cli_put_key(&path, lock->prefix);
    buffer_printf(&path, "%s%s", name, query);
    return cli_write(lock->call, method, &path, value, err);
}

/* Returns the ?wait time for the next blocking query. Until the lock is acquired, the time is
 * short and ends by the -timeout deadline. */
static uint64_t lock_wait_ms(const struct lock *lock)
{
    const uint64_t now_ms = monotonic_now_ms();

    if (lock->acquired) {
        return LOCK_WAIT_MS;
    }
    const uint64_t left_ms = lock->deadline_ms > now_ms ? lock->deadline_ms - now_ms : 1;
    return left_ms < LOCK_WAIT_TAKE_MS ? left_ms : LOCK_WAIT_TAKE_MS;
}

/* Replaces `*state` by the result of a blocking query on state->index. The caller frees
 * state->entries. Returns 0, or -1 with a message in `err`. The next read then does not block. */
static int lock_read(const struct lock *lock, struct lock_state *state, struct errmsg *err)
{
    struct cli_response response = {0};
    struct buffer target = {0};

    cli_put_key(&target, lock->prefix);
    buffer_append_text(&target, lock->limit > 1 ? "?recurse=&" : ".lock?");
    buffer_printf(&target, "consistent=&index=%" PRIu64 "&wait=%" PRIu64 "ms", state->index,
                  lock_wait_ms(lock));
    json_decref(state->entries);
    *state = (struct lock_state){0};
    state->entries = cli_read(lock->call, &target, LOCK_SILENCE_S, &response, err);
    state->status = response.status;
    if (state->entries == NULL) {
        return lock_explain(err, lock->limit > 1 ? "failed to read prefix" : "failed to read lock");
    }
    state->index = response.index;
    for (size_t i = 0; i < json_array_size(state->entries); i++) {
        const json_t *entry = json_array_get(state->entries, i);
        struct slice key = json_get_slice(entry, "Key");

        if (slice_take_prefix(&key, slice_from_text(lock->prefix)) &&
            slice_equal(key, SLICE_LITERAL(".lock"))) {
            state->entry = entry;
        }
    }
    return 0;
}

/* Fails if the .lock key exists and is not of the kind that this command uses. */
static int lock_check_flags(const struct lock *lock, const struct lock_state *state,
                            struct errmsg *err)
{
    const char *flags = json_get_text(state->entry, "Flags");

    if (state->entry == NULL) {
        return 0;
    }
    if (lock->limit == 1 && strcmp(flags, LOCK_FLAGS) != 0) {
        return errmsg_set(err, -1, "Existing key does not match lock use");
    }
    if (lock->limit > 1 && strcmp(flags, LOCK_SEMAPHORE_FLAGS) != 0) {
        return errmsg_set(err, -1, "Existing key does not match semaphore use");
    }
    return 0;
}

static json_int_t lock_modify_index(const struct lock_state *state)
{
    return json_integer_value(json_object_get(state->entry, "ModifyIndex"));
}

/* --- the session --- */

/* Appends the session's name, which by default shows the child command. */
static void lock_put_name(const struct lock *lock, struct buffer *out)
{
    const struct cli_call *call = lock->call;
    const char *name = cli_option_text(call, "name");

    if (name != NULL) {
        buffer_append_text(out, name);
        return;
    }
    buffer_printf(out, "Consul lock for '%s", call->argv[1]);
    for (int i = 2; i < call->argc; i++) {
        buffer_printf(out, " %s", call->argv[i]);
    }
    buffer_printf(out, "' at '%s'", lock->given_prefix);
}

static int lock_session_open(struct lock *lock, struct errmsg *err)
{
    struct cli_response response = {0};
    struct buffer body = {0}, name = {0};
    int rc;

    lock_put_name(lock, &name);
    json_open(&body, '{');
    json_member_string(&body, "Name", name.failed ? SLICE_EMPTY : buffer_slice(&name));
    json_member_format(&body, "TTL", "%ds", LOCK_TTL_S);
    if (lock->limit > 1) {
        /* A contender that dies must not leave its key behind. */
        json_member_text(&body, "Behavior", "delete");
    }
    buffer_append_char(&body, '}');
    lock->created_ms = monotonic_now_ms();
    rc = cli_send_buffered(lock->call, "PUT", "/v1/session/create", buffer_slice(&body), &response,
                           err);
    if (rc == 0) {
        json_t *root = json_loadb(response.body.data, response.body.size, 0, NULL);

        (void)snprintf(lock->session, sizeof(lock->session), "%s", json_get_text(root, "ID"));
        json_decref(root);
    }
    buffer_deinit(&name);
    buffer_deinit(&body);
    buffer_deinit(&response.body);
    return rc;
}

/* Renews or destroys the session. Returns true if the request has succeeded. */
static bool lock_session_put(const struct lock *lock, const char *what)
{
    char path[128];
    const struct cli_request request = {
        .method = "PUT", .path = path, .body_fd = -1, .response_fd = -1, .silence_s = LOCK_TTL_S};

    (void)snprintf(path, sizeof(path), "/v1/session/%s/%s", what, lock->session);
    return cli_send(lock->call, &request, NULL, &(struct errmsg){""}) == 0;
}

/* Makes SIGALRM end this process one TTL after `sent_ms`. */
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

struct lock_renewal {
    const struct lock *lock;
    int pipe[2]; /* carries the time at which each successful renewal was sent */
};

static void lock_renew_once(void *context)
{
    const struct lock_renewal *renewal = context;
    const uint64_t sent_ms = monotonic_now_ms();

    if (lock_session_put(renewal->lock, "renew") &&
        write(renewal->pipe[1], &sent_ms, sizeof(sent_ms)) < 0) {
        _exit(1);
    }
}

/* Runs in a helper process and renews the session. The process ends after a TTL without a
 * successful renewal, because the servers may then give the lock to another session.
 *
 * Each renewal has its own process. A request that hangs therefore delays no later one, and a slow
 * response still counts. */
static void lock_renew(void *context)
{
    struct lock_renewal renewal = {.lock = context};
    uint64_t sent_ms = renewal.lock->created_ms;
    uint64_t next_ms = sent_ms + LOCK_RENEW_MS;

    (void)signal(SIGALRM, SIG_DFL);
    (void)signal(SIGCHLD, SIG_IGN); /* The kernel collects the processes that have ended. */
    if (pipe2(renewal.pipe, O_CLOEXEC) != 0) {
        return;
    }
    for (;;) {
        struct pollfd results = {.fd = renewal.pipe[0], .events = POLLIN};
        const uint64_t now_ms = monotonic_now_ms();
        uint64_t result_ms;

        lock_renew_expire(sent_ms);
        if (now_ms >= next_ms) {
            next_ms = now_ms + LOCK_RENEW_MS;
            (void)cli_child_fork(lock_renew_once, &renewal); /* A failure is a failed renewal. */
        }
        if (poll(&results, 1, (int)(next_ms - now_ms)) > 0 &&
            read(results.fd, &result_ms, sizeof(result_ms)) == sizeof(result_ms) &&
            result_ms > sent_ms) {
            sent_ms = result_ms;
        }
    }
}

/* --- exclusive lock --- */

/* Makes one attempt to acquire the lock. Returns 1 on success, 0 if the caller should retry, or -1
 * with a message in `err`. */
static int exclusive_try(const struct lock *lock, struct lock_state *state, struct errmsg *err)
{
    const char *holder = json_get_text(state->entry, "Session");
    char query[128];

    if (strcmp(holder, lock->session) == 0) {
        return 1;
    }
    if (holder[0] != 0) {
        return 0; /* The next read blocks until the entry changes. */
    }
    (void)snprintf(query, sizeof(query), "?acquire=%s&flags=%s", lock->session, LOCK_FLAGS);
    const int rc = lock_write(lock, "PUT", ".lock", query, SLICE_EMPTY, err);

    if (rc < 0) {
        return lock_explain(err, "failed to acquire lock");
    }
    if (rc == 0) {
        state->index = 0;
        (void)sleep(LOCK_DELAY_RETRY_S);
    }
    return rc;
}

static int exclusive_release(const struct lock *lock, struct errmsg *err)
{
    char query[128];

    (void)snprintf(query, sizeof(query), "?release=%s&flags=%s", lock->session, LOCK_FLAGS);
    if (lock_write(lock, "PUT", ".lock", query, SLICE_EMPTY, err) < 0) {
        return lock_explain(err, "failed to release lock");
    }
    return 0;
}

/* --- semaphore ---
 *
 * The value of the .lock key has the limit, and lists the sessions that hold a slot. Each contender
 * also locks a key that is named after its session, which shows that the session is alive. */

struct semaphore {
    uint64_t limit;
    json_t *holders; /* owned; an object whose keys are the live sessions that hold a slot */
};

static bool semaphore_is_alive(const struct lock_state *state, const char *session)
{
    for (size_t i = 0; session[0] != 0 && i < json_array_size(state->entries); i++) {
        if (strcmp(json_get_text(json_array_get(state->entries, i), "Session"), session) == 0) {
            return true;
        }
    }
    return false;
}

/* Reads the limit and the live holders from `state`. A missing or empty key has this command's
 * limit. The caller frees out->holders in any case. Returns 0, or -1 with a message in `err`. */
static int semaphore_decode(const struct lock *lock, const struct lock_state *state,
                            struct semaphore *out, struct errmsg *err)
{
    const struct slice value = json_get_slice(state->entry, "Value");
    struct buffer text = {0};
    const char *session;
    json_t *stored = NULL, *held;
    int rc = 0;

    *out = (struct semaphore){.limit = lock->limit, .holders = json_object()};
    if (out->holders == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    if (value.size == 0) {
        return 0;
    }
    if (json_base64_decode(&text, value, NULL) && !text.failed) {
        stored = json_loadb(text.data, text.size, 0, NULL);
    }
    const json_t *limit = json_find(stored, "Limit");
    json_t *listed = json_find(stored, "Holders");

    if (!json_is_integer(limit) || json_integer_value(limit) < 0 ||
        (listed != NULL && !json_is_null(listed) && !json_is_object(listed))) {
        rc = errmsg_set(err, -1, "lock decoding failed: %s.lock does not describe a semaphore",
                        lock->prefix);
    }
    out->limit = (uint64_t)json_integer_value(limit);
    json_object_foreach(listed, session, held)
    {
        if (semaphore_is_alive(state, session) &&
            json_object_set_new(out->holders, session, json_true()) != 0) {
            rc = errmsg_set(err, -1, "out of memory");
        }
    }
    json_decref(stored);
    buffer_deinit(&text);
    return rc;
}

/* Writes the .lock key unless it has changed since `state` was read. Returns 1 on success, 0 if it
 * has changed, or -1 with a message in `err`. The next read does not block. */
static int semaphore_write(const struct lock *lock, struct lock_state *state,
                           const struct semaphore *semaphore, struct errmsg *err)
{
    struct buffer value = {0};
    char query[96];
    char *holders = json_dumps(semaphore->holders, JSON_COMPACT);

    if (holders == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    json_open(&value, '{');
    json_member_u64(&value, "Limit", semaphore->limit);
    json_member_json(&value, "Holders", holders);
    buffer_append_char(&value, '}');
    (void)snprintf(query, sizeof(query), "?cas=%" JSON_INTEGER_FORMAT "&flags=%s",
                   lock_modify_index(state), LOCK_SEMAPHORE_FLAGS);
    const int rc = lock_write(lock, "PUT", ".lock", query, buffer_slice(&value), err);

    state->index = 0;
    free(holders);
    buffer_deinit(&value);
    return rc < 0 ? lock_explain(err, "failed to update lock") : rc;
}

/* Makes one attempt to take a slot. Returns as exclusive_try(). */
static int semaphore_try(const struct lock *lock, struct lock_state *state, struct errmsg *err)
{
    struct semaphore semaphore;
    int rc = semaphore_decode(lock, state, &semaphore, err);

    if (rc == 0 && semaphore.limit != lock->limit) {
        rc = errmsg_set(err, -1, "semaphore limit conflict (lock: %" PRIu64 ", local: %" PRIu64 ")",
                        semaphore.limit, lock->limit);
    }
    /* A write that the agent has repeated may have listed this session, although it returned false.
     */
    (void)json_object_del(semaphore.holders, lock->session);
    if (rc == 0 && json_object_size(semaphore.holders) < lock->limit) {
        if (!semaphore_is_alive(state, lock->session)) {
            rc = errmsg_set(err, -1, "the session has ended, or its key has been deleted");
        } else if (json_object_set_new(semaphore.holders, lock->session, json_true()) != 0) {
            rc = errmsg_set(err, -1, "out of memory");
        } else {
            rc = semaphore_write(lock, state, &semaphore, err);
        }
    }
    json_decref(semaphore.holders);
    return rc;
}

/* Locks this command's contender key, PREFIX/SESSION, to show that its session is alive. */
static int semaphore_enter(const struct lock *lock, struct errmsg *err)
{
    char query[128];

    (void)snprintf(query, sizeof(query), "?acquire=%s&flags=%s", lock->session,
                   LOCK_SEMAPHORE_FLAGS);
    const int rc = lock_write(lock, "PUT", lock->session, query, SLICE_EMPTY, err);

    if (rc < 0) {
        return lock_explain(err, "failed to make contender entry");
    }
    return rc == 0 ? errmsg_set(err, -1, "failed to make contender entry") : 0;
}

/* Makes one attempt to remove this session from the holders. Returns as exclusive_try(). */
static int semaphore_leave(const struct lock *lock, struct lock_state *state, struct errmsg *err)
{
    struct semaphore semaphore;
    int rc = semaphore_decode(lock, state, &semaphore, err);

    if (rc == 0 && json_object_del(semaphore.holders, lock->session) == 0) {
        rc = semaphore_write(lock, state, &semaphore, err);
    } else if (rc == 0) {
        rc = 1;
    }
    json_decref(semaphore.holders);
    return rc;
}

static int semaphore_release(const struct lock *lock, struct errmsg *err)
{
    struct lock_state state = {0};
    int rc = 0;

    while (rc == 0 && (rc = lock_read(lock, &state, err)) == 0) {
        rc = semaphore_leave(lock, &state, err);
    }
    json_decref(state.entries);
    if (rc < 0 || lock_write(lock, "DELETE", lock->session, "", SLICE_EMPTY, err) < 0) {
        return -1;
    }
    return 0;
}

/* --- both kinds --- */

/* Returns 1 if `session` holds the lock or a slot, 0 if it does not, or -1 with a message in `err`.
 * NULL stands for any session. */
static int lock_is_held(const struct lock *lock, const struct lock_state *state,
                        const char *session, struct errmsg *err)
{
    const char *holder = json_get_text(state->entry, "Session");
    struct semaphore semaphore;

    if (lock->limit == 1) {
        return holder[0] != 0 && (session == NULL || strcmp(holder, session) == 0);
    }
    int rc = semaphore_decode(lock, state, &semaphore, err);

    if (rc == 0 && session == NULL) {
        rc = json_object_size(semaphore.holders) > 0;
    } else if (rc == 0) {
        rc = json_object_get(semaphore.holders, session) != NULL;
    }
    json_decref(semaphore.holders);
    return rc;
}

/* Reads the lock, which may block, and makes one attempt. Returns as exclusive_try(). */
static int lock_try(struct lock *lock, struct lock_state *state, struct errmsg *err)
{
    if (lock_read(lock, state, err) != 0 || lock_check_flags(lock, state, err) != 0) {
        return -1;
    }
    if (cli_child_reap(&lock->renewer, NULL)) {
        return errmsg_set(err, -1, "the session was not renewed for %d s", LOCK_TTL_S);
    }
    if (lock->limit > 1) {
        return semaphore_try(lock, state, err);
    }
    return exclusive_try(lock, state, err);
}

/* Blocks until the lock is acquired, for `timeout_ns` unless that is 0. Returns 0, or prints an
 * error and returns the exit status. As in Consul, the time excludes the preparation, and there is
 * always one attempt. A short timeout therefore gets a free lock from slow servers too. */
static int lock_acquire(struct lock *lock, uint64_t timeout_ns)
{
    struct lock_state state = {0};
    struct errmsg err = {""};
    int rc = lock->limit > 1 ? semaphore_enter(lock, &err) : 0;

    if (timeout_ns > 0) {
        lock->deadline_ms = monotonic_now_ms() + timeout_ns / NS_PER_MS;
    }
    while (rc == 0 && lock_signalled == 0) {
        rc = lock_try(lock, &state, &err);
        if (monotonic_now_ms() >= lock->deadline_ms) {
            break;
        }
    }
    json_decref(state.entries);
    if (rc < 0) {
        return cli_fail("Lock acquisition failed: %s", err.text);
    }
    if (rc == 0) {
        return cli_fail("Shutdown triggered or timeout during lock acquisition");
    }
    lock->acquired = true;
    return 0;
}

/* Monitors the lock from a helper process. Returns when the lock is lost, or its state cannot be
 * read. As in Consul, a query is retried only after a network error or the status 500. */
void lock_watch(void *context)
{
    const struct lock *lock = context;
    const uint64_t retries = cli_option_uint(lock->call, "monitor-retry", LOCK_MONITOR_RETRIES);
    struct lock_state state = {0};
    struct errmsg err = {""};
    uint64_t failures = 0;

    for (;;) {
        if (lock_read(lock, &state, &err) == 0) {
            failures = 0;
            if (lock_is_held(lock, &state, lock->session, &err) != 1) {
                break;
            }
        } else if (++failures > retries || (state.status >= 300 && state.status != 500)) {
            (void)cli_fail("Lock monitoring failed: %s", err.text);
            break;
        } else {
            (void)sleep(LOCK_MONITOR_RETRY_S);
        }
    }
    json_decref(state.entries);
}

/* Deletes the .lock key unless it is in use. Returns 1 if the key is gone, 0 if it is in use, or -1
 * with a message in `err`. */
static int lock_clean(const struct lock *lock, struct lock_state *state, struct errmsg *err)
{
    char query[32];

    if (lock_read(lock, state, err) != 0 || lock_check_flags(lock, state, err) != 0) {
        return -1;
    }
    if (state->entry == NULL) {
        return 1;
    }
    const int held = lock_is_held(lock, state, NULL, err);

    if (held != 0) {
        return held < 0 ? -1 : 0;
    }
    (void)snprintf(query, sizeof(query), "?cas=%" JSON_INTEGER_FORMAT, lock_modify_index(state));
    const int rc = lock_write(lock, "DELETE", ".lock", query, SLICE_EMPTY, err);

    return rc < 0 ? lock_explain(err, "failed to remove lock") : rc;
}

/* Releases the lock and removes its key. Returns 0, or prints an error and returns 1. */
static int lock_release(const struct lock *lock)
{
    struct lock_state state = {0};
    struct errmsg err = {""};
    int rc = lock->limit > 1 ? semaphore_release(lock, &err) : exclusive_release(lock, &err);

    if (rc != 0) {
        return cli_fail("Lock release failed: %s", err.text);
    }
    rc = lock_clean(lock, &state, &err);
    json_decref(state.entries);
    if (rc < 0) {
        return cli_fail("Lock cleanup failed: %s", err.text);
    }
    lock_say(lock, rc > 0 ? "Cleanup succeeded" : "Cleanup aborted, lock in use");
    return 0;
}

/* --- the command --- */

static int lock_hold(struct lock *lock, uint64_t timeout_ns)
{
    struct errmsg err = {""};

    if (lock->limit > 1) {
        lock_say(lock, "Setting up semaphore (limit %" PRIu64 ") at prefix: %s", lock->limit,
                 lock->given_prefix);
    } else {
        lock_say(lock, "Setting up lock at path: %s.lock", lock->prefix);
    }
    lock_say(lock, "Attempting lock acquisition");
    if (lock_session_open(lock, &err) != 0) {
        return cli_fail("Lock acquisition failed: failed to create session: %s", err.text);
    }
    lock->renewer = cli_child_fork(lock_renew, lock);
    if (lock->renewer < 0) {
        return cli_fail("Lock setup failed: %s", strerror(errno));
    }
    int status = lock_acquire(lock, timeout_ns);

    if (status == 0) {
        status = lock_run(lock);
    }
    if (cli_child_reap(&lock->renewer, NULL)) {
        /* Further requests would hang too. The session ends by itself. */
        return cli_fail("The session was not renewed for %d s. Check the agent and the servers.",
                        LOCK_TTL_S);
    }
    if (lock->acquired && lock_release(lock) != 0) {
        status = 1;
    }
    cli_child_kill(&lock->renewer, NULL);
    (void)lock_session_put(lock, "destroy"); /* Otherwise the session expires. */
    return status;
}

/* Returns the value of the last -timeout or -try, which are two names of one option. */
static int64_t lock_timeout_ns(const struct cli_call *call)
{
    int64_t timeout_ns = 0;

    for (size_t i = 0; i < call->given_count; i++) {
        const char *name = call->given[i].option->name;

        if (strcmp(name, "timeout") == 0 || strcmp(name, "try") == 0) {
            timeout_ns = cli_option_duration(call, name, 0);
        }
    }
    return timeout_ns;
}

/* Sets the prefixes of `lock` from the first argument, which is normalized as by Go's path.Join.
 * lock->prefix points into `storage`. Returns 0, or prints an error and returns 1. */
static int lock_set_prefix(struct lock *lock, struct buffer *storage)
{
    const char *given = lock->call->argv[0];

    if (given[0] == '/') {
        given++;
    }
    if (given[0] == '/') {
        return cli_fail("Lock setup failed: Invalid key. Key must not begin with a '/': %s", given);
    }
    if (given[0] == '\0' && lock->limit > 1) {
        return cli_fail("Lock setup failed: missing prefix");
    }
    url_path_clean(storage, slice_from_text(given));
    if (!storage->failed && storage->data[storage->size - 1] != '/') {
        buffer_append_char(storage, '/');
    }
    buffer_append_char(storage, '\0');
    if (storage->failed) {
        return cli_fail("out of memory");
    }
    lock->given_prefix = given;
    lock->prefix = storage->data + 1;
    return 0;
}

int cli_lock(const struct cli_call *call)
{
    /* A lock needs consistent reads. Consul ignores -stale too. */
    const struct cli_call consistent = cli_call_without(call, "stale");
    const int64_t timeout_ns = lock_timeout_ns(call);
    struct buffer prefix = {0};
    struct errmsg err = {""};
    struct lock lock = {.call = &consistent,
                        .limit = cli_option_uint(call, "n", 1),
                        .deadline_ms = UINT64_MAX,
                        .verbose = cli_option_on(call, "verbose")};

    if (lock.limit == 0 || lock.limit > INT64_MAX) {
        return cli_fail("Lock holder limit must be positive");
    }
    if (call->argc < 2) {
        return cli_fail("Key prefix and child command must be specified");
    }
    if (timeout_ns < 0) {
        return cli_fail("Timeout must be positive");
    }
    json_t *self = cli_fetch(lock.call, "/v1/agent/self", &err);
    if (self == NULL) {
        return cli_fail("Error querying Consul agent: %s", err.text);
    }
    json_decref(self);
    (void)signal(SIGINT, lock_on_signal);
    (void)signal(SIGTERM, lock_on_signal);
    (void)signal(SIGCHLD, SIG_DFL); /* If it were ignored, the child's status would be lost. */
    int status = lock_set_prefix(&lock, &prefix);

    if (status == 0) {
        status = lock_hold(&lock, (uint64_t)timeout_ns);
    }
    buffer_deinit(&prefix);
    return status;
}
