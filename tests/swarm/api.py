"""The requests of the HTTP API. Each listed function returns one random request."""
import base64

from .definitions import check_definition, rules, service_definition
from .dice import listed
from .names import CHECKS, GOSSIP_KEYS, IDS, KEYS, LISTING, QUERIES, SCOPES, SERVICES, STATUSES
from .names import SYSTEM_ID, TAGS, TARGET_PORT, TOKENS, UUIDS
from .request import Request, delete, get, post, put

REQUESTS = {}


@listed(REQUESTS, 6)
def key_write(swarm, dice):
    path, session = "kv/" + dice.choice(KEYS), swarm.known(dice, "session")
    value = b"v" * dice.one(0, 1, 10, 10, 10, 5000, 70_000, 500_000)
    query = dice.one({}, {"cas": swarm.indexes[path]}, {"acquire": session}, {"release": session})
    return dice.one(*[put(path, value, **query)] * 4, delete(path, **dice.fields(recurse="")))


@listed(REQUESTS, 0.7)
def bulk_write(swarm, dice):
    """Makes listings, deletes and snapshots so large that they need several steps."""
    first = dice.randrange(20) * 128
    value = base64.b64encode(dice.randbytes(dice.one(10, 1000))).decode()
    keys = [{"Verb": "set", "Key": "a/%d" % (first + i), "Value": value} for i in range(128)]
    service = {"Service": dice.choice(SERVICES), "Port": 80, "Meta": {"k": value[:500]}}
    services = [service | {"ID": "i%d" % i} for i in range(100)]
    node = {"Node": {"Verb": "set", "Node": {"Node": "external-1", "Address": "10.0.0.1"}}}
    catalog = [{"Service": {"Verb": "set", "Node": "external-1", "Service": x}} for x in services]
    return put("txn", dice.one(*[[{"KV": key} for key in keys]] * 3, [node, *catalog]))


@listed(REQUESTS)
def listing_write(swarm, dice):
    """It deletes no key, because a restore could then change the listing without its index."""
    return put("kv/%s%d" % (LISTING, dice.randrange(40)), dice.randbytes(dice.one(0, 200, 3000)))


@listed(REQUESTS, 4)
def patroni_record(swarm, dice):
    """Writes what patronictl, or a member on any host and in any state, might write."""
    scope = dice.one(*SCOPES, "pg/1")
    name, other = swarm.node(dice), swarm.node(dice)
    address = swarm.addresses.get(name, dice.one("10.0.0.1", "a.example"))
    session = swarm.known(dice, scope + name)
    role = dice.one("primary", "master", "replica", "standby_leader", "demoted", "promoted")
    member = {"role": role, "state": dice.one("running", "running", "stopped", "starting")}
    member |= {"conn_url": "postgres://%s:8008/postgres" % address, "version": "4.0.7"}
    member |= dice.fields(
        timeline=dice.randint(1, 9), xlog_location=dice.getrandbits(31), pause=True
    )
    member |= dice.fields(api_url="http://%s:8008/patroni" % address, tags={"nofailover": True})
    service = {"ID": scope + "/" + name, "Service": scope.partition("/")[0], "Port": 8008}
    service |= {"Address": address, "Tags": [role.replace("_", "-")]}
    check = {"Name": "c", "ServiceID": service["ID"], "Status": dice.choice(STATUSES)}
    node, prefix = {"Node": name, "Address": address}, "kv/service/%s/" % scope
    body = {"Name": scope + "-" + name, "Node": name, "Behavior": "delete", "LockDelay": "1ms"}
    key, value = dice.one(
        ("config", dice.fields(pause=True, failsafe_mode=True, synchronous_mode="quorum", ttl=20)),
        ("config", {"standby_cluster": dice.fields(host="h", create_replica_methods=["a"])}),
        ("failover", {"leader": name, "member": other}),
        ("sync", {"leader": name, "sync_standby": dice.one(None, other, "*"), "quorum": 0}),
        ("history", [[1, 1 << 20, "no recovery target specified"]]),
        ("history", [[n, 1 << 20, "before 2027-01-09 14:00:00+00"] for n in dice.some(range(9))]),
        ("initialize", dice.one(b"", b"%d" % SYSTEM_ID)),
    )
    return dice.one(
        put("session/create", body | {"TTL": "15s"} | dice.fields(Checks=[]), scope + name),
        put(prefix + "members/" + name, member, acquire=session),
        put(prefix + "leader", name.encode(), acquire=session),
        put(
            "catalog/register", node | {"Service": service, "Check": check, "SkipNodeUpdate": True}
        ),
        dice.one(put(prefix + key, value), delete(prefix + dice.one(key, "leader"))),
    )


