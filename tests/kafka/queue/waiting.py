"""Waiting for a condition."""

import time

RETRY_DELAY = 0.5


def becomes_true(condition, seconds):
    """Calls `condition` until it is true. Returns false if the time runs out before."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(RETRY_DELAY)
    return True
