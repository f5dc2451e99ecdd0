/* The `debug` command. It collects an agent's state, metrics and log, and the site's diagnoses,
 * into an archive for troubleshooting. */

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "kv/util/units.h"
#include "server/base/redact.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_child.h"
#include "server/cli/core/cli_client.h"

/* Indexes of debug_targets. Those before DEBUG_METRICS are captured once. */
enum {
    DEBUG_AGENT,
    DEBUG_HOST,
    DEBUG_CLUSTER,
    DEBUG_STATUS,
    DEBUG_JOURNAL,
    DEBUG_DOCTOR,
    DEBUG_METRICS,
    DEBUG_LOGS,
    DEBUG_TARGETS
};
/* The targets that a host's token may read. */
enum {
    DEBUG_FOR_HOSTS =
        1 << DEBUG_CLUSTER | 1 << DEBUG_STATUS | 1 << DEBUG_JOURNAL | 1 << DEBUG_DOCTOR
};

/* The diagnoses are stale reads, because they are needed most when there is no leader. */
static const struct debug_target {
    const char *name, *path, *file;
    unsigned silence_s; /* as in struct cli_request */
} debug_targets[DEBUG_TARGETS] = {
    {"agent", "/v1/agent/self", "agent.json", 0},
    {"host", "/v1/agent/host", "host.json", 0},
    {"cluster", "/v1/agent/members", "cluster.json", 0},
    {"status", "/v1/operator/status?stale&pretty", "status.json", 15},
    {"journal", "/v1/operator/journal?stale", "journal.json", 15},
    {"doctor", "/v1/operator/doctor?stale&pretty&settle=0s", "doctor.json", 0},
    {"metrics", "/v1/agent/metrics?pretty", "metrics.json", 0},
    {"logs", "/v1/agent/monitor?loglevel=debug", "consul.log", INT_MAX / 1000},
};

struct debug {
    const struct cli_call *call;
    char directory[PATH_MAX - 32];
    unsigned wanted; /* bit mask of the entries of debug_targets to capture */
};

static volatile sig_atomic_t debug_interrupted;

static void debug_on_signal(int number)
{
    debug_interrupted = number;
}

/* Like cli_send(), but hides the IDs in the journal. A bundle leaves the site, and the ID of a live
 * session is enough to end it unless there are ACLs. */
static int debug_send(const struct debug *debug, unsigned which, struct cli_request request,
                      struct errmsg *err)
{
    const int fd = request.response_fd;
    struct cli_response response;
    struct buffer text = {0};

    if (which != DEBUG_JOURNAL) {
        return cli_send(debug->call, &request, NULL, err);
    }
    request.response_fd = -1;
    int rc = cli_send(debug->call, &request, &response, err);

    redact_uuids(&text, buffer_slice(&response.body));
    if (rc == 0 &&
        (text.failed || dprintf(fd, "%.*s", (int)text.size, buffer_slice(&text).data) < 0)) {
        rc = errmsg_set_errno(err, -1, "cannot write the file");
    }
    buffer_deinit(&text);
    buffer_deinit(&response.body);
    return rc;
}

/* Fetches one kind of data, debug_targets[which], from the agent and appends the response to that
 * target's file, unless -capture excludes the target. A failure is reported but does not stop the
 * command, because `debug` is often run against an unhealthy agent. */
static void debug_capture(const struct debug *debug, unsigned which)
{
    const struct debug_target *target = &debug_targets[which];
    struct cli_request request = {
        .method = "GET", .path = target->path, .body_fd = -1, .silence_s = target->silence_s};
    struct errmsg err;
    char path[PATH_MAX];

    if ((debug->wanted >> which & 1) == 0) {
        return;
    }
    (void)snprintf(path, sizeof(path), "%s/%s", debug->directory, target->file);
    request.response_fd = open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    if (request.response_fd < 0 || debug_send(debug, which, request, &err) != 0) {
        (void)cli_fail("Capture of %s failed: %s", target->name,
                       request.response_fd < 0 ? strerror(errno) : err.text);
    }
    if (request.response_fd >= 0) {
        (void)close(request.response_fd);
    }
}

static void debug_follow_log(void *debug)
{
    debug_capture(debug, DEBUG_LOGS);
}

