#!/bin/sh
# Debian 12's python3-consul 0.7.1, which Debian 12's Patroni uses, can register a service with Consul
# 1.8.7 (Debian 11's package), but cannot deregister it. It sends GET, and Consul requires PUT. The
# library raises no error for the status 405. It returns False, and the service stays registered.
#
# Observed:
#   register: True, deregister: False, still registered: True
#   Consul's log: method GET not allowed
set -eu

directory=$(mktemp -d)
pid=
finish() {
    [ -z "$pid" ] || kill "$pid" 2>/dev/null || true
    wait
    rm -rf "$directory"
}
trap finish EXIT
trap 'exit 1' INT TERM
cd "$directory"

# Download the package from Debian 11, and unpack it without installing it.
mkdir -p lists/partial
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian bullseye main" >sources.list
apt="apt-get -qq -o Dir::Etc::sourcelist=$directory/sources.list -o Dir::Etc::sourceparts=-"
apt="$apt -o Dir::State::lists=$directory/lists -o Dir::Cache=$directory"
{ $apt update && $apt download consul=1.8.7+dfsg1-2+b3; } \
    >apt.log 2>&1 || { cat apt.log; exit 1; }
dpkg-deb -x consul_*.deb .
usr/bin/consul version | sed -n 1p

# Download the library and its dependencies from Debian 12.
mkdir partial
{
    apt-get -qq download python3-consul=0.7.1-2 &&
        apt-get install -qq --yes --download-only --no-install-recommends \
            -o Debug::NoLocking=true -o Dir::Cache::archives="$directory" python3-requests python3-six
} >apt.log 2>&1 || { cat apt.log; exit 1; }
for package in python3-*.deb; do dpkg-deb -x "$package" .; done

usr/bin/consul agent -server -bootstrap -node example -bind 127.77.1.1 -client 127.77.1.1 -data-dir data \
    -hcl 'disable_update_check = true' >log 2>&1 &
pid=$!
curl -fs --retry 30 --retry-all-errors --retry-delay 1 -X PUT http://127.77.1.1:8500/v1/kv/ready >/dev/null

results=$(
    PYTHONPATH=usr/lib/python3/dist-packages /usr/bin/python3 -B -s - <<'PYTHON'
import consul

agent = consul.Consul(host="127.77.1.1").agent
registered = agent.service.register("example")
deregistered = agent.service.deregister("example")
remains = "example" in agent.services()
print(f"register: {registered}, deregister: {deregistered}, still registered: {remains}")
PYTHON
)
logged=$(grep -o 'method GET not allowed' log || true)
echo "$results"
echo "Consul's log: $logged"
[ "$results" = "register: True, deregister: False, still registered: True" ] && [ -n "$logged" ]
