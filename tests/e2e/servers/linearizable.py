"""Checks the history of one register for linearizability. The algorithm is Wing and Gong's search
with Lowe's cache of visited states.

An Operation has a start time, an end time and a kind: "write", "read" or "cas" (compare-and-set).
Values must be hashable. `end` is None if the outcome is unknown; such an operation may take effect
at any later time, or never.

The real compare-and-set compares versions. Every write in a history has a unique value, so the
model compares values instead."""


class Operation:
    __slots__ = ("start", "end", "kind", "value", "expected", "done")

    def __init__(self, start, end, kind, value=None, expected=None, done=True):
        self.start, self.end = start, end
        self.kind, self.value = kind, value
        self.expected = expected  # cas: the value that the register must hold
        self.done = done  # cas: whether the operation succeeded

    def __repr__(self):
        return "%s(%r%s) %s [%.4f, %s]" % (
            self.kind,
            self.value,
            ", if %r" % (self.expected,) if self.kind == "cas" else "",
            "" if self.done else "refused",
            self.start,
            "%.4f" % self.end if self.end is not None else "unknown",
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
            if not taken >> position & 1:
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
        # make another order valid.
        idle = [
            position
            for position, after in following
            if after == state and operations[position].end is not None
        ]
        if idle:
            stack.append((taken | sum(1 << position for position in idle), state))
            continue
        stack.extend((taken | 1 << position, after) for position, after in following)
    return False
