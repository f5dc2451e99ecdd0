#!/bin/sh
# Consul 1.8.7 (Debian 11's package) has four settings for the addresses of one family, but one of them
# cannot be used. It accepts advertise_addr_wan_ipv4, and rejects advertise_addr_wan_ipv6 as unknown.
# It publishes advertise_addr_ipv6 as the tagged address wan_ipv6 too, so a node cannot have different
# IPv6 addresses for its own datacenter and for the others.
#
# Observed, with advertise_addr_ipv4 = 192.0.2.1, advertise_addr_wan_ipv4 = 192.0.2.2 and
# advertise_addr_ipv6 = 2001:db8::1:
#   with advertise_addr_wan_ipv6: invalid config key advertise_addr_wan_ipv6
#   without it: lan_ipv4=192.0.2.1 lan_ipv6=2001:db8::1 wan_ipv4=192.0.2.2 wan_ipv6=2001:db8::1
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

cat >agent.hcl <<'HCL'
node_name = "example"
server = true
bootstrap = true
data_dir = "data"
bind_addr = "127.77.1.1"
client_addr = "127.77.1.1"
advertise_addr = "127.77.1.1"
advertise_addr_wan = "127.77.1.1"
disable_update_check = true
advertise_addr_ipv4 = "192.0.2.1"
advertise_addr_wan_ipv4 = "192.0.2.2"
advertise_addr_ipv6 = "2001:db8::1"
HCL
echo 'advertise_addr_wan_ipv6 = "2001:db8::2"' >wan.hcl
refusal=$(usr/bin/consul validate agent.hcl wan.hcl 2>&1 | grep -o 'invalid config key.*' || true)

usr/bin/consul agent -config-file agent.hcl >log 2>&1 &
pid=$!
# The agent publishes its tagged addresses some time after the leader has registered the node.
for _ in $(seq 60); do
    curl -fs http://127.77.1.1:8500/v1/catalog/nodes >nodes && grep -q lan_ipv6 nodes && break
    sleep 1
done
tagged=$(grep -o '"[lw]an_ipv[46]":"[^"]*"' nodes | sed 's/":"/=/; s/"//g' | xargs)

echo "with advertise_addr_wan_ipv6: $refusal"
echo "without it: $tagged"
[ "$refusal" = "invalid config key advertise_addr_wan_ipv6" ] &&
    [ "$tagged" = "lan_ipv4=192.0.2.1 lan_ipv6=2001:db8::1 wan_ipv4=192.0.2.2 wan_ipv6=2001:db8::1" ]
