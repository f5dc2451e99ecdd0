"""Computes how well the primary's name followed the leader lock, from recorded timelines.

A timeline is a list of (time, value), with one entry for each change of the value."""
import collections

# The state of a site at one moment. `holder` is the member that holds the leader lock, or None.
# `named` and `writable` are sets of members.
State = collections.namedtuple("State", "holder named writable")

# All figures are in seconds. `delay` runs from the new holder's promotion until DNS names it alone
# permanently, and is None without a new holder. `wrong` is the total time during which DNS named a
# member while another held the lock. `unnamed` is the total time during which DNS did not name a
# holder that was writable.
Figures = collections.namedtuple("Figures", "delay wrong unnamed")


def spans(timelines, since, until):
    """Yields (start, end, State) for each period in which no timeline changed. `timelines` is a
    State of timelines, each of which must begin no later than `since`."""
    times = sorted(
        {since, until}
        | {when for timeline in timelines for when, _ in timeline if since < when < until}
    )
    for start, end in zip(times, times[1:]):
        yield start, end, State(
            *([value for when, value in timeline if when <= start][-1] for timeline in timelines)
        )


def figures(periods):
    """Returns the Figures for a list of periods from spans()."""
    wrong = sum(
        end - start
        for start, end, state in periods
        if state.holder and state.named - {state.holder}
    )
    unnamed = sum(
        end - start for start, end, state in periods if state.holder in state.writable - state.named
    )
    first, last = periods[0][2].holder, periods[-1][2].holder
    promotions = [
        start
        for start, _, state in periods
        if last != first and state.holder == last and last in state.writable
    ]
    if not promotions:
        return Figures(None, wrong, unnamed)
    settled = max((end for _, end, state in periods if state.named != {last}), default=0)
    return Figures(max(0, settled - promotions[0]), wrong, unnamed)
