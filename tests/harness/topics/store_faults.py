"""Fails the read operations of an agent's store with store_shim.c, and collects wrong results."""
import collections
import contextlib
import dataclasses
import mmap
import os
import struct
import subprocess
from collections.abc import Callable, Iterator
from typing import Any

from harness.agent import Agent
from harness.topics.shims import build

# The modes and the layout of struct control in store_shim.c.
OFF, ONE, ALL, LOOKUPS = range(4)
SETTINGS, STACK, COUNTS = struct.Struct("4I"), struct.Struct("12I"), struct.Struct("128I")
CONTROL_BYTES = SETTINGS.size + STACK.size + COUNTS.size

# The result of a request that has reported a failure in the proper way.
FAILED = "failed"


def preload_store(agent: Agent) -> None:
    """Pass this to a Site as `prepare`."""
    control = agent.host.write("store", "\0" * CONTROL_BYTES)
    agent.preload(build("store_shim.c"), STORE_SHIM_FILE=control)


class Store:
    """Controls the library in one agent."""

    def __init__(self, agent: Agent) -> None:
        with open(agent.host.directory + "/store", "r+b") as file:
            self.memory = mmap.mmap(file.fileno(), CONTROL_BYTES)

    @contextlib.contextmanager
    def failing(self, mode: int, reader: int = 0, number: int = 0) -> Iterator[None]:
        self.memory[:] = SETTINGS.pack(OFF, reader, number, 0).ljust(CONTROL_BYTES, b"\0")
        self.memory[:4] = struct.pack("I", mode)
        try:
            yield
        finally:
            self.memory[:4] = struct.pack("I", OFF)

    def failures(self) -> int:
        return int(SETTINGS.unpack_from(self.memory)[3])

    def stack(self) -> tuple[int, ...]:
        return STACK.unpack_from(self.memory, SETTINGS.size)

    def counts(self) -> dict[int, int]:
        """Returns the number of operations of each reader."""
        values = COUNTS.unpack_from(self.memory, SETTINGS.size + STACK.size)
        return {reader: count for reader, count in zip(values[::2], values[1::2]) if reader}


def nothing() -> None:
    pass


@dataclasses.dataclass
class Case:
    """A request whose result is always the same while the store works."""

    name: str
    send: Callable[[], Any]  # returns the result, or FAILED
    prepare: Callable[[], object] = nothing  # empties a cache, or undoes the last write
    # Returns the state that a write changes. Without it, the request must be repeatable.
    effect: Callable[[], Any] | None = None
    # Given the result and the healthy one, returns whether the result admits what it lacks.
    admits: Callable[[Any, Any], bool] = lambda result, healthy: False
    reads: bool = True  # It is an error if no operation of the request has been failed.
    drifts: bool = False  # The healthy result changes now and then, as time passes.
    samples: int = 0  # limits the faults for each reader; 0 fails every operation


def difference(result: Any, healthy: Any) -> str:
    """Shows the place at which two results begin to differ."""
    one, other = repr(result), repr(healthy)
    start = max(0, len(os.path.commonprefix([one, other])) - 40)
    return "%s INSTEAD OF %s" % (one[start : start + 160], other[start : start + 120])


