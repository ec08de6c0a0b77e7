"""Keeps code under test away from the real machine and its clocks, and judges its errors.

`@survives` and all simulations of `quorker_sim` share these modules. They need neither simpy nor
trio, and work on Windows.
"""


class Finding(Exception):
    """Is the base class of what a simulation itself reports, which `expected_errors` never
    hides."""


def is_of_simulator(module: str) -> bool:
    """Return whether the module with this name simulates, and so is not under test."""
    return f"{module}.".startswith(("quorker.isolation.", "quorker_sim."))
