/* The probes of the site simulator. One for each agent reads a key and renews a session. Others
 * create sessions, renew them at awkward moments and abandon them, and the servers' stores show
 * when these sessions end. */

#include <inttypes.h>
#include <jansson.h>
#include <stdio.h>
#include <string.h>

#include "server/consensus/consensus.h"
#include "server/state/commands/command.h"
#include "session/session.h"
#include "tests/sim/site/site.h"

#define PROBE_KEY "/v1/kv/probe"
#define AVAILABLE_TIME (2 * SECOND)
#define TIMELY_SLACK (5 * SECOND)
#define LIFETIME (20 * SECOND) /* The leader allows twice the TTL of 10 s. */
#define WRITE_TIMEOUT (15 * SECOND)
#define CLOCK_PRECISION (2 * MS) /* The timers count whole milliseconds. */

enum { SESSIONS = 5, TEXT_BYTES = 128 };

/* A session whose end is checked. */
struct watched {
    bool live;
    struct uuid id;
    char target[TEXT_BYTES]; /* the request that renews it */
    /* For each server, the process whose store has contained the session. */
    const struct process *seen_by[HOSTS_MAX];
    uint64_t renewed_at; /* when the last successful request to create or renew it was sent */
    uint64_t ended_at;
    bool expired; /* A leader has tried to propose its end, which fails at once during a stall. */
    uint64_t proposed_at, proposed_term; /* when a leader last appended its end to the log */
    /* A renewal is in progress or has failed, so the time of its last renewal is unknown. */
    bool uncertain;
    /* For how long writes could be committed since its timer was last allowed to restart, and the
     * longest time that a commit took meanwhile. */
    uint64_t age, commit_time;
};

/* The first session is renewed by the probes of all agents. */
static struct watched sessions[SESSIONS];
static uint64_t updated_at;
static json_int_t index_read; /* the highest ModifyIndex that a read of PROBE_KEY has returned */

static const struct node *any_node(void)
{
    return &site.nodes[kernel_random(0, site.node_count - 1)];
}

/* --- the end of a session --- */

static void check_not_early(const struct watched *session)
{
    if (session->ended_at != 0 &&
        session->ended_at + CLOCK_PRECISION < session->renewed_at + LIFETIME &&
        check_exceeds(CHECK_SESSION, 1)) {
        fail("session: %s has ended %" PRId64 " ms after an acknowledged renewal", session->target,
             ((int64_t)session->ended_at - (int64_t)session->renewed_at) / (int64_t)MS);
    }
}

void sessions_read(const struct node *server)
{
    struct store_txn txn;
    struct session record;

    if (!node_runs(server) || server->consensus == NULL || !check_read_begin(server, &txn)) {
        return;
    }
    for (struct watched *session = sessions; session < sessions + SESSIONS; session++) {
        const struct process **seen_by = &session->seen_by[server->host->index];

        if (session->live && session_find(&txn, &session->id, &record)) {
            *seen_by = server->agent;
        } else if (session->live && *seen_by == server->agent && !site.rewound) {
            trace("%s has ended", session->target);
            session->live = false;
            session->ended_at = now;
            check_not_early(session);
        }
    }
    check_read_end(server, &txn);
}

void sessions_update(void)
{
    const uint64_t commit_time = promise_commit_time();

    for (struct watched *session = sessions; session < sessions + SESSIONS; session++) {
        session->live &= !site.rewound;
        if (!session->live || session->uncertain || commit_time == NEVER) {
            continue;
        }
        session->age += now - updated_at;
        if (commit_time > session->commit_time) {
            session->commit_time = commit_time;
        }
        /* A commit waits for the sync in progress, and then for its own. */
        if (session->age > LIFETIME + TIMELY_SLACK + 2 * session->commit_time &&
            check_exceeds(CHECK_TIMELY, 1)) {
            fail("timely: %s still exists %" PRIu64 " ms after its last renewal", session->target,
                 (now - session->renewed_at) / MS);
        }
    }
    updated_at = now;
}

void sessions_restart_timers(void)
{
    for (struct watched *session = sessions; session < sessions + SESSIONS; session++) {
        session->age = 0;
    }
}

WRAP(void, command_encode_session_destroy,
     (struct buffer * out, const struct uuid *id, struct slice cause))
{
    for (struct watched *session = sessions; session < sessions + SESSIONS; session++) {
        session->expired |= uuid_equal(id, &session->id);
    }
    REAL(command_encode_session_destroy)(out, id, cause);
}

void sessions_proposed(struct slice entry, uint64_t term)
{
    struct buffer expiry = {0};

    for (struct watched *session = sessions; session < sessions + SESSIONS; session++) {
        buffer_clear(&expiry);
        REAL(command_encode_session_destroy)(&expiry, &session->id, SLICE_LITERAL("ttl expired"));
        if (entry.size > 0 && memmem(entry.data, entry.size, expiry.data, expiry.size) != NULL) {
            trace("the end of %s is proposed", session->target);
            session->proposed_at = now;
            session->proposed_term = term;
        }
    }
    buffer_deinit(&expiry);
}

/* --- requests --- */

/* Creates a session, and waits until that has succeeded. Its node is not an agent's, so that only
 * the TTL can end it. */
