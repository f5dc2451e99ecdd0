/* Runs the `watches` of the configuration. Each watch is a `proconsul watch -plan` process that
 * queries this agent like any other client. ACLs therefore apply to watches, and a watch handler
 * cannot block the event loop. */

#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <unistd.h>

#include "server/daemon/daemon_internal.h"

#define WATCH_LOG "agent.watch"

enum { WATCH_RESTART_MS = 5000, WATCH_LINE_BYTES = 1024 };

struct daemon_watch {
    struct daemon_watch *next;
    char *input;   /* the JSON for the process's standard input; owned */
    size_t number; /* the watch's position in the configuration */
    uv_process_t process;
    uv_pipe_t output;  /* output of the process and its handlers */
    unsigned handles;  /* how many of `process` and `output` are still open */
    uint64_t start_ms; /* earliest time for the next start */
    bool retired;      /* the watch was stopped, and its process is not restarted */
    bool dismissed;    /* the watch is not in the list, and is freed when its handles have closed */
    char line[WATCH_LINE_BYTES];
};

static void watch_release(struct daemon_watch *watch)
{
    if (watch->dismissed && watch->handles == 0) {
        free(watch->input);
        free(watch);
    }
}

static void watch_on_closed(uv_handle_t *handle)
{
    struct daemon_watch *watch = handle->data;

    watch->handles--;
    watch_release(watch);
}

static void watch_on_exit(uv_process_t *process, int64_t status, int signal_number)
{
    struct daemon_watch *watch = process->data;

    if (!watch->retired) {
        log_write(LOG_ERROR, WATCH_LOG,
                  "a watch process exited and will be restarted: watch=%zu status=%lld signal=%d",
                  watch->number, (long long)status, signal_number);
    }
    uv_close((uv_handle_t *)process, watch_on_closed);
    uv_close((uv_handle_t *)&watch->output, watch_on_closed);
}

static void watch_on_alloc(uv_handle_t *handle, size_t suggested, uv_buf_t *out)
{
    struct daemon_watch *watch = handle->data;

    (void)suggested;
    *out = uv_buf_init(watch->line, sizeof(watch->line) - 1);
}

/* Logs the output of a watch. As in Consul, the output is logged only at debug level, because a
 * handler may print the value of a key. */
static void watch_on_output(uv_stream_t *stream, ssize_t count, const uv_buf_t *buffer)
{
    const struct daemon_watch *watch = stream->data;
    char *rest = NULL;

    if (count <= 0) {
        return;
    }
    buffer->base[count] = '\0';
    for (char *line = strtok_r(buffer->base, "\n", &rest); line != NULL;
         line = strtok_r(NULL, "\n", &rest)) {
        const bool fault =
            strncmp(line, "Error ", 6) == 0 || strncmp(line, "consul.watch: ", 14) == 0;

        log_write(fault ? LOG_ERROR : LOG_DEBUG, WATCH_LOG, "%s: watch=%zu", line, watch->number);
    }
}

/* Starts the process for one watch. The watch's definition (its "plan") may contain an ACL token.
 * It is therefore passed on standard input through an anonymous file, and not on the command line
 * where other users could see it. */
static void watch_start(const struct daemon *daemon, struct daemon_watch *watch)
{
    char name[] = "proconsul", command[] = "watch", option[] = "-plan";
    const int input = memfd_create("plan", MFD_CLOEXEC);
    const size_t size = strlen(watch->input);
    uv_stdio_container_t stdio[] = {
        {UV_INHERIT_FD, {.fd = input}},
        {UV_IGNORE, {NULL}},
        {UV_CREATE_PIPE | UV_WRITABLE_PIPE, {(uv_stream_t *)&watch->output}}};
    const uv_process_options_t options = {.exit_cb = watch_on_exit,
                                          .file = "/proc/self/exe",
                                          .args = (char *[]){name, command, option, NULL},
                                          .stdio_count = 3,
                                          .stdio = stdio};
    struct rlimit files;

    watch->start_ms = uv_now(daemon->loop) + WATCH_RESTART_MS;
    if (input >= 0 && pwrite(input, watch->input, size, 0) == (ssize_t)size) {
        (void)uv_pipe_init(daemon->loop, &watch->output, 0); /* Cannot fail. */
        watch->handles = 2;
        watch->process.data = watch->output.data = watch;
        const int rc = uv_spawn(daemon->loop, &watch->process, &options);

        if (rc != 0) {
            watch_on_exit(&watch->process, rc, 0);
        } else {
            (void)uv_read_start((uv_stream_t *)&watch->output, watch_on_alloc, watch_on_output);
        }
        if (rc == 0 && daemon->open_files_before > 0 && getrlimit(RLIMIT_NOFILE, &files) == 0) {
            /* Give the process the open file limit that the agent was started with, as for script
             * checks. */
            files.rlim_cur = daemon->open_files_before;
            (void)prlimit(watch->process.pid, RLIMIT_NOFILE, &files, NULL);
        }
    }
    if (input >= 0) {
        (void)close(input);
    }
}

