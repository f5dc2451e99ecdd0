#!/bin/sh
# ares_send() of c-ares 1.34.9 does not send the message that it is given. It replaces the query id
# and the EDNS cookie, and the response that it hands to the callback carries its id, not the
# caller's. The manual, ares_send(3), speaks of "raw binary buffers with fully formatted DNS
# messages" and mentions no change. A program that matches responses by its own id drops them all.
#
# Observed: of 5 queries with the id 0x1234 and the cookie "original", none arrived with that id or that
# cookie, and no response had that id.
#
# Run it on Debian 13.
set -eu

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM

# Download the packages and unpack them without installing them.
version=1.34.9-1~deb13u1
(cd "$directory" && apt-get download -qq "libcares2=$version" "libc-ares-dev=$version") \
    >"$directory/apt.log" 2>&1 || { cat "$directory/apt.log"; exit 1; }
for package in "$directory"/*.deb; do dpkg-deb -x "$package" "$directory"; done
libraries=$(echo "$directory"/usr/lib/*-linux-gnu*)

cat >"$directory/show.c" <<'END'
#define _GNU_SOURCE
#define CARES_NO_DEPRECATED
#include <ares.h>
#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>
#include <sys/select.h>

enum { QUERIES = 5 };
static int responses, ids_returned;

static void on_response(void *context, int status, int timeouts, unsigned char *message, int size)
{
    responses += status == ARES_SUCCESS;
    ids_returned += status == ARES_SUCCESS && memcmp(message, "\x12\x34", 2) == 0;
}

int main(void)
{
    /* a.example A, with an OPT record that holds an 8-byte client cookie */
    unsigned char query[] = "\x12\x34\1\0\0\1\0\0\0\0\0\1" "\1a\7example\0\0\1\0\1"
                            "\0\0\x29\4\xd0\0\0\0\0\0\14" "\0\12\0\10original";
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    socklen_t size = sizeof(address);
    const int server = socket(AF_INET, SOCK_DGRAM, 0);
    const struct timeval patience = {.tv_sec = 5};
    int ids_sent = 0, cookies_sent = 0;
    ares_channel channel;
    char servers[32];

    if (bind(server, (struct sockaddr *)&address, size) != 0 ||
        getsockname(server, (struct sockaddr *)&address, &size) != 0 ||
        setsockopt(server, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof(patience)) != 0) {
        return 2;
    }
    snprintf(servers, sizeof(servers), "127.0.0.1:%d", ntohs(address.sin_port));
    if (ares_library_init(ARES_LIB_INIT_ALL) != 0 || ares_init(&channel) != 0 ||
        ares_set_servers_ports_csv(channel, servers) != 0) {
        return 2;
    }
    for (int i = 0; i < QUERIES; i++) {
        unsigned char message[512];
        fd_set in, out;

        query[13] = 'a' + i; /* A new name each time avoids the cache. */
        ares_send(channel, query, sizeof(query) - 1, on_response, NULL);
        const ssize_t got =
            recvfrom(server, message, sizeof(message), 0, (struct sockaddr *)&address, &size);
        if (got < 12) {
            return 2;
        }
        ids_sent += memcmp(message, "\x12\x34", 2) == 0;
        cookies_sent += memmem(message, got, "original", 8) != NULL;
        message[2] |= 0x80; /* The query becomes an empty response. */
        sendto(server, message, got, 0, (struct sockaddr *)&address, size);
        FD_ZERO(&in);
        FD_ZERO(&out);
        select(ares_fds(channel, &in, &out), &in, &out, NULL, &(struct timeval){.tv_sec = 5});
        ares_process(channel, &in, &out);
    }
    printf("c-ares %s: of %d queries, %d kept their id and %d their cookie; "
           "of %d responses, %d had the caller's id\n",
           ares_version(NULL), QUERIES, ids_sent, cookies_sent, responses, ids_returned);
    /* A random id can equal the caller's by chance. */
    return !(responses == QUERIES && ids_sent <= 1 && ids_returned <= 1 && cookies_sent == 0);
}
END
cc -I"$directory/usr/include" -o "$directory/show" "$directory/show.c" -L"$libraries" -lcares
LD_LIBRARY_PATH=$libraries "$directory/show"
