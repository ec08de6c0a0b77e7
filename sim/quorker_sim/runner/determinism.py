"""Runs the same cases in several interpreters, and names the first event that differs.

Each interpreter has its own hash seed. Runs are compared by digest, and then by the checkpoints of
their traces. Only the events after the last equal checkpoint are recorded.
"""

import json
import os
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from quorker_core.packing import Decoded
from quorker_sim.cases.case import Case
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.replay_tokens import case_of, token_of
from quorker_sim.search.interpreter import Interpreter, ask
from quorker_sim.stories.trace import CHECKPOINT_EVENTS, Trace, What
from quorker_sim.workloads.profiles import expand

HASH_SEEDS: Final = ("0", "1", "4711")
CHILD: Final = "from quorker_sim.runner.determinism import answer_stdin; answer_stdin()"
# A child process runs this many other seeds first, to show that runs share no state.
UNRELATED_SEEDS: Final = 2


@dataclass(frozen=True, slots=True)
class Divergence:
    """Describes the first event in which two runs of a case differ."""

    case: str
    places: tuple[str, str]
    event: int
    events: tuple[str, str]

    def __str__(self) -> str:
        return (
            f"{self.case} differs first at event {self.event}:\n"
            f"  {self.events[0]}   ({self.places[0]})\n  {self.events[1]}   ({self.places[1]})"
        )


class _Listening(Trace):
    """Provides a trace that also keeps the events with numbers in `range(first, last)` as text."""

    def __init__(self, first: int, last: int) -> None:
        super().__init__()
        self.kept: list[str] = []
        self._range = range(first, last)

    def record(self, at_ns: int, what: int, node: int, a: int = 0, b: int = 0) -> None:
        if self.events in self._range:
            self.kept.append(f"{at_ns / 1e6:.6f} ms {What(what).name.lower()} n{node} {a} {b}")
        super().record(at_ns, what, node, a, b)


def check(cases: Mapping[str, Case], places: Sequence[Interpreter]) -> list[Divergence]:
    """Return how runs in the first interpreter differ from runs in the others. `cases` maps names
    to cases.

    Raises `ChildFailed` if an interpreter cannot run the cases.
    """
    wanted = places[0]
    tokens = [token_of(case) for case in cases.values()]
    runs = ask(wanted, {"cases": tokens}, CHILD)
    differences: list[Divergence] = []
    for interpreter in places[1:]:
        others = ask(interpreter, {"cases": tokens}, CHILD)
        differences.extend(
            _first_difference((name, token), (wanted, interpreter), (one, other))
            for name, token, one, other in zip(cases, tokens, runs, others, strict=True)
            if one != other
        )
    return differences


def everywhere() -> list[Interpreter]:
    """Return this Python once for each hash seed."""
    return [Interpreter(hash_seed=seed) for seed in HASH_SEEDS]


# ---------------------------------------------------------------------- child processes


def answer_stdin() -> None:
    """Run the cases from standard input, and print their traces as JSON. The child process calls
    this."""
    question = json.load(sys.stdin)
    if "stretch" in question:
        first, last = question["stretch"]
        trace = _Listening(first, last)
        run_case(case_of(question["case"])[0], trace=trace)
        json.dump(trace.kept, sys.stdout)
        return
    for seed in range(UNRELATED_SEEDS):
        run_case(expand(int(os.environ["PYTHONHASHSEED"]) + seed))
    json.dump([_left_behind(case_of(token)[0]) for token in question["cases"]], sys.stdout)


def _left_behind(case: Case) -> dict[str, object]:
    trace = Trace()
    report = run_case(case, trace=trace)
    return {"digest": report.digest, "checkpoints": trace.checkpoints, "violation": str(report.violation)}


# ---------------------------------------------------------------------- naming the event


def _first_difference(
    case: tuple[str, str], places: tuple[Interpreter, Interpreter], runs: tuple[Decoded, Decoded]
) -> Divergence:
    first = CHECKPOINT_EVENTS * _common_length(runs[0]["checkpoints"], runs[1]["checkpoints"])
    question = {"case": case[1], "stretch": [first, first + 2 * CHECKPOINT_EVENTS]}
    answers = [ask(interpreter, question, CHILD) for interpreter in places]
    at = _common_length(answers[0], answers[1])
    events = [events[at] if at < len(events) else "(the run is over)" for events in answers]
    return Divergence(case[0], (places[0].name, places[1].name), first + at, (events[0], events[1]))


def _common_length(one: Sequence[str], other: Sequence[str]) -> int:
    """Return how many items at the start of both lists are equal."""
    length = 0
    while length < min(len(one), len(other)) and one[length] == other[length]:
        length += 1
    return length
