#!/bin/sh
# After a restart, a Consul 1.8.7 server (Debian 11's package) serves default reads as soon as it is
# the leader, while it is still applying its Raft log. A client sees a key go through its old values
# again. The API manual (Consistency Modes) names only one case of stale default reads: an old leader
# that has been replaced. This cluster has a single server.
#
# Observed, for a counter that was 300 before the restart (the old values vary):
#   default reads:    2 8 16 23 30 ... 278 292 298 300
#   consistent reads: 300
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

api=http://127.77.2.1:8500/v1

# Starts the server and sets $pid.
start() {
    usr/bin/consul agent -server -bootstrap -node example -bind 127.77.2.1 -client 127.77.2.1 -data-dir data \
        -hcl 'disable_update_check = true' >>log 2>&1 &
    pid=$!
}

# reads_after_restart QUERY: restarts the server and waits until it reports a leader. Then reads the
# counter until it is 300, and sets $values to the distinct responses in order.
reads_after_restart() {
    kill "$pid"
    wait "$pid" || true
    start
    values=$(/usr/bin/python3 - "$api" "$1" <<'PYTHON'
import sys, time, urllib.error, urllib.request

api, query = sys.argv[1:]
deadline = time.monotonic() + 90

def get(path):
    if time.monotonic() > deadline:
        sys.exit("the counter did not reach 300 within 90 s")
    time.sleep(0.005)
    try:
        return urllib.request.urlopen(api + path, timeout=30).read().decode()
    except urllib.error.HTTPError as error:
        return "missing" if error.code == 404 else f"status-{error.code}"
    except urllib.error.URLError:
        return "unreachable"

while "8300" not in get("/status/leader"):
    pass
values = []
while values[-1:] != ["300"]:
    value = get("/kv/counter?raw" + query)
    if values[-1:] != [value]:
        values.append(value)
print(*values)
PYTHON
    )
}

start
curl -fs --retry 30 --retry-all-errors --retry-delay 1 -X PUT $api/kv/ready >/dev/null

# Each transaction sets the counter and 63 other keys, so that applying the log takes a measurable time.
/usr/bin/python3 - "$api" <<'PYTHON'
import base64, json, sys, urllib.request

for count in range(1, 301):
    value = base64.b64encode(str(count).encode()).decode()
    keys = ["counter"] + [f"example/{number}" for number in range(63)]
    body = json.dumps([{"KV": {"Verb": "set", "Key": key, "Value": value}} for key in keys])
    urllib.request.urlopen(urllib.request.Request(sys.argv[1] + "/txn", body.encode(), method="PUT")).read()
PYTHON
[ "$(curl -fsS "$api/kv/counter?raw")" = 300 ]

reads_after_restart ''
default=$values
reads_after_restart '&consistent'
echo "default reads:    $default"
echo "consistent reads: $values"

# Prints the responses that contain outdated data. An error is not outdated data.
outdated() {
    printf '%s\n' $1 | grep -Ex 'missing|[0-9]+' | grep -vx 300 || true
}
[ -n "$(outdated "$default")" ] && [ -z "$(outdated "$values")" ]
