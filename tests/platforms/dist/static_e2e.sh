#!/bin/sh
# Runs the end-to-end tests that depend most on the C library and on OpenSSL with the statically
# linked program in build/dist:
#   sh tests/platforms/dist/static_e2e.sh [rhel-8]
# With rhel-8, every process gets only the system calls of RHEL 8, and the script also runs the
# backups, Patroni's drill, and the tests of test_static.py that need no emulator.
set -eu

cd "$(dirname "$0")/../../.."
directory=build/static-program${1:+-$1}
architecture=$(dpkg --print-architecture)

# run_tests ARGUMENT...: runs the common tests and further ones, below the command in $wrapper. Three
# tests move the clock with a preloaded library, which a statically linked program ignores.
run_tests() {
    $wrapper /usr/bin/python3 -m pytest -q \
        -k 'not (reload_takes_both_files or chain_comes_from_the_trusted_cas or resumed_session)' \
        tests/e2e/agents/test_check_types.py tests/e2e/daemon/test_host_names.py \
        tests/e2e/daemon/test_process.py tests/e2e/tls/test_tls.py "$@"
}

rm -rf "$directory"
mkdir "$directory"
tar -xzf build/dist/*-linux-"$architecture".tar.gz -C "$directory" --strip-components=1
export PROCONSUL_BINARY="$PWD/$directory/proconsul"

case ${1:-} in
'')
    wrapper=
    run_tests tests/e2e/packaging/test_package.py::test_the_unit_allows_the_system_calls_of_a_server
    ;;
rhel-8)
    wrapper="/usr/bin/python3 -B tests/harness/topics/platforms.py"
    run_tests tests/e2e/storage/test_backup.py -m 'not deep' \
        "tests/platforms/dist/test_static.py::test_patroni_fails_over_on_servers_that_find_each_other_by_name[$architecture]" \
        tests/platforms/dist/test_static.py::test_the_program_uses_the_files_of_rhel_and_loads_no_modules
    ;;
*)
    echo "usage: static_e2e.sh [rhel-8]" >&2
    exit 2
    ;;
esac
