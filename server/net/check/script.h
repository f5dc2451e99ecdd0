#ifndef SERVER_NET_CHECK_SCRIPT_H
#define SERVER_NET_CHECK_SCRIPT_H

/* One run of a script check. The program runs in its own process group. Its exit status determines
 * the check's status, and its combined stdout and stderr become the check's output. A worker thread
 * starts the program, because loading it may wait for the disk.
 *
 * The exit is noticed through SIGCHLD, which at least one thread must leave unblocked. All scripts
 * that run at the same time must use the same event loop. */

#include <jansson.h>
#include <stdint.h>
#include <uv.h>

#include "kv/util/slice.h"
#include "server/net/check/probe.h"

enum {
    /* Maximum size of a script check's output. Only the end of a longer output is retained. */
    SCRIPT_OUTPUT_BYTES_MAX = 64 * 1024,
    /* Maximum number of arguments of a script check, including the program. */
    SCRIPT_ARGS_MAX = 256,
};

struct script_spec {
    const json_t *args; /* JSON array of strings: the program and its arguments */
    int input_fd;       /* the program's standard input, borrowed until `ended`; 0 for /dev/null */
    uint64_t timeout_ms;
    uint64_t output_bytes_max; /* size limit of the output, from 1 to SCRIPT_OUTPUT_BYTES_MAX */
    /* Open file limit for the program. If the value is 0 or exceeds the agent's own limit, the
     * program inherits the agent's limit. */
    uint64_t open_files;
    /* Kill the program once its output exceeds output_bytes_max. The reported output is then longer
     * than that limit, because it begins with a note. */
    bool kills_on_overflow;
};

/* The callbacks of a script, which run on the event loop.
 *
 * `report` is called once with the result. Exit status 0 is passing and 1 is warning. Any other
 * status, death by a signal and a timeout are critical. A timeout also kills the process group.
 *
 * `ended` is called once after `report`, when the process has exited and the next run may begin.
 * The script has been freed by then. */
struct script_handlers {
    void *context;
    void (*report)(void *context, enum probe_status status, struct slice output);
    void (*ended)(void *context);
};

struct script;

/* Blocks SIGCHLD, and starts a thread that does nothing but receive it. Call this once, before
 * other threads start. If the thread cannot be created, it unblocks the signal instead.
 *
 * Linux assigns a signal to one thread, even if that is waiting for a frozen disk, and merges later
 * ones into it. All script checks would then time out until that disk responds. */
void script_dedicate_thread(void);

/* Starts a script, copying `spec` and `handlers`. No handler is called before this function
 * returns. The script frees itself when it ends. Returns NULL if memory runs out, or if spec->args
 * is empty or longer than SCRIPT_ARGS_MAX. A program that cannot be started is reported as
 * critical. */
struct script *script_start(uv_loop_t *loop, const struct script_spec *spec,
                            const struct script_handlers *handlers);
/* Kills the process group. No handler is called afterwards. The script is freed when the process
 * has exited, so the event loop must keep running. */
void script_cancel(struct script *script);
/* Like script_cancel, but does not wait for a process that cannot die because it waits for a frozen
 * file system. The process is never reaped, so use this only at shutdown. */
void script_abandon(struct script *script);

#endif