void daemon_watches_tick(struct daemon *daemon)
{
    for (struct daemon_watch *watch = daemon->watches; watch != NULL; watch = watch->next) {
        if (!watch->retired && watch->handles == 0 && uv_now(daemon->loop) >= watch->start_ms) {
            watch_start(daemon, watch);
        }
    }
}

/* Returns the command-line options with which a client connects to this agent. The caller owns the
 * result. */
static json_t *watch_options(const struct daemon *daemon, const struct config_tls *tls)
{
    const struct config *config = daemon->config;
    const bool plain = config->http_port >= 0;
    const char *all = !plain ? daemon->https.addresses : config->http_address;
    const char *first = all + strspn(all, " \t");
    const int size = (int)strcspn(first, " \t");
    const bool v6 = memchr(first, ':', (size_t)size) != NULL;

    /* Connect to the first address on which the HTTP API listens. That works even for a wildcard
     * address such as 0.0.0.0, because Linux treats it as the local host. */
    json_t *address =
        strncmp(first, "unix://", 7) == 0
            ? json_sprintf("-http-addr=%s%.*s", plain ? "" : "https+", size, first)
            : json_sprintf("-http-addr=http%s://%s%.*s%s:%d", plain ? "" : "s", v6 ? "[" : "", size,
                           first, v6 ? "]" : "", plain ? config->http_port : config->https_port);

    return json_pack("[o, o, o]", address,
                     json_sprintf("-client-cert=%s", tls->cert_file != NULL ? tls->cert_file : ""),
                     json_sprintf("-client-key=%s", tls->key_file != NULL ? tls->key_file : ""));
}

void daemon_watches_set(struct daemon *daemon, const struct config *config)
{
    for (struct daemon_watch **at = &daemon->watches; *at != NULL;) {
        struct daemon_watch *watch = *at;
        const bool runs = watch->handles > 0 && uv_is_active((uv_handle_t *)&watch->process);

        if (runs) {
            /* After SIGHUP, the process exits as soon as no handler runs. After SIGKILL, a running
             * handler receives SIGTERM. */
            (void)uv_process_kill(&watch->process, config != NULL ? SIGHUP : SIGKILL);
        }
        watch->retired = true;
        if (runs && config != NULL) {
            at = &watch->next; /* It stays in the list, so that a shutdown ends its handler. */
        } else {
            *at = watch->next;
            watch->dismissed = true;
            watch_release(watch);
        }
    }
    for (size_t i = 0; config != NULL && i < json_array_size(config->watches); i++) {
        json_t *input =
            json_pack("{s:O, s:o, s:i}", "plan", json_array_get(config->watches, i), "options",
                      watch_options(daemon, &config->tls_https), "parent", (int)getpid());
        struct daemon_watch *watch = calloc(1, sizeof(*watch));

        if (watch == NULL || (watch->input = json_dumps(input, 0)) == NULL) {
            log_write(LOG_ERROR, WATCH_LOG,
                      "failed to start a watch: out of memory; reload the configuration to retry: "
                      "watch=%zu",
                      i);
            free(watch);
        } else {
            watch->number = i;
            watch->next = daemon->watches;
            daemon->watches = watch;
        }
        json_decref(input);
    }
    daemon_watches_tick(daemon);
}
