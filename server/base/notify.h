#ifndef SERVER_BASE_NOTIFY_H
#define SERVER_BASE_NOTIFY_H

/* Messages to the service manager, as in sd_notify(3). */

#include <stdint.h>

/* Sends `state`, such as "READY=1". Does nothing if NOTIFY_SOCKET is not set. A failure to send is
 * logged. */
void notify_send(const char *state);
/* Sends a keep-alive to systemd's watchdog, if it is enabled. Returns the number of milliseconds
 * until the next call is due. */
uint64_t notify_pulse(void);

#endif
