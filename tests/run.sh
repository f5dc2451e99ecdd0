#!/bin/sh
# Installs what the tests need (Debian 12 or 13), then builds and runs them:
#   sh tests/run.sh                the ordinary run; needs root and about 35 minutes on two cores
#   sh tests/run.sh --quick        static checks, unit tests and simulator; two minutes once built
#   sh tests/run.sh --release      the ordinary run, tests/release and the tests against real Consul
#   sh tests/run.sh --release-only only what --release adds to the ordinary run
# Each step prints its name, time and result, and writes a log to build/test-logs. A failed test
# that uses sockets or processes is run again alone. If it passes then, it is listed as unsteady
# at the end, and so is whatever was NOT TESTED. The last line is "N passed, M failed", and the
# exit status agrees with it.
set -u

root=$(cd "$(dirname "$0")/.." && pwd)
cd "$root" || exit 1
. server/package/debian.sh

fail() {
    echo "run.sh: $*" >&2
    exit 1
}

quick=no ordinary=yes for_release=no
case $* in
'') ;;
--quick) quick=yes ;;
--release) for_release=yes ;;
--release-only) ordinary=no for_release=yes ;;
*) fail "usage: run.sh [--quick | --release | --release-only]" ;;
esac
logs=$root/build/test-logs
jobs=$(nproc)
fuzz_seconds=5
analyzer_states=15000 # per function; clang's default of 225,000 takes too long
[ $for_release = no ] || fuzz_seconds=30 analyzer_states=60000
sim_seeds_asan=100
threaded_tests='^test_(wal|kv_store|dns|server)' # These also run under ThreadSanitizer.
# These are slow under ThreadSanitizer, and add no threads to those of the other tests.
unthreaded_tests='dns_(cache|classes|primary|resolver)|server_(http_(gzip|listing|stream)|repair)'
unthreaded_tests="^test_($unthreaded_tests|server_mirror_feed|wal_damage)\$"

# Versions of clang-format disagree about the same style file. Both releases have this one.
clang_format=clang-format-19
packages="$(build_packages) libcmocka-dev $clang_format python3 python3-pytest python3-pytest-xdist spin"
packages_full="clang clang-tidy libclang-rt-dev curl bind9-dnsutils ldnsutils iproute2 procps
nftables musl-tools patroni postgresql pgbouncer dnsmasq-base unbound prometheus bind9 dnsdist
haproxy knot-resolver libnginx-mod-stream nginx pdns-recursor libsystemd-shared systemd strace
buildah netavark ca-certificates debootstrap file git lintian chromium chromium-driver fonts-dejavu-core
python3-consul python3-cryptography python3-dnspython python3-msgpack python3-psycopg2
python3-requests python3-selenium python3-aiodns python3-grpcio python3-h2 python3-protobuf pgpool2
python3-yaml e2fsprogs mold"
# Installing systemd-resolved would replace /etc/resolv.conf, so it is only unpacked, together
# with the matching version of its library. An installed nscd would cache this machine's lookups.
packages_unpacked="systemd-resolved libsystemd-shared nscd"

release=$(. /etc/os-release && echo "${VERSION_CODENAME:-}")
other_release=trixie
[ "$release" != trixie ] || other_release=bookworm

# Seconds that the long foreground steps take on two cores, starting from an empty build directory.
estimates="build-release=140 unit-release=110"
[ $quick = yes ] || estimates="$estimates conformance=140 differ=5 e2e=700 $other_release-unit=40
$other_release-e2e=90 unit-asan=220 unit-tsan=200 fuzz=130"

# Stops at once if the machine lacks something that the tests need, and names it.
prepare_machine() {
    if [ $quick = no ]; then
        [ "$(id -u)" -eq 0 ] || fail "the full run needs root; --quick does not"
        unshare --mount --net --pid --fork true ||
            fail "the full run needs mount, network and PID namespaces; --quick does not"
        packages="$packages $packages_full"
        # Third-party nodejs packages include npm and conflict with Debian's.
        command -v npm >/dev/null || packages="$packages nodejs npm"
    fi
    install_packages "$logs/install.log" $packages || exit 1
    # A fresh debootstrap root has no /etc/hosts, and tests resolve localhost.
    [ -e /etc/hosts ] || echo "127.0.0.1 localhost" >/etc/hosts || exit 1
    [ $quick = yes ] || unpack_packages
    if [ $for_release = yes ]; then
        has_last_release || fail "--release needs the last release in this copy's git history"
        CONSUL_BINARY=$(sh tests/get_consul.sh build/consul) || fail "--release needs Consul 1.8.7"
        export CONSUL_BINARY
    fi
}

