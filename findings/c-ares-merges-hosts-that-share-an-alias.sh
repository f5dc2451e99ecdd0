#!/bin/sh
# ares_getaddrinfo() of c-ares 1.34.9 merges lines of the hosts file that have a name in common.
# Every name on those lines then has all of their addresses. With this file, db2 resolves first to
# the address of db1:
#
#   192.0.2.1 db1 db
#   192.0.2.2 db2 db
#
# hosts(5) associates the names on a line with the address on that line. glibc 2.41 and c-ares 1.18.1
# do that.
#
# Observed: glibc returned 192.0.2.2 for db2, and c-ares returned 192.0.2.1 and 192.0.2.2.
#
# Run it on Debian 13, as root or with user namespaces.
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
#include <ares.h>
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>

static void show(const struct sockaddr *address)
{
    printf(" %s", inet_ntoa(((const struct sockaddr_in *)address)->sin_addr));
}

static void on_result(void *context, int status, int timeouts, struct ares_addrinfo *found)
{
    for (struct ares_addrinfo_node *it = found ? found->nodes : NULL; it; it = it->ai_next) {
        show(it->ai_addr);
    }
}

int main(void)
{
    const struct addrinfo hints = {.ai_family = AF_INET, .ai_socktype = SOCK_STREAM};
    const struct ares_addrinfo_hints ares_hints = {.ai_family = AF_INET};
    struct ares_options options = {.lookups = "f"};
    struct addrinfo *found;
    ares_channel_t *channel;

    if (getaddrinfo("db2", NULL, &hints, &found) != 0 || ares_library_init(ARES_LIB_INIT_ALL) != 0 ||
        ares_init_options(&channel, &options, ARES_OPT_LOOKUPS) != 0) {
        return 1;
    }
    printf("glibc:");
    for (; found != NULL; found = found->ai_next) {
        show(found->ai_addr);
    }
    printf("\nc-ares %s:", ares_version(NULL));
    ares_getaddrinfo(channel, "db2", NULL, &ares_hints, on_result, NULL);
    printf("\n");
    return 0;
}
END
cc -o "$directory/show" "$directory/show.c" -I"$directory/usr/include" -L"$libraries" -Wl,-rpath,"$libraries" -lcares

printf '192.0.2.1 db1 db\n192.0.2.2 db2 db\n' >"$directory/hosts"
[ "$(id -u)" = 0 ] && as_root= || as_root=--map-root-user
unshare --mount $as_root sh -ec 'mount --bind "$0/hosts" /etc/hosts; "$0/show"' "$directory" | tee "$directory/output"
grep -qx 'glibc: 192.0.2.2' "$directory/output"
grep -qx 'c-ares 1.34.9: 192.0.2.1 192.0.2.2' "$directory/output"
