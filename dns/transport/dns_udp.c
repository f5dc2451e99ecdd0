/* DNS over UDP. Datagrams are received and answered in batches, using preallocated buffers. */

#include <errno.h>
#include <string.h>

#include "dns/transport/dns_server_internal.h"

void dns_udp_prepare(struct dns_udp_batch *batch)
{
    for (size_t i = 0; i < DNS_BATCH_MAX; i++) {
        batch->in_vectors[i] = (struct iovec){batch->in[i], sizeof(batch->in[i])};
        batch->messages[i].msg_hdr = (struct msghdr){
            .msg_name = &batch->peers[i],
            .msg_iov = &batch->in_vectors[i],
            .msg_iovlen = 1,
            .msg_control = batch->controls[i],
        };
        batch->responses[i].msg_hdr.msg_iov = &batch->out_vectors[i];
        batch->responses[i].msg_hdr.msg_iovlen = 1;
    }
}

/* The query's PKTINFO control message is reused for the response. For IPv4, its interface index is
 * cleared so that the kernel chooses the outgoing interface, because the route back to the client
 * may not use the interface on which the query arrived. */
void dns_udp_reuse_control(struct msghdr *response, struct msghdr *query)
{
    response->msg_control = NULL;
    response->msg_controllen = 0;
    struct cmsghdr *control = CMSG_FIRSTHDR(query);

    if (control == NULL) {
        return;
    }
    if (control->cmsg_level == IPPROTO_IP && control->cmsg_type == IP_PKTINFO) {
        struct in_pktinfo info;

        memcpy(&info, CMSG_DATA(control), sizeof(info));
        info.ipi_ifindex = 0;
        memcpy(CMSG_DATA(control), &info, sizeof(info));
    } else if (control->cmsg_level != IPPROTO_IPV6 || control->cmsg_type != IPV6_PKTINFO) {
        return;
    }
    response->msg_control = control;
    response->msg_controllen = query->msg_controllen;
}

/* Sends the batch of responses. A datagram that cannot be sent is dropped, which UDP clients must
 * expect anyway. */
static void send_batch(struct dns_udp_batch *batch, int fd, unsigned count)
{
    unsigned sent = 0;

    /* The loop ends, because each iteration sends or drops at least one datagram unless a signal
     * interrupts the call. */
    while (sent < count) {
        const int rc = sendmmsg(fd, batch->responses + sent, count - sent, MSG_DONTWAIT);

        if (rc > 0) {
            sent += (unsigned)rc;
        } else if (errno == EAGAIN || errno == EWOULDBLOCK || errno == ENOBUFS) {
            return;
        } else if (errno != EINTR) {
            sent++;
        }
    }
}

/* Receives and answers only one batch of datagrams per call, so that a flood of UDP queries cannot
 * delay TCP clients or shutdown. */
void dns_udp_serve(struct dns_worker *worker, int fd)
{
    struct dns_udp_batch *batch = worker->batch;
    unsigned count = 0;

    for (size_t i = 0; i < DNS_BATCH_MAX; i++) {
        batch->messages[i].msg_hdr.msg_namelen = sizeof(batch->peers[i]);
        batch->messages[i].msg_hdr.msg_controllen = sizeof(batch->controls[i]);
    }
    const int received = recvmmsg(fd, batch->messages, DNS_BATCH_MAX, MSG_DONTWAIT, NULL);

    if (received <= 0) { /* No data, or an error caused by an earlier datagram; ignore both. */
        return;
    }
    dns_worker_renew(worker);
    for (int i = 0; i < received; i++) {
        struct msghdr *query = &batch->messages[i].msg_hdr;
        uint8_t *out = batch->out[count];
        const struct dns_sender sender = {
            .udp_fd = fd, .header = query, .received_ns = worker->now_ns};
        const size_t size =
            dns_worker_respond(worker, &sender, batch->in[i], batch->messages[i].msg_len, out,
                               sizeof(batch->out[count]));

        if (size == 0) {
            continue;
        }
        dns_worker_note_response(worker, &sender, out, size);
        struct msghdr *response = &batch->responses[count].msg_hdr;

        batch->out_vectors[count] = (struct iovec){out, size};
        response->msg_name = query->msg_name;
        response->msg_namelen = query->msg_namelen;
        dns_udp_reuse_control(response, query);
        count++;
    }
    send_batch(batch, fd, count);
}
