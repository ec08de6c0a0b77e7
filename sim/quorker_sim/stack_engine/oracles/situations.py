"""Notes which holders really meet which disruption, whatever the case has planned."""

from collections.abc import Iterator, Mapping
from typing import Final

from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import ApplyResult, Cancellation
from quorker_core.jobs.store import JobStore
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.lease_situations import Disruption, Held, Stake, name_of
from quorker_sim.oracles.overlapping_holders import TIMED_OUT
from quorker_sim.stack_engine.oracles.holdings import Holdings
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.world import StackWorld

DISRUPTIONS: Final = {
    FaultKind.CLIENT_ISOLATE: Disruption.CUT_OFF,
    FaultKind.CLIENT_PAUSE: Disruption.FROZEN,
    FaultKind.CLIENT_CRASH: Disruption.KILLED,
}
AFTER_FAULTS: Final = (
    Disruption.RECONNECTED,
    Disruption.NEW_LEADER,
    Disruption.NO_LEADER,
    Disruption.SNAPSHOT,
    Disruption.LONG_OUTAGE,
)
"""These disruptions count for what was held when an earlier fault began, because a worker keeps a
prefetched job for less time than an election takes."""


class Situations:
    """Follows what each holder has, by its own reports and by the committed log."""

    def __init__(self, world: StackWorld, holders: Mapping[int, Holdings]) -> None:
        self.unstarted: dict[int, Held] = {}  # the granted jobs that have not started, by token
        self._has_leader = False
        self._is_fault_new = False
        self._world = world
        self._holders = holders
        self._store = JobStore()
        self._at_fault: dict[Holdings, set[Held]] = {}
        self._at_entry: dict[int, Held] = {}
        self._answered_at: dict[int, float] = {}  # when each session last had a command committed

    def on_disruption(self, disruption: Disruption, process: Process | None = None) -> None:
        """Note a disruption of this process, or of all processes."""
        for holder in self._living(process):
            held = self._at_fault.get(holder, set()) if disruption in AFTER_FAULTS else self._held_by(holder)
            self._note(held, disruption)

    def on_leader(self, *, exists: bool) -> None:
        if self._has_leader and not exists and not self._world.is_over:
            self.on_disruption(Disruption.NO_LEADER)
        self._has_leader = exists

    def on_fault(self, kind: FaultKind, process: Process) -> None:
        if kind in DISRUPTIONS:
            self.on_disruption(DISRUPTIONS[kind], process)
        for holder in self._living():
            if held := self._held_by(holder):
                self._at_fault.setdefault(holder, set()).update(held)
                self._world.note(Stake.T2.value)
        self._is_fault_new = True

    def on_observed(self) -> None:
        """Note whether the newest fault has made one member fail beside a healthy holder."""
        if not self._is_fault_new:
            return
        for holder in filter(self._at_fault.get, self._living()):
            if holder.has_met_a_failure:
                self._is_fault_new = False
                if holder.is_spared:
                    self._world.note(Stake.A1.value)

    def on_applied(self, store: JobStore, outcome: ApplyResult) -> None:
        self._store = store
        for _, _, news in outcome.notices:
            if isinstance(news, JobGrant) and self._holders:
                self.unstarted[news.token] = Held.PREFETCHED if news.is_prefetched else Held.ARRIVING
            elif isinstance(news, Cancellation) and news.reason != TIMED_OUT and news.token in self._at_entry:
                held = self._at_entry[news.token]
                has_started = held is Held.ARRIVING and news.token not in self.unstarted
                self._note({Held.RUNNING if has_started else held}, Disruption.CANCELLED)
        self._at_entry = {token: held for each in self._living() for token, held in self._jobs_of(each)}
        answered = {session for session, _, _ in outcome.replies if session in store.sessions}
        for holder in self._living():
            if holder.session_id in answered:
                self._on_answered(holder)

    def _on_answered(self, holder: Holdings) -> None:
        """Note the end of a long outage. Even an idle session is renewed within half its lease."""
        now = self._world.seconds()
        session = self._store.sessions[holder.session_id]
        if now - self._answered_at.get(session.id, now) > max(holder.call_seconds, session.ttl_ms / 2 / 1000):
            self.on_disruption(Disruption.LONG_OUTAGE, holder.process)
        self._answered_at[session.id] = now

    def on_expired(self, token: int) -> None:
        if self._holders:
            self._world.note(Stake.T5.value)
        if any(holder.paused and token in holder.tokens for holder in self._living()):
            self._world.note(Stake.T4.value)

    def _living(self, process: Process | None = None) -> list[Holdings]:
        holders = self._holders.values()
        return [each for each in holders if not each.process.is_dead and process in (None, each.process)]

    def _held_by(self, holder: Holdings) -> set[Held]:
        held = {held for _, held in self._jobs_of(holder)}
        return held | {Held.LOCK} if holder.wants_lock else held

    def _jobs_of(self, holder: Holdings) -> Iterator[tuple[int, Held]]:
        leases = self._store.leases
        for token, lease in leases.items():
            if token in leases.fetched and (token in holder.tokens or lease.session == holder.session_id):
                yield token, Held.FETCH
                if token in holder.tokens:
                    yield token, Held.RENEWED
            elif token in holder.tokens:
                yield token, Held.LENDING if lease.lent_to in leases else Held.RUNNING
            elif lease.session == holder.session_id and token in self.unstarted:
                yield token, self.unstarted[token]

    def _note(self, held: set[Held], disruption: Disruption) -> None:
        for each in sorted(held):
            self._world.note(name_of(each, disruption))
        if Held.LENDING in held:
            self._world.note(Stake.T7.value)
