/* The `watch` command. It prints the result of a query once, or runs a handler whenever the result
 * changes. */

#include <errno.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/base/json.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_child.h"
#include "server/cli/core/cli_client.h"
#include "server/config/config.h"
#include "server/daemon/daemon_watch.h"
#include "server/net/check/probe.h"

enum {
    /* delay before retrying the first failed query; doubles after each further failure, except in
     * watches that an agent runs */
    WATCH_RETRY_S = 5,
    /* maximum seconds between retries of a failed watch query, as in Consul */
    WATCH_RETRY_S_MAX = 180,
    /* An agent repeats a handler that has failed after this pause, which doubles up to the maximum.
     */
    WATCH_REPEAT_S = 2,
    WATCH_REPEAT_S_MAX = 60,
    WATCH_POST_S = 10, /* default timeout of an HTTP handler */
    /* inactivity timeout of a watch's query; exceeds the ten-minute maximum wait of a blocking
     * query */
    WATCH_SILENCE_S = 700,
    /* Servers that were rebuilt have lower indexes, so no change ends a query with an old one. A
     * watch notices that after this wait, even if none of its queries has failed. */
    WATCH_WAIT_S = 10,
    /* The end of a wait repeats the result, so each wait grows by 1 s for this many bytes of it. */
    WATCH_BYTES_PER_S = 4096,
};

enum watch_outcome { WATCH_SUCCEEDED, WATCH_FAILED, WATCH_NOT_STARTED };

/* Consul's CLI prints every field of its Go structs in declaration order, even if the response
 * omits the field. These JSON templates give that order and the default values. */
#define WATCH_NODE                                                                                 \
    "{\"ID\":\"\",\"Node\":\"\",\"Address\":\"\",\"Datacenter\":\"\",\"TaggedAddresses\":null,"    \
    "\"Meta\":null,\"CreateIndex\":0,\"ModifyIndex\":0}"
#define WATCH_CHECK                                                                                \
    "{\"Node\":\"\",\"CheckID\":\"\",\"Name\":\"\",\"Status\":\"\",\"Notes\":\"\","                \
    "\"Output\":\"\",\"ServiceID\":\"\",\"ServiceName\":\"\",\"ServiceTags\":[],\"Type\":\"\","    \
    "\"Definition\":{\"Interval\":\"0s\",\"Timeout\":\"0s\","                                      \
    "\"DeregisterCriticalServiceAfter\":\"0s\",\"HTTP\":\"\",\"Header\":null,\"Method\":\"\","     \
    "\"Body\":\"\",\"TLSSkipVerify\":false,\"TCP\":\"\"},\"CreateIndex\":0,\"ModifyIndex\":0}"
#define WATCH_KEY                                                                                  \
    "{\"Key\":\"\",\"CreateIndex\":0,\"ModifyIndex\":0,\"LockIndex\":0,\"Flags\":0,"               \
    "\"Value\":null,\"Session\":\"\"}"
#define WATCH_SERVICE                                                                              \
    "{\"ID\":\"\",\"Service\":\"\",\"Tags\":[],\"Meta\":null,\"Port\":0,\"Address\":\"\","         \
    "\"Weights\":{\"Passing\":1,\"Warning\":1},\"EnableTagOverride\":false,\"CreateIndex\":0,"     \
    "\"ModifyIndex\":0,\"Proxy\":{\"MeshGateway\":{},\"Expose\":{}},\"Connect\":{}}"

/* Maps a watch type to the template for its result. Results of other types are printed
 * unchanged. */
static const char watch_shapes[] =
    "{\"key\":[" WATCH_KEY "],\"keyprefix\":[" WATCH_KEY "],\"nodes\":[" WATCH_NODE "],"
    "\"service\":[{\"Node\":" WATCH_NODE ",\"Service\":" WATCH_SERVICE ",\"Checks\":[" WATCH_CHECK
    "]}],"
    "\"checks\":[" WATCH_CHECK "]}";

struct watch_run {
    const struct cli_call *call; /* connection options and the handler's command line */
    const json_t *plan; /* what to watch, in the format of a `watches` configuration entry */
    const struct config_watch_type *type;
    /* the plan's http_handler_config if results are sent to a URL, otherwise NULL */
    const json_t *http;
    bool shell;
    /* Set for a watch that an agent runs. Such a watch repeats a handler that has failed, and
     * retries failed queries without backoff. */
    bool steadfast;
};

