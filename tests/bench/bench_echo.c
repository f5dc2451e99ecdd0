/* A baseline for the DNS benchmarks that does the least work possible. It sends each datagram back
 * with the response flag set, using the same batch size as Proconsul's DNS server.
 *
 *     bench_echo ADDRESS PORT */

#include <arpa/inet.h>
#include <err.h>
#include <stdlib.h>
#include <sys/socket.h>

enum { BATCH = 64, DATAGRAM_BYTES = 512, FLAG_RESPONSE = 0x80 };

int main(int argc, char **argv)
{
    static unsigned char bytes[BATCH][DATAGRAM_BYTES];
    struct sockaddr_in peers[BATCH], address = {.sin_family = AF_INET};
    struct mmsghdr messages[BATCH];
    struct iovec vectors[BATCH];
    const int fd = socket(AF_INET, SOCK_DGRAM, 0);

    if (argc != 3 || !inet_aton(argv[1], &address.sin_addr)) {
        errx(2, "usage: bench_echo ADDRESS PORT");
    }
    address.sin_port = htons((uint16_t)atoi(argv[2]));
    if (bind(fd, (struct sockaddr *)&address, sizeof(address)) != 0) {
        err(1, "bind");
    }
    for (int count = BATCH; count > 0;) {
        for (int i = 0; i < count; i++) {
            vectors[i] = (struct iovec){bytes[i], DATAGRAM_BYTES};
            messages[i].msg_hdr = (struct msghdr){.msg_name = &peers[i],
                                                  .msg_namelen = sizeof(peers[i]),
                                                  .msg_iov = &vectors[i],
                                                  .msg_iovlen = 1};
        }
        count = recvmmsg(fd, messages, BATCH, MSG_WAITFORONE, NULL);
        for (int i = 0; i < count; i++) {
            bytes[i][2] |= FLAG_RESPONSE;
            vectors[i].iov_len = messages[i].msg_len;
        }
        (void)sendmmsg(fd, messages, count > 0 ? (unsigned)count : 0, 0);
    }
    err(1, "recvmmsg");
}
