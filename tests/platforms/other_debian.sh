#!/bin/sh
# Tests the Debian package on the supported release that this machine does not run. CTest
# calls this script inside a root of that release (see tests/tools/root.sh), once for each stage:
#   sh tests/platforms/other_debian.sh install|build|unit|e2e
set -eu

. server/package/debian.sh

# The unit tests of the libraries whose behavior differs between releases: c-ares and llhttp.
unit_tests=$(find tests/unit -name 'test_*.c' | xargs basename -s .c |
    grep -E '^test_(dns_(forward|upstream|recursor.*)|server_(resolve|http(_framing)?))$')

# Of the DNS recipes, PgBouncer and aiodns run behind one resolver that passes the SOA serial on
# (dnsmasq) and one that does not (unbound).
e2e_tests='test_patroni or test_host_names or (test_dns_clients and recursor)'
e2e_tests="$e2e_tests or (follows_a_failover and (dnsmasq or unbound))"
# The releases also differ in Python and OpenSSL.
e2e_tests="$e2e_tests or test_verify_incoming_closes_open"

case ${1:-} in
install)
    install_packages build/install.log $(build_packages) file libcmocka-dev python3-pytest \
        python3-pytest-xdist python3-consul python3-dnspython python3-psycopg2 bind9-dnsutils \
        dnsmasq-base patroni pgbouncer postgresql procps python3-aiodns unbound mkdocs-material \
        python3-markdown-it iproute2
    ;;
build)
    sh tests/build.sh release proconsul $unit_tests
    rm -rf build/packages
    cpack --config build/release/CPackConfig.cmake -B build/packages
    apt-get install -y --reinstall --allow-downgrades ./build/packages/proconsul_*.deb
    ;;
unit)
    python3 tests/tools/tally.py build/release -j 4 -R "^($(echo $unit_tests | tr ' ' '|'))\$"
    ;;
e2e)
    PROCONSUL_BINARY=/usr/bin/proconsul python3 -m pytest -q -n 3 \
        -k "$e2e_tests" tests/e2e/patroni/test_patroni.py tests/e2e/dns/test_dns_clients.py \
        tests/e2e/dns/test_dns_recipes.py tests/e2e/daemon/test_host_names.py \
        tests/e2e/daemon/test_reload.py
    ;;
*)
    echo "usage: other_debian.sh install|build|unit|e2e" >&2
    exit 2
    ;;
esac
