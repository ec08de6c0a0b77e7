"""Counts work, so that tests of growth need no clock."""

import sys


def calls_made_by(work):
    """Return how many Python functions `work` calls or resumes in this thread."""
    events = []
    before = sys.getprofile()
    sys.setprofile(lambda _frame, event, _argument: events.append(event))
    try:
        work()
    finally:
        sys.setprofile(before)
    return events.count("call")
