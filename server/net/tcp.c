/* Reads and tunes the retransmission state and the queues of a Linux TCP socket. */

#include "server/net/tcp.h"

#include <linux/sockios.h>
#include <linux/tcp.h>
#include <netinet/in.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

struct tcp_progress tcp_progress(int fd)
{
    struct tcp_info info = {0};
    socklen_t size = sizeof(info);
    int queued = 0;

    if (ioctl(fd, SIOCOUTQ, &queued) != 0 || queued <= 0) {
        return (struct tcp_progress){0};
    }
    if (getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &size) != 0) {
        return (struct tcp_progress){.queued_bytes = (size_t)queued};
    }
    /* Nothing is in flight either if this host's own firewall or routes drop the packets. The
     * peer's window tells the two cases apart. */
    return (struct tcp_progress){
        .queued_bytes = (size_t)queued,
        .peer_full = info.tcpi_unacked == 0 && info.tcpi_snd_wnd < info.tcpi_snd_mss,
        .rtt_ms = info.tcpi_rtt / 1000,
    };
}

bool tcp_peer_has_closed(int fd, uint64_t quiet_ms)
{
    enum { STATE_ESTABLISHED = 1 }; /* The header that names it conflicts with linux/tcp.h. */
    struct tcp_info info = {0};
    socklen_t size = sizeof(info);

    return getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &size) == 0 &&
           info.tcpi_state != STATE_ESTABLISHED && info.tcpi_last_data_recv >= quiet_ms;
}

void tcp_set_retransmission(int fd, unsigned timeout_ms, bool linear)
{
    const int on = linear;

    (void)setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &timeout_ms, sizeof(timeout_ms));
    (void)setsockopt(fd, IPPROTO_TCP, TCP_THIN_LINEAR_TIMEOUTS, &on, sizeof(on));
}

void tcp_limit_unsent(int fd, int bytes)
{
    (void)setsockopt(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &bytes, sizeof(bytes));
}

void tcp_limit_unread(int fd, int bytes)
{
    /* The kernel doubles the value, and uses about half of that for its overhead. */
    (void)setsockopt(fd, SOL_SOCKET, SO_RCVBUF, &bytes, sizeof(bytes));
}
