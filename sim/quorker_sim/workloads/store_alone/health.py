"""Runs the health checks of a leader on a drawn store.

A member reads its whole store for these checks, so they must work in any state. They must also find
the same kinds of problems on every member, including one that has loaded a snapshot.
"""

from typing import Final

from quorker_core.jobs.store import JobStore
from quorker_core.member.store_health import LATE_MS, QueueRotation, store_findings
from quorker_sim.oracles.general.copies import CONTINUES
from quorker_sim.world.phrases import listed
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import Violation

LATER_MS: Final = (0, 2 * LATE_MS)


def check_findings(store: JobStore, loaded: JobStore, draw: Stream) -> None:
    """Compare the findings of `store` with those of `loaded`, a copy of it."""
    now_wt = store.wt + draw.choice(LATER_MS)
    ours = sorted(each.code for each in store_findings(store, now_wt, QueueRotation()))
    theirs = sorted(each.code for each in store_findings(loaded, now_wt))
    if ours != theirs:
        raise Violation(
            CONTINUES,
            f"the store has the health findings {listed(ours)}, but a copy from its snapshot has {listed(theirs)}",
            entry=store.applied_index,
        )
