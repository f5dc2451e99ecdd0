#!/bin/sh
# If a zone's only forwarder is down during a single query, PowerDNS Recursor 4.8.8 returns SERVFAIL
# for that name for a minute, even after the forwarder is back. According to the manual, a server is
# marked as down only after server-down-max-fails (64) consecutive unanswered queries, and the value
# 0 disables this.
#
# Observed: 61 s of SERVFAIL with server-down-max-fails=0 and SERVFAIL caching disabled. Adding
# dont-throttle-netmasks removes the delay.
set -eu

directory=$(mktemp -d)
pids=
finish() {
    [ -z "$pids" ] || kill $pids 2>/dev/null || true
    wait
    rm -rf "$directory"
}
trap finish EXIT
trap 'exit 1' INT TERM

# Download the packages and their missing dependencies, and unpack them without installing them.
mkdir -p "$directory/debs/partial"
apt-get install -qq --yes --download-only --reinstall --allow-downgrades --no-install-recommends \
    -o Debug::NoLocking=true -o Dir::Cache::archives="$directory/debs" \
    pdns-recursor=4.8.8-1+deb12u1 dnsmasq-base bind9-dnsutils >"$directory/apt.log" 2>&1 || { cat "$directory/apt.log"; exit 1; }
for package in "$directory"/debs/*.deb; do dpkg-deb -x "$package" "$directory"; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH

# Starts the forwarder, a dnsmasq that knows one name, and sets $forwarder to its pid.
start_forwarder() {
    "$directory/usr/sbin/dnsmasq" --keep-in-foreground --conf-file=/dev/null --no-hosts --no-resolv --user=root \
        --pid-file= --port=5377 --bind-interfaces --listen-address=127.0.77.1 --host-record=db.example,192.0.2.1 \
        2>>"$directory/log" &
    forwarder=$!
    pids="$pids $forwarder"
    until [ "$(query 127.0.77.1)" = 192.0.2.1 ]; do sleep 0.1; done
}

# query ADDRESS: prints the resolved address, or SERVFAIL.
query() {
    "$directory/usr/bin/dig" +time=5 +tries=1 -p 5377 "@$1" db.example |
        sed -n 's/.*IN\tA\t//p; s/.*status: \(SERVFAIL\).*/\1/p'
}

# seconds_of_failure OPTION...: stops the forwarder for one query and restarts it. Sets $seconds to
# the time for which the recursor keeps failing.
seconds_of_failure() {
    start_forwarder
    "$directory/usr/sbin/pdns_recursor" --config-dir="$directory" --socket-dir="$directory" --daemon=no --hint-file=no \
        --security-poll-suffix= --dnssec=off --local-address=127.0.77.2 --local-port=5377 \
        --forward-zones=example=127.0.77.1:5377 --packetcache-servfail-ttl=0 --server-down-max-fails=0 "$@" \
        >>"$directory/log" 2>&1 &
    pids="$pids $!"
    until [ "$(query 127.0.77.2)" = 192.0.2.1 ]; do sleep 0.1; done
    kill "$forwarder"
    wait "$forwarder" || true
    until [ "$(query 127.0.77.2)" = SERVFAIL ]; do sleep 0.1; done
    start_forwarder
    began=$(date +%s)
    while [ "$(query 127.0.77.2)" = SERVFAIL ]; do sleep 1; done
    seconds=$(($(date +%s) - began))
    kill $pids 2>/dev/null || true
    wait
    pids=
}

"$directory/usr/sbin/pdns_recursor" --version 2>&1 | sed -n 's/.*\(PowerDNS Recursor [0-9.]*\).*/\1/p'
seconds_of_failure
default=$seconds
seconds_of_failure --dont-throttle-netmasks=127.0.77.1
excepted=$seconds
echo "Seconds of SERVFAIL after the forwarder was back:"
echo "$default with server-down-max-fails=0, $excepted with dont-throttle-netmasks, too"
[ "$default" -ge 30 ] && [ "$excepted" -lt 10 ]