static void create_session(struct watched *session)
{
    struct buffer response = {0};
    uint64_t began_at;

    for (;; thread_sleep(SECOND)) {
        const struct host *host = any_node()->host;

        began_at = now;
        if (!site.rewound &&
            http_call(host, "PUT", "/v1/session/create",
                      SLICE_LITERAL("{\"Node\":\"probe\",\"TTL\":\"10s\",\"Checks\":[]}"),
                      WRITE_TIMEOUT, &response) == 200) {
            break;
        }
        (void)http_call(host, "PUT", "/v1/catalog/register",
                        SLICE_LITERAL("{\"Node\":\"probe\",\"Address\":\"10.1.0.3\"}"),
                        WRITE_TIMEOUT, NULL);
    }
    json_t *created = json_loadb(response.data, response.size, 0, NULL);
    const char *id = json_string_value(json_object_get(created, "ID"));

    *session = (struct watched){.live = true, .renewed_at = began_at};
    (void)uuid_parse(slice_from_text(id), &session->id);
    (void)snprintf(session->target, sizeof(session->target), "/v1/session/renew/%s", id);
    json_decref(created);
    buffer_deinit(&response);
}

static void renew_session(struct watched *session, const struct node *node)
{
    const struct uuid id = session->id;
    const uint64_t began_at = now;
    const bool was_uncertain = session->uncertain;

    session->uncertain = true;
    const int status =
        http_call(node->host, "PUT", session->target, SLICE_EMPTY, AVAILABLE_TIME, NULL);

    if (!uuid_equal(&id, &session->id) || site.rewound) {
        return;
    }
    /* The end of a session is a write, so its outcome may have to wait for the disks. */
    if (status != 200 && status != 404 && !session->expired) {
        promise_request_failed(node, "renewal", began_at, status);
    }
    if (status == 404 && session->live) {
        session->live = false;
        session->ended_at = now;
    }
    if (status == 200) {
        /* A later leader may renew the session, because it can have discarded the proposal. If it
         * has not, the session ends early. */
        if (session->proposed_at != 0 && session->proposed_at < began_at &&
            session->proposed_term == promise_term() && check_exceeds(CHECK_RENEWAL, 1)) {
            fail("renewal: %s has succeeded after the session's end was proposed", session->target);
        }
        session->renewed_at = began_at > session->renewed_at ? began_at : session->renewed_at;
        session->uncertain = was_uncertain;
        session->age = 0;
    }
    check_not_early(session);
}

static void read_key(const struct node *node, struct buffer *response)
{
    const uint64_t began_at = now;
    const json_int_t expected = site.rewound ? 0 : index_read;
    const int status =
        http_call(node->host, "GET", PROBE_KEY, SLICE_EMPTY, AVAILABLE_TIME, response);

    if (status != 200 && status != 404) {
        promise_request_failed(node, "read", began_at, status);
        return;
    }
    json_t *entries = status == 200 ? json_loadb(response->data, response->size, 0, NULL) : NULL;
    const json_int_t index =
        json_integer_value(json_object_get(json_array_get(entries, 0), "ModifyIndex"));

    json_decref(entries);
    if (site.rewound) {
        index_read = 0;
    } else if (index > index_read) {
        index_read = index;
    } else if (index < expected && check_exceeds(CHECK_READ, 1)) {
        fail("read: %s returns an older value than an earlier read did", node->host->name);
    }
}

/* --- threads --- */

static void probe_main(void *context)
{
    const struct node *node = context;
    struct buffer response = {0};

    for (;; thread_sleep(kernel_random(MS, 2 * SECOND))) {
        read_key(node, &response);
        if (sessions[0].live) {
            renew_session(&sessions[0], node);
        }
    }
}

static void writer_main(void *context)
{
    char value[TEXT_BYTES];

    (void)context;
    for (;; thread_sleep(kernel_random(MS, SECOND))) {
        (void)snprintf(value, sizeof(value), "%" PRIu64, now);
        (void)http_call(any_node()->host, "PUT", PROBE_KEY, slice_from_text(value), AVAILABLE_TIME,
                        NULL);
    }
}

/* Creates one session after another. Each is abandoned at once, or is renewed once: at any time, or
 * at about the time at which it expires. */
static void session_main(void *context)
{
    struct watched *session = context;

    for (;; thread_sleep(kernel_random(MS, 5 * SECOND))) {
        const uint64_t plan = session == sessions ? 0 : kernel_random(0, 3);

        create_session(session);
        session->uncertain = session == sessions;
        if (plan == 1) {
            thread_sleep(kernel_random(MS, LIFETIME));
        } else if (plan == 2) {
            thread_sleep(kernel_random(LIFETIME - SECOND, LIFETIME + SECOND));
        }
        if (plan > 0 && plan < 3 && session->live) {
            renew_session(session, any_node());
        }
        /* Renew it between the proposal of its end and the commit, if that takes a while. */
        while (session->live) {
            if (session->proposed_at != 0) {
                const bool was_uncertain = session->uncertain;

                renew_session(session, any_node());
                session->uncertain = was_uncertain || session->proposed_term != promise_term();
            }
            thread_sleep(200 * MS);
        }
    }
}

void probes_start(void)
{
    updated_at = now;
    for (size_t i = 0; i < site.node_count; i++) {
        (void)thread_start(probe_main, &site.nodes[i]);
    }
    for (size_t i = 0; i < SESSIONS; i++) {
        (void)thread_start(session_main, &sessions[i]);
    }
    if (site.busy) {
        (void)thread_start(writer_main, NULL);
    }
}