static void watch_put_param(struct buffer *out, const char *name, const json_t *value)
{
    if (json_string_length(value) > 0) {
        buffer_printf(out, "%s=", name);
        cli_put_escaped(out, json_string_value(value));
        buffer_append_char(out, '&');
    }
}

/* Appends the request path and query that fetch the data which the watch `plan` describes. The
 * result ends in '?' or '&', so that the caller can append another parameter. */
static void watch_put_path(struct buffer *out, const json_t *plan,
                           const struct config_watch_type *type)
{
    const char *service = json_get_text(plan, "service"), *state = json_get_text(plan, "state");
    const json_t *tags = json_object_get(plan, "tag");

    if (strncmp(type->name, "key", 3) == 0) {
        const char *key = json_get_text(plan, type->parameter);

        cli_put_key(out, key + (key[0] == '/'));
    } else if (strcmp(type->name, "service") == 0 || strcmp(type->name, "checks") == 0) {
        buffer_printf(out, "/v1/health/%s/", service[0] != 0 ? type->name : "state");
        cli_put_escaped(out, service[0] != 0 ? service : state[0] != 0 ? state : "any");
    } else if (strcmp(type->name, "event") == 0) {
        buffer_append_text(out, "/v1/event/list");
    } else {
        buffer_printf(out, "/v1/catalog/%s", type->name);
    }
    buffer_append_text(out, strcmp(type->name, "keyprefix") == 0 ? "?recurse=&" : "?");
    buffer_append_text(out, json_is_true(json_object_get(plan, "passingonly")) ? "passing=1&" : "");
    watch_put_param(out, "name", json_object_get(plan, "name"));
    watch_put_param(out, "filter", json_object_get(plan, "filter"));
    watch_put_param(out, "tag", tags);
    for (size_t i = 0; i < json_array_size(tags); i++) {
        watch_put_param(out, "tag", json_array_get(tags, i));
    }
}

/* --- formatting the result --- */

/* Appends `value` as JSON, following the template `shape`. If the template is an object, the output
 * has exactly the template's members, in the template's order. A member that `value` lacks gets the
 * template's value. If `shape` is NULL, `value` is written unchanged. */
static void watch_put(struct buffer *out, json_t *shape, json_t *value)
{
    json_t *from = json_is_object(shape) ? shape : value;
    const char *name;
    json_t *member;
    size_t at;

    if (value == NULL) {
        value = shape != NULL ? shape : json_null();
    }
    switch (json_typeof(value)) {
    case JSON_OBJECT:
        json_open(out, '{');
        json_object_foreach(from, name, member)
        {
            json_member_named(out, slice_from_text(name));
            watch_put(out, from == shape ? member : NULL, json_object_get(value, name));
        }
        buffer_append_char(out, '}');
        break;
    case JSON_ARRAY:
        json_open(out, '[');
        json_array_foreach(value, at, member)
        {
            json_next(out);
            watch_put(out, json_array_get(shape, 0), member);
        }
        buffer_append_char(out, ']');
        break;
    case JSON_STRING:
        /* The template expects a number, so this is a KV entry's Flags, which cli_fetch_next() has
         * converted to a string. Write it without quotes. */
        if (json_is_integer(shape)) {
            buffer_append_text(out, json_string_value(value));
            break;
        }
        json_put_string(out, slice_from(json_string_value(value), json_string_length(value)));
        break;
    case JSON_INTEGER:
        json_put_i64(out, json_integer_value(value));
        break;
    case JSON_REAL:
        json_put_double(out, json_real_value(value));
        break;
    case JSON_TRUE:
    case JSON_FALSE:
        json_put_bool(out, json_is_true(value));
        break;
    case JSON_NULL:
        buffer_append_text(out, "null");
        break;
    }
}

/* Appends the result as Consul's CLI prints it. A key watch yields a single entry instead of an
 * array, and a missing key or prefix yields null. */
static void watch_put_result(struct buffer *out, const struct config_watch_type *type,
                             json_t *response)
{
    json_t *shapes = json_loads(watch_shapes, 0, NULL);
    json_t *shape = json_object_get(shapes, type->name);
    const bool keys = strncmp(type->name, "key", 3) == 0;

    if (keys && json_array_size(response) == 0) {
        buffer_append_text(out, "null");
    } else if (strcmp(type->name, "key") == 0) {
        watch_put(out, json_array_get(shape, 0), json_array_get(response, 0));
    } else {
        watch_put(out, shape, response);
    }
    json_decref(shapes);
}

