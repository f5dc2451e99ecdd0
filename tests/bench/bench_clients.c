/* Keeps a server busy with writes, for tests/e2e/servers/test_pause.py. Each client sends its next
 * write as soon as it has a response.
 *
 *     bench_clients ADDRESS PORT CLIENTS MILLISECONDS KEYS
 *
 * The clients write 128 bytes to KEYS keys in turn. Exits with status 1 if any write fails. */

#include <arpa/inet.h>
#include <err.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

enum { CLIENTS_MAX = 1024 };

static long key_count, sent;

static long now_us(void)
{
    struct timespec now;

    (void)clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

static void client_send_request(int fd)
{
    char request[512];
    const int size = snprintf(request, sizeof(request),
                              "PUT /v1/kv/bench/put/0-%ld HTTP/1.1\r\nHost: bench\r\n"
                              "Content-Length: 128\r\n\r\n%0128ld",
                              sent++ % key_count, now_us());

    if (write(fd, request, (size_t)size) != size) {
        err(1, "write");
    }
}

/* On loopback, a response this short arrives in a single read. */
static void client_read_response(int fd)
{
    char response[2048] = "";
    const ssize_t size = read(fd, response, sizeof(response) - 1);

    if (size <= 0 || strncmp(response, "HTTP/1.1 200", 12) != 0 ||
        strstr(response, "\r\n\r\ntrue") == NULL) {
        errx(1, "refused: %s", response);
    }
}

int main(int argc, char **argv)
{
    struct epoll_event events[CLIENTS_MAX];
    struct sockaddr_in address = {.sin_family = AF_INET};
    const int poll = epoll_create1(0);

    if (argc != 6 || !inet_aton(argv[1], &address.sin_addr) || atoi(argv[3]) > CLIENTS_MAX) {
        errx(2, "usage: bench_clients ADDRESS PORT CLIENTS MILLISECONDS KEYS");
    }
    const long end_us = now_us() + 1000 * atol(argv[4]);
    int busy = atoi(argv[3]);

    address.sin_port = htons((uint16_t)atoi(argv[2]));
    key_count = atol(argv[5]);
    for (int i = 0; i < busy; i++) {
        const int fd = socket(AF_INET, SOCK_STREAM, 0);
        struct epoll_event event = {EPOLLIN, {.fd = fd}};

        if (connect(fd, (struct sockaddr *)&address, sizeof(address)) != 0 ||
            epoll_ctl(poll, EPOLL_CTL_ADD, fd, &event) != 0) {
            err(1, "connect");
        }
        client_send_request(fd);
    }
    while (busy > 0) {
        for (int i = 0, ready = epoll_wait(poll, events, CLIENTS_MAX, -1); i < ready; i++) {
            client_read_response(events[i].data.fd);
            if (now_us() >= end_us) {
                busy--;
            } else {
                client_send_request(events[i].data.fd);
            }
        }
    }
    return 0;
}