has_last_release() {
    git cat-file -e "$(cat tests/last-release)" 2>/dev/null
}

unpack_packages() {
    unpacked=$root/build/unpacked
    [ -x "$unpacked/lib/systemd/systemd-resolved" ] && [ -x "$unpacked/usr/sbin/nscd" ] && return
    mkdir -p "$unpacked"
    echo "Unpacking: $packages_unpacked"
    (
        cd "$unpacked" || exit 1
        apt-get download -q $packages_unpacked ||
            { apt-get update -q && apt-get download -q $packages_unpacked; } || exit 1
        for file in *.deb; do
            dpkg-deb -x "$file" . || exit 1
        done
        rm -f -- *.deb
        [ -e lib ] || ln -s usr/lib lib # Debian 13 has moved /lib to /usr/lib.
    ) >"$logs/unpack.log" 2>&1 || {
        tail -n 20 "$logs/unpack.log" >&2
        fail "failed to download and unpack: $packages_unpacked"
    }
}

check_format() {
    files=$(find raft kv session dns server tests -name '*.[ch]')
    [ -n "$files" ] && $clang_format --dry-run -Werror $files
}

# Subtracting timestamps directly can wrap around; see duration_since_ms. If its arguments are
# swapped, that function always returns 0.
check_ages() {
    ! {
        grep -rnE '\bnow_ms - \w+->' server | sed 's/^/FAIL use duration_since_ms: /'
        grep -rnE '\bduration_(since|until)_ms\((\w+(->|\.))*(\w*now\w*|uv_hrtime)\b' server |
            sed 's/^/FAIL the current time must be the last argument: /'
    } | grep .
}

# The compile commands are gcc's, so the options that only clang needs are added here.
# _FORTIFY_SOURCE is off, because it hides the C library's functions from the checks.
check_tidy() {
    find raft kv session dns server -name '*.c' | xargs -P "$jobs" -n 4 clang-tidy --quiet \
        --extra-arg=-Wno-ignored-optimization-argument --extra-arg=-Wno-enum-float-conversion \
        --extra-arg=-U_FORTIFY_SOURCE --extra-arg=-Xclang --extra-arg=-analyzer-config \
        --extra-arg=-Xclang --extra-arg=max-nodes=$analyzer_states \
        -p build/release >"$logs/tidy-all.log" 2>&1
    status=$?
    grep ' error: ' "$logs/tidy-all.log" | sed "s|^$root/|FAIL |" | sort -u
    return $status
}

# unit_tests PATTERN: prints the names of the matching unit tests, which are also build targets.
unit_tests() {
    find tests/unit -name 'test_*.c' | xargs basename -s .c | grep -E "$1"
}

# in_other_release STAGE: runs a stage of tests/other_release.sh.
in_other_release() {
    sh tests/root.sh create "build/$other_release" $other_release &&
        sh tests/root.sh run "build/$other_release" sh tests/other_release.sh "$1"
}

# mixed_datacenters NAME PRIMARY SECONDARY: a step that federates datacenters of the two programs.
mixed_datacenters() {
    step "$1" runner env PROCONSUL_BINARY="$2" DC2_BINARY="$3" /usr/bin/python3 tests/tally.py \
        pytest "$logs/$1.xml" -n 8 --dist loadscope tests/conformance/test_datacenters.py
}

federate_with_consul() {
    mixed_datacenters consul-secondary build/release/proconsul "$CONSUL_BINARY"
    mixed_datacenters consul-primary "$CONSUL_BINARY" build/release/proconsul
}

# fuzz_one TARGET: runs a fuzzer over its corpus, then on generated input for $fuzz_seconds.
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

# Runs one fuzzer per core at a time.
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

# Steps that only compute and have no deadlines. They use the CPU time that is left over while the
# foreground tests wait for elections, TTLs and timeouts.
computing_steps() {
    become_idle
    step $other_release-build status in_other_release build
    step build-asan status sh tests/build.sh asan $(unit_tests .) sim gossip_sim
    step build-tsan status sh tests/build.sh tsan \
        $(unit_tests "$threaded_tests" | grep -vE "$unthreaded_tests")
    step build-fuzz status sh tests/build.sh fuzz fuzzers
    step sim-asan status build/asan/tests/sim --seeds $sim_seeds_asan --jobs $jobs
    step sim-core-asan status build/asan/tests/sim --core --seeds $sim_seeds_asan --jobs $jobs
    step mutants runner python3 tests/sim/mutants/run build/release/tests/sim_mutants
    step tidy status check_tidy
}

