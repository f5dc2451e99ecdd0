"""The reading requests of the HTTP API, and the routes that must have one."""
import functools
import pathlib
import re
from typing import Any

from harness.sources import ROOT
from harness.topics.store_faults import FAILED, Case, nothing
from harness.topics.store_site import LONG_KEY, AgentLink, Records, over_http

# The paths follow /v1/, and may name attributes of Records.
READS = f"""
    kv/app/a  kv/app/a?raw  kv/app/a?stale  kv/app/a?consistent  kv/app/gone  kv/{LONG_KEY}
    kv/app/?recurse  kv/app/?keys  kv/app/?keys&separator=/  kv/service/shop/?recurse
    kv/service/shop/leader  kv/app/?recurse&index=1
    session/info/{{session}}  session/list  session/node/shop-1
    catalog/nodes  catalog/nodes?near=web-1  catalog/nodes?node-meta=rack:a  catalog/services
    catalog/services?node-meta=rack:a  catalog/services?filter=ServicePort==80
    catalog/service/shop  catalog/service/shop?tag=primary  catalog/connect/web
    catalog/node/web-1  catalog/node/11111111-2222  catalog/node-services/shop-3
    health/node/shop-3  health/checks/shop  health/state/any  health/state/passing?near=web-1
    health/service/shop  health/service/shop?passing&tag=primary  health/service/shop?near=web-1
    health/service/shop?filter=Service.Port==5432  health/service/none  health/connect/web
    health/state/any?mark-expected  health/ingress/web  coordinate/nodes  coordinate/node/web-1
    query  query/{{query}}  query/writer/execute  query/{{query}}/execute?near=web-1
    query/any-web/execute  query/any-web/explain
    acl/tokens  acl/tokens?role={{role}}  acl/policies  acl/roles  acl/token/self
    acl/token/{{accessor}}  acl/token/{{accessor}}?expanded  acl/policy/{{policy}}
    acl/role/{{role}}  acl/policy/name/spare  acl/role/name/careful
    operator/autopilot/configuration  operator/usage  operator/key-history/service/shop/config
    internal/ui/catalog-overview  internal/ui/locks  internal/ui/directory/service/
""".split()
# Only agents may send these.
INTERNAL_READS = """
    internal/node/shop-3  internal/node/shop-3?page  internal/service/shop?level=9
    internal/ties/shop-3  internal/patroni-members/shop-1
    internal/dump/nodes/  internal/dump/services  internal/dump/address/10.1.0.2
    internal/acl/policies/{policy}?token={limited}  internal/acl/roles/{role}?token={limited}
    internal/acl/policies/{policy}  internal/acl/roles/{role}
    internal/query/name/writer?level=9  internal/query/name/any-web?level=9
""".split()
# These read the store at most for an index or for the token. They are tried with a new token.
MINOR_READS = """
    acl/auth-methods  acl/auth-method/x  acl/binding-rules  acl/binding-rule/{policy}
    acl/templated-policies  acl/templated-policy/name/builtin/dns  acl/replication
    agent/members  agent/corrections  agent/version  agent/services  agent/service/x  agent/checks
    agent/health/service/id/x  agent/health/service/name/x  agent/connect/ca/roots
    connect/ca/roots  catalog/datacenters  coordinate/datacenters  event/list
    status/leader  status/peers  status/bootstrap  operator/keyring
    operator/takeover  internal/ui/writable/app/a
""".split()
INTERNAL_MINOR_READS = """
    internal/rights  internal/large-call  internal/nothing  internal/ca/roots
    internal/heartbeat
""".split()
# These describe the site, and their responses change as time passes.
REPORTS = """
    operator/journal?key=service/shop/leader  operator/explain/key/service/shop/leader
    operator/explain/node/shop-3  operator/explain/service/shop  operator/status  operator/patroni
    operator/doctor?quick  operator/vitals  operator/raft/configuration
    operator/autopilot/health  operator/autopilot/state  agent/self
""".split()
# The JSON members of a report that differ from one request to the next.
MOMENTARY = (
    r"Time|Now|Seconds\w*|Last\w+|AppliedIndex|SyncMicroseconds|DiskFreeBytes|Incident|Stats|Coord"
)
# These have tests of their own.
OTHER_READS = ["agent/metrics", "snapshot", "internal/feed"]
# These routes read no record, apart from the token.
NOT_READING = """
    agent/host  agent/monitor  agent/connect/ca/leaf/  acl/info/  acl/list  acl/rules/translate/
    catalog/gateway-services/
""".split()
# The first sends the document of agent/metrics every ten seconds. The second needs a federation.
NOT_TRIED = ["agent/metrics/stream", "internal/query/failover/"]


