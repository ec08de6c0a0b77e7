"""Judges the runs that one test of Hypothesis checks as a single search.

One example may have no request and no fault, so it cannot meet the demands of a search. Hypothesis
has no hook for the end of a test, so the pytest plugin asks for the verdict.
"""

import sys

from quorker.isolation.not_tested import NotTested


def is_in_example() -> bool:
    """Return whether an example of a Hypothesis test is running."""
    hypothesis = sys.modules.get("hypothesis")
    return hypothesis is not None and bool(hypothesis.currently_in_test_context())


def require_plugin() -> None:
    """Raise `NotTested` if nothing will judge the examples together."""
    __tracebackhide__ = True
    if "pytest_quorker" not in sys.modules:
        raise NotTested(
            "only quorker's plugin for pytest can judge what the examples of Hypothesis have tested: "
            "run this test with pytest, or call `simulation.check()` instead"
        )
