"""Examines the agents' logs, and records what processes are doing when something hangs."""
import contextlib
import pathlib
import re
import subprocess
import time

import psutil

from harness import process

START_MARK = "---- started"  # The harness writes this line before each start.


def current_log(agent):
    return agent.process.log().rpartition(START_MARK)[2]


def is_running(agent):
    return "Consul agent running!" in current_log(agent)


def is_shutting_down(agent):
    log = current_log(agent)
    return "Requesting shutdown" in log and "shutdown complete" not in log


def process_tree(pid):
    """Returns a process, followed by all of its descendants."""
    root = psutil.Process(pid)
    return [root, *root.children(recursive=True)]


def save_kernel_stacks(directory, processes):
    """Appends to stacks.log where each thread waits in the kernel. This stops no process."""
    with (directory / "stacks.log").open("a") as file:
        for one in processes:
            with contextlib.suppress(psutil.Error, OSError):
                print("====", time.strftime("%T"), one.pid, one.status(), *one.cmdline(), file=file)
                for thread in pathlib.Path("/proc/%d/task" % one.pid).iterdir():
                    print(thread.name, (thread / "comm").read_text().strip(), file=file)
                    print((thread / "stack").read_text(), file=file)


def save_stacks(directory, processes):
    """Appends the stacks of all threads to stacks.log, both in the kernel and in the program."""
    save_kernel_stacks(directory, processes)
    with (directory / "stacks.log").open("a") as file:
        for one in processes:
            command = ["eu-stack", "--pid", str(one.pid)]
            with contextlib.suppress(subprocess.TimeoutExpired):
                subprocess.run(command, stdout=file, stderr=file, timeout=20, check=False)


def signature(report):
    """Reduces a crash report to a line that is the same whenever that fault occurs."""
    first = report.partition("\n")[0]
    if found := re.search(r"\w+\.[ch]:\d+.*(Assertion .*|runtime error: [a-z ]*)", first):
        return found[0]
    kind = re.search(r"Sanitizer: (detected memory leaks|data race|[\w-]+)", first)
    frames = re.findall(r"#\d+ (?:0x\w+ in )?([a-z]\w+)", report)[:3]
    return "%s in %s" % (kind[1] if kind else first, " < ".join(frames))


def examine_terms(swarm):
    for site in swarm.sites:
        leaders = {}
        for server in site.servers:
            for term in re.findall(r"entering leader state: term=(\d+)", server.log()):
                if leaders.setdefault(term, server) is not server:
                    swarm.fail("two leaders in one term", (term, leaders[term].name, server.name))
        swarm.confirmed["term with one leader"] += len(leaders)


def examine_logs(swarm):
    """Records the crashes, stalls and wrong exits of the agents, which must have ended."""
    for agent in swarm.agents + swarm.clones:
        reports = 0
        for log in agent.log().split(START_MARK):
            if found := re.search(process.DEFECT, log):
                reports += 1
                swarm.fail(signature(log[log.rfind("\n", 0, found.start()) + 1 :]), agent.name)
            if found := re.search(process.STALL + "|states? differs?", log):
                swarm.fail(found[0], agent.name)
        ending = re.compile(agent.name + " has (not )?ended")
        exits = list(filter(ending.search, process.FAILURES))
        if len(exits) > reports:
            swarm.fail("a wrong exit without a report", exits)
    for path in swarm.directory.glob("*-fence.log"):
        for action in re.findall("stopping PostgreSQL|ending the lock early", path.read_text()):
            swarm.confirm("fence that is " + action)
    for failure in process.FAILURES:
        if not re.match(r"agent on \S+ has (logged|ended|not ended)", failure):
            swarm.fail("the harness has found a fault", failure)
    process.FAILURES.clear()