/* Reduces `events` to those that the handler has not received yet, by removing all events up to and
 * including the one whose ID is `seen`. Also sets `newest` to the ID of the newest event. */
static void watch_keep_new_events(json_t *events, const char *seen,
                                  char newest[UUID_TEXT_BYTES + 1])
{
    size_t old = json_array_size(events);

    while (old > 0 && strcmp(json_get_text(json_array_get(events, old - 1), "ID"), seen) != 0) {
        old--;
    }
    (void)snprintf(newest, UUID_TEXT_BYTES + 1, "%s",
                   json_get_text(json_array_get(events, json_array_size(events) - 1), "ID"));
    while (old-- > 0) {
        (void)json_array_remove(events, 0);
    }
}

/* --- running the handler --- */

/* The state that an agent reads. Nobody reads it if the watch was started from the command line. */
static struct daemon_watch_state *watch_state = &(struct daemon_watch_state){0};

/* Exits on a signal. A running handler then receives SIGTERM (see cli_child_start). */
static void watch_on_signal(int number)
{
    (void)number;
    _exit(0); /* Consul's CLI also exits with status 0. */
}

/* State for watch_on_hangup. */
static volatile sig_atomic_t watch_handler_runs, watch_retired;

/* An agent sends SIGHUP when a reload replaces this watch. A running handler must finish first. */
static void watch_on_hangup(int number)
{
    watch_retired = 1;
    if (!watch_handler_runs) {
        watch_on_signal(number);
    }
}

/* Runs the handler with the result on its standard input. Prints an error on failure. */
static enum watch_outcome watch_execute(const struct watch_run *run, const struct buffer *result,
                                        uint64_t index)
{
    const int input = memfd_create("result", MFD_CLOEXEC); /* It needs no space in /tmp. */
    char number[32];
    char ended[64];
    int status = 0;

    if (input < 0 || pwrite(input, result->data, result->size, 0) != (ssize_t)result->size) {
        (void)cli_fail("Error executing handler: cannot write its input: %s", strerror(errno));
        if (input >= 0) {
            (void)close(input);
        }
        return WATCH_NOT_STARTED;
    }
    (void)snprintf(number, sizeof(number), "%" PRIu64, index);
    const struct cli_child child = {.argc = run->call->argc,
                                    .argv = run->call->argv,
                                    .shell = run->shell,
                                    .ignores_user_shell = run->steadfast,
                                    .supervised = run->steadfast,
                                    .input = input,
                                    .name = "CONSUL_INDEX",
                                    .variable = number};
    const pid_t pid = cli_child_start(&child);

    (void)close(input); /* The child has its own descriptor for the file. */
    if (pid < 0) {
        (void)cli_fail("Error executing handler: cannot start it: %s", strerror(errno));
        return WATCH_NOT_STARTED;
    }
    if (child.supervised) {
        watch_state->group = pid;
    }
    while (waitpid(pid, &status, 0) < 0 && errno == EINTR) {
    }
    watch_state->group = 0;
    cli_child_describe(status, ended, sizeof(ended));
    if (ended[0] != 0) {
        (void)cli_fail("Error executing handler: %s", ended);
        return WATCH_FAILED;
    }
    return WATCH_SUCCEEDED;
}

static void watch_on_posted(void *context, enum probe_status status, struct slice output)
{
    enum watch_outcome *outcome = context;

    if (status == PROBE_PASSING) {
        *outcome = WATCH_SUCCEEDED;
        return;
    }
    (void)cli_fail("Error calling handler: %.*s", (int)output.size, output.data);
    *outcome = WATCH_FAILED;
}

