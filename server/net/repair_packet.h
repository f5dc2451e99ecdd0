#ifndef SERVER_NET_REPAIR_PACKET_H
#define SERVER_NET_REPAIR_PACKET_H

/* The wire formats of stream repair (repair.h). This module does no I/O.
 *
 * A datagram starts with REPAIR_MARK, the u64 ID from the recipient's offer and a u64 sequence
 * number. The rest is encrypted with AES-256-GCM under the key from the recipient's offer. The
 * sequence number is the nonce, and the header is authenticated. Numbers are little-endian. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

enum {
    REPAIR_MARK = 'R', /* No gossip datagram starts with this byte. */
    REPAIR_KEY_BYTES = 32,
    REPAIR_OFFER_BYTES = 43,
    /* Maximum amount of stream data in one repair datagram. The datagram then fits the minimum MTU
     * of IPv6. */
    REPAIR_BLOCK_BYTES = 1024,
    REPAIR_OVERHEAD_BYTES = 80,
    REPAIR_PACKET_BYTES = REPAIR_OVERHEAD_BYTES + REPAIR_BLOCK_BYTES,
};

/* Tells the peer how to send datagrams to this end of one connection. It travels inside the
 * connection, so the key is as secret as the connection's data. */
struct repair_offer {
    uint16_t port; /* UDP port. The IP address is always that of the TCP connection. */
    uint64_t id;
    unsigned char key[REPAIR_KEY_BYTES];
};

struct repair_packet {
    uint64_t sequence; /* Starts at 1. A gap tells the recipient that datagrams were lost. */
    bool reply;        /* Replies are not answered. All other packets are. */
    uint32_t time_ms;  /* The requester's clock, which a reply echoes. */

    /* The state of the stream that the packet's sender receives. */
    uint64_t received;  /* Stream offset up to which everything has been delivered. */
    uint64_t socket_at; /* Stream offset of the next byte that will be read from the socket. */
    uint64_t skip_seen; /* The highest `skip` that has been applied. */
    /* Bit n is set if the nth block after the one that contains `received` has arrived in full. */
    uint16_t held;

    /* The stream that the packet's sender writes. */
    uint64_t skip;     /* Total number of stream bytes that TCP will never carry. */
    uint64_t offset;   /* Stream offset of `data`. */
    struct slice data; /* Never crosses a multiple of REPAIR_BLOCK_BYTES. May be empty. */
};

/* Appends the REPAIR_OFFER_BYTES of an offer to `out`. */
void repair_offer_put(struct buffer *out, const struct repair_offer *offer);
/* Decodes an offer from untrusted input. Returns false if it is malformed or of another version. */
bool repair_offer_get(struct slice bytes, struct repair_offer *out);

/* Encrypts `packet` for the peer that made the offer `to`. A sequence number must never be used
 * twice with one offer. Returns the datagram's size, or 0 if memory runs out. */
size_t repair_packet_encrypt(const struct repair_offer *to, const struct repair_packet *packet,
                             char out[REPAIR_PACKET_BYTES]);
/* Reads the unauthenticated offer ID. Returns false if `datagram` is not a repair datagram. */
bool repair_packet_id(struct slice datagram, uint64_t *id);
/* Authenticates and decodes an untrusted datagram that was sent in response to the offer `own`.
 * out->data points into `plain`. Returns false if the datagram is forged or malformed. */
bool repair_packet_decrypt(const struct repair_offer *own, struct slice datagram,
                           char plain[REPAIR_PACKET_BYTES], struct repair_packet *out);

#endif
