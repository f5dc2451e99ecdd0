"""Derives the names that docs/reference/stability.md promises to keep, from the sources and from
the program. test_stable_names.py compares them with the list in stable-names.txt.

Each function yields lines of that list, without their first word, which is the key in KINDS."""
import fnmatch
import http.server
import json
import os
import re
import threading

import yaml

import check_docs
from harness import BINARY, run_program
from harness.topics.manual import CLIENT_OPTIONS, commands, help_of

# Early failover is exempt from the promise.
EXEMPT_NAMES = re.compile("early.?failover", re.I)
EXEMPT_FILES = ("server/diagnostics/patroni/patroni_early.c",)


def code_of(path):
    return re.sub(r"/\*.*?\*/", "", check_docs.read(path), flags=re.S)


def sources(*patterns):
    paths = [path for pattern in patterns for path in fnmatch.filter(check_docs.c_files(), pattern)]
    return [path for path in paths if path.endswith(".c") and path not in EXEMPT_FILES]


# --- Configuration and commands ---


def settings():
    """A key that is only accepted may get an effect later, but no key may lose its effect."""
    for key, kind, status, _ in check_docs.settings():
        if status != "refused":
            yield "%s accepted" % key
        if status == "supported":
            yield "%s supported as %s" % (key, kind)


def site_attributes():
    path = "server/cli/site/site_description.c"
    rows = check_docs.parse_rows(
        path, code_of(path), r'^    \{"(?=\w*", "\w+", )', r'(\w*)", "(\w+)"'
    )
    for block, key in rows:
        yield "%s.%s" % (block, key) if block else key


def options_in(help_text):
    return re.findall(r"(?m)^  (-[\w-]+)", help_text)


def command_names():
    return list(commands())


def options():
    for name in commands():
        own = help_of(name).partition(CLIENT_OPTIONS)[0]
        for option in options_in(own.partition("\nOptions\n")[2]):
            yield "%s %s" % (name, option)
    for option in options_in(help_of("members").partition(CLIENT_OPTIONS)[2]):
        yield "(any client) " + option
    path = "server/config/config_flags.c"
    for flag in check_docs.parse_rows(path, code_of(path), r"^    FLAG\(", r'"([\w-]+)"'):
        yield "agent -" + flag


def variables():
    for path in sources("server/cli/*"):
        yield from re.findall(r'"((?:PRO)?CONSUL_\w+)"', code_of(path))


# --- Monitoring ---


def metrics():
    for kind, name, _ in check_docs.fixed_metrics():
        yield "%s %s" % (name, kind)
    # check_docs.py requires that this table agrees with the sources.
    section = check_docs.section_of(check_docs.METRICS_PAGE, "### Metrics that appear on demand")
    for name, kind in re.findall(r"(?m)^\| `([^`]+)` \| (\w+) \|", section):
        yield "%s %s" % (name, kind)


def cluster_labels():
    return re.findall(r'[{,](\w+)=\\"', code_of("server/daemon/server/server_report.c"))


def alerts():
    for group in yaml.safe_load(check_docs.read(check_docs.ALERT_RULES))["groups"]:
        for rule in group["rules"]:
            yield rule["alert"]


def journal_values():
    text = code_of("server/state/tables/journal.c")
    for field in ("kind", "cause"):
        table = re.search(r"journal_%s_names\[\w+\] = \{(.*?)\};" % field, text, re.S)[1]
        for name in re.findall(r'"([\w-]+)"', table):
            yield "%s %s" % (field, name)


# --- The HTTP API ---

# These routes exist only to say that a feature of Consul is missing.
UNSUPPORTED_TABLES = ("v1_routes_misc", "v1_routes_acl_unsupported")
EXEMPT_ROUTES = ("/v1/internal/", "/v1/operator/vitals")
ROUTE = r'"(/[^"]*)",\s*([^,]+),'


def routes(exempt=EXEMPT_ROUTES):
    served = set(re.findall(r"(v1_routes_\w+),", code_of("server/api/v1/v1.c")))
    for path in sources("server/api/v1/*"):
        for table, body in re.findall(r"(?s)http_route (\w+)\[\] = \{(.*?)\n\};", code_of(path)):
            if table not in served or table in UNSUPPORTED_TABLES:
                continue
            # The rows that have a macro as their path serve only other agents.
            rows = check_docs.parse_rows(path, body, r'^    \{(?=")', ROUTE)
            for route, methods in rows:
                if route.startswith(exempt):
                    continue
                # The macro ONE stands for the methods of a single ACL object.
                methods = methods.replace("ONE", "GET PUT DELETE")
                for method in re.findall("GET|PUT|POST|DELETE", methods):
                    yield "%s %s" % (route, method)


