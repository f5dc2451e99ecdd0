"""Writes the sessions, keys and services of a Patroni member, for tests that do not need the real
program."""
import json


class Member:
    """The member pgNUMBER of the cluster SCOPE, on the node SCOPE-NUMBER at 10.0.0.NUMBER."""

    def __init__(
        self, server, scope, number, role="replica", register=True, namespace="service", group=None
    ):
        self.server, self.scope, self.prefix = (
            server,
            scope,
            "%s/%s" % (namespace, scope) + ("" if group is None else "/%d" % group),
        )
        self.name, self.node, self.address = (
            "pg%d" % number,
            "%s-%d" % (scope, number),
            "10.0.0.%d" % number,
        )
        self.write("catalog/register", Node=self.node, Address=self.address)
        self.start(role)
        if register:
            self.register(role)

    def start(self, role):
        self.session = self.write(
            "session/create",
            Name="%s-%s" % (self.scope, self.name),
            Node=self.node,
            Checks=[],
            Behavior="delete",
            LockDelay="0s",
        )["ID"]
        self.report(role)

    def report(self, role, state="running", **more):
        """Writes the member key."""
        assert self.write(
            "kv/%s/members/%s?acquire=%s" % (self.prefix, self.name, self.session),
            conn_url="postgres://%s:5432/postgres" % self.address,
            role=role,
            state=state,
            **more
        )

    def write(self, path, **body):
        status, _, text = self.server.request("PUT", "/v1/" + path, json.dumps(body))
        assert status == 200, text
        return json.loads(text)

    def register(self, role, failure=None, **service):
        """Registers the member's service. Its check is critical if `failure` gives an output."""
        service = {
            "Service": self.scope.replace("_", "-"),
            "ID": "%s/%s" % (self.scope, self.name),
            "Address": self.address,
            "Port": 5432,
            "Tags": ["primary", "master"] if role == "primary" else [role],
            **service,
        }
        self.write(
            "catalog/register",
            Node=self.node,
            SkipNodeUpdate=True,
            Service=service,
            Check={
                "Name": "service:" + service["ID"],
                "ServiceID": service["ID"],
                "Status": "critical" if failure else "passing",
                "Output": failure or "",
            },
        )

    def lead(self):
        assert self.server.put(self.prefix + "/leader", self.name, "?acquire=" + self.session)

    def expire(self):
        self.write("session/destroy/" + self.session)
