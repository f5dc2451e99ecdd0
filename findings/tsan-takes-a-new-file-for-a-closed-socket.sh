#!/bin/sh
# The ThreadSanitizer of GCC 12.2 reports a data race in a correct program that uses libuv 1.44.2.
# libuv closes a socket with syscall(), and the sanitizer intercepts neither that nor openat(). If
# another thread then gets the same descriptor number from openat(), its first write is reported as
# racing with the creation of the socket. The report reads like a write to the wrong descriptor.
#
# Observed: "data race" on a "file descriptor created by main thread" after uv_close(), and no report
# after close(). The file received the data in both cases.
#
# Run it on Debian 12, with GCC installed.
set -eu

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM
cd "$directory"

# Download the packages and unpack them without installing them.
version=1.44.2-1+deb12u1
apt-get download -qq "libuv1=$version" "libuv1-dev=$version" libtsan2=12.2.0-14+deb12u1 \
    >apt.log 2>&1 || { cat apt.log; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
libraries=$(echo "$directory"/usr/lib/*-linux-gnu*)

cat >reuse.c <<'END'
#include <stdatomic.h>
#include <string.h>
#include <unistd.h>
#include <uv.h>

/* Relaxed accesses give the threads an order in time, but do not synchronize them. */
static atomic_int closed;

static void *write_file(void *name)
{
    while (!atomic_load_explicit(&closed, memory_order_relaxed)) {
    }
    write(openat(AT_FDCWD, name, O_WRONLY | O_CREAT, 0600), "data\n", 5);
    return NULL;
}

int main(int argc, char **argv)
{
    uv_tcp_t handle;
    pthread_t thread;

    uv_tcp_init(uv_default_loop(), &handle);
    pthread_create(&thread, NULL, write_file, argv[1]);
    const int fd = socket(AF_INET, SOCK_STREAM, 0);
    if (strcmp(argv[1], "uv_close") == 0) {
        uv_tcp_open(&handle, fd);
        uv_close((uv_handle_t *)&handle, NULL);
        uv_run(uv_default_loop(), UV_RUN_DEFAULT);
    } else {
        close(fd);
    }
    atomic_store_explicit(&closed, 1, memory_order_relaxed);
    return pthread_join(thread, NULL);
}
END
gcc -fsanitize=thread -o reuse reuse.c -Iusr/include -L"$libraries" -Wl,-rpath,"$libraries" -luv

./reuse close
./reuse uv_close 2>report || true
grep 'WARNING: ThreadSanitizer: data race' report
grep 'Location is file descriptor .* created by main thread' report
grep -qx data close
grep -qx data uv_close
