#!/bin/sh
# With two upstream servers, dnsmasq 2.90 keeps querying the one that responded last, even after
# that server has died. This happens as long as each query comes from a new port, which is how dig
# and most libraries retry. The manual says that dnsmasq "tries to favour servers that are known to
# be up".
#
# Observed: no response for 30 s, although the other server responds to direct queries. dnsmasq
# switches to the other server within seconds with --strict-order, and at once with --all-servers.
set -eu

directory=$(mktemp -d)
pids=
finish() {
    [ -z "$pids" ] || kill $pids 2>/dev/null || true
    rm -rf "$directory"
}
trap finish EXIT
trap 'exit 1' INT TERM

# Download the packages and their missing dependencies, and unpack them without installing them.
mkdir -p "$directory/debs/partial"
apt-get install -qq --yes --download-only --reinstall --allow-downgrades --no-install-recommends \
    -o Debug::NoLocking=true -o Dir::Cache::archives="$directory/debs" \
    dnsmasq-base=2.90-4~deb12u2 bind9-dnsutils >"$directory/apt.log" 2>&1 || { cat "$directory/apt.log"; exit 1; }
for package in "$directory"/debs/*.deb; do dpkg-deb -x "$package" "$directory"; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH

# start ADDRESS OPTION...: starts a dnsmasq with only these options, and sets $pid.
start() {
    listen=$1
    shift
    "$directory/usr/sbin/dnsmasq" --keep-in-foreground --conf-file=/dev/null --no-hosts --no-resolv --user=root \
        --pid-file= --port=5377 --bind-interfaces --listen-address="$listen" "$@" 2>>"$directory/log" &
    pid=$!
    pids="$pids $pid"
}

# query ADDRESS: sends one query from a new port, and prints the answer if it comes within a second.
query() {
    "$directory/usr/bin/dig" +short +time=1 +tries=1 -p 5377 "@$1" db.example | grep '^192' || true
}

# seconds_without_response OPTION...: starts a dnsmasq with two upstream servers and kills the one
# that it prefers. Sets $seconds to the time until queries succeed again, at most 30.
seconds_without_response() {
    start 127.0.77.1 --host-record=db.example,192.0.2.1
    first=$pid
    start 127.0.77.2 --host-record=db.example,192.0.2.2
    second=$pid
    start 127.0.77.3 --server=127.0.77.1#5377 --server=127.0.77.2#5377 "$@"
    for _ in 1 2 3 4 5; do response=$(query 127.0.77.3); done
    case $response in
    192.0.2.1) dead=$first living=127.0.77.2 ;;
    192.0.2.2) dead=$second living=127.0.77.1 ;;
    *) echo "no response although both servers are running" >&2; exit 1 ;;
    esac
    kill -9 "$dead"
    died=$(date +%s)
    while [ $(($(date +%s) - died)) -lt 30 ] && [ -z "$(query 127.0.77.3)" ]; do :; done
    seconds=$(($(date +%s) - died))
    [ -n "$(query $living)" ] || { echo "the other server does not answer" >&2; exit 1; }
    kill $pids 2>/dev/null || true
    wait
    pids=
}

"$directory/usr/sbin/dnsmasq" --version | head -n 1
seconds_without_response
default=$seconds
seconds_without_response --strict-order
strict=$seconds
seconds_without_response --all-servers
all=$seconds
echo "Seconds without an answer (the script gives up after 30):"
echo "$default by default, $strict with --strict-order, $all with --all-servers"
[ "$default" -ge 30 ] && [ "$strict" -lt 10 ] && [ "$all" -lt 3 ]
