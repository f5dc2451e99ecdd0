#!/bin/sh
# Installs what the tests need (Debian 12), builds and runs them all:
#   sh tests/run.sh           everything: about 35 minutes on two cores
#   sh tests/run.sh --quick   checks of form, unit tests, simulator: about two minutes, once built
# Each step prints its name, time and result; logs are in build/test-logs. Tests with sockets or processes that fail run once
# more, alone; what passes then is listed as unsteady at the end and fails nothing. The last line is "N passed, M failed" over
# all steps; the exit status says the same.
set -u

root=$(cd "$(dirname "$0")/.." && pwd)
cd "$root" || exit 1
logs=$root/build/test-logs
quick=no
[ "${1:-}" = --quick ] && quick=yes
jobs=$(nproc)
packages="build-essential cmake ninja-build pkg-config libuv1-dev liblmdb-dev libjansson-dev libmsgpack-dev zlib1g-dev libc-ares-dev
libssl-dev node-llhttp libcmocka-dev clang-format python3 python3-pytest python3-pytest-xdist"
packages_full="clang clang-tidy libclang-rt-14-dev curl dnsutils ldnsutils iproute2 procps nftables musl-tools
patroni postgresql pgbouncer dnsmasq-base unbound prometheus python3-dnspython python3-psycopg2 python3-consul
bind9 dnsdist haproxy knot-resolver libnginx-mod-stream nginx pdns-recursor libsystemd-shared
debootstrap file git lintian python3-msgpack strace systemd chromium chromium-driver python3-selenium fonts-dejavu-core"
# Unpacked into build/unpacked: once installed, the former would take /etc/resolv.conf over. The latter, which must be of the
# same version, is also installed, for what it depends on.
packages_unpacked="systemd-resolved libsystemd-shared"
fuzz_seconds=10
sim_seeds_asan=100

install_packages() {
    [ $quick = yes ] || packages="$packages $packages_full"
    # Its own package, or a newer nodejs that brings its own npm.
    [ $quick = yes ] || command -v npm >/dev/null || packages="$packages nodejs npm"
    missing=
    for package in $packages; do
        dpkg-query -W -f '${Status}' "$package" 2>/dev/null |
            grep -q '^install ok installed$' || missing="$missing $package"
    done
    [ -z "$missing" ] && return
    if [ "$(id -u)" -ne 0 ]; then
        echo "run.sh: missing packages; run as root: apt-get install$missing" >&2
        exit 1
    fi
    echo "=== installing:$missing"
    # The tests start their own; the packages' services would only take the ports.
    if [ ! -e /usr/sbin/policy-rc.d ]; then
        printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
        chmod +x /usr/sbin/policy-rc.d
        trap 'rm -f /usr/sbin/policy-rc.d' EXIT
    fi
    export DEBIAN_FRONTEND=noninteractive
    { apt-get update -q && apt-get install -q -y --no-install-recommends $missing; } \
        >"$logs/install.log" 2>&1 || {
        tail -n 20 "$logs/install.log" >&2
        echo "run.sh: apt-get could not install:$missing" >&2
        exit 1
    }
    rm -f /usr/sbin/policy-rc.d
    trap - EXIT
}

# A bare root has no hosts, and tests look localhost up.
name_localhost() {
    [ -e /etc/hosts ] || echo "127.0.0.1 localhost" >/etc/hosts
}

unpack_packages() {
    unpacked=$root/build/unpacked
    [ $quick = yes ] && return
    [ -x "$unpacked/lib/systemd/systemd-resolved" ] && return
    mkdir -p "$unpacked"
    echo "=== unpacking: $packages_unpacked"
    (
        cd "$unpacked" || exit 1
        apt-get download -q $packages_unpacked ||
            { apt-get update -q && apt-get download -q $packages_unpacked; } || exit 1
        for file in *.deb; do
            dpkg-deb -x "$file" . || exit 1
        done
        rm -f -- *.deb
    ) >"$logs/unpack.log" 2>&1 || {
        tail -n 20 "$logs/unpack.log" >&2
        echo "run.sh: could not get and unpack: $packages_unpacked" >&2
        exit 1
    }
}

# A Debian with nothing but what our package needs, from the mirror that this one uses.
make_bare_root() {
    [ -d build/bare ] && return
    rm -rf build/bare.new
    release=$(. /etc/os-release && echo "$VERSION_CODENAME")
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' "Codename: $release" | grep -m 1 ^http)
    unshare --mount debootstrap --variant=minbase --include=adduser,libc-ares2,libjansson4,liblmdb0,libssl3,libuv1 \
        "$release" build/bare.new $mirror && mv build/bare.new build/bare
}

