"""Tests the swarm test itself: that it has an operation for every route and every reloadable key,
and that a series keeps its results and the evidence of a hang."""
import contextlib
import os
import re

import pytest

import stable_names
from harness import BINARY, ROOT, run_program
from swarm import api, settings, sites
from swarm.events import EVENTS
from swarm.state import Swarm

# The prefixes of the routes that need no operation, with the reasons.
ROUTES_WITHOUT_OPERATION = {
    "/v1/internal/": "The site's own agents send these requests, as a result of other operations.",
    "/v1/operator/takeover PUT": "It needs Consul's servers, and the swarm runs only Proconsul.",
}
# The same for configuration keys.
KEYS_WITHOUT_OPERATION = {}


@pytest.fixture(scope="module")
def swarms(tmp_path_factory):
    """A site that is configured by hand and a generated one. Neither is started."""
    with contextlib.ExitStack() as stack:
        found = []
        for exclude in (["generated"], []):
            swarm = Swarm(1, tmp_path_factory.mktemp("swarm"), sites.VARIANTS, exclude)
            sites.build(swarm, stack)
            found.append(swarm)
        yield found


def route_of(request, paths):
    """A route that ends in a slash serves the paths below it. The longest route wins."""
    target = request.target().partition("?")[0]
    matches = [path for path in paths if path == target or path[-1] == "/" and path in target]
    return "%s %s" % (max(matches, key=len, default=""), request.method)


def test_every_route_has_an_operation(swarms):
    swarm, dice = swarms[0], swarms[0].dice
    swarm.pools["snapshot"].append(b"")
    kinds = [kind for kind in api.REQUESTS if kind is not api.mistake]
    requests = [kind(swarm, dice) for kind in kinds for _ in range(800)]
    requests += [api.leave_request(), api.force_leave_request(dice, "a")]
    requests += [api.remove_peer_request("a")]
    routes = set(stable_names.routes(exempt=()))
    paths = {route.split()[0] for route in routes}
    unused = routes - {route_of(request, paths) for request in requests}
    missing = [route for route in unused if not route.startswith(tuple(ROUTES_WITHOUT_OPERATION))]
    assert not missing, "add a request to tests/swarm/api.py, or a reason to this file"
    for prefix in ROUTES_WITHOUT_OPERATION:
        assert any(route.startswith(prefix) for route in unused), "delete the reason for " + prefix


def test_every_reloadable_key_has_an_operation(swarms):
    source = stable_names.code_of("server/config/config_keys.c")
    keys = re.findall(r'\{\s*"([^"]+)",[^}]*\.reloads = true', source)
    assert len(keys) == source.count(".reloads")
    unused = {*keys, "services", "checks", "watches"}
    for swarm in swarms:
        for _ in range(3000):
            unused -= settings.any_settings(swarm, swarm.dice, swarm.agents[0]).keys()
    advice = "add values to tests/swarm/settings.py, or a reason to this file"
    assert unused == set(KEYS_WITHOUT_OPERATION), advice


def test_the_settings_are_valid(swarms):
    """An agent refuses a whole reload for one mistake, and the swarm would not notice."""
    for swarm in swarms:
        for agent in swarm.agents * 10:
            path = settings.write(swarm, agent, settings.any_settings(swarm, swarm.dice, agent))
            run_program([BINARY, "validate", *filter(None, [agent.config_dir]), path], check=True)


@pytest.mark.deep
def test_a_hang_leaves_stacks_and_logs_and_is_remembered(tmp_path):
    """The time limit ends after 30 s, in the middle of a storm."""
    command = [os.path.join(ROOT, "tests/swarm/run"), "--logs", tmp_path, "--resume"]
    command += "--seconds 1000 --timeout 30 --cores 0 --exclude".split()
    command += [*sites.VARIANTS, *(event.__name__ for event in EVENTS)]
    first = run_program(command, timeout=300)
    assert first.returncode == 1 and "the seed did not finish" in first.stdout, first
    (directory,) = tmp_path.glob("*/1")
    stacks = (directory / "stacks.log").read_text()
    assert stacks.count(" uv_run") >= 5
    assert "swarm/seed.py" in (directory / "test.log").read_text()
    assert "Starting Proconsul" in (directory / "server-1.log").read_text()

    second = run_program(command)
    assert (second.returncode, second.stdout) == (1, first.stdout)
    assert (directory / "stacks.log").read_text() == stacks
