/* consul watch: prints what the cluster knows of something, or runs a handler at each change. */

#include <errno.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "server/base/json.h"
#include "server/check/probe.h"
#include "server/cli/cli.h"
#include "server/cli/cli_child.h"
#include "server/cli/cli_client.h"
#include "server/config/config.h"

enum {
    WATCH_RETRY_S = 5,       /* after the first failure, then twice as long and so on, */
    WATCH_RETRY_S_MAX = 180, /* as Consul waits */
    WATCH_POST_S = 10,       /* for an HTTP handler that names no time */
    WATCH_SILENCE_S = 700,   /* a blocking query waits for five minutes, or for ten */
};

/* Consul's program prints all members of its own records, in their order, whatever the answer has:
 * here they stand with what they are when missing. */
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

/* Of the answers of each type; those of others are printed as they are. */
static const char watch_shapes[] =
    "{\"key\":[" WATCH_KEY "],\"keyprefix\":[" WATCH_KEY "],\"nodes\":[" WATCH_NODE "],"
    "\"service\":[{\"Node\":" WATCH_NODE ",\"Service\":" WATCH_SERVICE ",\"Checks\":[" WATCH_CHECK
    "]}],"
    "\"checks\":[" WATCH_CHECK "]}";

struct watch_run {
    const struct cli_call *call; /* whom to ask, and the handler's words */
    const json_t *plan;          /* what to ask for, as in `watches` of a configuration */
    const struct config_watch_type *type;
    const json_t *http; /* http_handler_config, if that is the handler */
    bool shell;
    bool steadfast; /* a handler that fails does not end the watch */
};

static const char *plan_text(const json_t *plan, const char *name)
{
    return json_slice(json_object_get(plan, name)).data;
}

static void watch_put_param(struct buffer *out, const char *name, const json_t *value)
{
    if (json_string_length(value) > 0) {
        buffer_printf(out, "%s=", name);
        cli_put_escaped(out, json_string_value(value));
        buffer_append_char(out, '&');
    }
}

