# The agent reads every *.hcl and *.json of this folder; `proconsul validate /etc/proconsul.d` checks them.
# /usr/share/doc/proconsul/docs/tutorial/getting-started.md leads through the first start.

data_dir = "/var/lib/proconsul"

# Every host names the servers, and has the same key, from `proconsul keygen`.
#retry_join = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
#encrypt    = "..."

# A host with several addresses says at which one the others reach it.
#bind_addr = "10.0.0.1"

# The page, at http://127.0.0.1:8500/ui/.
ui = true

# Three or five hosts are servers.
#server           = true
#bootstrap_expect = 3