class Sweep:
    """Fails each operation of each case in turn. A result must be FAILED or the healthy one, and
    the next request must get the healthy one."""

    CENSUS_RUNS = 3
    ATTEMPTS = 4

    def __init__(self, agent: Agent) -> None:
        self.agent, self.store = agent, Store(agent)
        self.faults = self.reported = 0
        self.healthy: tuple[Any, Any] = None, None  # the current case's result and effect
        # (case, problem, stack of the failed operation) -> (operation's number, details)
        self.problems: dict[tuple[str, str, tuple[int, ...]], list[tuple[int, str]]] = {}

    def check(self, cases: list[Case]) -> None:
        """Runs all cases, and then raises one AssertionError that lists all problems."""
        for case in cases:
            self._run(case)
        summary = "%d cases, %d faults, %d reported" % (len(cases), self.faults, self.reported)
        print(summary)
        if self.problems:
            raise AssertionError("\n".join([summary, *self._describe()]))
        assert self.reported > 0

    def _note(self, case: Case, problem: str, number: int = 0, details: str = "") -> None:
        stack = self.store.stack() if number else ()
        self.problems.setdefault((case.name, problem, stack), []).append((number, details))

    def _run(self, case: Case) -> None:
        # A timer's reader rarely appears in most of the runs, and does no harm if it does.
        seen = collections.defaultdict(list)
        outcomes: list[tuple[Any, Any]] = []
        for _ in range(1 + self.CENSUS_RUNS):
            case.prepare()
            with self.store.failing(ONE):
                result = case.send()
            if outcomes:  # The first run fills the caches that `prepare` leaves alone.
                for reader, count in self.store.counts().items():
                    seen[reader].append(count)
            outcomes.append((result, case.effect and case.effect()))
        healthy = self.healthy = outcomes[-1]
        if healthy[0] == FAILED or (healthy != outcomes[-2] and not case.drifts):
            self._note(case, "fails or varies without a fault", 0, difference(*outcomes[-2:]))
            return
        before = self.faults
        for reader, counts in seen.items():
            if 2 * len(counts) > self.CENSUS_RUNS:
                self._fail_reader(case, reader, max(counts))
        if case.reads and self.faults == before:
            self._note(case, "has read nothing", 0, repr(healthy)[:200])

    def _fail_reader(self, case: Case, reader: int, count: int) -> None:
        step = max(1, count // case.samples) if case.samples else 1
        for number in sorted({*range(1, count, step), count}):
            # The count can vary, because a listing pauses after a certain time.
            if not any(self._fail(case, reader, number) for _ in range(self.ATTEMPTS)):
                return

    def _fail(self, case: Case, reader: int, number: int) -> bool:
        """Sends the request with one fault. Returns False if the attempt has shown nothing."""
        expected, expected_effect = self.healthy
        case.prepare()
        unchanged = case.effect and case.effect()
        with self.store.failing(ONE, reader, number):
            result = case.send()
        if not self.store.failures():
            return False
        self.faults += 1
        problems = {}
        if result == FAILED or (result != expected and case.admits(result, expected)):
            self.reported += 1
        elif result != expected:
            problems["wrong result"] = difference(result, expected)
        if case.effect:
            # A write can also fail after its commit, when it reads the record for the response.
            effect = case.effect()
            if effect != expected_effect and (result == expected or effect != unchanged):
                problems["wrong effect"] = difference(effect, expected_effect)
            case.prepare()
        if (result := case.send()) != expected:
            problems["wrong NEXT result"] = difference(result, expected)
        if problems and case.drifts:
            case.prepare()
            if (result := case.send()) not in (expected, FAILED):
                self.healthy = result, expected_effect
                return False
        for problem, details in problems.items():
            self._note(case, problem, number, details)
        return True

    def _describe(self) -> Iterator[str]:
        names = self._function_names({offset for key in self.problems for offset in key[2]})
        merged: dict[tuple[str, ...], list[tuple[int, str]]] = collections.defaultdict(list)
        for (case, problem, stack), found in self.problems.items():
            callers = [name for offset in stack for name in names[offset]]
            callers = [name for name in callers if not name.startswith(("store_", "??"))]
            merged[case, problem, " < ".join(callers[:6])] += found
        for (case, problem, path), found in merged.items():
            numbers = sorted({number for number, _ in found})
            yield "%s: %s, N=%s\n    %s\n    in %s" % (case, problem, numbers, found[0][1], path)

    def _function_names(self, offsets: set[int]) -> dict[int, list[str]]:
        """Returns the functions at each offset in the program, including inlined ones."""
        command = ["addr2line", "-a", "-f", "-i", "-e", self.agent.binary, "0", *map(hex, offsets)]
        names = {}
        for part in ("\n" + subprocess.check_output(command, text=True)).split("\n0x")[1:]:
            address, *lines = part.splitlines()
            names[int(address, 16)] = lines[::2]
        return names
