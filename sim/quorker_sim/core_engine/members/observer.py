"""Tells the oracles, the digest, the story (the run's list of events) and the coverage counts about
each step of a simulated member. It never influences the member, so `driver` can be read without
it."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorker_core.raft import effects as e
from quorker_core.raft import invariants
from quorker_core.raft.core import Raft
from quorker_core.raft.messages import DataLoss, Message, NodeId
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.words import describe_write, format_configuration, message_details
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.disks.file_disk import FileDisk
from quorker_sim.disks.record_disk import SimDisk
from quorker_sim.oracles.bookkeeping import check_windows
from quorker_sim.stories.events import REJOINS, Detail, EventKind, Note, Trait
from quorker_sim.stories.foreign_text import recognized
from quorker_sim.stories.trace import What
from quorker_sim.world.text import Tag, Text, entry, fill, member
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation

FLUSHED: Final = int(What.DURABLE)
ROLE_CODES: Final = {role: code for code, role in enumerate(e.Role)}
STORAGE_WORDS: Final[dict[str, str | Note]] = {
    "recovery interrupted": Note(
        "crashes again while it reads its files", Trait.DEATH | Trait.DEATH_IN_RECOVERY
    ),
    "recovery refused": "finds the damage, and refuses to start until an operator allows it to rejoin",
    "began anew": "sets its damaged files aside, and begins with an empty log",
    "older snapshot taken": "cannot read its newest snapshot, and uses the one before",
    "torn tail cut": "finds a torn write at the end of its log, and cuts it off",
    "found no room": "finds no space on its disk for a write",
}
AT_ONCE_NS: Final = 5 * MS  # No other member notices a restart that is this fast.


class Observer:
    """Watches one member through all its restarts. Its methods may raise `Violation`."""

    def __init__(self, world: SimWorld, node_id: NodeId, disk: SimDisk) -> None:
        self._world = world
        self._id = node_id
        self._lane = f"n{node_id}"
        self._disk = disk
        self._oracles = world.oracles
        self._trace = world.trace
        self._story = world.trace.story
        self.has_story = world.trace.story is not None
        self._seen = world.oracles.seen[node_id]
        self._thorough = world.subject.thorough
        self._told = 0  # how many of the disk's rare situations the story has
        self._view: invariants.MemberView | None = None
        # This maps the context of each open read to the commit index at which the read began.
        self._read_floors: dict[int, int] = {}
        self.on_send: Callable[[Message], None] = partial(world.oracles.on_send, node_id)
        if self._story is not None and isinstance(disk, FileDisk):
            disk.facts = facts_of(self._story)
            add = partial(self._story.add, f"d{node_id}", EventKind.NOTE)
            disk.tell = lambda words: add(recognized(words))

    def tell(self, kind: EventKind, what: str | Note, **details: Detail) -> None:
        """Add a rare event to the story, which is the run's list of events."""
        if self._story is not None:
            self._story.begin(self._lane, kind, what, (), **details)

    # ------------------------------------------------------------------ the process

    def on_starting(self) -> None:
        if self._story is not None and self._disk.trust.rejoin:
            self._story.add(self._lane, EventKind.NOTE, "is started with --rejoin by an operator")

    def on_disk_used(self) -> None:
        """Add to the story what the real storage has run into since the last call."""
        if self._story is not None and isinstance(self._disk, FileDisk):
            happened = self._disk.happened[self._told :]
            self._told = len(self._disk.happened)
            for what in filter(STORAGE_WORDS.__contains__, dict.fromkeys(happened)):
                self._story.add(self._lane, EventKind.NOTE, STORAGE_WORDS[what])

    def on_started(self, raft: Raft, applied_index: int) -> None:
        self._oracles.on_started(self._id, raft, applied_index)
        self._record(What.STARTED, raft.term, raft.last_index)
        if self._story is not None:
            vote = fill("its vote for {}", member(raft.voted_for)) if raft.voted_for else "no vote"
            text = fill("starts in term {} with a log to {} and {}", raft.term, raft.last_index, vote)
            self._story.recovered(self._id, text, raft.term, raft.commit_index)
            facts_of(self._story).on_log(raft)
            if raft.rejoining is not None:
                self._story.add(self._lane, EventKind.NOTE, REJOINS)

    def on_crashed(self, raft: Raft, survived: int, restart_after_ns: int | None, how: Note) -> None:
        self._view = None
        self._read_floors.clear()
        self._world.elections.on_crash(self._id)
        self._record(What.CRASHED, survived)
        if raft.conf_state.voters_outgoing:
            self._world.note("crashed while joint")
        if restart_after_ns is not None and restart_after_ns < AT_ONCE_NS:
            self._world.note("restarted within 5 ms")
        if self._story is not None:
            words = f"{how.words}; {survived} unacknowledged writes survive"
            self._story.crashed(self._lane, how._replace(words=words))

    def on_inbox_read(self) -> None:
        """Record in the story that everything in the inbox is a cause of the events that follow,
        until `on_caught_up` is called."""
        if self._story is not None:
            self._story.acts_on_what_it_took()

    def on_caught_up(self) -> None:
        if self._story is not None:
            self._story.also = ()

    def on_timer(self) -> None:
        if self._story is not None:
            self._story.timer(self._lane, "its timer goes off")

    # ------------------------------------------------------------------ the core

    def on_step(self, raft: Raft) -> None:
        """Check the core after an input, if its commit index, term or configuration has changed."""
        if self._story is not None:
            facts_of(self._story).on_log(raft)
        seen = self._seen
        if (
            raft.commit_index != seen.commit_index
            or raft.term != seen.term
            or raft.conf_state is not seen.conf_state
        ):
            self._oracles.after_step(self._id, raft, raft.role is e.Role.LEADER)
        if self._thorough:
            self._check_invariants(raft)

    def on_drained(self, raft: Raft) -> None:
        if self._story is not None:
            self._story.observe(self._id, raft.term, raft.commit_index)
            self.on_disk_used()

    def _check_invariants(self, raft: Raft) -> None:
        now = invariants.view(raft)
        broken = invariants.check_state(raft)
        if self._view is not None and self._view != now:
            broken += invariants.check_step(self._view, now)
        self._view = now
        if broken:
            raise Violation(
                "invariant", f"n{self._id} has an invalid Raft state: {'; '.join(broken)}", term=raft.term
            )
        if raft.role is e.Role.LEADER:
            check_windows(raft)

    def on_role_changed(self, effect: e.RoleChanged, raft: Raft) -> None:
        role = effect.role
        term = effect.term
        self._record(What.ROLE, ROLE_CODES[role], term)
        if self._story is not None:
            self._story.add(
                self._lane, EventKind.ROLE, f"becomes {role.value} in term {term}", role=role.value, term=term
            )
        self._world.elections.on_role(self._id, role, term, raft, is_stalled=self._disk.stalled)
        if role is e.Role.LEADER:
            self._oracles.on_leader(self._id, term, raft)

    def on_config_changed(self, effect: e.ConfigChanged, raft: Raft) -> None:
        if raft.role is e.Role.LEADER and self._id not in raft.configuration.voters:
            raise Violation(
                "leader is a voter",
                f"n{self._id} still leads, but is no longer a voter: the cluster has {format_configuration(raft.conf_state)}",
                term=raft.term,
            )
        self._world.elections.on_config(self._id, effect.conf_state)
        since = Text(" since ", entry(effect.index), tag=Tag.SINCE)
        words = fill("has {}{}", format_configuration(effect.conf_state), since)
        self.tell(EventKind.CONFIG, words, voters=[f"n{node}" for node in effect.conf_state.voters])

    def on_disk_went_back(self, effect: e.DiskWentBack) -> None:
        if effect.node == self._id and not self._disk.may_have_lost:
            raise Violation(
                "undamaged disks lose nothing",
                f"n{self._id} has acknowledged entry {effect.remembered}, "
                f"but its log ends at entry {effect.found}, although its disk is undamaged",
                entry=effect.remembered,
            )
        self._world.note("disk went back")
        went = fill("went back from {} to {}", entry(effect.remembered), entry(effect.found))
        self.tell(EventKind.NOTE, fill("sees that the disk of {} {}", member(effect.node), went))

    def on_rejoin_changed(self, effect: e.RejoinChanged) -> None:
        self._world.note("has its say again" if effect.forgotten is DataLoss.NOTHING else "rejoins")
        self.tell(
            EventKind.NOTE,
            "has caught up, and votes again" if effect.forgotten is DataLoss.NOTHING else REJOINS,
        )

    def on_fatal(self, effect: e.Fatal) -> None:
        raise Violation(
            "fatal",
            f"n{self._id} stops, because its own check `{effect.invariant}` fails: {effect.detail}",
            who=f"n{self._id}",
        )

    def on_applied(self, index: int) -> None:
        if self._story is not None:
            self._story.applied(self._id, index)

    # ------------------------------------------------------------------ reads

    def on_read_began(self, context: int) -> None:
        self._read_floors[context] = self._oracles.commit_index

    def on_read_ready(self, effect: e.ReadReady) -> bool:
        """Check a read, and return whether this process began it and has not answered it yet."""
        floor = self._read_floors.pop(effect.context, None)
        if floor is not None:
            self.tell(EventKind.READ, f"may read at {effect.index}")
            self._oracles.on_read(self._id, effect.index, floor)
        return floor is not None

    def on_read_failed(self, effect: e.ReadFailed) -> None:
        self._read_floors.pop(effect.context, None)

    # ------------------------------------------------------------------ the disk

    def on_persist(self, record: e.Persist, raft: Raft, snapshot_state: object) -> None:
        if record.entries:
            self._oracles.on_persist(self._id, record, raft.log.term_at(record.entries[0].index - 1))
        if record.snapshot is not None and snapshot_state is None:
            raise Violation(
                "snapshot bytes", f"n{self._id} saves a snapshot that never arrived", file=f"n{self._id}"
            )
        if self._story is not None:
            self._story.persist(
                self._id,
                record.seq,
                describe_write(record),
                cut=record.truncate_from or 0,
                first=record.entries[0].index if record.entries else 0,
                last=record.entries[-1].index if record.entries else 0,
                **_vote_in(record),
            )

    def on_durable(self, record: e.Persist, problem: str) -> None:
        """Check a durable write, and the messages that have waited for it."""
        if self._story is not None:
            self._story.durable(self._id, record.seq)
        self._oracles.on_durable(self._id, problem)
        for send in record.then:
            self.on_send(send.message)

    def on_flushed(self, seq: int) -> None:
        self._trace.record(self._world.kernel.now, FLUSHED, self._id, seq)

    def on_notified_durable(self) -> None:
        if self._story is not None:
            self._story.notified_durable(self._id)

    def on_fsync_failed(self, record: e.Persist) -> None:
        self._world.note("fsync failed")
        if self._story is not None:
            self._story.begin(
                f"d{self._id}", EventKind.DISK_FAILED, f"write {record.seq} fails", seq=record.seq
            )

    def on_disk_broke(self) -> None:
        self._world.note("disk broke")
        self.on_disk_used()
        self.tell(EventKind.NOTE, Note("dies in the middle of a write", Trait.DEATH))

    def _record(self, what: What, first: int, second: int = 0) -> None:
        self._trace.record(self._world.kernel.now, what, self._id, first, second)


def _vote_in(record: e.Persist) -> dict[str, Any]:
    """Return the term and the candidate of a vote that waits for this write, if there is one."""
    votes = (each for send in record.then if "votes_for" in (each := message_details(send.message)))
    return next(({"term": vote["term"], "votes_for": vote["votes_for"]} for vote in votes), dict[str, Any]())
