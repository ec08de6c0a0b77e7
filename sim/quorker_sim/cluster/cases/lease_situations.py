"""Names the situations that put a lease at risk, and the guarantees that they exercise.

`trials/leases.py` plans these situations, and `stack_engine/oracles/situations.py` notes those that
really happen.
"""

from enum import StrEnum
from typing import Final

CALL_SECONDS: Final = 4.0  # the timeout of calls on the stack engine, in a case without `timing`
BRIEF_HOLDS_MS: Final = 50  # how long the actions `brief-locks` and `brief-fetches` begin new calls
FETCH_EVENTS: Final = (
    "entered late", "taken back", "kept by a refused commit", "cleaned up after a cancel", "acknowledged in doubt",
    "requeued in doubt", "left with an error", "acknowledged too late",
)  # fmt: skip
"""The `draw` of the action `eventful-fetch` chooses one of these."""
DISTURBING: Final = ("restore", "hand-over", "restart-worker", "stop-worker", "shorten-timeouts")
"""These actions delay or repeat jobs, as a fault does."""


class Held(StrEnum):
    """Says what a process holds or waits for. A granted job is on its way to its worker. A renewed
    fetch is inside `renewing()`, and counts as a fetch too."""

    LOCK = "lock"
    RUNNING = "running job"
    PREFETCHED = "prefetched job"
    FETCH = "fetch"
    LENDING = "lending job"
    ARRIVING = "granted job"
    RENEWED = "renewed fetch"


class Disruption(StrEnum):
    """Says what happens to that process.

    * Cut off, frozen: it is isolated or frozen until near its local deadline, or until its session
      has expired.
    * Cancelled: its jobs are deleted or requeued, or its calls are cancelled at one moment after
      another.
    * New leader: the leader fails, mostly for the whole lease of a timing profile.
    * Reconnected: its connection breaks with messages in it or is dropped, or its member fails.
    * Shut down: it shuts down, and may lose its lease while it waits for its jobs.
    * Snapshot: its member misses entries, and catches up from a snapshot.
    * Killed: it dies, and restarts at once or long after its lease. Leaders may change meanwhile.
    * No leader: it reaches members, even on new connections, but they can commit nothing.
    * No worker: its worker ends and its connection stays, so only what it holds keeps its session.
    * Long outage: it gets no answer for longer than its calls wait, but its session survives.
    """

    CUT_OFF = "cut off"
    CANCELLED = "cancelled"
    NEW_LEADER = "new leader"
    FROZEN = "frozen"
    RECONNECTED = "reconnected"
    SHUT_DOWN = "shut down"
    SNAPSHOT = "snapshot"
    KILLED = "killed"
    NO_LEADER = "no leader"
    NO_WORKER = "no worker"
    LONG_OUTAGE = "long outage"


class Stake(StrEnum):
    """Says what must happen in a run before it can break a guarantee on leases."""

    T2 = "a lease was held through a fault"
    T3 = "a busy holder met its local deadline"
    T4 = "a lease expired while its holder was frozen"
    T5 = "the leader took back a job or lock"
    T7 = "a place under a limit was lent during a trouble"
    A1 = "one member failed beside a healthy holder"


ROUND: Final = len(Held) * len(Disruption)  # So many consecutive seeds have each situation once.


def name_of(held: Held, disruption: Disruption) -> str:
    return f"{held}: {disruption}"


def situation_of(seed: int) -> tuple[Held, Disruption]:
    """Return the situation whose turn it is. The lengths of the two lists have no common divisor,
    so each seed moves on in both, and no pair returns before all others have had their turn."""
    return [*Held][seed % len(Held)], [*Disruption][seed % len(Disruption)]


OF_LEASES: Final = {
    **{
        name_of(held, disruption): f"a process meets this trouble while it has a {held}"
        for held in Held
        for disruption in Disruption
    },
    **{stake.value: f"guarantee {stake.name} is exercised" for stake in Stake},
}
