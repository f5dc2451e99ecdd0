"""The steps of docs/how-to/upgrade.md, on a site of guides.py."""
import concurrent.futures
import re

from harness.process import run_program
from harness.sources import BINARY
from harness.topics.doctor import IGNORE_LOAD
from harness.topics.guides import GuideHost, GuideSite, guide
from harness.topics.releases import NEW_LEVEL
from harness.waiting import wait_for


def step(block: str) -> str:
    return guide("upgrade", block)


def offer(site: GuideSite, host: GuideHost, binary: str) -> None:
    """Makes this program the package that the guide installs."""
    package = host.directory / "proconsul_0.deb"
    package.unlink(missing_ok=True)
    package.symlink_to(site.program(binary))


def runs(host: GuideHost, binary: str) -> bool:
    """Returns whether the host's running agent has the version of this program."""
    running = host.run("/proc/$(systemctl show --value -p MainPID proconsul)/exe version")
    return bool(running == run_program([binary, "version"], check=True).stdout)


def install(site: GuideSite, host: GuideHost, binary: str) -> None:
    """Runs the guide's apt-get, validation and restart with this program as the package."""
    offer(site, host, binary)
    host.run(step("install"))
    assert runs(host, binary)


def leader_last(site: GuideSite) -> list[GuideHost]:
    def leader() -> list[str]:
        return re.findall(r"(?m)^(\S+) .* leader ", site.app.attempt(step("leader")).stdout)

    names = wait_for("a leader", leader)
    return sorted(site.of("server"), key=lambda host: host.name in names)


def check(site: GuideSite, options: str = "") -> None:
    """Waits until `status` and `doctor` find no problem."""

    def passes() -> bool:
        done = site.app.attempt(step("check").strip() + IGNORE_LOAD + options)
        if done.returncode != 0:
            raise ValueError(done.stdout + done.stderr)
        return True

    wait_for("a healthy site", passes, 120)


def switch_to(site: GuideSite, binary: str) -> None:
    """Follows the guide from "Upgrade the servers" to the check of the result."""
    for host in leader_last(site):
        install(site, host, binary)
        host.run(step("wait" if binary == BINARY else "wait-earlier"))

    # The commands of one version now query the servers of the other.
    check(site, " -ignore=agent-versions")
    # Until its release, the next version has the number of the last one.
    mixed = not runs(site.app, binary)
    assert ("[agent-versions]" in site.app.attempt("proconsul doctor").stdout) == mixed

    clients = [host for host in site.running if "server" not in host.roles]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: install(site, host, binary), clients))
    check(site)


def assert_level(site: GuideSite, level: int) -> None:
    """A server updates the metric a moment after the level has risen."""
    pattern = r'"Value": %d\b' % level
    for host in site.of("server"):
        wait_for("the level", lambda: re.search(pattern, host.attempt(step("level")).stdout))


def begin_trial(site: GuideSite, level: int) -> None:
    """Follows "Before you begin" from the check to the trial."""
    assert_level(site, level)
    check(site)
    site.app.run(step("backup"))
    for host in site.of("server"):
        host.configure("trial.hcl", re.sub(r"\d+", str(level), step("trial.hcl")))


def end_trial(site: GuideSite) -> None:
    for host in leader_last(site):
        host.run(step("end-trial"))
        host.run(step("wait"))
    for host in site.of("server"):
        host.run(step("wait-level"))
    assert_level(site, NEW_LEVEL)
