"""Random definitions of services, checks and policies, for the API and for configuration files."""
from .names import HTTPS_PORT, IDS, SERVICES, TAGS, TARGET_PORT


def check_definition(swarm, dice):
    target = "%s:%d" % (dice.one(swarm.outside, "localhost", "a.example"), TARGET_PORT)
    secure = "%s:%d" % (dice.choice(swarm.agents).address, HTTPS_PORT)
    script = dice.one("exit 0", "exit 1", "sleep 3", "sleep 2 & echo", "head -c 99999 /dev/zero")
    headers = {"Host": ["a.example"], "Accept": ["text/plain"]}
    timing = {"Interval": "1s", "Timeout": dice.one("5ms", "300ms", "5s")}
    probe = dice.one(
        {"HTTP": dice.one("http://" + target, "http://" + target, "https://" + secure)},
        {dice.one("TCP", "UDP", "GRPC", "H2PING"): dice.one(target, secure)},
        {"GRPC": secure, "GRPCUseTLS": True},
        {"Args": dice.one(["sh", "-c", script], ["sh", "-c", script], ["missing"], ["/"])},
        {
            "HTTP": "http://user:pw@%s/a%%20b?c" % target,
            "Method": "POST",
            "Body": "b",
            "Header": headers,
        },
    )
    probe |= timing | {"TLSSkipVerify": dice.chance(0.8)}
    alias = {"AliasService": dice.choice(IDS)} | dice.fields(AliasNode=swarm.node(dice))
    more = dice.fields(Status="passing", DeregisterCriticalServiceAfter="1m")
    more |= dice.fields(SuccessBeforePassing=2, FailuresBeforeCritical=2)
    return dice.one(probe, probe, probe, {"TTL": dice.one("1s", "1h")}, alias) | more


def service_definition(swarm, dice):
    address = dice.one("10.0.0.2", "::3", "a.example", "localhost", "web.service.consul")
    more = dice.fields(
        Address=address, EnableTagOverride=True, Tags=dice.some(TAGS), Meta={"k": "v"}
    )
    checks = [check_definition(swarm, dice) for _ in range(dice.one(0, 1, 1, 2))]
    return {
        "ID": dice.choice(IDS),
        "Name": dice.choice(SERVICES),
        "Port": 80,
        "Checks": checks,
    } | more


def rules(dice):
    kinds = ["key", "node", "service", "session", "agent", "event", "query"]
    policies = ["write"] * 4 + ["read", "deny"]
    lines = ['%s_prefix "" { policy = "%s" }' % (kind, dice.choice(policies)) for kind in kinds]
    return "\n".join([*lines, 'operator = "read"'])
