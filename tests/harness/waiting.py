"""Waits for conditions, and separates a slow machine from a faulty program."""
import contextlib
import http.client
import threading
import time
from collections.abc import Callable, Iterator
from typing import TypeVar

Value = TypeVar("Value")

TRANSIENT_ERRORS: tuple[type[Exception], ...] = (OSError, http.client.HTTPException, ValueError)


class Timeout(AssertionError):
    """A condition has not come true in time."""


class SetupError(Exception):
    """A site has not become ready. This is the only failure after which a test runs again."""


def wait_for(
    what: str,
    condition: Callable[[], Value | None],
    seconds: float = 60,
    errors: tuple[type[Exception], ...] = TRANSIENT_ERRORS,
    interval: float = 0.1,
) -> Value:
    """Polls `condition` until it returns a true value, and returns that value. The `errors` count
    as false. Raises Timeout after `seconds`, with the last value or error.

    Most conditions come true at once, so the pauses start short and grow to `interval`. In a long
    wait they grow up to fourfold, because polling takes CPU time from the site. That delays the
    result by at most a thirtieth."""
    start = time.monotonic()
    deadline = start + seconds
    pause = interval / 8
    while True:
        is_last = time.monotonic() >= deadline  # A stall of this thread must not fail the test.
        try:
            if value := condition():
                return value
            last: object = value
        except errors as error:
            last = error
        if is_last:
            raise Timeout("timed out after %s s waiting for: %s (last: %r)" % (seconds, what, last))
        time.sleep(pause)
        long_pause = min((time.monotonic() - start) / 30, 4 * interval)
        pause = min(2 * pause, max(interval, long_pause))


@contextlib.contextmanager
def setting_up() -> Iterator[None]:
    """Turns a Timeout in the block into a SetupError. Use it only while a new site starts, before
    the test has caused a fault or checked anything."""
    try:
        yield
    except Timeout as error:
        raise SetupError(error) from error


class StallMeter:
    """Measures for how long the machine denies the CPU to a thread that is ready to run.

    A test that limits a duration adds `seconds` to the limit, so that it excuses only a stall that
    has really occurred. No stall excuses a lost write, a second lock holder or a crash."""

    PERIOD_S = 0.02
    JITTER_S = 0.02  # A shorter delay is ordinary scheduling.

    def __init__(self) -> None:
        self._stalled_s = 0.0
        self._woken = time.monotonic()
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._measure, daemon=True)

    def __enter__(self) -> "StallMeter":
        self._woken = time.monotonic()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ending.set()
        self._thread.join()

    @property
    def seconds(self) -> float:
        """The total of the stalls so far, including one that the thread has yet to notice."""
        if self._thread.is_alive():
            return self._stalled_s + self._delay(time.monotonic())
        return self._stalled_s

    def _delay(self, now: float) -> float:
        return max(0, now - self._woken - self.PERIOD_S - self.JITTER_S)

    def _measure(self) -> None:
        while not self._ending.is_set():
            self._ending.wait(self.PERIOD_S)
            now = time.monotonic()
            delay = self._delay(now)
            self._woken = now
            self._stalled_s += delay


def timed(function: Callable[..., Value], *arguments: object) -> tuple[Value, float]:
    """Calls the function. Returns its result, and its duration in seconds without the stalls."""
    with StallMeter() as stalls:
        start = time.monotonic()
        result = function(*arguments)
        return result, time.monotonic() - start - stalls.seconds
