"""Checks the history of one register for linearizability. The algorithm is Wing and Gong's search
with Lowe's cache of visited states.

An Operation has a start time, an end time and a kind: "write", "read" or "cas" (compare-and-set).
Values must be hashable. `end` is None if the outcome is unknown; such an operation may take effect
at any later time, or never. There is one exception. If it went through the agent `via`, and its
client gave up at the time `failed`, it cannot follow an acknowledged write that began later through
the same agent.

The real compare-and-set compares versions. Every write in a history has a unique value, so the
model compares values instead."""


class Operation:
    __slots__ = ("start", "end", "kind", "value", "expected", "done", "via", "failed")

    def __init__(
        self, start, end, kind, value=None, expected=None, done=True, via=None, failed=None
    ):
        self.start, self.end = start, end
        self.kind, self.value = kind, value
        self.expected = expected  # cas: the value that the register must hold
        self.done = done  # cas: whether the operation succeeded
        self.via, self.failed = via, failed

    def __repr__(self):
        return "%s(%r%s) %s [%.4f, %s]" % (
            self.kind,
            self.value,
            ", if %r" % (self.expected,) if self.kind == "cas" else "",
            "" if self.done else "refused",
            self.start,
            "%.4f" % self.end if self.end is not None else "unknown",
        ) + (" via %s, failed at %s" % (self.via, self.failed) if self.via else "")


def supersedes(later, earlier):
    """Returns whether `earlier` can no longer take effect once `later` has."""
    return (
        earlier.via is not None
        and earlier.end is None
        and later.via == earlier.via
        and later.kind != "read"
        and later.end is not None
        and later.start > earlier.failed
    )


def apply(operation, state):
    """Returns the state after applying the operation to `state`, or None if the operation's result
    is impossible in that state."""
    if operation.kind == "write":
        return (operation.value,)
    if operation.kind == "read":
        return state if state[0] == operation.value else None
    if operation.end is None:  # a cas with an unknown outcome
        return (operation.value,) if state[0] == operation.expected else state
    if operation.done:
        return (operation.value,) if state[0] == operation.expected else None
    return state if state[0] != operation.expected else None


def relevant(operations):
    """Drops the operations that cannot affect the result: reads without a response, and writes with
    an unknown outcome whose value was never observed. If any cas failed, such writes are kept,
    because one of them may explain the failure."""
    seen = {one.value for one in operations if one.kind == "read"}
    seen |= {one.expected for one in operations if one.kind == "cas"}
    refused = any(one.kind == "cas" and one.end is not None and not one.done for one in operations)
    return [
        one
        for one in operations
        if one.end is not None or (one.kind != "read" and (refused or one.value in seen))
    ]


def check(operations, initial=None, states_max=200000):
    """Returns whether some order of the operations, each placed between its start and end, explains
    all results.

    Returns None if the search gives up after `states_max` states. It takes exponential time when
    many outcomes are unknown."""
    infinity = float("inf")
    operations = sorted(relevant(operations), key=lambda one: one.start)
    ends = [infinity if one.end is None else one.end for one in operations]
    count = len(operations)
    must = sum(1 << position for position in range(count) if operations[position].end is not None)
    # For each operation, the set of those after which it cannot take effect.
    barriers = [
        sum(1 << position for position in range(count) if supersedes(operations[position], one))
        if one.end is None
        else 0
        for one in operations
    ]
    superseding = 0
    for barrier in barriers:
        superseding |= barrier
    seen = set()
    stack = [(0, (initial,))]
    while stack:
        taken, state = stack.pop()
        if taken & must == must:
            return True
        if (taken, state) in seen:
            continue
        if len(seen) == states_max:
            return None
        seen.add((taken, state))
        # An operation cannot come next if it started after another remaining operation ended.
        candidates, first_end = [], infinity
        for position in range(count):
            if not taken >> position & 1 and not taken & barriers[position]:
                if operations[position].start > first_end:
                    break
                first_end = min(first_end, ends[position])
                candidates.append(position)
        following = [
            (position, apply(operations[position], state))
            for position in candidates
            if operations[position].start <= first_end
        ]
        following = [(position, after) for position, after in following if after is not None]
        # Take completed operations that leave the state unchanged right away. Delaying them cannot
        # make another order valid, unless they supersede a write.
        idle = [
            position
            for position, after in following
            if after == state
            and operations[position].end is not None
            and not superseding >> position & 1
        ]
        if idle:
            stack.append((taken | sum(1 << position for position in idle), state))
            continue
        stack.extend((taken | 1 << position, after) for position, after in following)
    return False