/* Sends the result to an HTTP handler. Prints an error on failure. */
static enum watch_outcome watch_post(const json_t *http, const struct buffer *result,
                                     uint64_t index)
{
    json_t *header = json_pack("{s:[s], s:[o]}", "Content-Type", "application/json",
                               "X-Consul-Index", json_sprintf("%" PRIu64, index));
    const char *method = json_get_text(http, "method");
    bool sent = false;
    struct probe_spec spec = {.http = slice_from_text(json_get_text(http, "path")),
                              .method = slice_from_text(method[0] != 0 ? method : "POST"),
                              .body = buffer_slice(result),
                              .header = header,
                              .timeout_ms = WATCH_POST_S * 1000,
                              .tls_skip_verify =
                                  json_is_true(json_object_get(http, "tls_skip_verify")),
                              .tls_server_name = SLICE_EMPTY,
                              .request_sent = &sent};
    void (*const on_broken_pipe)(int) = signal(SIGPIPE, SIG_IGN);
    enum watch_outcome outcome = WATCH_NOT_STARTED;
    int64_t ns;

    /* Add the handler's configured headers. The call fails harmlessly if there are none. */
    (void)json_object_update(header, json_object_get(http, "header"));
    if (duration_parse(slice_from_text(json_get_text(http, "timeout")), &ns, NULL) && ns > 0) {
        /* Round up, because a probe needs a timeout of at least one millisecond. */
        spec.timeout_ms = ((uint64_t)ns + NS_PER_MS - 1) / NS_PER_MS;
    }
    if (slice_starts_with(spec.http, SLICE_LITERAL("https"))) {
        /* If this fails, the HTTP request to the handler reports an error. */
        (void)tls_context_new(&(struct tls_options){0}, &spec.tls, NULL);
    }
    uv_update_time(uv_default_loop());
    if (probe_start(uv_default_loop(), &spec, watch_on_posted, &outcome) != NULL) {
        (void)uv_run(uv_default_loop(), UV_RUN_DEFAULT);
    }
    (void)signal(SIGPIPE, on_broken_pipe);
    tls_context_free(spec.tls);
    json_decref(header);
    if (!sent) {
        return WATCH_NOT_STARTED;
    }
    return outcome;
}

/* Passes the result to the handler. Exits afterwards if the agent has been reloaded meanwhile. */
static enum watch_outcome watch_deliver(const struct watch_run *run, const struct buffer *result,
                                        uint64_t index)
{
    enum watch_outcome outcome = WATCH_NOT_STARTED;

    watch_handler_runs = 1;
    if (result->failed) {
        (void)cli_fail("Error executing handler: out of memory");
    } else if (run->http != NULL) {
        outcome = watch_post(run->http, result, index);
    } else {
        outcome = watch_execute(run, result, index);
    }
    watch_state->failed = outcome != WATCH_SUCCEEDED;
    watch_handler_runs = 0;
    if (watch_retired) {
        _exit(0);
    }
    return outcome;
}

/* --- the watch loop --- */

/* When the handler is to run even if the result has not changed. */
struct watch_retry {
    uint64_t due_ms;  /* on the clock of watch_now_ms; UINT64_MAX for never */
    unsigned pause_s; /* after the last failure with the present result; 0 if there was none */
};

static uint64_t watch_now_ms(void)
{
    return uv_hrtime() / NS_PER_MS;
}

/* Plans the next attempt after a run. An event is not repeated once its handler has started,
 * because it is an action and not a value. */
static void watch_plan_retry(struct watch_retry *retry, enum watch_outcome outcome, bool events)
{
    if (outcome == WATCH_NOT_STARTED) {
        retry->due_ms = watch_now_ms() + WATCH_RETRY_S * MS_PER_S;
    } else if (outcome == WATCH_FAILED && !events) {
        retry->pause_s = retry->pause_s == 0
                             ? WATCH_REPEAT_S
                             : (unsigned)min_u64(2 * retry->pause_s, WATCH_REPEAT_S_MAX);
        retry->due_ms = watch_now_ms() + retry->pause_s * MS_PER_S;
    } else {
        *retry = (struct watch_retry){.due_ms = UINT64_MAX};
    }
}

/* Returns how long the next query may block. The pause before a retry is spent there, so that it
 * delays no newer result. `last_bytes` is the size of the last result. */
static uint64_t watch_wait_ms(const struct watch_retry *retry, size_t last_bytes)
{
    const uint64_t usual_ms = (WATCH_WAIT_S + last_bytes / WATCH_BYTES_PER_S) * MS_PER_S;
    const uint64_t now_ms = watch_now_ms();

    /* A wait of 0 would select the servers' default. */
    return retry->due_ms > now_ms ? min_u64(usual_ms, retry->due_ms - now_ms) : 1;
}

/* Runs one query that blocks on `*index` for up to `wait_ms`, and updates `*index`. The caller owns
 * the result. On failure, returns NULL and fills `err`. */
