/* Tests socket activation. Each listener gets the socket that the service manager opened for it,
 * matched by address or by name. Check scripts inherit none of the sockets. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "server/net/activation.h"
#include "tests/unit/support/unit.h"

enum { FIRST_FD = 3 };

static struct sockaddr_in address_of(int fd)
{
    struct sockaddr_in address = {0};
    socklen_t size = sizeof(address);

    assert_int_equal(getsockname(fd, (struct sockaddr *)&address, &size), 0);
    return address;
}

/* Opens a socket on a free port of 127.0.0.1 as descriptor `fd`, as if it had been inherited across
 * exec. */
static void open_at(int fd, int type, bool listens)
{
    const struct sockaddr_in any = {.sin_family = AF_INET,
                                    .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    const int opened = socket(AF_INET, type, 0);

    assert_true(opened >= 0);
    assert_int_equal(bind(opened, (const struct sockaddr *)&any, sizeof(any)), 0);
    assert_int_equal(listens ? listen(opened, 8) : 0, 0);
    if (opened != fd) {
        assert_int_equal(dup2(opened, fd), fd);
        assert_int_equal(close(opened), 0);
    }
}

static int take(const char *name, int type, const struct sockaddr_in *address)
{
    return activation_take(name, type, (const struct sockaddr *)address);
}

/* Asserts that `fd` is bound to the port of `address` and is close-on-exec, then closes it. */
static void assert_takes(int fd, const struct sockaddr_in *address)
{
    assert_true(fd >= FIRST_FD);
    assert_int_equal(address_of(fd).sin_port, address->sin_port);
    assert_int_equal(fcntl(fd, F_GETFD), FD_CLOEXEC);
    assert_int_equal(close(fd), 0);
}

static void listeners_get_their_sockets(void **state)
{
    char pid[32];
    struct errmsg err = {""};
    struct sockaddr_in http, dns, other = {.sin_family = AF_INET, .sin_port = htons(1)};

    (void)state;
    open_at(FIRST_FD, SOCK_STREAM, true);
    open_at(FIRST_FD + 1, SOCK_DGRAM, false);
    /* This socket is not listening, so it is unusable. */
    open_at(FIRST_FD + 2, SOCK_STREAM, false);
    http = address_of(FIRST_FD);
    dns = address_of(FIRST_FD + 1);
    (void)snprintf(pid, sizeof(pid), "%ld", (long)getpid());
    assert_int_equal(setenv("LISTEN_FDS", "3", 1), 0);
    assert_int_equal(setenv("LISTEN_FDNAMES", "proconsul.socket:dns:http", 1), 0);

    /* If LISTEN_PID names another process, the sockets are not meant for this one and are
     * ignored. */
    assert_int_equal(setenv("LISTEN_PID", "1", 1), 0);
    assert_int_equal(activation_begin(&err), 0);
    assert_int_equal(take("http", SOCK_STREAM, &http), -1);
    assert_null(getenv("LISTEN_FDS"));

    assert_int_equal(setenv("LISTEN_PID", pid, 1), 0);
    assert_int_equal(setenv("LISTEN_FDS", "3", 1), 0);
    assert_int_equal(setenv("LISTEN_FDNAMES", "proconsul.socket:dns:http", 1), 0);
    assert_int_equal(activation_begin(&err), -1);
    assert_non_null(strstr(err.text, "FileDescriptorName=http passes descriptor 5"));
    assert_null(getenv("LISTEN_PID"));
    assert_null(getenv("LISTEN_FDS"));
    assert_null(getenv("LISTEN_FDNAMES"));
    for (int fd = FIRST_FD; fd < FIRST_FD + 3; fd++) {
        assert_int_equal(fcntl(fd, F_GETFD), FD_CLOEXEC);
    }

    /* An inherited socket matches a request if it has the requested address, whatever its name in
     * LISTEN_FDNAMES. The same socket can be taken repeatedly, so that each thread can get its own
     * descriptor. */
    assert_takes(take("http", SOCK_STREAM, &http), &http);
    assert_takes(take("http", SOCK_STREAM, &http), &http);
    assert_int_equal(take("http", SOCK_DGRAM, &http), -1);
    assert_int_equal(take("http", SOCK_STREAM, &other), -1);
    /* An inherited socket also matches if it has the requested name in LISTEN_FDNAMES, whatever its
     * address. Once it has been taken for one address in this way, it is not handed out for
     * another. */
    assert_int_equal(take("dns", SOCK_STREAM, &other), -1);
    assert_takes(take("dns", SOCK_DGRAM, &other), &dns);
    assert_takes(take("dns", SOCK_DGRAM, &other), &dns);
    other.sin_port = htons(2);
    assert_int_equal(take("dns", SOCK_DGRAM, &other), -1);
    activation_end();
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(listeners_get_their_sockets),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
