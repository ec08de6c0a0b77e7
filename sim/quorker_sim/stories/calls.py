"""Describes what the clients of a run experienced: their calls, outcomes and waits.

Simulated runs and runs on real processes share these records and their words.
"""

import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from quorker_sim.world.phrases import LONG_RUN_NS, counted, format_duration, listed
from quorker_sim.world.process_ids import ProcessId

OK = "ok"
FAILED = "failed"
UNKNOWN = "unknown"
SKIPPED = "skipped"
OUTCOME_WORDS: Final = {OK: "acknowledged", FAILED: "failed", UNKNOWN: "with an unknown outcome"}
NEEDLESS: Final = "the client had already asked for the lock"  # A call skipped for this is no outage.
KINDS_TOLD: Final = 2  # Calls of more kinds are summed up together.


@dataclass(slots=True)
class CallRecord:
    """Holds one call. A failed call had no effect, and a skipped one was planned but never made.
    `lane` is the client, or the member that was asked in a run without clients. `jobs` has the keys
    in `Facts.orders` of the jobs that the call asks for, or the id of an offered job."""

    lane: ProcessId
    kind: str
    request: str
    called_ns: int
    returned_ns: int | None = None
    outcome: str = UNKNOWN
    result: str = "no answer"
    jobs: tuple[bytes | str, ...] = ()

    def end(self, now_ns: int, outcome: str, result: str) -> None:
        self.returned_ns = now_ns
        self.outcome = outcome
        self.result = result

    def skip(self, reason: str) -> None:
        self.outcome = SKIPPED
        self.result = reason

    @property
    def wait_ns(self) -> int | None:
        return None if self.returned_ns is None else self.returned_ns - self.called_ns


def made(calls: Sequence[CallRecord]) -> list[CallRecord]:
    return [call for call in calls if call.outcome != SKIPPED]


def longest_wait_ns(calls: Sequence[CallRecord]) -> float:
    """Return the longest time until a call returned, or infinity if none has."""
    return max((call.wait_ns for call in calls if call.wait_ns is not None), default=math.inf)


def longest_outage(calls: Sequence[CallRecord]) -> tuple[int, float]:
    """Return the start and the length of the longest time from a call to the next acknowledgement
    of any of the calls. The length is infinite if no acknowledgement follows."""
    answers = [*sorted(call.returned_ns or 0 for call in calls if call.outcome == OK), math.inf]
    starts = sorted(call.called_ns for call in calls if call.result != NEEDLESS)
    return max(((at, answers[bisect_left(answers, at)] - at) for at in starts), key=lambda each: each[1])


def experience(calls: Sequence[CallRecord]) -> Iterator[str]:
    """Yield the lines that sum up the calls of a run."""
    sent = made(calls)
    kinds = sorted({call.kind for call in sent})
    if len(kinds) > KINDS_TOLD or kinds == ["call"]:
        yield from _totals(sent, "call")
    else:
        for kind in kinds:
            yield from _totals([call for call in sent if call.kind == kind], f"`{kind}` call")
    if reasons := Counter(call.result for call in calls if call.outcome == SKIPPED):
        yield f"{counted(reasons.total(), 'operation was', 'operations were')} skipped: {', or '.join(reasons)}."


def _totals(calls: Sequence[CallRecord], name: str) -> Iterator[str]:
    counts = Counter(call.outcome for call in calls)
    outcomes = [f"{counts[each]} {words}" for each, words in OUTCOME_WORDS.items() if counts[each]]
    yield f"Clients made {counted(len(calls), name)}: {listed(outcomes)}."
    wait_ns = longest_wait_ns(calls)
    (from_ns, outage_ns) = longest_outage(calls)
    if wait_ns == math.inf:
        return
    line = f"  The longest wait for an answer was {format_duration(int(wait_ns))}."
    start = f"{from_ns / 1e9:.3f} s" if from_ns >= LONG_RUN_NS else f"{from_ns / 1e6:.0f} ms"
    if outage_ns == math.inf:
        last = sum(call.called_ns >= from_ns for call in calls)
        line += f" The last {f'{last} calls' if last > 1 else 'call'}, from {start} on, did not succeed."
    elif outage_ns > wait_ns:
        line += f" From {start} on, no call succeeded for {format_duration(int(outage_ns))}."
    yield line