@listed(REQUESTS, 6)
def key_read(swarm, dice):
    query = dice.one({}, {"raw": ""}, {"recurse": ""}, {"keys": "", **dice.fields(separator="/")})
    return get("kv/" + dice.one(*KEYS, "", "service/pg/", "service/pg/leader"), **query)


@listed(REQUESTS, 4)
def session(swarm, dice):
    body = dice.fields(
        TTL=dice.one("1s", "10s"), Behavior="delete", Node=swarm.node(dice), LockDelay="1ms"
    )
    body |= dice.one({}, {"Checks": []}, {"Checks": [dice.choice(CHECKS)]})
    return dice.one(
        put("session/create", body, "session"),
        put("session/%s/%s" % (dice.one("renew", "destroy"), swarm.known(dice, "session"))),
        get(
            "session/"
            + dice.one("list", "node/" + swarm.node(dice), "info/" + swarm.known(dice, "session"))
        ),
    )


def catalog_records(swarm, dice):
    """Returns a node, a service and a check."""
    name, instance = swarm.node(dice), dice.choice(IDS)
    node = {
        "Node": name,
        "Address": swarm.addresses.get(name) or dice.one("10.0.0.1", "a.example", "::2"),
    }
    if name not in swarm.addresses:
        node |= dice.fields(ID=dice.choice(UUIDS[:2]))
    service = {
        "ID": instance,
        "Service": dice.choice(SERVICES),
        "Tags": dice.some(TAGS),
        "Port": 80,
    }
    service |= dice.fields(Address=dice.one("10.0.0.2", "a.example"))
    check = {
        "Node": name,
        "CheckID": dice.choice(CHECKS),
        "Name": "c",
        "Status": dice.choice(STATUSES),
    }
    check |= dice.fields(ServiceName=service["Service"])
    return node, service, check | dice.fields(ServiceID=instance, Output="o" * 3000)


@listed(REQUESTS, 4)
def catalog_write(swarm, dice):
    node, service, check = catalog_records(swarm, dice)
    if dice.chance(0.7):
        more = dice.fields(Check=check, SkipNodeUpdate=True, NodeMeta={"rack": dice.one("1", "2")})
        return put("catalog/register", node | {"Service": service} | more)
    part = dice.one({}, {"ServiceID": swarm.instance(dice)}, {"CheckID": check["CheckID"]})
    return put("catalog/deregister", {"Node": node["Node"]} | part)


@listed(REQUESTS, 2)
def transaction(swarm, dice):
    def operation():
        node, service, check = catalog_records(swarm, dice)
        verb = dice.one("set", "set", "set", "cas", "get", "delete")
        key = {"Key": dice.choice(KEYS), "Value": "dg==", "Session": swarm.known(dice, "session")}
        return dice.one(
            {"KV": key | {"Verb": dice.one(verb, "lock", "unlock", "get-tree", "delete-tree")}},
            {"Node": {"Verb": verb, "Node": node}},
            {"Service": {"Verb": verb, "Node": node["Node"], "Service": service}},
            {"Check": {"Verb": verb, "Check": check}},
        )

    return put("txn", [operation() for _ in range(dice.randint(1, 4))])


@listed(REQUESTS, 6)
def catalog_read(swarm, dice):
    query = dice.fields(
        tag=dice.choice(TAGS), passing="", near=dice.one("_agent", swarm.node(dice))
    )
    path = dice.one(
        dice.one("catalog/service/", "health/checks/", "health/connect/") + dice.choice(SERVICES),
        dice.one("catalog/node/", "catalog/node-services/", "health/node/") + swarm.node(dice),
        dice.one("catalog/nodes", "catalog/services", "health/state/" + dice.one("any", *STATUSES)),
        dice.one("catalog/connect/", "health/ingress/") + dice.choice(SERVICES),
        "health/service/" + dice.choice(SERVICES),
    )
    if path.startswith("health/service/"):
        query |= dice.fields(filter='Service.Port != 1 and Node.Node matches "^[as]"')
    if path == "catalog/services":
        query |= dice.fields(filter="primary in ServiceTags")
    if dice.chance(0.2):
        query["node-meta"] = "rack:1"
    return get(path, **query)


