"""Starts the two servers under comparison on separate loopback addresses, sends them requests and
cleans up."""
import concurrent.futures
import contextlib
import gzip
import http.client
import json
import re
import subprocess
import time
import urllib.parse

import normalise
import replaying
import sequences
from harness import Site, run_program, setting_up

RESPONSE_SECONDS = 10
JOIN_SECONDS = 0.3  # time allowed for a woken blocking query to respond
WAITING_MAX = 64


def is_consul(path):
    """Returns whether the binary is HashiCorp Consul. Proconsul can be installed under the same
    name."""
    try:
        output = run_program([path, "version"], text=False).stdout
    except (OSError, subprocess.SubprocessError):
        return False
    return output.startswith(b"Consul v") and b"Proconsul" not in output


def quoted(text):
    return urllib.parse.quote(text, safe="")


class Ended(Exception):
    """A server exited unexpectedly."""


class ComparedServer:
    """Sends the steps of a sequence to one of the two servers."""

    def __init__(self, agent):
        self.agent, self.address = agent, agent.address

    def rebuild(self):
        """Starts Consul again with an empty data directory, after a request has crashed it."""
        self.agent.process.expect_exit(self.agent.process.popen.returncode)
        self.agent.replace()
        replaying.wait_ready(self.agent)

    def last_words(self):
        lines = self.agent.log().rpartition("---- started")[2].splitlines()
        return next((line for line in lines if line.startswith("panic:")), lines[-1])

    def configure(self, settings):
        """Replaces the earlier settings. A running server needs a reload to apply them."""
        self.agent.extra = settings
        self.agent.write_config()

    def send(self, method, target, data, headers=()):
        try:
            headers = {name: value.encode() for name, value in headers}
            status, received, raw = self.agent.request(
                method, target, data, RESPONSE_SECONDS, headers=headers
            )
            if raw and received["Content-Encoding"] == "gzip":
                raw = gzip.decompress(raw)
            return status, received, raw
        except TimeoutError:
            return -1, {}, b"no answer in time"
        except (http.client.HTTPException, ConnectionError) as error:
            if not self.agent.alive():
                raise Ended(self.last_words()) from error
            return 0, {}, b"connection closed"

    def run(self, steps, prefix):
        """Runs the steps, removes the data that they created, and returns the normalized
        responses."""
        names = normalise.Names([(prefix, "P"), (self.address, "ADDR")])
        captured = {}
        waiting = {}
        written = 0
        before = {}
        pool = concurrent.futures.ThreadPoolExecutor(WAITING_MAX)

        def filled(text):
            text = text.replace("${p}", prefix)
            return re.sub(r"\{([si]\d+)\}", lambda found: captured.get(found.group(1), "0"), text)

        def request_of(step):
            query = "&".join(
                name if value is None else "%s=%s" % (name, quoted(filled(value)))
                for name, value in step.get("params", [])
            )
            path = filled(step["path"]).replace(" ", "%20")
            target = path + (("&" if "?" in path else "?") + query if query else "")
            data = sequences.dumps(step)
            data = filled(data).encode() if data is not None else None
            return step["method"], target, data, step.get("headers", ())

        def response_of(step, status, headers, raw):
            return normalise.response(
                status,
                headers,
                raw,
                names,
                step["path"].startswith("/v1/kv") or step.get("indexes", False),
            )

        def remember(name, where, value):
            captured[name] = value
            # The value may reappear in error messages.
            if len(value) > 1 and not where.startswith("header:"):
                names.replaced.append((value, "CAPTURED"))

        responses = []
        for step in steps:
            if "sleep" in step:
                time.sleep(step["sleep"])
                responses.append(normalise.response(200, {}, b"", names))
            elif "start" in step:
                waiting[step["start"]] = (
                    before.get(step["path"]),
                    pool.submit(self.send, *request_of(step)),
                )
                responses.append(normalise.response(200, {}, b"", names))
            elif "join" in step:
                found = woken(*waiting.pop(step["join"], (None, None)), written + JOIN_SECONDS)
                responses.append(
                    response_of(step, *found)
                    if found
                    else normalise.response(200, {}, b"nothing new", names)
                )
            else:
                status, headers, raw = self.send(*request_of(step))
                for name, where in step.get("capture", {}).items():
                    remember(name, where, capture(raw, headers, where))
                written = time.monotonic()
                before[step["path"]] = raw
                responses.append(response_of(step, status, headers, raw))
        self.clean(prefix)
        pool.shutdown(wait=False)
        return responses

    def clean(self, prefix):
        """Removes the data that the steps created."""
        self.send("DELETE", "/v1/kv/%s?recurse" % prefix, None)
        self.send("DELETE", "/v1/kv/?recurse", None)
        self.send("PUT", "/v1/operator/autopilot/configuration", b"{}")
        for session in self.listed("/v1/session/list"):
            self.send("PUT", "/v1/session/destroy/" + session["ID"], None)
        for one in self.listed("/v1/agent/services"):
            self.send("PUT", "/v1/agent/service/deregister/" + quoted(one), None)
        for one in self.listed("/v1/agent/checks"):
            self.send("PUT", "/v1/agent/check/deregister/" + quoted(one), None)
        for node in self.listed("/v1/catalog/nodes"):
            if node["Node"] != "node1":
                self.send("PUT", "/v1/catalog/deregister", json.dumps({"Node": node["Node"]}))
        for query in self.listed("/v1/query"):
            self.send("DELETE", "/v1/query/" + query["ID"], None)

    def listed(self, target):
        status, _, raw = self.send("GET", target, None)
        return json.loads(raw) or [] if status == 200 else []


def woken(before, future, deadline):
    """Returns a blocking query's response if it arrives by `deadline` with a body other than
    `before`, and None otherwise."""
    try:
        found = future.result(max(0.01, deadline - time.monotonic())) if future else None
        return found if found and found[2] != before else None
    except concurrent.futures.TimeoutError:
        return None


def capture(raw, headers, where):
    """Extracts a value such as `json:0.ModifyIndex` or `header:X-Consul-Index` from a response.
    Returns "0" if the value is missing."""
    if where.startswith("header:"):
        return headers.get(where.partition(":")[2]) or "0"
    try:
        value = json.loads(raw)
        for part in where.partition(":")[2].split("."):
            value = value[int(part)] if isinstance(value, list) else value[part]
        return str(value)
    except (ValueError, KeyError, IndexError, TypeError):
        return "0"


@contextlib.contextmanager
def pair(ours, theirs, settings=None, dns=False):
    """Starts Proconsul and Consul with `settings`. On exit, stops both and removes their files."""
    with contextlib.ExitStack() as stack:
        started = []
        for binary in (ours, theirs):
            site = Site(0, replaying.ALONE, binary, settled=False)
            agent = site.add_server(settings, "node1")
            if not dns:
                agent.ports["dns"] = -1
            stack.enter_context(site)
            with setting_up():
                replaying.wait_ready(agent)
            started.append(ComparedServer(agent))
        yield started