ordinary_steps() {
    if [ $quick = no ]; then
        # These steps write many files. They finish before any test that depends on a responsive disk.
        background step bare-root status sh tests/root.sh create build/bare "$release"
        background step $other_release-root status in_other_release install
    fi
    step format status check_format
    step ages status check_ages
    step includes runner python3 tests/check_includes.py
    step docs runner python3 tests/check_docs.py
    step regressions runner python3 tests/check_regressions.py
    step steps status /usr/bin/python3 -m pytest -q -p no:cacheprovider tests/test_steps.py
    step build-release status sh tests/build.sh release
    if [ $quick = no ]; then
        step build-mutants status sh tests/build.sh release sim_mutants
        await bare-root
        await $other_release-root
        background computing_steps
    fi
    suite unit-release ctest build/release
    if [ $quick = yes ]; then
        not_tested "conformance, end-to-end tests, mutants, sanitizers, fuzzers and clang-tidy" \
            "--quick leaves them out"
    else
        step conformance runner sh tests/conformance/run.sh build/release/proconsul
        suite differ pytest tests/conformance/differ tests/conformance/differ_dns \
            tests/conformance/test_recording.py
        suite bench pytest tests/bench
        left_out=
        if ! has_last_release; then
            not_tested upgrades "this copy's git history lacks the last release"
            left_out=--ignore=tests/e2e/test_upgrade.py
        fi
        suite e2e pytest -n $((jobs + 2)) --dist loadfile $left_out tests/e2e
        if [ -n "${CONSUL_BINARY:-}" ]; then
            federate_with_consul
        else
            not_tested "federation with datacenters that run Consul" "CONSUL_BINARY is not set; use --release"
        fi
        await $other_release-build
        step $other_release-unit runner in_other_release unit
        step $other_release-e2e runner in_other_release e2e
        await build-asan
        suite unit-asan ctest build/asan -E '^sim_'
        await build-tsan
        suite unit-tsan ctest build/tsan -R "$threaded_tests" -E "$unthreaded_tests"
        # The fuzzers run for a fixed time, so they must not wait for the CPU in the background.
        await build-fuzz
        step fuzz runner run_fuzz
        await tidy
    fi
}

# The ordinary steps include these tests if CONSUL_BINARY is set.
consul_steps() {
    step bare-root status sh tests/root.sh create build/bare "$release"
    step build-release status sh tests/build.sh release proconsul gossip_member
    suite consul-e2e pytest -n $((jobs + 2)) --dist loadfile $(grep -l needs_consul tests/e2e/test_*.py)
    federate_with_consul
}

# Runs the tests that depend most on the C library and on OpenSSL with the statically linked program.
static_e2e() {
    rm -rf build/static-program && mkdir build/static-program &&
        tar -xzf build/dist/*-linux-"$(dpkg --print-architecture)".tar.gz -C build/static-program --strip-components=1 &&
        PROCONSUL_BINARY=$root/build/static-program/proconsul /usr/bin/python3 tests/tally.py pytest \
            "$logs/static-e2e.xml" -n $((jobs + 2)) --dist loadfile tests/e2e/test_check_types.py \
            tests/e2e/test_host_names.py tests/e2e/test_process.py tests/e2e/test_tls.py \
            tests/e2e/test_package.py::test_the_unit_allows_the_system_calls_of_a_server
}

release_steps() {
    rm -rf build/dist
    step release-files status sh server/package/release.sh build/dist
    step arm64-build status sh tests/root.sh run build/static sh tests/release/arm64.sh build
    step arm64-unit runner sh tests/root.sh run build/static sh tests/release/arm64.sh unit
    step static-e2e runner static_e2e
    step early-failover status tests/bench/early-failover --parallel "$jobs" \
        --only host-dies,host-cut,agent-dies,patroni-upgrade,cut-8s-async,sync-write-in-flight
    # These tests compile and install much, so they do not run beside those that have deadlines.
    suite release-packages pytest tests/release/test_release_files.py
    suite release pytest -n "$jobs" --dist loadfile --ignore=tests/release/test_release_files.py tests/release
}

mkdir -p "$logs" || exit 1
began=$(date +%s)
prepare_machine
. tests/steps.sh

if [ $ordinary = yes ]; then
    ordinary_steps
else
    consul_steps
fi
[ $for_release = no ] || release_steps

echo "=== all steps took $(($(date +%s) - began)) s"
conclude
