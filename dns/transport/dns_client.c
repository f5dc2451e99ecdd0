/* Saves the sender of a query that has to wait, so that the response can be sent later. */

#include <assert.h>
#include <string.h>

#include "dns/transport/dns_server_internal.h"

struct in6_addr dns_client_address(const struct sockaddr_storage *peer)
{
    struct in6_addr address = {0};

    if (peer->ss_family == AF_INET6) {
        struct sockaddr_in6 v6;

        memcpy(&v6, peer, sizeof(v6));
        return v6.sin6_addr;
    }
    struct sockaddr_in v4;

    memcpy(&v4, peer, sizeof(v4));
    address.s6_addr[10] = address.s6_addr[11] = 0xff;
    memcpy(address.s6_addr + 12, &v4.sin_addr, 4);
    return address;
}

struct in6_addr dns_sender_address(const struct dns_sender *sender)
{
    return sender->conn != NULL ? sender->conn->client
                                : dns_client_address(sender->header->msg_name);
}

uint32_t dns_client_hash(const struct dns_sender *sender)
{
    const struct in6_addr address = dns_sender_address(sender);

    return dns_hash(&address, sizeof(address));
}

void dns_client_keep(struct dns_client *client, const struct dns_sender *sender)
{
    client->conn = sender->conn;
    client->received_ns = sender->received_ns;
    client->control_size = 0;
    if (sender->conn != NULL) {
        sender->conn->waiting_count++;
        return;
    }
    client->udp_fd = sender->udp_fd;
    client->peer_size = sender->header->msg_namelen;
    assert(client->peer_size <= sizeof(client->peer));
    memcpy(&client->peer, sender->header->msg_name, client->peer_size);
    client->control_size = sender->header->msg_controllen;
    assert(client->control_size <= sizeof(client->control));
    memcpy(client->control, sender->header->msg_control, client->control_size);
}

void dns_client_drop(struct dns_client *client)
{
    if (client->conn != NULL) {
        assert(client->conn->waiting_count > 0);
        client->conn->waiting_count--;
        client->conn = NULL;
    }
}

/* Rebuilds the msghdr with which the client's query arrived. The result points into `client`. */
static struct msghdr dns_client_header(struct dns_client *client)
{
    return (struct msghdr){.msg_name = &client->peer,
                           .msg_namelen = client->peer_size,
                           .msg_control = client->control,
                           .msg_controllen = client->control_size};
}

void dns_client_respond(struct dns_worker *worker, struct dns_client *client,
                        const struct dns_sender *how, bool confirmed, const void *query,
                        size_t size)
{
    struct msghdr header = dns_client_header(client);
    struct dns_sender sender = *how;

    sender.conn = client->conn;
    sender.udp_fd = client->udp_fd;
    sender.header = &header;
    sender.received_ns = client->received_ns;
    sender.again = true;
    dns_worker_renew(worker);
    worker->confirming = confirmed;
    const size_t response_size =
        dns_worker_respond(worker, &sender, query, size, worker->tcp_out + DNS_FRAME_BYTES,
                           sender.conn != NULL ? DNS_MESSAGE_BYTES_MAX : DNS_UDP_BYTES_MAX);

    worker->confirming = false;
    if (response_size > 0) {
        dns_client_send(worker, client, response_size);
        /* The query has to wait once more. That wait has saved its own copy of the client, so
         * release this copy. */
    } else {
        dns_client_drop(client);
    }
}

void dns_client_send(struct dns_worker *worker, struct dns_client *client, size_t size)
{
    uint8_t *framed = worker->tcp_out;
    struct dns_conn *conn = client->conn;
    struct msghdr query = dns_client_header(client);
    const struct dns_sender sender = {
        .conn = conn, .header = &query, .received_ns = client->received_ns};

    dns_worker_note_response(worker, &sender, framed + DNS_FRAME_BYTES, size);
    if (conn != NULL) {
        framed[0] = (uint8_t)(size >> 8);
        framed[1] = (uint8_t)size;
        dns_client_drop(client);
        dns_tcp_deliver(worker, conn, framed, DNS_FRAME_BYTES + size);
        return;
    }
    struct iovec vector = {framed + DNS_FRAME_BYTES, size};
    struct msghdr response = {.msg_name = &client->peer,
                              .msg_namelen = client->peer_size,
                              .msg_iov = &vector,
                              .msg_iovlen = 1};

    dns_udp_reuse_control(&response, &query);
    /* A datagram that cannot be sent is dropped, which UDP clients must expect anyway. */
    (void)sendmsg(client->udp_fd, &response, MSG_DONTWAIT);
}