@listed(REQUESTS, 5)
def local_service(swarm, dice):
    replace = dice.fields(**{"replace-existing-checks": "true"})
    target = dice.one(
        "agent/maintenance", *["agent/service/maintenance/" + swarm.instance(dice)] * 3
    )
    return dice.one(
        *[put("agent/service/register", service_definition(swarm, dice), **replace)] * 3,
        put("agent/service/deregister/" + swarm.instance(dice)),
        put(target, enable=dice.one("true", "false", "false")),
    )


@listed(REQUESTS, 5)
def local_check(swarm, dice):
    name = dice.choice(CHECKS)
    body = (
        {"ID": name, "Name": name}
        | check_definition(swarm, dice)
        | dice.fields(ServiceID=swarm.instance(dice))
    )
    return dice.one(
        put("agent/check/register", body),
        put("agent/check/%s/%s" % (dice.one("pass", "warn", "fail", "deregister"), name)),
        put("agent/check/update/" + name, {"Status": dice.choice(STATUSES), "Output": "o" * 5000}),
    )


@listed(REQUESTS, 0.3)
def many_aliases(swarm, dice):
    """Registers more alias checks than may read the catalog at once."""
    checks = [{"AliasNode": swarm.node(dice)} for _ in range(24)]
    return put("agent/service/register", {"Name": "aliases", "Checks": checks})


@listed(REQUESTS, 0.5)
def refused(swarm, dice):
    """Exceeds a limit by one, or gives input of which a part would be lost."""
    service, node = {"Name": "web"}, {"Node": "external-1", "Address": "10.0.0.1"}
    tags = {"Tags": [str(number) for number in range(8193)]}
    addresses = {"TaggedAddresses": {str(number): "10.0.0.2" for number in range(257)}}
    twins = {"Checks": [{"CheckID": "twin", "TTL": ttl} for ttl in ("1h", "2h")]}
    path, body, refusal = dice.one(
        ("agent/service/register", service | {"Checks": [{"TTL": "1h"}] * 1025}, b"limit: 1024"),
        ("agent/service/register", service | tags, b"8192"),
        ("agent/service/register", service | twins, b"twin"),
        ("agent/service/register", b'{"Name": "web", "Port": 1, "Port": 2}', b"duplicate"),
        ("catalog/register", node | {"Service": {"Service": "web"} | tags}, b"8192"),
        ("catalog/register", node | addresses, b"tagged addresses"),
        ("acl/policy", {"Name": "n3", "Rules": 'key_prefx "" { policy = "read" }'}, b"key_prefx"),
    )
    return Request("PUT", path, body, refusal=refusal)


@listed(REQUESTS, 0.3)
def costly_filter(swarm, dice):
    """The notes of one check are long enough to use up the filter's budget."""
    return dice.one(
        put("agent/check/register", {"Name": "notes", "TTL": "1h", "Notes": "o" * 20_000}),
        get(dice.one("agent/checks", "health/state/any"), filter='Notes matches "o{1,400}x"'),
    )


@listed(REQUESTS)
def empty_fields(swarm, dice):
    """Some clients send every field that they know, and leave the unused ones empty."""
    name = dice.choice(CHECKS)
    empty = dice.fields(Interval="", Timeout="", HTTP="", TTL=None, Args=[], Header={}, Status="")
    unused = dice.fields(Check=empty, Kind="", Proxy={}, Connect={}, Weights=None, Tags=None)
    return dice.one(
        put("agent/check/register", empty | {"Name": name} | check_definition(swarm, dice)),
        put("agent/service/register", unused | service_definition(swarm, dice)),
    )


@listed(REQUESTS, 3)
def local_read(swarm, dice):
    return dice.one(
        get("agent/" + dice.one("self", "checks", "services", "host", "version", "corrections")),
        get(
            "agent/" + dice.one("service/", "service/", "health/service/id/") + swarm.instance(dice)
        ),
        get("agent/health/service/name/" + dice.choice(SERVICES), **dice.fields(format="text")),
        get("agent/" + dice.one("metrics", "members"), **dice.fields(format="prometheus", wan=1)),
    )


@listed(REQUESTS)
def stream(swarm, dice):
    query = dice.fields(loglevel="trace", logjson="true")
    return Request(
        "GET", dice.one("agent/monitor", "agent/metrics/stream"), b"", query, endless=True
    )


