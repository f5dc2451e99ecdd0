/* An HTTP load generator in which each client sends its next request as soon as it has a response.
 * It needs a third of the CPU time of wrk with a script. That matters on a small machine, where wrk
 * uses as much CPU as the leader.
 *
 *     bench_clients ADDRESS PORT CLIENTS MILLISECONDS WORK COUNT STRIDE
 *
 * WORK is one of:
 * - put, get: writes or reads COUNT keys.
 * - flap: changes the status of a check on COUNT nodes.
 * - locks: creates a session, acquires a lock, renews the session, releases the lock and destroys
 *   the session. These five requests count as one operation.
 * The key or node number advances by STRIDE with each request.
 *
 * Prints the number of completed operations, the elapsed time and the median request latency, with
 * both times in microseconds. Exits with status 1 if any request fails. */

#include <arpa/inet.h>
#include <err.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

enum step { CREATE, ACQUIRE, RENEW, RELEASE, DESTROY, STEPS };
enum { CLIENTS_MAX = 1024, ID_BYTES = 36, LATENCY_US_MAX = 100000 };

struct client {
    int fd;
    enum step step;
    long requested_us;
    char session[ID_BYTES + 1];
};

static char work; /* first letter of the WORK argument */
static long count, stride, sent;
static long latencies[LATENCY_US_MAX + 1];

static long now_us(void)
{
    struct timespec now;

    (void)clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

static void client_send_request(struct client *client)
{
    static const char *const verbs[] = {"create", "acquire", "renew/", "release", "destroy/"};
    const long number = sent++ * stride % count;
    char path[128] = "catalog/register", body[256] = "", request[512];

    client->requested_us = now_us();
    if (work == 'f') {
        (void)snprintf(body, sizeof(body),
                       "{\"Node\":\"n%ld\",\"SkipNodeUpdate\":true,\"Check\":{\"Name\":\"c\","
                       "\"ServiceID\":\"db\",\"Status\":\"%s\"}}",
                       number, sent / count % 2 ? "passing" : "critical");
    } else if (work != 'l') {
        (void)snprintf(path, sizeof(path), "kv/bench/put/0-%ld", number);
        (void)snprintf(body, work == 'p' ? sizeof(body) : 1, "%0128ld", client->requested_us);
    } else if (client->step == ACQUIRE || client->step == RELEASE) {
        (void)snprintf(path, sizeof(path), "kv/bench/lock/%d?%s=%s", client->fd,
                       verbs[client->step], client->session);
    } else {
        (void)snprintf(path, sizeof(path), "session/%s%s", verbs[client->step],
                       client->step == CREATE ? "" : client->session);
        strcpy(body, client->step == CREATE ? "{\"TTL\":\"30s\"}" : "");
    }
    const int size = snprintf(request, sizeof(request),
                              "%s /v1/%s HTTP/1.1\r\nHost: bench\r\nContent-Length: %zu\r\n\r\n%s",
                              work == 'g' ? "GET" : "PUT", path, strlen(body), body);

    if (write(client->fd, request, (size_t)size) != size) {
        err(1, "write");
    }
}

/* Reads one response, and returns true if it completes an operation. On loopback, a response this
 * short arrives in a single read. */
static bool client_hear(struct client *client)
{
    char response[2048];
    const ssize_t size = read(client->fd, response, sizeof(response) - 1);
    const long took_us = now_us() - client->requested_us;

    latencies[took_us < LATENCY_US_MAX ? took_us : LATENCY_US_MAX]++;
    response[size > 0 ? size : 0] = '\0';
    const char *body = strstr(response, "\r\n\r\n");

    if (body == NULL || strncmp(response, "HTTP/1.1 200", 12) != 0 || body[4] == 'f' ||
        (work == 'l' && client->step == CREATE &&
         sscanf(body, " {\"ID\":\"%36s", client->session) != 1)) {
        errx(1, "refused: %s", response);
    }
    client->step = work == 'l' ? (client->step + 1) % STEPS : CREATE;
    return client->step == CREATE;
}

int main(int argc, char **argv)
{
    static struct client clients[CLIENTS_MAX];
    struct epoll_event events[CLIENTS_MAX];
    struct sockaddr_in address = {.sin_family = AF_INET};
    const int poll = epoll_create1(0);
    long completed = 0, median_us = 0;

    if (argc != 8 || !inet_aton(argv[1], &address.sin_addr) || atoi(argv[3]) > CLIENTS_MAX) {
        errx(2, "usage: bench_clients ADDRESS PORT CLIENTS MILLISECONDS WORK COUNT STRIDE");
    }
    const long began_us = now_us(), end_us = began_us + 1000 * atol(argv[4]);
    int busy = atoi(argv[3]);

    address.sin_port = htons((uint16_t)atoi(argv[2]));
    work = argv[5][0];
    count = atol(argv[6]);
    stride = atol(argv[7]);
    for (struct client *client = clients; client < clients + busy; client++) {
        struct epoll_event event = {EPOLLIN, {.ptr = client}};

        client->fd = socket(AF_INET, SOCK_STREAM, 0);
        if (connect(client->fd, (struct sockaddr *)&address, sizeof(address)) != 0 ||
            epoll_ctl(poll, EPOLL_CTL_ADD, client->fd, &event) != 0) {
            err(1, "connect");
        }
        client_send_request(client);
    }
    while (busy > 0) {
        for (int i = 0, ready = epoll_wait(poll, events, CLIENTS_MAX, -1); i < ready; i++) {
            struct client *client = events[i].data.ptr;
            const bool complete = client_hear(client);

            completed += complete;
            if (complete && client->requested_us >= end_us) {
                busy--;
            } else {
                client_send_request(client);
            }
        }
    }
    for (long below = latencies[0]; below < sent / 2;) {
        below += latencies[++median_us];
    }
    (void)printf("%ld %ld %ld\n", completed, now_us() - began_us, median_us);
    return 0;
}
