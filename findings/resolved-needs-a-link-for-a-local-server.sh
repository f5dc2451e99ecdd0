#!/bin/sh
# systemd-resolved 252.39 does not ask a DNS server on the loopback interface while the host has no
# other link with an address. It returns SERVFAIL, although the server is reachable and responds. A
# host that loses its link therefore also loses the names that a local agent could still answer.
#
# Observed: SERVFAIL with only `lo`, and the address once an unrelated link has an address.
# This script needs root.
set -eu

if [ $# -eq 0 ]; then
    directory=$(mktemp -d)
    trap 'rm -rf "$directory"' EXIT
    trap 'exit 1' INT TERM
    chmod 755 "$directory"
    cd "$directory"
    apt-get download -qq -o APT::Sandbox::User=root systemd-resolved=252.39-1~deb12u2 \
        libsystemd-shared=252.39-1~deb12u2 dnsmasq-base
    for package in *.deb; do dpkg-deb -x "$package" .; done
    cd - >/dev/null
    # All processes end with the PID namespace.
    unshare --net --mount --pid --fork --mount-proc --kill-child sh "$0" "$directory"
    exit
fi

cd "$1"
ip link set lo up
echo 'systemd-resolve:x:996:996::/:/bin/false' | cat /etc/passwd - >passwd
echo 'systemd-resolve:x:996:' | cat /etc/group - >group
mount --bind passwd /etc/passwd
mount --bind group /etc/group
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /etc/systemd
install -d -o 996 -g 996 /run/systemd/resolve
printf '[Resolve]\nDNS=127.0.0.1:8600\nDomains=~consul\nDNSSEC=no\n' >/etc/systemd/resolved.conf
chmod 644 /etc/systemd/resolved.conf

# query ADDRESS PORT: prints the resolved address, or SERVFAIL.
query() {
    dig +time=2 +tries=1 -p "$2" "@$1" db.service.consul |
        sed -n 's/.*IN[[:space:]]*A[[:space:]][[:space:]]*//p; s/.*status: \(SERVFAIL\).*/\1/p'
}

# await ADDRESS PORT PATTERN: prints the first result that matches, or the last one after 10 s.
await() {
    for _ in $(seq 100); do
        result=$(query "$1" "$2")
        case $result in $3) break ;; esac
        sleep 0.1
    done
    echo "$result"
}

usr/sbin/dnsmasq --conf-file=/dev/null --no-hosts --no-resolv --user=root --pid-file= --port=8600 \
    --bind-interfaces --listen-address=127.0.0.1 --host-record=db.service.consul,192.0.2.1
LD_LIBRARY_PATH=$(echo "$PWD"/usr/lib/*-linux-gnu*/systemd) lib/systemd/systemd-resolved >log 2>&1 &

direct=$(await 127.0.0.1 8600 192.0.2.1)
without_link=$(await 127.0.0.53 53 '?*')
ip link add eth0 up type veth peer name eth1
ip link set eth1 up
ip address add 198.51.100.1/24 dev eth0
with_link=$(await 127.0.0.53 53 192.0.2.1)

dpkg-deb -W systemd-resolved_*.deb
echo "The server itself: $direct"
echo "Through systemd-resolved: $without_link with only lo, $with_link with another link"
[ "$direct $without_link $with_link" = "192.0.2.1 SERVFAIL 192.0.2.1" ]
