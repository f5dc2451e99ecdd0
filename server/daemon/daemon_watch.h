#ifndef SERVER_DAEMON_DAEMON_WATCH_H
#define SERVER_DAEMON_DAEMON_WATCH_H

/* What the process of a configured watch reports to its agent. */

#include <stdbool.h>
#include <sys/types.h>

/* The file that is the process's standard input begins with this structure, and both sides map it.
 * The agent can therefore still read it after the process has been killed. */
struct daemon_watch_state {
    _Atomic pid_t group; /* the process group of the running handler, or 0 */
    _Atomic bool failed; /* The last run has failed, or could not be started. */
};

#endif
