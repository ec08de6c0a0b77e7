"""Lists the safeguards that `without` removes, and the breaches that a file thereby asks for.

Such a breach is the lesson of its run, and no failure. The run goes on, to show the harm. One
breach often causes others, which are tolerated only after it. Any other breach fails the run.
"""

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from quorker_sim.cluster.cases.oracle_names import OF_JOBS, ORACLES

STABLE_LEADER: Final = "stable leader [A2]"
SUCCESSION: Final = "succession [A1]"
OVERLAP: Final = "no overlap [T3]"
LOST_LEASE: Final = ("one failure costs no lease", "renewals keep a fetch")
OF_THE_MODEL: Final = frozenset(
    {*OF_JOBS, "liveness", "nobody is left waiting [A4]"} - {"replicas are equal [C5]"}
)
"""These oracles rely on the reference model, which cannot follow a store that breaks its rules."""


class Safeguard(NamedTuple):
    """Describes a safeguard. The `oracles` report its absence, and the `consequences` may follow.
    `unchecked` names what a run can no longer check after that."""

    meaning: str
    oracles: Collection[str]
    consequences: Collection[str] = ()
    unchecked: str = ""


SAFEGUARDS: Final[Mapping[str, Safeguard]] = {
    "pre-vote": Safeguard(
        "a member asks whether it could win before it raises the term", (STABLE_LEADER,), LOST_LEASE
    ),
    "check-quorum": Safeguard(
        "a leader that hears no majority steps down, and a member that hears a leader ignores candidates",
        (SUCCESSION, STABLE_LEADER),
        (*LOST_LEASE, "liveness", "nobody is left waiting [A4]"),
    ),
    "fsync": Safeguard(
        "a member syncs its log before it acknowledges an entry",
        (
            "state-machine safety", "election safety", "replicas are equal [C5]",
            "acknowledged is not lost", "linearizable read [C4]", "reads never go back [C4]",
            "acknowledged is not lost [D1]",
        ),
        frozenset(ORACLES) - {"event budget"},
        "any other guarantee",
    ),
    "local-deadline": Safeguard("a holder stops when it has not renewed its lease in time", (OVERLAP,)),
    "log-time": Safeguard(
        "leases follow monotonic clocks, and not the leader's wall clock",
        ("log time is slow enough [T1]", "log time is fast enough [T5]", "leases end in time [T5]",
         "leases last [T2]", "not before its time [T2]", OVERLAP, *LOST_LEASE),
        OF_THE_MODEL,
        "the other guarantees of jobs and locks",
    ),
    "sequence-numbers": Safeguard(
        "the store recognizes a command that a client sends again",
        ("applied once [C2]", "answers have a place [C1]"),
        OF_THE_MODEL,
        "the other guarantees of jobs and locks",
    ),
}  # fmt: skip
DRIFT_MAX_PPM: Final = 100_000  # the premise of the guarantees about leases
BOUNDED_DRIFT: Final = Safeguard(
    "no clock runs more than 10 % fast or slow", (OVERLAP, "leases last [T2]", *LOST_LEASE)
)
"""This is a premise and no code, but a file that breaks it also asks for a lesson."""