static json_t *watch_query(const struct watch_run *run, uint64_t wait_ms, uint64_t *index,
                           struct errmsg *err)
{
    struct cli_response head = {0};
    struct buffer target = {0};

    watch_put_path(&target, run->plan, run->type);
    buffer_printf(&target, "index=%" PRIu64, *index);
    if (*index != 0) {
        buffer_printf(&target, "&wait=%" PRIu64 "ms", wait_ms);
    }
    json_t *response = cli_read(run->call, &target, WATCH_SILENCE_S, &head, err);

    *index = head.index;
    return response;
}

/* Repeats watch_query until it succeeds. */
static json_t *watch_fetch(const struct watch_run *run, uint64_t wait_ms, uint64_t *index)
{
    unsigned wait_s = WATCH_RETRY_S;
    struct errmsg err;
    json_t *response;

    while ((response = watch_query(run, wait_ms, index, &err)) == NULL) {
        (void)cli_fail("consul.watch: Watch errored: type=%s error=\"%s\" retry=%us",
                       run->type->name, err.text, wait_s);
        (void)sleep(wait_s);
        *index = 0; /* The servers may have been rebuilt. Consul forgets the index too. */
        /* A watch that an agent runs does not back off. Its handler may have to react to failovers,
         * and after a long delay it could miss one. */
        if (!run->steadfast) {
            wait_s *= 2;
        }
        if (wait_s > WATCH_RETRY_S_MAX) {
            wait_s = WATCH_RETRY_S_MAX;
        }
    }
    return response;
}

/* Prints the current result, and returns the exit status. */
static int watch_print(const struct watch_run *run)
{
    struct buffer result = {0}, text = {0};
    struct errmsg err;
    uint64_t index = 0;
    json_t *response = watch_query(run, 0, &index, &err);

    if (response == NULL) {
        return cli_fail("Error querying Consul agent: %s", err.text);
    }
    watch_put_result(&result, run->type, response);
    json_indent(&text, buffer_slice(&result));
    (void)cli_print_lines(buffer_slice(&text));
    buffer_deinit(&text);
    buffer_deinit(&result);
    json_decref(response);
    return 0;
}

/* Without a handler, prints the first result and returns. Otherwise runs the handler for the first
 * result and for every change. Returns the exit status. */
static int watch_follow(const struct watch_run *run)
{
    const bool events = strcmp(run->type->name, "event") == 0;
    enum watch_outcome outcome = WATCH_NOT_STARTED;
    char seen[UUID_TEXT_BYTES + 1] = "", newest[UUID_TEXT_BYTES + 1] = "";
    struct watch_retry retry = {0};
    struct buffer last = {0};
    uint64_t index = 0;

    (void)signal(SIGINT, watch_on_signal);
    (void)signal(SIGTERM, watch_on_signal);
    if (run->call->argc == 0 && run->http == NULL) {
        return watch_print(run);
    }
    do {
        const uint64_t before = index;
        json_t *response = watch_fetch(run, watch_wait_ms(&retry, last.size), &index);
        struct buffer result = {0};

        if (events) {
            watch_keep_new_events(response, seen, newest);
        }
        watch_put_result(&result, run->type, response);
        buffer_append_char(&result, '\n');
        json_decref(response);
        if (events ? index != before : !slice_equal(buffer_slice(&result), buffer_slice(&last))) {
            retry = (struct watch_retry){0}; /* A new result is due at once. */
        }
        if (watch_now_ms() >= retry.due_ms) {
            outcome = watch_deliver(run, &result, index);
            watch_plan_retry(&retry, outcome, events);
        }
        buffer_deinit(&last);
        last = result;
        if (outcome != WATCH_NOT_STARTED) {
            memcpy(seen, newest, sizeof(seen));
        }
    } while (run->steadfast || outcome == WATCH_SUCCEEDED);
    buffer_deinit(&last);
    return 1;
}

/* Like watch_follow, but reports to the agent through the start of standard input. */
static int watch_follow_for_agent(const struct watch_run *run)
{
    struct daemon_watch_state *shared =
        mmap(NULL, sizeof(*shared), PROT_READ | PROT_WRITE, MAP_SHARED, STDIN_FILENO, 0);

    if (shared == MAP_FAILED) {
        return cli_fail("Error starting the watch: cannot map its input: %s", strerror(errno));
    }
    watch_state = shared;
    return watch_follow(run);
}

