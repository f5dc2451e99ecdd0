"""A running site with the files of `proconsul site create`, and the commands that manage it."""
import contextlib
import re
import shutil

from harness import BINARY, PATIENT, Site, run_program, setting_up, wait_for
from harness.acl import known, token_of
from harness.topics import site_files
from harness.topics.releases import NEW_LEVEL, data_format


@contextlib.contextmanager
def generated_site(size=1, scopes="pg,pg-b", extra=None, binary=BINARY):
    """Starts the servers, but not the client agents db1 and db2. The scopes are chosen so that the
    name of a session does not show its scope."""
    cluster = Site(size, PATIENT | (extra or {}), binary)
    agents = [cluster.add_agent(PATIENT, "db%d" % number, 10 + number) for number in (1, 2)]
    path = site_files.create(cluster, f"-database {site_files.listed(agents)} -scope {scopes}")
    command = [binary, *"site add -app app1,app2 -service web".split()]
    run_program(command, cwd=cluster.dir, check=True)
    with cluster:
        administrator = Administrator(cluster, path)
        with setting_up():
            administrator.wait_ready()
        yield administrator


class Administrator:
    """Works in the generated directory `path`, and sends its requests to `server`."""

    def __init__(self, cluster, path):
        self.cluster, self.path = cluster, path
        self.servers, self.agents, self.server = cluster.servers, cluster.agents, cluster.servers[0]

    def wait_ready(self):
        wait_for("the management token", lambda: known(self.server, self.cluster.token))
        if self.server.binary == BINARY and "feature_level_max" not in self.cluster.extra:
            wait_for("the feature level", lambda: data_format(self.server) == NEW_LEVEL)

    def restart(self, erase=False):
        self.server.stop()
        if erase:
            shutil.rmtree(self.server.data_dir)
        self.cluster.start()
        self.wait_ready()

    def read(self, name):
        return (self.path / name).read_text().strip()

    def secret(self, host, scope=None):
        name = "patroni-%s.yml" % scope if scope else "host.hcl"
        return re.search(r'"(site:.*)"', self.read("hosts/%s/%s" % (host, name)))[1]

    def run(self, words, status=0):
        done = self.server.cli(*words.split())
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    def put(self, token, path, body=None):
        return self.server.request("PUT", "/v1/" + path, body, token=token)[0]

    def register(self, token, node, **records):
        return self.put(token, "catalog/register", {"Node": node, "Address": "10.0.0.1", **records})

    def session(self, token, name, node="db1"):
        assert self.register(None, node) == 200
        return self.server.create_session(
            token, Node=node, Name=name, Checks=[], TTL="600s", Behavior="delete", LockDelay="0s"
        )

    def lead(self, token, scope, node="db1"):
        """Makes `node` the primary of `scope`, and returns its session."""
        session = self.session(token, scope + "-" + node, node)
        member = {
            "conn_url": "postgres://10.0.0.1:5432/postgres",
            "role": "primary",
            "state": "running",
        }
        for key, value in (("members/" + node, member), ("leader", node)):
            assert self.put(token, f"kv/service/{scope}/{key}?acquire={session}", value) == 200
        return session

    def replace_tokens(self, host):
        self.run("site add -replace " + host)

    def accessor(self, token):
        """A site key grants nothing, so it cannot read itself."""
        for stored in self.server.get_json("/v1/acl/tokens"):
            if self.server.get_json("/v1/acl/token/" + stored["AccessorID"])["SecretID"] == token:
                return stored["AccessorID"]
        return token_of(self.server, token)["AccessorID"]

    def key(self):
        return re.search(r'site_key = "(.*)"', self.read("server.hcl"))[1]

    def substitute(self, old, new):
        (self.path / "secrets.json").write_text(self.read("secrets.json").replace(old, new))
        self.run("site generate")
