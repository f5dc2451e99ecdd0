"""The swarm test. docs/internals/testing.md describes it.

api, definitions         Requests of the HTTP API
clients                  Ways to send them: pipelined, slow, cancelled, HTTP/2, RPC, gRPC, DNS
scenarios                Clients that check their results: listings, floods, restores, commands
events                   Reloads, restarts, partitions, stalled disks, floods, changes of servers
settings                 Values of the reloadable keys
sites, patroni, outside  The site, imitated Patroni members, a recursor and the checks' target
database                 A real fence beside an imitated member
oracles, evidence        The checks after the storm, and the examination of logs and stacks
state, seed, series      The shared state of a seed, its phases, and the command

These commands list the lines that the operations do not reach:

    sh tests/build.sh coverage proconsul
    PROCONSUL_BINARY=build/coverage/proconsul tests/swarm/run --count 10
    tests/tools/coverage --report --missing server/api/http
"""