/* Captures data for `duration_s` seconds. SIGINT or SIGTERM ends the capture early and keeps the
 * data collected so far. */
static void debug_run(struct debug *debug, int64_t duration_s, int64_t interval_s)
{
    pid_t follower = cli_child_fork(debug_follow_log, debug);

    (void)signal(SIGINT, debug_on_signal);
    (void)signal(SIGTERM, debug_on_signal);
    for (unsigned which = 0; which < DEBUG_METRICS && !debug_interrupted; which++) {
        debug_capture(debug, which);
    }
    for (int64_t second = 0; second < duration_s && !debug_interrupted; second++) {
        if (second % interval_s == 0) {
            debug_capture(debug, DEBUG_METRICS);
        }
        cli_progress((uint64_t)(duration_s - second), "seconds left");
        (void)sleep(1);
    }
    cli_progress(0, NULL);
    cli_child_kill(&follower, NULL);
}

static bool debug_archive(const struct debug *debug)
{
    char line[] = "umask 077; set -C; tar -cz --remove-files -C \"$(dirname -- \"$FOLDER\")\" -- "
                  "\"$(basename -- \"$FOLDER\")\" >\"$FOLDER.tar.gz\"";
    const pid_t pid = cli_child_start(&(struct cli_child){.argc = 1,
                                                          .argv = (char *[]){line, NULL},
                                                          .shell = true,
                                                          .input = -1,
                                                          .name = "FOLDER",
                                                          .variable = debug->directory});
    int status = 1;

    return pid > 0 && waitpid(pid, &status, 0) == pid && status == 0;
}

int cli_debug(const struct cli_call *call)
{
    int64_t duration_s = cli_option_duration(call, "duration", 120 * NS_PER_S) / NS_PER_S;
    const int64_t interval_s = cli_option_duration(call, "interval", 30 * NS_PER_S) / NS_PER_S;
    const bool archives = cli_option(call, "archive") == NULL || cli_option_on(call, "archive");
    struct debug debug = {.call = call,
                          .wanted = cli_option(call, "capture") == NULL ? UINT_MAX : 0};
    struct errmsg err;
    const char *name;

    for (size_t position = 0; (name = cli_option_next(call, "capture", &position)) != NULL;) {
        unsigned which = 0;

        while (which < DEBUG_TARGETS && strcmp(debug_targets[which].name, name) != 0) {
            which++;
        }
        if (which == DEBUG_TARGETS && strcmp(name, "pprof") != 0) {
            return cli_fail("Capture validation failed: target not found: %s", name);
        }
        debug.wanted |= 1U << which;
    }
    if (duration_s < 1 || interval_s < 1) {
        return cli_fail("Capture validation failed: -duration and -interval must be 1s or more");
    }
    struct cli_response self;
    const int rc = cli_send_buffered(call, "GET", "/v1/agent/self", SLICE_EMPTY, &self, &err);

    buffer_deinit(&self.body);
    if (self.status == 403 && (debug.wanted & DEBUG_FOR_HOSTS) != 0 && cli_uses_host_token(call)) {
        (void)cli_fail(
            "The host's token may not read the agent's settings, metrics and log, or the\n"
            "journal's entries about locks and keys. "
            "To include them, use -token-file with monitoring.token.");
        debug.wanted &= DEBUG_FOR_HOSTS;
        duration_s = 0;
    } else if (rc != 0) {
        return cli_fail("Capture validation failed: error querying target agent: %s", err.text);
    }
    (void)snprintf(debug.directory, sizeof(debug.directory), "consul-debug-%lld",
                   (long long)time(NULL));
    if (cli_option_text(call, "output") != NULL) {
        (void)snprintf(debug.directory, sizeof(debug.directory), "%s", cli_option(call, "output"));
    }
    if (mkdir(debug.directory, 0700) != 0) {
        return cli_fail("Capture validation failed: cannot create directory %s: %s",
                        debug.directory, strerror(errno));
    }
    debug_run(&debug, duration_s, interval_s);
    if (archives && !debug_archive(&debug)) {
        return cli_fail("Archive creation failed; the files are in %s", debug.directory);
    }
    cli_printf("Saved debug archive: %s%s\n", debug.directory, archives ? ".tar.gz" : "");
    return 0;
}