# The functions that read the query parameter whose name follows the request.
PARAMETER_READERS = (
    "http_param http_param_value http_has_param doctor_read_duration kv_check_number "
    "kv_lock_session param_is_on range_time"
).split()
# These files and parameters serve only other agents, the web UI and `proconsul migrate`.
INTERNAL_FILES = (
    "internal.c",
    "internal_node.c",
    "feed.c",
    "migration.c",
    "query_dns.c",
    "ui_keys.c",
)
INTERNAL_PARAMETERS = (
    "agent",
    "forwarded",
    "health-filter",
    "mark-expected",
    "source-ip",
    "takeover",
    "ticket",
    "use",
)


def parameters():
    """The first word of a file's name identifies the paths, and `http` stands for all of them."""
    call = r'\b(?:%s)\([\w>.-]+, "([\w-]+)"' % "|".join(PARAMETER_READERS)
    for path in sources("server/api/v1/*", "server/api/http/*"):
        file = os.path.basename(path)
        if file in INTERNAL_FILES:
            continue
        for name in re.findall(call, code_of(path)):
            if name not in INTERNAL_PARAMETERS:
                yield "%s %s" % (re.match("[a-z]+", file)[0], name)
    for name in re.findall(r'\{"(\w+)", JOURNAL_', code_of("server/api/v1/journal.c")):
        yield "journal " + name


# The files that write Proconsul's own documents, and their words that are not fields: placeholders
# in texts, units, and members that only pass between agents.
OWN_DOCUMENTS = {
    "status": (["server/api/v1/site_status.c"], "Code Nodes"),
    "doctor": (
        [
            "server/diagnostics/doctor/doctor.c",
            "*/doctor_findings.c",
            "*/cli_doctor.c",
            "*/runbook.c",
        ],
        "Cluster Confirmed Critical Detail GET Kind Needs Node Problem Public Reason",
    ),
    "patroni": (
        ["server/diagnostics/patroni/*", "*/runbook.c"],
        "Delay EarlyDelay HookDelay "
        "Cluster Culprit Key ReaderCheck Scope Subject SuccessorCheck SuccessorService Upstream "
        "MB GB TB PB EB",
    ),
    "explain": (["server/diagnostics/explain/explain*"], "Member Span When"),
    "journal": (["server/state/tables/journal.c"], ""),
    "takeover": (["server/api/v1/migration.c"], ""),
    "catalog": (["kv/catalog/catalog_record.c"], ""),
}
# The files that write the documents of Consul's API and commands. The first word of a file's name
# identifies the documents.
CONSUL_DOCUMENTS = (
    "server/api/v1/acl*",
    "server/api/v1/agent*",
    "server/api/v1/catalog*",
    "server/api/v1/query*",
    *("server/api/v1/%s.c" % name for name in "event health keyring operator session txn".split()),
    *("server/state/json/%s_json.c" % name for name in "acl catalog query service session".split()),
    *("server/cli/cli_%s.c" % name for name in "decode inspect kv version".split()),
    "server/base/metrics.c",
)
# Calls that read a member, and calls or literals that write one.
READING = r'\b(?:json_object_get|json_get_\w+|json_find)\((?:[^()"]|\([^()]*\))*"\w+"\)'
WRITER = r'(?:json_member|json_object_set|service_json_set)\w*\([^;"]*?|put_\w+\((?:out|&json), '
WRITING = r'(?:%s)"(\w+)"|\\"(\w+)\\" ?:' % WRITER


def json_fields():
    """Proconsul's own documents are written through many helpers, so every capitalized word in
    quotes counts there, unless it is being read."""
    for document, (patterns, other_words) in OWN_DOCUMENTS.items():
        for path in sources(*patterns):
            text, count = code_of(path), 1
            while count > 0:  # The calls can be nested.
                text, count = re.subn(READING, "member", text)
            for word in set(re.findall(r'"([A-Z]\w+)"', text)) - set(other_words.split()):
                yield "%s %s" % (document, word)
    for path in sources(*CONSUL_DOCUMENTS):
        document = re.match(r"(?:cli_)?([a-z]+)", os.path.basename(path))[1]
        for called, quoted in re.findall(WRITING, code_of(path)):
            yield "%s %s" % (document, called or quoted)


def paths_in(value, path=""):
    """Yields the path and the type of each member of a JSON value that has no members itself."""
    if isinstance(value, dict):
        for name, member in value.items():
            yield from paths_in(member, "%s.%s" % (path, name))
    elif isinstance(value, list):
        for item in value:
            yield from paths_in(item, path + "[]")
    elif isinstance(value, bool):
        yield path + " boolean"
    elif isinstance(value, str):
        yield path + " string"
    elif value is not None:
        yield path + " number"


DOCUMENTS = {
    "status": "status?cluster=pg",
    "doctor": "doctor?settle=0s",
    "patroni": "patroni",
    "journal": "journal",
    "explain": "explain/key/service/pg/leader",
}


def responses(server):
    """The sources do not show where in a document a field is, so these names come from a server."""
    for document, route in DOCUMENTS.items():
        for path in paths_in(server.call("GET", "/v1/operator/" + route, timeout=180)):
            yield "%s %s" % (document, path)