/* Implements -plan, which an agent uses to run a configured watch. Standard input holds a JSON
 * object with "plan" (one entry of `watches`), "options" (the connection options) and "parent" (the
 * agent's process ID). This process exits when the agent does. */
static int watch_for_agent(const struct cli_call *outer)
{
    json_t *input = json_loadf(stdin, 0, NULL);
    json_t *words = json_object_get(input, "options");
    const json_t *plan = json_object_get(input, "plan");
    struct errmsg err = {"out of memory"};
    struct cli_call call = *outer;
    struct watch_run run = {
        .call = &call, .plan = plan, .type = config_watch_type(plan, &err), .steadfast = true};

    (void)prctl(PR_SET_PDEATHSIG, SIGTERM);
    (void)signal(SIGHUP, watch_on_hangup);
    (void)prctl(PR_SET_NAME, "proconsul-watch");
    (void)prctl(PR_SET_DUMPABLE, 0);
    closefrom(STDERR_FILENO + 1);
    /* Send stdout to stderr, because the agent reads only this process's stderr. */
    (void)dup2(STDERR_FILENO, STDOUT_FILENO);
    (void)setvbuf(stderr, NULL, _IOLBF, 0);
    call.own_agent = true;
    (void)json_array_append_new(words, json_sprintf("-token=%s", json_get_text(plan, "token")));
    (void)json_array_append_new(words,
                                json_sprintf("-datacenter=%s", json_get_text(plan, "datacenter")));
    (void)json_array_append_new(
        words, json_sprintf("-stale=%d", json_is_true(json_object_get(plan, "stale"))));
    (void)json_array_append_new(words, json_string("--"));
    run.shell = json_array_append(words, json_object_get(plan, "handler")) == 0;
    if (!run.shell && json_array_extend(words, json_object_get(plan, "args")) != 0) {
        run.http = json_object_get(plan, "http_handler_config");
    }
    char **argv = calloc(json_array_size(words) + 1, sizeof(*argv));

    for (size_t i = 0; argv != NULL && i < json_array_size(words); i++) {
        argv[i] = (char *)(uintptr_t)json_slice(json_array_get(words, i)).data;
    }
    const int status =
        getppid() != json_integer_value(json_object_get(input, "parent"))
            ? cli_fail("-plan is an internal option that only the parent agent can use")
        : argv != NULL && run.type != NULL &&
                cli_parse(&call, outer->command, (int)json_array_size(words), argv, &err)
            ? watch_follow_for_agent(&run)
            : cli_fail("%s", err.text);

    free(argv);
    json_decref(input);
    return status;
}

int cli_watch(const struct cli_call *call)
{
    static const char *const parameters[] = {"type",  "key",  "prefix", "service",
                                             "state", "name", "filter"};
    const char *passing = cli_option_text(call, "passingonly"), *tag;
    struct errmsg err;

    if (cli_option_on(call, "plan")) {
        return watch_for_agent(call);
    }
    if (cli_option_text(call, "type") == NULL) {
        return cli_misuse(call, "Watch type must be specified");
    }
    if (passing != NULL && !slice_parse_bool(slice_from_text(passing), &(bool){0})) {
        return cli_fail(
            "Failed to parse passingonly flag: strconv.ParseBool: parsing \"%s\": invalid syntax",
            passing);
    }
    json_t *plan = json_pack(
        "{s:o*, s:o*}", "tag", cli_option_text(call, "tag") == NULL ? NULL : json_array(),
        "passingonly", passing == NULL ? NULL : json_boolean(cli_option_on(call, "passingonly")));

    for (size_t i = 0; i < ARRAY_COUNT(parameters); i++) {
        /* For an option that was not given, the value is NULL. The call then fails harmlessly and
         * adds nothing to the plan. */
        (void)json_object_set_new(plan, parameters[i],
                                  json_string_nocheck(cli_option_text(call, parameters[i])));
    }
    for (size_t position = 0; (tag = cli_option_next(call, "tag", &position)) != NULL;) {
        (void)json_array_append_new(json_object_get(plan, "tag"), json_string_nocheck(tag));
    }
    const struct watch_run run = {.call = call,
                                  .plan = plan,
                                  .type = config_watch_type(plan, &err),
                                  .shell = cli_option(call, "shell") == NULL ||
                                           cli_option_on(call, "shell")};
    const int status = run.type == NULL ? cli_fail("%s", err.text) : watch_follow(&run);

    json_decref(plan);
    return status;
}
