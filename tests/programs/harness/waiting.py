"""Waits for conditions, so that no test depends on the speed of its machine."""

import os
import time
from collections.abc import Callable

# Generous, for busy machines. Set a shorter deadline while you work on a failing test.
DEADLINE_SECONDS = float(os.environ.get("SUITE_DEADLINE_SECONDS", "90"))


def eventually[T](
    condition: Callable[[], T], what: str = "the condition", timeout: float = DEADLINE_SECONDS
) -> T:
    """Calls `condition` until it returns a true value, and returns that value.

    An exception counts as false. The last one is the cause of the failure at the deadline.
    """
    deadline = time.monotonic() + timeout
    pause = 0.01
    while True:
        cause = None
        try:
            if value := condition():
                return value
        except Exception as error:
            cause = error
        if time.monotonic() >= deadline:
            last = cause or value
            raise AssertionError(f"waited {timeout:g} s for {what}; last got {last!r}") from cause
        time.sleep(pause)
        pause = min(pause * 1.5, 0.25)
