"""Runs a case for inspection, and shows its events and the cluster's state at any instant.

    r = run("partition-leader", seed=3)
    r.check()
    r.at("430ms").node(2).role

`at` runs the case again up to that instant. A case always takes the same course.
"""

from __future__ import annotations

import warnings
from contextlib import suppress
from dataclasses import asdict, replace
from functools import cached_property
from pathlib import Path
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_core.raft.effects import Role
from quorker_sim.cases.case import Case, RunReport
from quorker_sim.cases.course import warn_of_another_course
from quorker_sim.cases.limits import checked_seed
from quorker_sim.cases.replay import replay_line
from quorker_sim.cases.scenario import Scenario, judge, load
from quorker_sim.cases.sizes import resized
from quorker_sim.cases.units import duration_text, instant_ns
from quorker_sim.experiments.narration.summary import summary
from quorker_sim.experiments.views import ClusterAtInstant, NodeView, view_of
from quorker_sim.oracles.checks import Violation
from quorker_sim.pictures.methods import Pictures
from quorker_sim.runs.cluster import BUGS, build, collection_paused, run_case
from quorker_sim.stories.story import EventKind, Story, StoryEvent
from quorker_sim.stories.trace import Trace
from quorker_sim.world.kernel import Callback

LAST: Final = 1 << 30  # An event of this rank runs after all others of its instant.
COLUMNS: Final = (
    "id", "role", "term", "voted_for", "commit_index", "applied_index", "last_index", "is_paused",
)  # fmt: skip


def run(what: str | Path | Scenario | Case, seed: int | None = None) -> Run:
    """Run a scenario file, a shipped scenario by name, or a case, and return the finished run. If
    `seed` is given, it replaces the seed of the case.

    Raise `InvalidInput` for a bad file or seed. Violations are raised only by `Run.check`.
    """
    if isinstance(what, Case):
        scenario = Scenario("case", what)
    elif isinstance(what, Scenario):
        scenario = what
    else:
        scenario = load(what)
    case = scenario.case if seed is None else replace(scenario.case, seed=checked_seed(seed, "seed"))
    return Run(scenario, run_case(case))


class Run(Pictures):
    """Holds a finished simulation for inspection."""

    def __init__(self, scenario: Scenario, report: RunReport) -> None:
        self.scenario = scenario
        self.report = report

    def __repr__(self) -> str:
        return f"<Run of {self.title}: {judge(self.scenario, self.report) or 'as expected'}>"

    @property
    def title(self) -> str:
        return f"{self.scenario.name}, seed {self.case.seed}"

    @property
    def case(self) -> Case:
        return self.report.case

    @property
    def violation(self) -> Violation | None:
        return self.report.violation

    @property
    def sometimes(self) -> dict[str, int]:
        """Return the rare situations that the run reached, with their counts."""
        return self.report.sometimes

    def noted(self, *words: str) -> dict[str, int]:
        """Return the counts of the situations that have one of these words in their name."""
        return {what: count for what, count in self.sometimes.items() if any(word in what for word in words)}

    @property
    def replay(self) -> str:
        """Return the command that repeats this run on any machine."""
        return replay_line(self.case)

    def check(self) -> Run:
        """Return this run if it passed. Otherwise raise its error, with the command that repeats
        it."""
        wrong = judge(self.scenario, self.report)
        warn_of_another_course(self.scenario, self.report)
        if not wrong:
            return self
        error = self.violation or AssertionError(f"{self.title}, {wrong}")
        note = f"repeat it: {self.replay}"
        if note not in getattr(error, "__notes__", []):
            error.add_note(note)
        raise error

    def tell(self) -> str:
        """Return the story of the run in plain sentences, as `quorker sim replay` prints it."""
        return "\n".join(summary(self.scenario, self.case))

    @cached_property
    def story(self) -> Story:
        """Return all events with causes. The first access runs the case again."""
        story = Story()
        self._warn_unless_repeated(run_case(self.case, story=story))
        return story

    @cached_property
    def _repetition(self) -> RunReport:
        return run_case(self.case)

    def _warn_unless_repeated(self, again: RunReport) -> None:
        if again.digest != self.report.digest:
            warnings.warn(
                f"this shows another run, with digest {again.digest} instead of {self.report.digest}: the code "
                f"has changed since the run. If a bug was planted, inspect the run while it is still planted",
                stacklevel=3,
            )

    @property
    def events(self) -> list[StoryEvent]:
        return self.story.events

    def table(self, *kinds: EventKind | str) -> list[dict[str, object]]:
        """Return the events of these kinds, or all, as rows for a data frame."""
        wanted = [EventKind(kind) for kind in kinds] or list(EventKind)
        return [
            {**asdict(event), "kind": event.kind.value, "at_ms": event.at_ns / 1e6}
            for event in self.events
            if event.kind in wanted
        ]

    def at(self, instant: str | int) -> Moment:
        """Return the cluster's state after all events of `instant`, which is a text such as "13.4s"
        or a number of nanoseconds. An instant after the run gives the final state."""
        at_ns = instant_ns(instant)
        self._warn_unless_repeated(self._repetition)
        return Moment(self.case, at_ns, self.violation)


class Moment:
    """Shows a simulated cluster that was stopped at one instant. Read its live objects, but do not
    change them.

    `violation` is the error with which the whole run ended, if any. It becomes `ended_by` if the
    run is over at this instant.
    """

    def __init__(self, case: Case, at_ns: int, violation: BaseException | None = None) -> None:
        with collection_paused():
            view = _cluster_at(case, at_ns)
        self.case = case
        self.is_over = view.is_over
        self.ended_by = violation if view.is_over else None
        self._view = view

    def __repr__(self) -> str:
        return f"<{duration_text(self.at_ns)}{', the end' if self.is_over else ''}: {self.nodes}>"

    @property
    def at_ns(self) -> int:
        return self._view.at_ns

    @property
    def nodes(self) -> list[NodeView]:
        """Return all members, by number."""
        return list(self._view.nodes)

    def node(self, number: int) -> NodeView:
        for node in self.nodes:
            if node.id == number:
                return node
        raise InvalidInput(f"node {number}: this cluster has nodes 1 to {len(self.nodes)}")

    @property
    def leader(self) -> NodeView | None:
        """Return the running leader of the highest term."""
        leaders = (node for node in self.nodes if node.role == Role.LEADER.value)
        return max(leaders, key=lambda node: (node.term, node.id), default=None)

    @property
    def commit_index(self) -> int:
        """Return the highest index that any leader has committed."""
        return self._view.commit_index

    def table(self) -> list[dict[str, object]]:
        """Return the members as rows for a data frame."""
        return [{name: getattr(node, name) for name in COLUMNS} for node in self.nodes]


class _Reached(Exception):
    """Raised to stop a run at the requested instant."""


def _stop(_: Callback) -> None:
    raise _Reached


def _cluster_at(case: Case, at_ns: int) -> ClusterAtInstant:
    if case.real and not case.simulation:
        # Imported late, because trio is not available in the playground.
        from quorker_sim.experiments.real_moment import real_view

        return real_view(case, at_ns)
    cluster, is_over = build(case, Trace()), True
    world = cluster.world
    world.kernel.after(at_ns, _stop, rank=LAST)
    try:
        # The full run has already reported these errors.
        with resized(case.sizes), suppress(Violation, *BUGS):
            cluster.live()
    except _Reached:
        is_over = False
    nodes = [view_of(host) for host in cluster.nodes.values()]
    return ClusterAtInstant(world.kernel.now, nodes, world.oracles.commit_index, is_over)