@listed(REQUESTS, 3)
def prepared_query(swarm, dice):
    name = dice.choice(QUERIES)
    path = "query/" + swarm.known(dice, name)
    failover = dice.one({"NearestN": 2}, {"Datacenters": ["dc2", "dc1"]})
    service = dice.fields(
        Tags=[dice.choice(TAGS)], Near=dice.one("_agent", "_ip"), Failover=failover
    )
    body = {"Name": name, "Service": service | {"Service": dice.choice(SERVICES)}}
    body |= dice.one(
        {}, {}, {"Session": swarm.known(dice, "session")}, {"Token": swarm.token(dice)}
    )
    if name == "geo-":
        body["Template"] = {"Type": "name_prefix_match", "Regexp": "^geo-(.*)$"}
        body["Service"]["Service"] = "${match(1)}"
    execute = get(
        "query/%s/%s" % (dice.one(name, "geo-web"), dice.one("execute", "execute", "explain"))
    )
    create = post("query", body, keep=name)
    return dice.one(
        create,
        put(path, body),
        dice.one(delete(path), get("query"), get(path), post(path)),
        execute,
    )


@listed(REQUESTS, 4)
def access_control(swarm, dice):
    kind = dice.one("policy", "role", "token")
    name = dice.one("n1", "n2")
    accessor = dice.choice(list(TOKENS))
    links = {"Policies": [{"Name": name}]} | dice.fields(ServiceIdentities=[{"ServiceName": "web"}])
    token = {"AccessorID": accessor, "SecretID": TOKENS[accessor]} | links
    body = {
        "policy": {"Name": name, "Rules": rules(dice)},
        "role": {"Name": name} | links,
        "token": token | dice.one({}, {"Roles": [{"Name": name}]}, {"ExpirationTTL": "61s"}),
    }[kind]
    path = "acl/%s/%s" % (kind, accessor if kind == "token" else swarm.known(dice, kind + name))
    lists = "policies roles tokens token/self replication templated-policies policy/name/n1"
    return dice.one(
        *[put("acl/" + kind, body, kind + name)] * 2,
        put(path, body),
        delete(path),
        post("acl/templated-policy/preview/builtin/node", {"Name": name}),
        get(path, **dice.fields(expanded="true")),
        get("acl/" + dice.one(*lists.split(), "role/name/n1", "templated-policy/name/builtin/dns")),
        put("acl/" + dice.one("bootstrap", "replication/resume", "token/%s/clone" % accessor), {}),
    )


@listed(REQUESTS, 0.3)
def agent_token(swarm, dice):
    kind = dice.one("default", "agent", "dns", "replication", "config_file_service_registration")
    return put("agent/token/" + kind, {"Token": swarm.token(dice)})


@listed(REQUESTS, 2)
def diagnostics(swarm, dice):
    key = "service/%s/leader" % dice.choice(SCOPES)
    subject = dice.one("key/" + key, "node/" + swarm.node(dice), "service/" + dice.choice(SERVICES))
    return dice.one(
        get("operator/" + dice.one("status", "patroni", "vitals", "usage", "takeover")),
        get("operator/doctor", settle=dice.one("0s", "1s"), **dice.fields(quick="", max_age="0s")),
        get("operator/status", after=dice.one("", key)),
        get("operator/explain/" + subject),
        get("operator/journal", **dice.fields(key=key, limit=50)),
        get(dice.one("/ui/", "internal/ui/locks", "internal/ui/catalog-overview")),
        get("internal/ui/" + dice.one("directory/", "writable/") + key.removesuffix("leader")),
        post(
            "internal/ui/review/" + key.replace("leader", dice.one("config", "sync", "leader")),
            dice.one(b"{", dice.fields(pause=True, synchronous_mode=False, ttl=5)),
        ),
        post("internal/ui/harm/keys", b"x", key=key, **dice.fields(delete="", recurse="", undo="")),
        dice.one(get, delete)("operator/key-history/" + key.replace("leader", "config")),
        post("internal/ui/names", dice.one(key, key + "\n\n" + key, "").encode()),
        post("internal/ui/harm/services", b"", **dice.fields(id="web", alone="")),
        put("operator/patroni/dismiss", key=key, member=swarm.node(dice)),
        put("operator/patroni/dismiss", key=key, **{"lost-member": swarm.node(dice)}),
        put("operator/patroni/dismiss", key=key, clone=""),
        delete("kv/" + key.replace("leader", "lost-member-dismissed/"), recurse=""),
        get("/ui/%s.md" % dice.one("troubleshooting", "replica-down", "missing")),
    )