def get_routes() -> set[str]:
    """Returns the paths after /v1/ of all routes in the program's tables that accept GET."""
    routes = set()
    for source in pathlib.Path(ROOT, "server", "api").rglob("*.c"):
        text = source.read_text(encoding="utf-8")
        for table in re.findall(r"struct http_route \w+\[\] = \{(.*?)\n\};", text, re.S):
            for path, methods in re.findall(r'\{"/v1/([^"]+)",\s+([^,]+),', table):
                if "GET" in methods or "ONE" in methods:
                    routes.add(path)
    return routes


def uncovered_routes() -> set[str]:
    routes = get_routes()
    assert len(routes) > 80, "the program's route tables have another form"
    lists = (READS, INTERNAL_READS, MINOR_READS, INTERNAL_MINOR_READS, REPORTS, OTHER_READS)
    covered = {*NOT_READING, *NOT_TRIED}
    for target in sum(lists, []):
        path = target.partition("?")[0]
        prefixes = [one for one in routes if one.endswith("/") and path.startswith(one)]
        covered.add(path if path in routes else max(prefixes, key=len))
    return routes - covered


def reading_cases(records: Records, link: AgentLink) -> list[Case]:
    def case(target: str, internal: bool, **options: Any) -> Case:
        path = "/v1/" + target.format_map(vars(records))
        send: Any = link.request if internal else functools.partial(over_http, records.server)
        return Case("GET " + target[:80], functools.partial(send, "GET", path), **options)

    cases = [case(target, False) for target in READS]
    cases += [case(target, True) for target in INTERNAL_READS]
    new_token: dict[str, Any] = {"prepare": records.forget_tokens}
    cases += [case(target, False, **new_token) for target in MINOR_READS]
    cases += [case(target, True, **new_token) for target in INTERNAL_MINOR_READS]
    # Other requests may use the responses to these.
    for target in ("health/service/shop?index=1", "catalog/services?index=1", "kv/a?keys&index=1"):
        cases.append(case(target, False, prepare=records.touch_keys))
    return cases


def admits_gaps(result: Any, healthy: Any) -> bool:
    """The doctor may lack findings if it says so. It must have no others."""
    if result[0] != 200 or "Findings" not in result[1]:
        return False
    added = [one for one in result[1]["Findings"] if one not in healthy[1]["Findings"]]
    return bool(added) and all(one["Code"] == "incomplete" for one in added)


def state_gauges(records: Records) -> Any:
    """Returns the gauges that count records."""
    result = over_http(records.server, "GET", "/v1/agent/metrics", varying="Timestamp")
    if result == FAILED:
        return result
    pattern = r"consul\.(patroni\..*|primary\..*|state\.(kv_entries|nodes|service.*|full|damage))"
    gauges = result[1]["Gauges"]
    return {one["Name"]: one["Value"] for one in gauges if re.fullmatch(pattern, one["Name"])}


def diagnostic_cases(records: Records) -> list[Case]:
    cases = []
    for target in REPORTS:
        path = "/v1/" + target
        send = functools.partial(over_http, records.server, "GET", path, varying=MOMENTARY)
        case = Case("GET " + target, send, records.forget_tokens, drifts=True)
        if target in ("operator/status", "operator/patroni"):  # They have a cache.
            case.prepare = records.touch_shop
        elif re.match("operator/(journal|explain)", target):  # Writes would extend the journal.
            case.prepare = nothing
        cases.append(case)
    metrics = Case("GET agent/metrics", lambda: state_gauges(records), records.touch_shop)
    metrics.admits = lambda result, healthy: result.items() <= healthy.items()
    return [*cases, metrics]


def doctor_case(records: Records) -> Case:
    path = "/v1/operator/doctor?settle=0s"
    send = functools.partial(over_http, records.server, "GET", path, varying=MOMENTARY)
    return Case("doctor", send, admits=admits_gaps, drifts=True)
