#ifndef SERVER_NET_ACTIVATION_H
#define SERVER_NET_ACTIVATION_H

/* Socket activation, as in sd_listen_fds(3). The service manager keeps these sockets open while the
 * process restarts, so clients wait in a queue instead of being refused.
 *
 * The configuration still decides which addresses are served. If the service manager passes a
 * socket that the configuration does not use, the clients of that socket are rejected. If a passed
 * socket prevents binding a configured address, startup fails.
 *
 * The state is global to the process. Call all functions from the main thread. */

#include <stdbool.h>
#include <stdint.h>
#include <sys/socket.h>

#include "kv/util/errmsg.h"

/* Maximum number of sockets that the service manager may pass. */
enum { ACTIVATION_SOCKETS_MAX = 32 };

/* Takes over the sockets that LISTEN_FDS announces and unsets the LISTEN_ variables, so that child
 * processes inherit neither. From then on, no other user can bind their addresses. Call it once,
 * before any other thread starts. Returns 0, or -1 with `err` if there are too many descriptors or
 * one of them is not a listening or datagram socket. */
int activation_begin(struct errmsg *err);

/* Looks among the sockets from the service manager for one that is bound to `address`, or else for
 * an unused one that is named `name`. `type` is SOCK_STREAM or SOCK_DGRAM. Returns a duplicate
 * descriptor that the caller owns. Returns -1 if no socket matches, in which case the caller must
 * open its own. */
int activation_take(const char *name, int type, const struct sockaddr *address);

/* Declares a port that the process always opens itself. If a socket from the service manager
 * occupies this port, activation_explain_failure can then report the conflict. */
void activation_note_port(const char *name, int type, const char *ip, uint16_t port);

/* Call this function after a failed start. If the sockets from the service manager conflict with
 * the configuration, it replaces `err` with a message that names the systemd socket unit, rejects
 * all waiting clients and returns true. */
bool activation_explain_failure(struct errmsg *err);

/* Returns true and describes the `problem` if another program currently shares the address of a UDP
 * socket that activation_take has returned. Such a program has bound it before activation_begin.
 * Also returns false if the kernel does not list its sockets (sock_diag(7)). */
bool activation_port_is_shared(struct errmsg *problem);

/* Call this function after a successful start. It logs an error for a shared port, and for each
 * socket from the service manager that activation_take has not returned. */
void activation_end(void);

/* Rejects the clients that wait at unused sockets from the service manager. Call this function
 * periodically after activation_end. */
void activation_tick(void);

#endif
