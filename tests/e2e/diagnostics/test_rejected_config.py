"""Compares doctor's finding about a rejected configuration with the verdict of the real Patroni.
PATRONI_PATH selects another release than the installed one."""
import json
import random
import sys

from harness import Site, run_program, wait_for
from harness.topics.doctor import run_doctor
from harness.topics.patroni_records import MemberRecords, clusters

JUDGE = """
import json, logging, sys
from patroni.config import Config
from patroni.version import __version__

logging.disable()
configs = json.load(sys.stdin)
accepted = [Config(sys.argv[1], validator=None).set_dynamic_configuration(one) for one in configs]
print(json.dumps([__version__, [bool(one) for one in accepted]]))
"""
PATHS = """ttl loop_wait retry_timeout maximum_lag_on_failover check_timeline synchronous_mode pause
    synchronous_node_count primary_start_timeout master_start_timeout standby_cluster postgresql
    postgresql.parameters postgresql.parameters.max_connections postgresql.parameters.work_mem"""
VALUES = [30, 30.5, 0, -1, 1e30, True, False, None, [], [1], {}, {"a": 1}]
VALUES += ["30", "030", " 30 ", "+30", "3_0", "30\n", "20s", "30.5", "0x20", "on", "", "1MB"]


def random_config(dice):
    config = {}
    for path in dice.sample(PATHS.split(), dice.choice([1, 1, 2])):
        value = dice.choice(VALUES)
        for name in reversed(path.split(".")):
            value = {name: value}
        config |= value
    return config


def test_doctor_reports_exactly_the_configurations_that_patroni_rejects(tmp_path):
    dice = random.Random(1)
    configs = [{"ttl": "20s"}, {"master_start_timeout": "1min", "primary_start_timeout": 60}]
    configs += [random_config(dice) for _ in range(100)]
    (tmp_path / "patroni.yml").write_text("{name: a, scope: b, postgresql: {data_dir: /missing}}")
    command = [sys.executable, "-c", JUDGE, tmp_path / "patroni.yml"]
    version, accepted = json.loads(run_program(command, input=json.dumps(configs)).stdout)
    assert 10 < sum(accepted) < len(configs) - 10

    with Site(1) as site:
        server = site.servers[0]
        for number, config in enumerate(configs):
            member = MemberRecords(server, "c%d" % number, 1, "primary", register=False)
            member.report("primary", version=version)
            member.lead()
            member.write("kv/%s/config" % member.prefix, **config)
        wait_for("all clusters", lambda: len(clusters(server)) == len(configs))
        found = run_doctor(server)["Findings"]
    rejected = {one["LeaderKey"] for one in found if one["Code"] == "patroni-config-rejected"}
    for number, config in enumerate(configs):
        assert ("service/c%d/leader" % number in rejected) != accepted[number], config
