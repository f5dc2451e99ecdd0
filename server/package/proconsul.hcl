# The agent reads every *.hcl and *.json file in this directory.
# Check the files with `proconsul validate /etc/proconsul.d`.
# /usr/share/doc/proconsul/docs/tutorial/getting-started.md describes the first start.

data_dir = "/var/lib/proconsul"

# On every host, list the servers and set the same gossip key. Create the key with
# `proconsul keygen`.
#retry_join = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
#encrypt    = "..."

# If this host has several addresses, set the one at which other hosts reach it.
#bind_addr = "10.0.0.1"

# The web UI, served at http://127.0.0.1:8500/ui/.
ui = true

# Run three or five of the hosts as servers.
#server           = true
#bootstrap_expect = 3