@listed(REQUESTS, 2)
def operator(swarm, dice):
    autopilot = {"ServerStabilizationTime": "1s", "LastContactThreshold": "1s"}
    coordinate = {"Vec": [dice.random()] * 8, "Error": 1, "Adjustment": 0, "Height": 0.001}
    return dice.one(
        get("operator/autopilot/" + dice.one("health", "state", "configuration")),
        get("operator/autopilot/health", without=swarm.known(dice, "server")),
        get(dice.one("operator/raft/configuration", "catalog/datacenters", "connect/ca/roots")),
        get("agent/connect/ca/" + dice.one("roots", "leaf/web")),
        post("agent/connect/authorize", {"Target": "web"}),
        get("status/" + dice.one("leader", "peers", "bootstrap")),
        get("coordinate/" + dice.one("nodes", "datacenters", "node/" + swarm.node(dice))),
        put("coordinate/update", {"Node": swarm.node(dice), "Coord": coordinate}),
        put("operator/autopilot/configuration", autopilot | {"MaxTrailingLogs": 250}),
    )


@listed(REQUESTS)
def gossip(swarm, dice):
    return dice.one(
        put("event/fire/deploy", b"payload", **dice.fields(node="agent", service="web")),
        get("event/list", **dice.fields(name="deploy")),
        put(
            "agent/join/"
            + dice.one(dice.choice(swarm.agents).address, swarm.outside + ":%d" % TARGET_PORT)
        ),
    )


@listed(REQUESTS, 0.5)
def keyring(swarm, dice):
    """Every agent has the first two keys, so that no order of these requests cuts one off."""
    method = dice.one("GET", "POST", "PUT", "DELETE")
    key = dice.choice(GOSSIP_KEYS[:2]) if method == "PUT" else GOSSIP_KEYS[2]
    return Request(method, "operator/keyring", b"" if method == "GET" else {"Key": key})


@listed(REQUESTS, 0.4)
def snapshot_save(swarm, dice):
    return get("snapshot", **dice.fields(format="consul"))


@listed(REQUESTS, 0.1)
def snapshot_restore(swarm, dice):
    options = dict.fromkeys(dice.some(["replace-acls", "report-acls", "require-backup"]), "")
    return put("snapshot", dice.choice(swarm.pools["snapshot"]), dc="dc1", **options)


@listed(REQUESTS, 0.1)
def leader_transfer(swarm, dice):
    return Request(dice.one("POST", "PUT"), "operator/raft/transfer-leader")


@listed(REQUESTS, 0.2)
def reload_request(swarm, dice):
    return put("agent/reload")


@listed(REQUESTS, 2)
def mistake(swarm, dice):
    """Spoils another request, as a careless client or a web page would."""
    kind = dice.one(key_write, key_read, catalog_write, catalog_read, local_service, local_check)
    request = kind(swarm, dice)
    part = dice.one("method", "path", "body", "field", "query", "header")
    if part == "method":
        request.method = dice.one("OPTIONS", "POST", "PATCH")
    elif part == "path":
        request.path = dice.one("/", "/ui", "/v2/x", "config/x", "/v1//kv/../status/leader")
    elif part == "body":
        request.body = dice.one(b"", b"{", b"[]", b"x" * 600_000)
    elif part == "field" and isinstance(request.body, dict):
        request.body[dice.choice(list(request.body))] = dice.one(None, "", -1, "x" * 2000, [{}])
    elif part == "query":
        request.query[dice.one("index", "wait", "dc", "filter", "cas", "max_stale", "ns")] = "x"
    else:
        request.headers |= dice.fields(origin="http://a.example", connection="close")
        request.headers |= dice.fields(cookie="c" * dice.one(10, 70_000), authorization="Bearer x")
    return request


# --- Requests that the events and the clients use ---


def leave_request():
    return put("agent/leave")


def force_leave_request(dice, name):
    return put("agent/force-leave/" + name, **dice.fields(prune=""))


def remove_peer_request(node_id):
    return delete("operator/raft/peer", id=node_id)


def conflicting_requests(swarm, dice):
    """Returns a read of one object, and the writes that change or remove that object."""
    key = "kv/" + dice.choice(KEYS)
    node, service, _ = catalog_records(swarm, dice)
    name = service["ID"]
    key_writes = [put(key, dice.randbytes(4)) for _ in range(2)]
    local_writes = [
        put("agent/service/register", service_definition(swarm, dice) | {"ID": name, "Port": port})
        for port in (80, 81)
    ]
    catalog_writes = [
        put("catalog/register", node | {"Service": service | {"Port": port}}) for port in (80, 81)
    ]
    removal = put("catalog/deregister", {"Node": node["Node"], "ServiceID": name})
    return dice.one(
        (get(key), [*key_writes, delete(key)]),
        (get("agent/service/" + name), [*local_writes, put("agent/service/deregister/" + name)]),
        (get("health/service/" + service["Service"]), [*catalog_writes, removal]),
    )
