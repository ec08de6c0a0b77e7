"""Implements a bare Raft member, whose state machine is a digest of everything applied.

It stands in for `quorker_transport.member.node` as far as Raft goes. `member_node` adds clients.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeAlias

from quorker_core.raft.confchange import ConfigChange
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import (
    Accepted,
    Apply,
    Dropped,
    InstallState,
    LeaderChanged,
    ReadFailed,
    ReadReady,
    Truncated,
)
from quorker_core.raft.messages import NodeId, SnapshotMeta
from quorker_sim.cases.faults import AFTER_APPLY, BEFORE_APPLY, Point
from quorker_sim.core_engine.members.driver import Performers, SimMember
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.disks.record_disk import SimDisk
from quorker_sim.oracles.raft_checks import next_state
from quorker_sim.stories.events import EventKind, Note, Trait
from quorker_sim.stories.trace import What
from quorker_sim.workloads.bare_raft.promptness import WatchedRaft
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.kernel import ignore

APPLIED: Final = int(What.APPLIED)
FEW_BYTES: Final = 200  # an append of this size carries one or two entries
Answer: TypeAlias = Apply | Dropped | ReadFailed | ReadReady
"""Ends a proposal or a read, as its caller sees it."""


class SimNode(SimMember):
    """Simulates a Raft member without a job store. Its `state` is a digest of the entries up to
    `applied_index`."""

    def __init__(self, world: SimWorld, node_id: NodeId, clock: NodeClock, disk: SimDisk) -> None:
        super().__init__(world, node_id, clock, disk)
        self.state = 0
        self.on_dropped: Callable[[int], None] = ignore
        self.on_answer: Callable[[Answer], None] = ignore
        self._core: Raft
        self._applied_index = 0
        self._applies: deque[Apply | InstallState] = deque()
        self._applying = self._saving = False

    # ------------------------------------------------------------------ SimMember

    @property
    def applied_index(self) -> int:
        return self._applied_index

    def performers(self) -> Performers:
        return {
            Apply: self._apply,
            InstallState: self._apply,
            Dropped: self._dropped,
            ReadFailed: self._read_failed,
            Truncated: self._truncated,
            Accepted: ignore,
            LeaderChanged: ignore,
        }

    def boot(self) -> Raft:
        durable = self.disk.durable
        self.state = durable.state
        self._applied_index = durable.snapshot.index
        kind = WatchedRaft if self.world.subject.prompt else Raft
        core = self._core = kind(self.raft_config(), durable.recovered(), self.now_ms)
        self.drain = core.drain
        self.deadline = core.next_deadline
        self.observe_core = core.observe_time
        return core

    def forget(self) -> None:
        if self._saving:
            self.world.note("crashed while saving a snapshot")
        self._applying = self._saving = False
        self._applies.clear()

    def tick_core(self, now_ms: int) -> None:
        self._core.tick(now_ms)

    def crawl(self, events: int) -> None:
        """Run like a starved process, unless nothing has arrived and nothing is due."""
        if not self.paused or self.inbox or self.disk.oldest_issued_ms is not None:
            super().crawl(events)
            return
        deadline = self.deadline()
        if deadline is not None and self.clock.monotonic_ms(self._kernel.now) >= deadline:
            super().crawl(events)

    # ------------------------------------------------------------------ inputs

    def propose(self, items: Sequence[bytes], context: int) -> bool:
        return self.ask(lambda raft: raft.propose(items, context))

    def propose_config(self, change: ConfigChange, context: int) -> bool:
        return self.ask(lambda raft: raft.propose_config(change, context))

    # ------------------------------------------------------------------ effects

    def _apply(self, effect: Apply | InstallState) -> None:
        self._applies.append(effect)

    def _dropped(self, effect: Dropped) -> None:
        self.on_dropped(effect.context)
        self.on_answer(effect)

    def _read_ready(self, effect: ReadReady) -> None:
        self.on_answer(effect)
        super()._read_ready(effect)

    def _read_failed(self, effect: ReadFailed) -> None:
        self.on_answer(effect)
        self.observer.on_read_failed(effect)

    def _truncated(self, effect: Truncated) -> None:
        self.world.note("truncated" if effect.first == effect.last else "truncated several")
        if effect.first != effect.last and self.world.subject.raft.max_append_bytes <= FEW_BYTES:
            self.world.note("truncated more than one append")

    # ------------------------------------------------------------------ the replicated machine

    def work(self) -> bool:
        """Applies the next batch, or starts to apply it slowly."""
        if not self._applies or self._applying:
            return False
        if not self.apply_ns:
            self._apply_next()
            return True
        self._applying = True
        self.after(self.apply_ns, self._applied_slowly)
        return False

    def _applied_slowly(self) -> None:
        incarnation = self.incarnation
        self._applying = False
        self.observe()
        self._apply_next()
        if incarnation == self.incarnation:
            self.settle()

    def _apply_next(self) -> None:
        if self.reaches(BEFORE_APPLY):
            return
        effect = self._applies.popleft()
        if isinstance(effect, Apply):
            self._apply_entries(effect)
        else:
            self._install(effect.snapshot)
        self.world.trace.record(self._kernel.now, APPLIED, self.id, self._applied_index, self.state)
        self.observer.on_applied(self._applied_index)
        if self.reaches(AFTER_APPLY):
            return
        self._core.applied(self._applied_index)
        every = self.world.subject.machine.snapshot_every
        if every and self._applied_index >= self.disk.durable.snapshot.index + every:
            self.save_snapshot()

    def _apply_entries(self, effect: Apply) -> None:
        oracles = self.world.oracles
        oracles.on_apply(self.id, effect.entries)
        state = self.state
        for entry in effect.entries:
            state = next_state(state, entry)
        self.state = state
        self._applied_index += len(effect.entries)
        oracles.on_state(self.id, self._applied_index, state)
        self.on_answer(effect)

    def _install(self, snapshot: SnapshotMeta) -> None:
        self.world.oracles.on_install(self.id, snapshot)
        self.observer.tell(
            EventKind.SNAPSHOT, Note(f"installs the snapshot to {snapshot.index}", Trait.SNAPSHOT)
        )
        self.world.note_installed()
        self.state = self.loadable.pop(snapshot)
        self._applied_index = snapshot.index
        self.world.oracles.on_state(self.id, self._applied_index, self.state)

    def save_snapshot(self) -> None:
        """Save a snapshot, and trim the log once it is durable."""
        if self.raft is None or self._saving or self._applied_index <= self.disk.durable.snapshot.index:
            return
        term = self._core.log.term_at(self._applied_index)
        if term is None:
            return  # a received snapshot has already taken the place of the log
        self._saving = True
        meta = SnapshotMeta(self._applied_index, term, self._core.conf_state)
        self.after(self.disk.latency_ns(), partial(self._snapshot_saved, meta, self.state))

    def _snapshot_saved(self, meta: SnapshotMeta, state: int) -> None:
        self._saving = False
        if not self.disk.save_snapshot(meta, state) or self.reaches(Point.SNAPSHOT_SAVED):
            return
        self.world.note("snapshot saved")
        self.observer.tell(EventKind.SNAPSHOT, f"has saved the snapshot to {meta.index}")
        keep = self.world.subject.machine.keep_entries
        keep_from = max(self._core.first_index, meta.index + 1 - keep)
        self.ask(lambda raft: raft.snapshot_made(meta, keep_from))
        self.disk.compact(keep_from)
