#!/bin/sh
# Debian 12's Prometheus 2.42.0 is built without service discovery through Consul. It rejects
# `consul_sd_configs`, which the manual of that version describes, as if the name were mistyped.
# Discovery through SRV records is present, so a site can use Consul's DNS instead.
#
# Observed: promtool accepted `dns_sd_configs`. For `consul_sd_configs`, it printed "field
# consul_sd_configs not found in type config.ScrapeConfig".
#
# Run it on Debian 12.
set -eu

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM
cd "$directory"

# Download the package and unpack it without installing it.
apt-get download -qq prometheus=2.42.0+ds-5+deb12u1 >apt.log 2>&1 || { cat apt.log; exit 1; }
dpkg-deb -x prometheus_*.deb .

# check DISCOVERY: checks a configuration whose only job has this setting.
check() {
    echo "scrape_configs: [{job_name: databases, $1}]" >prometheus.yml
    usr/bin/promtool check config prometheus.yml 2>&1
}

check 'dns_sd_configs: [{names: [db-replica.service.consul]}]'
check 'consul_sd_configs: [{server: "127.0.0.1:8500"}]' | tee output
grep -q 'field consul_sd_configs not found in type config.ScrapeConfig' output
