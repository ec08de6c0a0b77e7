"""Runs a case for inspection, and shows its events and the cluster's state at any instant.

    r = run("partition-leader", seed=3)
    r.check()
    r.at("430ms").node(2).role

`at` runs the case again up to that instant. A case always takes the same course.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any, Final

from quorker_core.errors import InvalidInput
from quorker_core.raft.messages import Entry
from quorker_sim.cases.case import Case
from quorker_sim.cases.limits import checked_seed
from quorker_sim.cases.replay import replay_line
from quorker_sim.cases.scenario import Scenario, judge, load
from quorker_sim.cases.units import BadValue, duration_ns, duration_text
from quorker_sim.disks.disk import DurableLog
from quorker_sim.oracles.checks import Violation
from quorker_sim.runs.cluster import BUGS, Report, build, collection_paused, run_case
from quorker_sim.runs.replica_node import ReplicaNode
from quorker_sim.stories.story import Event, Kind, Story
from quorker_sim.world.host import Host, leader_of
from quorker_sim.world.kernel import Call
from quorker_sim.world.sizes import resized
from quorker_sim.world.trace import Trace

LAST: Final = 1 << 30  # the rank of what happens after everything else of an instant
DOWN: Final = "down"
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


class Run:
    """Holds a finished simulation for inspection."""

    def __init__(self, scenario: Scenario, report: Report) -> None:
        self.scenario = scenario
        self.report = report

    def __repr__(self) -> str:
        return f"<Run of {self.scenario.name}, seed {self.case.seed}: {judge(self.scenario, self.report) or 'as expected'}>"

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
        if not wrong:
            return self
        error = self.violation or AssertionError(f"{self.scenario.name}, seed {self.case.seed}, {wrong}")
        note = f"repeat it: {self.replay}"
        if note not in getattr(error, "__notes__", []):
            error.add_note(note)
        raise error

    @cached_property
    def story(self) -> Story:
        """Return all events with causes. The first access runs the case again."""
        story = Story()
        run_case(self.case, story=story)
        return story

    @property
    def events(self) -> list[Event]:
        return self.story.events

    def table(self, *kinds: Kind | str) -> list[dict[str, Any]]:
        """Return the events of these kinds, or all, as rows for a data frame."""
        wanted = [Kind(kind) for kind in kinds] or list(Kind)
        return [
            {**asdict(event), "kind": event.kind.value, "at_ms": event.at_ns / 1e6}
            for event in self.events
            if event.kind in wanted
        ]

    def at(self, instant: str | int) -> Moment:
        """Return the cluster's state after all events of `instant`, which is a text such as "13.4s"
        or a number of nanoseconds. An instant after the run gives the final state."""
        return Moment(self.case, _instant_ns(instant), self.violation)


def _instant_ns(instant: str | int) -> int:
    if isinstance(instant, str):
        try:
            instant = duration_ns(instant)
        except BadValue as wrong:
            raise InvalidInput(f"{instant!r} {wrong}") from None
    if instant < 0:
        raise InvalidInput(f"{duration_text(instant)} is before the start of the run")
    return instant


class _Reached(Exception):
    """Raised to stop a run at the requested instant."""


class Moment:
    """Shows a simulated cluster that was stopped at one instant. Read its live objects, but do not
    change them.

    `violation` is the error with which the whole run ended, if any.
    """

    def __init__(self, case: Case, at_ns: int, violation: BaseException | None = None) -> None:
        self.case = case
        self._cluster = build(case, Trace())
        self._cluster.world.kernel.after(at_ns, _stop, rank=LAST)
        self.is_over = True
        self.ended_by: BaseException | None = None  # the violation, if the run ended with one
        with collection_paused(), resized(case.sizes):
            try:
                self._cluster.live()
                self.ended_by = violation  # found on the disks, if there is one
            except _Reached:
                self.is_over = False
            except (Violation, *BUGS) as found:
                self.ended_by = found

    def __repr__(self) -> str:
        return f"<{duration_text(self.at_ns)}{', the end' if self.is_over else ''}: {self.nodes}>"

    @property
    def at_ns(self) -> int:
        return self._cluster.world.kernel.now

    @property
    def nodes(self) -> list[NodeView]:
        """Return all members, by number."""
        return [view_of(host) for host in self._hosts.values()]

    def node(self, number: int) -> NodeView:
        host = self._hosts.get(number)
        if host is None:
            raise InvalidInput(f"node {number}: this cluster has nodes 1 to {len(self._hosts)}")
        return view_of(host)

    @property
    def leader(self) -> NodeView | None:
        """Return the running leader of the highest term."""
        host = leader_of(self._hosts)
        return None if host is None else view_of(host)

    @property
    def commit_index(self) -> int:
        """Return the highest index that any leader has committed."""
        return self._cluster.world.oracles.commit_index

    def table(self) -> list[dict[str, Any]]:
        """Return the members as rows for a data frame."""
        return [{name: getattr(node, name) for name in COLUMNS} for node in self.nodes]

    @property
    def _hosts(self) -> dict[int, Host]:
        return dict(self._cluster.nodes)


def _stop(_: Call) -> None:
    raise _Reached


@dataclass(frozen=True, slots=True)
class NodeView:
    """Shows a member at one instant. A crashed member has the `role` "down", and its other fields
    come from its disk."""

    id: int
    role: str
    term: int
    voted_for: int  # 0: nobody
    commit_index: int
    applied_index: int
    log: tuple[Entry, ...]
    voters: tuple[int, ...]
    learners: tuple[int, ...]
    is_paused: bool
    store: Any  # its job store, or a bare member's digest
    disk: DurableLog

    def __repr__(self) -> str:
        return (
            f"<n{self.id} {self.role} term {self.term} commit {self.commit_index} log to {self.last_index}>"
        )

    @property
    def last_index(self) -> int:
        return self.log[-1].index if self.log else self.disk.snapshot.index

    @property
    def uncommitted(self) -> tuple[Entry, ...]:
        """Return the entries after the member's commit index, which another leader may still
        replace."""
        return self.entries(self.commit_index + 1, self.last_index)

    def entries(self, first: int, last: int) -> tuple[Entry, ...]:
        """Return the member's entries from `first` to `last` inclusive, except compacted ones."""
        return tuple(row for row in self.log if first <= row.index <= last)


def view_of(host: Host) -> NodeView:
    """Return the current state of a member, read from its disk if the member is down."""
    raft, durable = host.raft, host.disk.durable
    if raft is None:
        state = durable.hard_state
        return NodeView(
            host.id, DOWN, state.term, state.voted_for, min(state.commit_index, durable.last), durable.snapshot.index,
            tuple(durable.entries), durable.snapshot.conf_state.voters, durable.snapshot.conf_state.learners, False,
            None, durable,
        )  # fmt: skip
    entries = raft.log.entries(raft.log.first_index, raft.last_index + 1)
    return NodeView(
        host.id, raft.role.value, raft.term, raft.voted_for, raft.commit_index, host.applied_index, tuple(entries),
        raft.conf_state.voters, raft.conf_state.learners, host.paused, _store_of(host), durable,
    )  # fmt: skip


def _store_of(host: Host) -> Any:
    return host.replica.store if isinstance(host, ReplicaNode) else getattr(host, "state", None)
