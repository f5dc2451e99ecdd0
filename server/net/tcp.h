#ifndef SERVER_NET_TCP_H
#define SERVER_NET_TCP_H

/* Reads and tunes the retransmission state and the queues of a Linux TCP socket. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct tcp_progress {
    size_t queued_bytes; /* Bytes that were written and that the peer has not acknowledged. */
    /* The remaining members are set only if bytes are queued. */
    bool peer_full;  /* The bytes wait because the peer is not reading. */
    uint32_t rtt_ms; /* Smoothed round-trip time. */
};

/* Returns the state of the socket `fd`. The result is zeroed if the kernel does not report it. */
struct tcp_progress tcp_progress(int fd);

/* Returns true if the peer has closed or reset the connection, even if some of its data is still
 * unread, and no data has arrived for `quiet_ms`. Returns false if the kernel does not report the
 * state. */
bool tcp_peer_has_closed(int fd, uint64_t quiet_ms);

/* Sets how long data may stay unacknowledged before the connection fails. With `linear`, a
 * connection with little data in flight retransmits six times before it starts to back off. Errors
 * are ignored. */
void tcp_set_retransmission(int fd, unsigned timeout_ms, bool linear);

/* These limit the bytes that the kernel queues: those that it has not sent yet, and those that this
 * process has not read yet. The second also limits the peer's data in flight. Errors are ignored.
 */
void tcp_limit_unsent(int fd, int bytes);
void tcp_limit_unread(int fd, int bytes);

#endif