check_format() {
    files=$(find raft kv session dns server tests -name '*.[ch]')
    [ -n "$files" ] && clang-format --dry-run -Werror $files
}

# An age is taken by duration_since_ms, which says why.
check_ages() {
    ! grep -rnE '\bnow_ms - \w+->' server | sed 's/^/FAIL use duration_since_ms: /' | grep .
}

# clang-tidy needs minutes of CPU, and many tests mostly wait. So it runs beside them, on what they leave over.
start_tidy() {
    rm -f "$logs/tidy.status"
    {
        find raft kv session dns server -name '*.c' | env --default-signal=INT nice -n 19 \
            xargs -P "$jobs" -n 4 clang-tidy --quiet --extra-arg=-Wno-ignored-optimization-argument -p build/release
        echo $? >"$logs/tidy.status"
    } >"$logs/tidy-all.log" 2>&1 &
    tidy_pid=$!
}

finish_tidy() {
    while [ ! -s "$logs/tidy.status" ] && kill -0 $tidy_pid; do
        sleep 1
    done
    grep ' error: ' "$logs/tidy-all.log" | sed "s|^$root/|FAIL |" | sort -u
    [ "$(cat "$logs/tidy.status")" = 0 ]
}

# fuzz_one TARGET: a parser over its corpus and some seconds beyond.
fuzz_one() {
    name=$(basename "$1")
    scratch=$(mktemp -d)
    corpus=tests/fuzz/corpus/${name#fuzz_}
    [ -d "$corpus" ] || corpus=
    if "$1" -max_total_time=$fuzz_seconds -timeout=60 -rss_limit_mb=2048 \
        -artifact_prefix="$logs/$name-" "$scratch" $corpus >"$logs/$name.log" 2>&1; then
        echo "ok $name"
    else
        echo "FAIL $name: see $logs/$name.log and $logs/$name-*"
    fi
    rm -rf "$scratch"
}

# One for each core at a time.
run_fuzz() {
    for target in build/fuzz/tests/fuzz_*; do
        [ -x "$target" ] || continue
        fuzz_one "$target" &
        running=$((${running:-0} + 1))
        [ $((running % jobs)) -ne 0 ] || wait
    done >"$logs/fuzz-results.log"
    wait
    cat "$logs/fuzz-results.log"
    good=$(grep -c '^ok ' "$logs/fuzz-results.log")
    bad=$(grep -c '^FAIL ' "$logs/fuzz-results.log")
    echo "$good passed, $bad failed"
    [ "$bad" -eq 0 ] && [ "$good" -gt 0 ]
}

mkdir -p "$logs"
. tests/steps.sh
began=$(date +%s)
install_packages
name_localhost
unpack_packages

step format status check_format
step ages status check_ages
step includes runner python3 tests/check_includes.py
step docs runner python3 tests/check_docs.py
step regressions runner python3 tests/check_regressions.py
step steps status /usr/bin/python3 -m pytest -q -p no:cacheprovider tests/test_steps.py
step build-release status sh tests/build.sh release
[ $quick = yes ] || start_tidy
suite unit-release ctest build/release
if [ $quick = no ]; then
    step build-asan status sh tests/build.sh asan
    suite unit-asan ctest build/asan -E '^sim_'
    step sim-asan status build/asan/tests/sim --seeds $sim_seeds_asan --jobs $jobs
    step sim-core-asan status build/asan/tests/sim --core --seeds $sim_seeds_asan --jobs $jobs
    step build-mutants status sh tests/build.sh release sim_mutants
    step mutants runner python3 tests/sim/mutants/run build/release/tests/sim_mutants
    step build-tsan status sh tests/build.sh tsan
    # Those with threads: the log writer, the store's readers, DNS.
    suite unit-tsan ctest build/tsan -R '^test_(wal|kv_store|dns|server)'
    step conformance runner sh tests/conformance/run.sh build/release/proconsul
    suite differ pytest tests/conformance/differ tests/conformance/differ_dns
    step build-fuzz status sh tests/build.sh fuzz fuzzers
    step fuzz runner run_fuzz
    step bare-root status make_bare_root
    step tidy status finish_tidy
    suite bench pytest tests/bench
    left_out=
    if ! git cat-file -e "$(cat tests/last-release)" 2>/dev/null; then
        echo "=== NOT TESTED: upgrades, for the last release is not in this copy's history"
        left_out=--ignore=tests/e2e/test_upgrade.py
    fi
    suite e2e pytest -n $((jobs + 2)) --dist loadfile $left_out tests/e2e
fi

echo "=== all steps took $(($(date +%s) - began)) s"
conclude
