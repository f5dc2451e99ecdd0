/* Fuzzes stream repair with a peer that has the connection's key. The input is a sequence of
 * operations on one end without a socket. Its packets are encrypted here, so that they get past the
 * authentication. */

#include <stdlib.h>

#include "server/net/repair.c" /* for repair_check */

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void on_send(void *context, const struct sockaddr *to, struct slice datagram)
{
    (void)context;
    (void)to;
    assert(datagram.size <= REPAIR_PACKET_BYTES);
}

static void on_packet(void *context, const struct sockaddr_storage *peer, uint64_t lost)
{
    (void)context;
    (void)peer;
    (void)lost;
}

static void on_data(struct repair *repair, struct slice bytes)
{
    assert(bytes.size > 0);
    if (bytes.data[bytes.size - 1] == '!') {
        repair_stop(repair);
    }
}

static void on_writable(struct repair *repair)
{
    (void)repair;
}

static void on_error(struct repair *repair, int error)
{
    assert(error < 0);
    repair_stop(repair);
}

static void receive_packet(struct repair *repair, struct reader *input)
{
    static const char zeros[REPAIR_BLOCK_BYTES];
    struct repair_packet packet = {.sequence = repair->peer_sequence + reader_u8(input)};
    char datagram[REPAIR_PACKET_BYTES];

    packet.reply = reader_u8(input) % 2 == 0;
    packet.received = reader_u16(input);
    packet.socket_at = reader_u16(input);
    packet.skip_seen = reader_u16(input);
    packet.held = reader_u16(input);
    packet.skip = reader_u16(input);
    packet.offset = (uint64_t)(int16_t)reader_u16(input);
    const size_t size = reader_u16(input) % (REPAIR_BLOCK_BYTES + 1);

    packet.data = size < 8 ? reader_bytes(input, size) : slice_from(zeros, size);
    (void)repairs_receive(
        repair->repairs,
        slice_from(datagram, repair_packet_encrypt(&repair->own, &packet, datagram)));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const struct repair_handlers handlers = {on_data, on_writable, on_error};
    static char zeros[UINT16_MAX];
    struct reader input = reader_from(slice_from((const char *)data, size));
    struct stream stream = {0};
    struct repair repair = {0};
    struct buffer bytes = {0};
    struct repairs repairs;
    uv_loop_t loop;

    if (uv_loop_init(&loop) != 0) {
        abort();
    }
    repairs_init(&repairs, &loop);
    repairs.port = 1;
    repairs.send = on_send;
    repairs.on_packet = on_packet;
    repair_start(&repair, &stream, 0, &handlers, NULL);
    (void)repair_offer(&repair, &repairs, 0, &bytes);
    (void)repair_offer_get(slice_from((const char *)data, size), &repair.peer);
    repair.agreed = true;
    (void)repairs_receive(&repairs, slice_from((const char *)data, size));
    while (!input.failed && repair.stream != NULL) {
        switch (reader_u8(&input) % 5) {
        case 0:
            buffer_clear(&bytes);
            buffer_append(&bytes, zeros, reader_u16(&input));
            (void)repair_write(&repair, &bytes, false);
            break;
        case 1:
            (void)repair_read(&repair, reader_u16(&input));
            break;
        case 2:
            repair_check(&repair);
            break;
        case 3:
            /* Without a socket, TCP never lags, so enter the bypass directly. */
            if (repair.out.path == REPAIR_PATH_SOCKET) {
                repair.out.path = REPAIR_PATH_BYPASS;
            }
            break;
        default:
            receive_packet(&repair, &input);
        }
        assert(repair.in.socket_at <= repair.in.received);
    }
    repair_stop(&repair);
    buffer_deinit(&bytes);
    repairs_close(&repairs);
    (void)uv_run(&loop, UV_RUN_DEFAULT);
    (void)uv_loop_close(&loop);
    return 0;
}