/* Path and query, to which more parameters may be added. */
static void watch_put_path(struct buffer *out, const json_t *plan,
                           const struct config_watch_type *type)
{
    const char *service = plan_text(plan, "service"), *state = plan_text(plan, "state");
    const json_t *tags = json_object_get(plan, "tag");

    if (strncmp(type->name, "key", 3) == 0) {
        const char *key = plan_text(plan, type->parameter);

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
    watch_put_param(out, "tag", tags);
    for (size_t i = 0; i < json_array_size(tags); i++) {
        watch_put_param(out, "tag", json_array_get(tags, i));
    }
}

/* --- the result --- */

/* Writes `value` with all members that `shape` has, in its order; a member that is no object there
 * is written as it is. NULL: there is no shape. */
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
        if (json_is_integer(shape)) { /* cli_fetch_next makes texts of large numbers. */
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

/* The answer as Consul's program tells it: one entry for a key, null for what is missing. */
static void watch_put_result(struct buffer *out, const struct config_watch_type *type,
                             json_t *answer)
{
    json_t *shapes = json_loads(watch_shapes, 0, NULL);
    json_t *shape = json_object_get(shapes, type->name);
    const bool keys = strncmp(type->name, "key", 3) == 0;

    if (keys && json_array_size(answer) == 0) {
        buffer_append_text(out, "null");
    } else if (strcmp(type->name, "key") == 0) {
        watch_put(out, json_array_get(shape, 0), json_array_get(answer, 0));
    } else {
        watch_put(out, shape, answer);
    }
    json_decref(shapes);
}

/* Leaves the events behind the one with the id `seen`, which becomes that of the newest. */
static void watch_keep_new_events(json_t *events, char seen[UUID_TEXT_BYTES + 1])
{
    size_t old = json_array_size(events);

    while (old > 0 && strcmp(plan_text(json_array_get(events, old - 1), "ID"), seen) != 0) {
        old--;
    }
    (void)snprintf(seen, UUID_TEXT_BYTES + 1, "%s",
                   plan_text(json_array_get(events, json_array_size(events) - 1), "ID"));
    while (old-- > 0) {
        (void)json_array_remove(events, 0);
    }
}

/* --- the handler --- */

/* A signal ends the watch, and the handler with it. */
static void watch_on_signal(int number)
{
    (void)number;
    _exit(0); /* as Consul's program: what was printed is out */
}

/* Runs the handler with the result on its standard input. Returns 0, or 1 after it has said why. */
static int watch_execute(const struct watch_run *run, const struct buffer *result, uint64_t index)
{
    FILE *file = tmpfile();
    char number[32];
    char ended[64];
    int status = 0;

    if (file == NULL || fwrite(result->data, 1, result->size, file) != result->size ||
        fflush(file) != 0 || fseek(file, 0, SEEK_SET) != 0) {
        return cli_fail("Error executing handler: cannot write its input: %s", strerror(errno));
    }
    (void)snprintf(number, sizeof(number), "%" PRIu64, index);
    const struct cli_child child = {.argc = run->call->argc,
                                    .argv = run->call->argv,
                                    .shell = run->shell,
                                    .input = fileno(file),
                                    .name = "CONSUL_INDEX",
                                    .variable = number};
    const pid_t pid = cli_child_start(&child);

    (void)fclose(file); /* The child has it. */
    if (pid < 0) {
        return cli_fail("Error executing handler: %s", strerror(errno));
    }
    while (waitpid(pid, &status, 0) < 0 && errno == EINTR) {
    }
    cli_child_describe(status, ended, sizeof(ended));
    return ended[0] == 0 ? 0 : cli_fail("Error executing handler: %s", ended);
}

static void watch_on_posted(void *context, enum probe_status status, struct slice output)
{
    *(int *)context = status == PROBE_PASSING
                          ? 0
                          : cli_fail("Error calling handler: %.*s", (int)output.size, output.data);
}

/* The same for an HTTP handler. */
static int watch_post(const json_t *http, const struct buffer *result, uint64_t index)
{
    json_t *header = json_pack("{s:[s], s:[o]}", "Content-Type", "application/json",
                               "X-Consul-Index", json_sprintf("%" PRIu64, index));
    const char *method = plan_text(http, "method");
    struct probe_spec spec = {.http = slice_from_text(plan_text(http, "path")),
                              .method = slice_from_text(method[0] != 0 ? method : "POST"),
                              .body = buffer_slice(result),
                              .header = header,
                              .timeout_ms = WATCH_POST_S * 1000,
                              .tls_skip_verify =
                                  json_is_true(json_object_get(http, "tls_skip_verify")),
                              .tls_server_name = SLICE_EMPTY};
    void (*const on_broken_pipe)(int) = signal(SIGPIPE, SIG_IGN);
    int64_t ns;
    int status = 1;

    (void)json_object_update(header, json_object_get(http, "header")); /* There may be none. */
    if (duration_parse(slice_from_text(plan_text(http, "timeout")), &ns, NULL)) {
        spec.timeout_ms = (uint64_t)ns / 1000000;
    }
    if (slice_starts_with(spec.http, SLICE_LITERAL("https"))) {
        (void)tls_context_new(&(struct tls_options){0}, &spec.tls, NULL); /* The probe tells. */
    }
    uv_update_time(uv_default_loop());
    if (probe_start(uv_default_loop(), &spec, watch_on_posted, &status) != NULL) {
        (void)uv_run(uv_default_loop(), UV_RUN_DEFAULT);
    }
    (void)signal(SIGPIPE, on_broken_pipe);
    tls_context_free(spec.tls);
    json_decref(header);
    return status;
}

/* --- the watch --- */

/* The answer after `*index`, which it moves on. Returns owned. `once`: NULL after a failure; else
 * it asks until there is one. */
static json_t *watch_fetch(const struct watch_run *run, bool once, uint64_t *index)
{
    struct errmsg err = {"out of memory"};
    struct cli_answer head = {0};
    struct buffer target = {0};
    json_t *answer = NULL;

    watch_put_path(&target, run->plan, run->type);
    buffer_printf(&target, "index=%" PRIu64 "%c", *index, 0);
    for (unsigned wait_s = WATCH_RETRY_S;
         !target.failed &&
         (answer = cli_fetch_next(run->call, target.data, WATCH_SILENCE_S, &head, &err)) == NULL &&
         !once;) {
        (void)cli_fail("consul.watch: Watch errored: type=%s error=\"%s\" retry=%us",
                       run->type->name, err.text, wait_s);
        (void)sleep(wait_s);
        /* An agent's watch may be what follows a failover: it must not sleep through one. */
        wait_s = run->steadfast                   ? wait_s
                 : 2 * wait_s < WATCH_RETRY_S_MAX ? 2 * wait_s
                                                  : WATCH_RETRY_S_MAX;
    }
    if (answer == NULL) {
        (void)cli_fail("Error querying Consul agent: %s", err.text);
    }
    buffer_deinit(&target);
    *index = head.index;
    return answer;
}

/* Prints the first result, or goes on from change to change. */
static int watch_follow(const struct watch_run *run)
{
    const bool once = run->call->argc == 0 && run->http == NULL;
    char seen[UUID_TEXT_BYTES + 1] = "";
    struct buffer last = {0};
    uint64_t index = 0;
    json_t *answer;
    int status = 1;

    (void)signal(SIGINT, watch_on_signal);
    (void)signal(SIGTERM, watch_on_signal);
    for (uint64_t before = UINT64_MAX; (answer = watch_fetch(run, once, &index)) != NULL;
         before = index) {
        const bool events = strcmp(run->type->name, "event") == 0;
        struct buffer result = {0};

        if (events) {
            watch_keep_new_events(answer, seen);
        }
        watch_put_result(&result, run->type, answer);
        json_decref(answer);
        status = 0;
        if (once) {
            json_indent(&last, buffer_slice(&result));
            (void)printf("%.*s", (int)last.size, buffer_slice(&last).data);
        }
        buffer_append_char(&result, '\n');
        if (!once &&
            (events ? index != before : !slice_equal(buffer_slice(&result), buffer_slice(&last)))) {
            status = run->http != NULL ? watch_post(run->http, &result, index)
                                       : watch_execute(run, &result, index);
        }
        buffer_deinit(&last);
        last = result;
        if (once || (status != 0 && !run->steadfast)) {
            break;
        }
    }
    buffer_deinit(&last);
    return status;
}

/* -plan: the input has {"plan": one of `watches`, "options": those that name the agent, "parent":
 * its process id}. The process ends with that one. */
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
    (void)prctl(PR_SET_NAME, "proconsul-watch");
    (void)prctl(PR_SET_DUMPABLE, 0);
    closefrom(STDERR_FILENO + 1);
    (void)dup2(STDERR_FILENO, STDOUT_FILENO); /* The agent reads one. */
    (void)setvbuf(stderr, NULL, _IOLBF, 0);
    call.own_agent = true;
    (void)json_array_append_new(words, json_sprintf("-token=%s", plan_text(plan, "token")));
    (void)json_array_append_new(words,
                                json_sprintf("-datacenter=%s", plan_text(plan, "datacenter")));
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
            ? watch_follow(&run)
            : cli_fail("%s", err.text);

    free(argv);
    json_decref(input);
    return status;
}

int cli_watch(const struct cli_call *call)
{
    static const char *const parameters[] = {"type", "key", "prefix", "service", "state", "name"};
    const char *passing = cli_option_text(call, "passingonly"), *tag;
    struct errmsg err;

    if (cli_option_on(call, "plan")) {
        return watch_for_agent(call);
    }
    if (cli_option_text(call, "type") == NULL) {
        return cli_misuse(call, "Watch type must be specified");
    }
    if (passing != NULL && !cli_is_bool(passing)) {
        return cli_fail(
            "Failed to parse passingonly flag: strconv.ParseBool: parsing \"%s\": invalid syntax",
            passing);
    }
    json_t *plan = json_pack(
        "{s:o*, s:o*}", "tag", cli_option_text(call, "tag") == NULL ? NULL : json_array(),
        "passingonly", passing == NULL ? NULL : json_boolean(cli_option_on(call, "passingonly")));

    for (size_t i = 0; i < sizeof(parameters) / sizeof(parameters[0]); i++) {
        /* It fails for those that are not given. */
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
