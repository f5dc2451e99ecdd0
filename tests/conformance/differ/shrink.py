"""Shrinks a failing sequence, first by removing steps and then by simplifying the remaining
ones."""
import copy


def fewer(steps, fails):
    """Removes steps with Zeller's ddmin algorithm. `fails` returns whether a sequence still shows
    the difference."""
    chunks = 2
    while len(steps) > 1:
        size = max(1, len(steps) // chunks)
        for first in range(0, len(steps), size):
            rest = steps[:first] + steps[first + size :]
            if rest and fails(rest):
                steps, chunks = rest, max(chunks - 1, 2)
                break
        else:
            if size == 1:
                return steps
            chunks = min(len(steps), chunks * 2)
    return steps


def without(value):
    """Yields every variant of a JSON value that has one member or element removed, at any depth."""
    if isinstance(value, dict):
        for key in value:
            yield {name: one for name, one in value.items() if name != key}
            for smaller in without(value[key]):
                yield dict(value, **{key: smaller})
    elif isinstance(value, list):
        for number, one in enumerate(value):
            yield value[:number] + value[number + 1 :]
            for smaller in without(one):
                yield value[:number] + [smaller] + value[number + 1 :]


def simpler(step):
    """Yields every variant of a step that has one parameter, header or part of its JSON body
    removed."""
    for number in range(len(step.get("params", []))):
        smaller = copy.deepcopy(step)
        del smaller["params"][number]
        yield smaller
    for number in range(len(step.get("headers", []))):
        smaller = copy.deepcopy(step)
        del smaller["headers"][number]
        yield smaller
    for document in without(step.get("json")):
        yield dict(step, json=document)


def shrink(steps, fails, tries=150):
    """Returns the shortest failing sequence found within `tries` attempts."""
    left = [tries]

    def bounded(candidate):
        left[0] -= 1
        return left[0] > 0 and fails(candidate)

    steps = fewer(steps, bounded)
    again = True
    while again and left[0] > 0:
        again = False
        for number, step in enumerate(steps):
            for candidate in simpler(step):
                if bounded(steps[:number] + [candidate] + steps[number + 1 :]):
                    steps = steps[:number] + [candidate] + steps[number + 1 :]
                    again = True
                    break
            if again:
                break
    return steps
