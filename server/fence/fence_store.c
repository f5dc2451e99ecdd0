/* Runs the rules' requests to the servers, and asks the servers whether they allow the short
 * delay. */

#include "kv/util/percent.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/fence/fence_internal.h"

enum {
    RELOAD_MS = 1000, /* between two reads of the file because of a refusal */
    STATUS_MS_MIN = 1000,
    STATUS_MS_MAX = 10000,
    STATUS_QUICK_COUNT = 10, /* requests without a result before the interval grows */
};

static void log_result(struct fence_process *process, bool read, enum fence_result result,
                       int status)
{
    const char *problem = process->store.http.problem.text, *verb = read ? "read" : "write";
    uint64_t *said = read ? &process->said.read : &process->said.write;

    if (result == FENCE_DENIED) {
        fence_log_change(said, LOG_ERROR,
                         "the token is denied, so the fence cannot %s the record. Put Patroni's "
                         "token into %s: %s",
                         verb, process->path, problem);
    } else if (result == FENCE_FAILED && status == 409) {
        fence_log(LOG_DEBUG, "the keys have changed before a write: %s", problem);
    } else if (result == FENCE_FAILED) {
        fence_log_change(said, LOG_WARN, "cannot %s the cluster's keys: %s", verb, problem);
    } else if (*said != 0) {
        fence_log(LOG_INFO, "can %s the cluster's keys again", verb);
        *said = 0;
    }
}

static void report_view(struct fence_process *process, uint64_t now_ms)
{
    struct fence_keys *keys = &process->store.keys;

    process->store.confirmed &= keys->view.holder == process->saved.rules.self;
    if (!process->store.confirmed && keys->view.record_index != 0) {
        process->store.allowed = keys->view.record.early;
    }
    if (process->store.allowed) {
        fence_keys_allow_early(keys);
    }
    fence_keys_compare_database(keys, process->saved.system_id);
    fence_on_view(&process->saved.rules, &keys->view, now_ms);
    fence_hosts_update(process);
    fence_log_view(process);
}

/* With TLS 1.3, the agent may close the connection before its alert has been read. */
static bool may_be_refused_certificate(const struct fence_http *http, int status)
{
    return http->endpoint->tls && (status == UV_EPROTO || status == UV_ECONNRESET ||
                                   status == UV_EPIPE || status == UV_EOF);
}

static void on_response(struct fence_http *http, int status)
{
    struct fence_process *process = CONTAINER_OF(http, struct fence_process, store.http);
    const bool read = process->store.request == FENCE_READ || process->store.request == FENCE_WATCH;
    const enum fence_result result =
        read ? fence_http_keys(http, status, &process->file, &process->store.keys)
             : fence_http_result(http, status);
    const uint64_t now_ms = fence_now_ms();

    if (read && result == FENCE_DONE) {
        report_view(process, now_ms);
    } else {
        fence_on_store(&process->saved.rules, result, now_ms);
    }
    log_result(process, read, result, status);
    if (process->store.request == FENCE_END_LOCK && result == FENCE_DONE) {
        fence_log(LOG_WARN,
                  "ending the lock early, because its holder's host has been silent for the delay: "
                  "member=%s delay=%gs",
                  fence_host_name(process, process->store.keys.view.holder),
                  process->store.keys.view.record.delay_ms / 1e3);
    }
    /* Patroni reads renewed certificates by itself, so nobody may think of telling the fence. */
    if ((result == FENCE_DENIED || may_be_refused_certificate(http, status)) &&
        now_ms >= process->reload_ms) {
        process->reload_ms = now_ms + RELOAD_MS;
        fence_reload(process, false);
    }
    process->store.request = FENCE_IDLE;
    fence_advance(process);
}

void fence_store_start(struct fence_process *process, const struct fence_actions *actions,
                       uint64_t now_ms)
{
    struct buffer path = {0}, body = {0};

    if (actions->request == FENCE_IDLE) {
        return;
    }
    process->store.request = actions->request;
    if (actions->request == FENCE_READ || actions->request == FENCE_WATCH) {
        fence_http_list(&process->store.http, &process->file,
                        actions->request == FENCE_WATCH ? process->saved.rules.view.index : 0);
        return;
    }
    buffer_append_text(&path, "/v1/txn");
    fence_keys_put_write(&body, &process->file, &process->store.keys, actions,
                         wall_now_ms() - duration_since_ms(actions->report.at_ms, now_ms));
    fence_http_start(&process->store.http, &path, &body, FENCE_STORE_MS);
    buffer_deinit(&path);
    buffer_deinit(&body);
}

/* --- the servers' permission --- */

static void on_status(struct fence_http *http, int status)
{
    struct fence_process *process = CONTAINER_OF(http, struct fence_process, store.status_http);
    const enum tristate permission =
        status == 200 ? fence_keys_permission(http_response_body(&http->response))
                      : TRISTATE_UNCLEAR;
    const bool allowed = permission == TRISTATE_YES;

    if (permission == TRISTATE_UNCLEAR) {
        return;
    }
    if (!allowed && (process->store.allowed || !process->store.confirmed)) {
        fence_log(LOG_WARN, "the long delay applies, because a server sets allow_early_failover "
                            "to false");
    }
    /* A watch may end early, and its view then has the new delay. */
    if (allowed != process->store.allowed && process->store.request == FENCE_WATCH) {
        fence_http_list(&process->store.http, &process->file, 0);
    }
    process->store.allowed = allowed;
    process->store.confirmed = true;
    process->store.status_ms = fence_now_ms() + STATUS_MS_MAX;
}

static void request_status(struct fence_process *process)
{
    struct buffer key = {0}, filter = {0}, path = {0};

    buffer_printf(&key, "%s/leader", process->file.prefix);
    buffer_append_text(&filter, "LeaderKey == ");
    json_put_string(&filter, buffer_slice(&key));
    buffer_append_text(&path, "/v1/operator/patroni?limit=1&filter=");
    percent_encode(&path, buffer_slice(&filter), PERCENT_UNRESERVED);
    /* This spares the server the clusters before ours. */
    buffer_append_text(&path, "&after=");
    percent_encode(&path, slice_from_text(process->file.prefix), PERCENT_UNRESERVED);
    path.failed |= key.failed || filter.failed;
    fence_http_start(&process->store.status_http, &path, NULL, FENCE_STORE_MS);
    buffer_deinit(&key);
    buffer_deinit(&filter);
    buffer_deinit(&path);
}

void fence_store_tick(struct fence_process *process, uint64_t now_ms)
{
    const struct fence_keys *keys = &process->store.keys;

    if (keys->view.holder != process->saved.rules.self || keys->view.off ||
        keys->settings.choice != PATRONI_FENCE_SHORT) {
        process->store.status_ms = process->store.status_count = 0;
    } else if (now_ms >= process->store.status_ms && !process->store.status_http.running) {
        const uint64_t count = ++process->store.status_count;

        process->store.status_ms =
            now_ms + min_u64(STATUS_MS_MAX, STATUS_MS_MIN * (max_u64(count, STATUS_QUICK_COUNT) -
                                                             STATUS_QUICK_COUNT + 1));
        request_status(process);
    }
}

bool fence_store_open(struct fence_process *process, struct errmsg *err)
{
    struct fence_http http = {.endpoint = &process->file.agent, .token = process->file.token};

    if (!fence_http_load_tls(&process->file, &http, err)) {
        return false;
    }
    process->store.http = process->store.status_http = http;
    process->store.http.done = on_response;
    process->store.status_http.done = on_status;
    fence_http_init(&process->store.http, process->loop);
    fence_http_init(&process->store.status_http, process->loop);
    return true;
}
