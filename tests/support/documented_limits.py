"""Connects the rows of docs/reference/limits.md with the tests that reach them."""

import sys
from collections import Counter
from contextlib import contextmanager

from quorker_core import self_checks


def reaches(row, *numbers):
    """Declare that a test reaches a limit, and what happens past it.

    `row` is the first cell of the row, without link markup. `numbers` are the constants of the
    code for all numbers in the second cell, in order, with sizes in bytes.
    """

    def declare(test):
        test.limits = [*getattr(test, "limits", ()), (row, numbers)]
        return test

    return declare


@contextmanager
def counted_calls():
    """Count the function calls of this thread during the block. Unlike a duration, `total()` of
    the result does not depend on the machine's load."""
    events, former = Counter(), sys.getprofile()
    sys.setprofile(lambda frame, event, _: events.__setitem__(event, events[event] + 1))
    try:
        with self_checks.switched(on=False):  # A real member does not make those calls.
            yield events
    finally:
        sys.setprofile(former)
