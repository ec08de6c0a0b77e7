"""Says which drawn options and values fit together."""

from collections.abc import Iterable
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.replay import RECEIVE_AGAIN, branch_of

NEEDS: Final = {
    "on": "parent_id",
    "unique_ms": "unique_key",
    "timeout_ms": "retry.base_ms",  # The default delay of a retry is longer than a run.
    "retry.on_exceed": "retry.attempts",
    "retry.cap_ms": "retry.base_ms",
    "start.debounce_max_ms": "start.debounce",
    "start.debounce": "unique_key",
    "start.burst": "start.rate",
    "start.rate_ms": "start.rate",
    "start.rate": "start.rate_ms",
    "start.limit": "start.key",
    "start.ordered": "start.key",
    "burst": "rate",
    "rate_ms": "rate",
    "rate": "rate_ms",
}
"""Maps an option to another one without which it is refused or has no effect."""


def completed(options: Iterable[str]) -> set[str]:
    """Return the names in `options`, plus the names of all options that they depend on."""
    found = set(options)
    while missing := {NEEDS[name] for name in found if name in NEEDS} - found:
        found |= missing
    if "start.debounce_max_ms" in found:
        found.add("delay_ms")
    if "start.rate" in found:
        found.add("start.key")
    if "start.key" in found and found.isdisjoint(("start.rate", "start.ordered")):
        found.add("start.limit")
    if any(name.startswith("retry.") for name in found) and "retry.delays_ms" not in found:
        found.add("retry.base_ms")
    return found


def is_well_formed(command: c.Command) -> bool:
    """Return whether a client library would send this command. The operation `strange` sends
    malformed commands."""
    try:
        c.decode(c.encode(command))
    except BadCommand:
        return False
    return True


def with_own_key(options: c.StartOptions) -> c.StartOptions:
    """Return the start options with a limit key that only jobs with the same limits share.

    If the jobs of a key differ in their limits and tenants, the order in which tenants take turns
    decides which job blocks the others. The reference model does not predict that order.
    """
    if not options.limit and not options.rate:
        return options
    return options._replace(
        key=f"{options.key}/{options.limit} {options.rate > 0:d} {options.tenant != '':d}"
    )


def skipping_if_possible(record: c.StepRecord, earlier: Iterable[c.StepRecord]) -> c.StepRecord:
    """Let a wait for a signal say that its branch has skipped the last one, if the branch has got
    an odd number of signals. Any other record stays as it is."""
    branch = branch_of(record.place)
    received = [each for each in earlier if each.kind == "receive" and branch_of(each.place) == branch]
    if record.kind != "receive" or not len(received) % 2 or received[-1].state != "done":
        return record
    return record._replace(place=branch + RECEIVE_AGAIN + record.place.removeprefix(branch))
