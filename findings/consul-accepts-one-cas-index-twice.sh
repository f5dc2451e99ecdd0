#!/bin/sh
# In Consul 1.8.7 (Debian 11's package), a successful check-and-set does not always use up the index.
# If it writes the value that the key already has, Consul responds with true and keeps ModifyIndex.
# A second writer that read the same index then succeeds too. Rewriting a key therefore does not fence
# other writers. The write must change the value or the flags.
#
# Observed, for two writes with the same ?cas= index:
#   same value:            first true, ModifyIndex kept, second true
#   same value, new flags: first true, ModifyIndex raised, second false
#   new value:             first true, ModifyIndex raised, second false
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

kv=http://127.77.1.1:8500/v1/kv
usr/bin/consul agent -server -bootstrap -node example -bind 127.77.1.1 -client 127.77.1.1 -data-dir data \
    -hcl 'disable_update_check = true' >log 2>&1 &
pid=$!
curl -fs --retry 30 --retry-all-errors --retry-delay 1 -X PUT $kv/ready >/dev/null

# modify_index KEY: prints the key's ModifyIndex.
modify_index() {
    curl -fsS "$kv/$1?consistent" | sed -n 's/.*"ModifyIndex":\([0-9]*\).*/\1/p'
}

# two_writers KEY VALUE FLAGS: creates the key with the value "old", and writes it twice with the same
# index. The first write stores VALUE and FLAGS. Prints both results.
two_writers() {
    curl -fsS -X PUT -d old "$kv/$1" >/dev/null
    index=$(modify_index "$1")
    first=$(curl -fsS -X PUT -d "$2" "$kv/$1?cas=$index&flags=$3")
    if [ "$(modify_index "$1")" = "$index" ]; then change=kept; else change=raised; fi
    second=$(curl -fsS -X PUT -d other "$kv/$1?cas=$index")
    echo "first $first, ModifyIndex $change, second $second"
}

same=$(two_writers a old 0)
flags=$(two_writers b old 1)
value=$(two_writers c new 0)
echo "same value:            $same"
echo "same value, new flags: $flags"
echo "new value:             $value"
[ "$same" = "first true, ModifyIndex kept, second true" ] &&
    [ "$flags" = "first true, ModifyIndex raised, second false" ] && [ "$value" = "$flags" ]