# --- DNS ---


def dns_keywords():
    text = code_of("dns/resolver/dns_question.c")
    return re.findall(r'SLICE_LITERAL\("(\w+)"\), DNS_TARGET_(?!INVALID)', text)


DNS_FORMS = {
    "SERVICE.service.consul": "A AAAA SRV",
    "TAG.SERVICE.service.consul": "A AAAA SRV",
    "TAG.SERVICE.service.DATACENTER.consul": "A SRV",
    "TAG.SERVICE.service.DATACENTER.dc.consul": "A SRV",
    "_SERVICE._TAG.service.consul": "SRV",
    "_SERVICE._tcp.service.consul": "SRV",
    "QUERY.query.consul": "A AAAA SRV",
    "_QUERY._tcp.query.consul": "SRV",
    "NODE.node.consul": "A TXT",
    "NODE.node.DATACENTER.consul": "A",
    "HEX.addr.consul": "A",
    "REVERSED.in-addr.arpa": "PTR",
    "consul": "SOA NS",
}


def register_dns_examples(server):
    for node, address in (("v4", "192.0.2.1"), ("v6", "2001:db8::1")):
        service = {"Service": "web", "Tags": ["blue"], "Port": 80}
        body = {"Node": node, "Address": address, "NodeMeta": {"rack": "a"}, "Service": service}
        server.call("PUT", "/v1/catalog/register", body)
    server.call("POST", "/v1/query", {"Name": "alias", "Service": {"Service": "web"}})


def dns_forms(server):
    """Yields the forms of names, and their record types, for which the server has an answer."""
    examples = {"SERVICE": "web", "TAG": "blue", "DATACENTER": "dc1", "QUERY": "alias"}
    examples |= {"NODE": "v4", "HEX": "c0000201", "REVERSED": "1.2.0.192"}
    for form, kinds in DNS_FORMS.items():
        name = re.sub("[A-Z]+", lambda match: examples[match[0]], form)
        for kind in kinds.split():
            if server.query(name, kind).answer:
                yield "%s %s" % (form, kind)


# --- Exit statuses ---

# A command, a situation, and the response with which an agent reports it. None stands for an error.
SITUATIONS = [
    ("version", "success", None),
    ("no-such-command", "unknown command", None),
    ("kv get key", "failure", None),
    ("members", "no match", []),
    ("acl replication status", "running", {"Enabled": True, "Running": True}),
    ("acl replication status", "stopped", {"Enabled": True, "Running": False}),
    ("status", "failure", None),
    ("doctor", "failure", None),
    ("doctor", "ok", {"Findings": []}),
    *(
        ("doctor", severity, {"Findings": [{"Code": "any", "Severity": severity}]})
        for severity in ("info", "warning", "critical")
    ),
    *(
        ("status", status, {"Status": status, "Clusters": []})
        for status in ("ok", "warning", "critical", "unknown")
    ),
]


class ScriptedAgent(http.server.BaseHTTPRequestHandler):
    """Gives the same response to every request. A real site would need a fault for each status."""

    response: object = None

    def do_GET(self):
        body = json.dumps(self.response).encode()
        self.send_response(403 if self.response is None else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def exit_statuses():
    with http.server.HTTPServer(("127.0.0.1", 0), ScriptedAgent) as agent:
        thread = threading.Thread(target=agent.serve_forever)
        thread.start()
        env = os.environ | {"CONSUL_HTTP_ADDR": "127.0.0.1:%d" % agent.server_port}
        statuses = []
        try:
            for command, situation, ScriptedAgent.response in SITUATIONS:
                done = run_program([BINARY, *command.split()], env=env)
                statuses.append("%s: %s: %d" % (command, situation, done.returncode))
        finally:
            agent.shutdown()
            thread.join()
    return statuses


def agent_exit_statuses():
    for name in re.findall(r"exit_status = (EX_\w+);", code_of("server/daemon/daemon.c")):
        yield "%s %d" % (name, getattr(os, name))


def lock_exit_statuses(server):
    for option in ("-child-exit-code=false", "-child-exit-code"):
        done = server.cli("lock", option, "locks/test", "false")
        yield "%s: the child fails: %d" % (option, done.returncode)


# The kinds of name that need no server.
KINDS = {
    "agent-exit": agent_exit_statuses,
    "alert": alerts,
    "cluster-label": cluster_labels,
    "command": command_names,
    "dns-keyword": dns_keywords,
    "exit": exit_statuses,
    "field": json_fields,
    "finding": check_docs.finding_codes,
    "journal": journal_values,
    "metric": metrics,
    "option": options,
    "parameter": parameters,
    "route": routes,
    "setting": settings,
    "site-attribute": site_attributes,
    "variable": variables,
}
# The kinds of name that a running server shows.
LIVE_KINDS = {"dns": dns_forms, "lock-exit": lock_exit_statuses, "response": responses}
