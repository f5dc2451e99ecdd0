#ifndef SERVER_CHECK_SCRIPT_H
#define SERVER_CHECK_SCRIPT_H

/* One run of a script check: a program in a process group of its own. Its exit status is the
 * check's status; both of its outputs, as one and bounded, are the check's output. A worker of
 * libuv's pool starts it, since that may take a disk's time. */

#include <jansson.h>
#include <stdint.h>
#include <uv.h>

#include "kv/util/slice.h"
#include "server/check/probe.h"

enum {
    SCRIPT_OUTPUT_BYTES_MAX = 64 * 1024, /* the last bytes of a longer output are kept */
    SCRIPT_ARGS_MAX = 256,               /* words of one command */
};

struct script_spec {
    const json_t *args; /* the program and its arguments: strings; copied */
    uint64_t timeout_ms;
    uint64_t output_bytes_max; /* at most SCRIPT_OUTPUT_BYTES_MAX */
    uint64_t open_files;       /* its limit; 0: this process's, which it never exceeds */
};

/* `report` is called once, on the loop. Exit status 0 is passing, 1 warning, any other one and
 * death by a signal critical; so is a time-out, which kills the process group. `ended` is called
 * once after that, when the process has ended and the next run may begin; then the script is
 * freed. */
struct script_handlers {
    void *context;
    void (*report)(void *context, enum probe_status status, struct slice output);
    void (*ended)(void *context);
};

struct script;

/* NULL without memory. Calls no handler from inside. */
struct script *script_start(uv_loop_t *loop, const struct script_spec *spec,
                            const struct script_handlers *handlers);
/* Kills the process group and calls no handler any more. Frees the script when the process has
 * ended: the loop must go on. */
void script_cancel(struct script *script);

#endif
