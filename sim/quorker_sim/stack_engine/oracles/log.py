"""Follows the log that real members commit, and checks that they agree on it."""

from collections.abc import Callable, Iterable
from typing import Final, TypeAlias

from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.store import JobStore
from quorker_core.member.log_time import batch_in, founding_in, level_in
from quorker_core.member.replica import Replica
from quorker_core.raft.core import Raft
from quorker_core.raft.messages import ConfState, Entry
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.log_table import IN_SNAPSHOT
from quorker_sim.cluster.stories.words import format_configuration, format_entry
from quorker_sim.oracles.general.checks import GeneralChecks
from quorker_sim.oracles.raft_checks import FIRST
from quorker_sim.oracles.replies import Replies
from quorker_sim.oracles.store_invariants import require_applied, require_invariants
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.stories.events import EventKind, Note, Trait
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.text import fill
from quorker_sim.world.violation import Violation

RELOAD_EVERY: Final = 64  # the average number of log entries between two checks of a snapshot
OnEntry: TypeAlias = Callable[[int, Entry, ApplyResult | None], None]
"""A callback for each committed entry. It gets the member that first committed the entry, the
entry, and its outcome if it has commands."""


class CommittedLog:
    """Applies each committed entry to `store`, which is therefore never behind any member,
    and runs the general checks on it.

    A restored cluster gets a new log, which begins at the restored store.
    """

    def __init__(self, world: StackWorld, store: JobStore, on_entry: OnEntry) -> None:
        self.store = store
        self.general = GeneralChecks(
            store, world.case.seed, world.note, keeps_history=True, reload_every=RELOAD_EVERY
        )
        self.replies = Replies()
        self.entries: list[Entry] = []
        self.made_index = 0  # the end of the log of the member that has committed the newest entry
        self._first = max(FIRST, store.applied_index)
        self._noted = 0  # how many of `entries` the story has
        self._world = world
        self._on_entry = on_entry
        self._seen: dict[int, int] = {}  # the commit index of each member
        # The applied index at which a `thorough` case last checked each member.
        self._checked: dict[int, int] = {}
        self._leaders: dict[int, int] = {}  # by term
        self._chains: dict[int, bytes] = {}  # the store's running hash (`chain`) at each log index
        self._told: dict[int, tuple[Raft, ConfState]] = {}  # each member's core, as the story knows it
        self._roles: dict[int, tuple[Raft, str, int]] = {}  # its last role and term in the story
        if world.trace.story is not None:
            facts_of(world.trace.story).keeps_history = True
            facts_of(world.trace.story).begin_log(store)

    @property
    def commit_index(self) -> int:
        return self._first + len(self.entries)

    def is_at_all(self, members: Iterable[ProcessId]) -> bool:
        """Return whether each of these members has committed an entry of this log."""
        return all(self._seen.get(name.number, 0) > self._first for name in members)

    def has_led(self, node: int) -> bool:
        return node in self._leaders.values()

    def has_state(self, store: JobStore) -> bool:
        """Return whether a store has applied a prefix of this log, and nothing else."""
        return self._chains.get(store.applied_index) == store.chain

    def observe(self, replica: Replica, *, has_diverged: bool = False, is_ahead: bool = False) -> None:
        """Record and check what a member has committed. This is called before each send and write,
        so the member cannot have discarded those entries yet. `has_diverged` says that a fault has
        changed its state. A member that `is_ahead` has run past a sync whose time has not passed
        yet, so the story learns nothing before a later call."""
        try:
            if not is_ahead:
                self.tell(replica.raft)
                self._note_entries(replica.node_id, replica.raft.commit_index)
            self._check(replica, has_diverged, is_ahead)
        except Exception as error:  # noqa: BLE001  # reported as a violation
            self._world.fail(error)

    def tell(self, raft: Raft) -> None:
        """Record a member's log in the story, if there is one. A scenario also gets the events that
        a stand-in has for its terms, commits, dropped entries, snapshots and configurations."""
        world = self._world
        story = self._world.trace.story
        lane = member_id(raft.node_id)
        if story is None or world.is_over:
            return
        change = facts_of(story).on_log(raft)
        if world.settings.runs_users_code:
            return
        core, conf_state = self._told.get(raft.node_id, (None, None))
        self._told[raft.node_id] = raft, raft.conf_state
        if core is not raft:  # What a crash has lost is no step of the new process.
            story.observe_start(raft.node_id, raft.term, raft.commit_index)
            return
        story.observe_term(raft.node_id, raft.term)
        self.tell_role(raft)  # The only member of a cluster is elected and commits in one step.
        story.observe(raft.node_id, raft.term, raft.commit_index)
        if change and change.terms[:1] == (IN_SNAPSHOT,):
            world.tell(
                lane,
                EventKind.SNAPSHOT,
                Note(f"installs a snapshot to {raft.log.first_index - 1}", Trait.SNAPSHOT),
            )
        elif change and change.dropped:
            world.tell(lane, EventKind.PERSIST, f"cuts its log from {change.kept + 1}", cut=change.kept + 1)
        if raft.conf_state != conf_state:
            words = fill("has {}", format_configuration(raft.conf_state))
            world.tell(
                lane, EventKind.CONFIG, words, voters=[member_id(node) for node in raft.conf_state.voters]
            )

    def tell_role(self, raft: Raft) -> None:
        """Record a member's role and its term in the story, if they are new."""
        role = raft.role.value
        term = raft.term
        if self._roles.get(raft.node_id) != (raft, role, term):
            self._roles[raft.node_id] = raft, role, term
            words = f"is {role} in term {term}"
            self._world.tell(member_id(raft.node_id), EventKind.ROLE, words, role=role, term=term)

    def _check(self, replica: Replica, has_diverged: bool, is_ahead: bool) -> None:
        node = replica.node_id
        raft = replica.raft
        store = replica.store
        if replica.is_leader and (other := self._leaders.setdefault(raft.term, node)) != node:
            problem = f"n{node} and n{other} both lead term {raft.term}"
            raise Violation("election safety", problem, term=raft.term, who=member_id(other))
        if not has_diverged and self._chains.setdefault(store.applied_index, store.chain) != store.chain:
            problem = (
                f"n{node} has a different store than the other members after entry {store.applied_index}"
            )
            raise Violation("replicas are equal [C5]", problem, entry=store.applied_index)
        if self._world.subject.thorough and self._checked.get(node) != store.applied_index:
            self._checked[node] = store.applied_index
            require_invariants(member_id(node), store)
        first = max(self._seen.get(node, self._first) + 1, raft.log.first_index)
        self._seen[node] = raft.commit_index
        if first > raft.commit_index:
            return
        for entry in raft.log.entries(first, raft.commit_index + 1):
            if entry.index == self.commit_index + 1:
                self.entries.append(entry)
                self.made_index = raft.last_index
                if not is_ahead:
                    self._note_entries(node, entry.index)
                self._on_committed(node, entry)
            elif entry != self.entries[entry.index - self._first - 1]:
                problem = f"n{node} commits a different entry {entry.index} than the other members"
                raise Violation("state-machine safety", problem, entry=entry.index)

    def _note_entries(self, node: int, last: int) -> None:
        """Tell the entries up to the index `last` that the story lacks, if there is a story."""
        if self._world.trace.story is None:
            return
        for entry in self.entries[self._noted : max(0, last - self._first)]:
            self._noted += 1
            words = fill("commits {}", format_entry(entry) or entry.index)
            self._world.tell(member_id(node), EventKind.NOTE, Note(words, Trait.ENTRY))

    def _on_committed(self, node: int, entry: Entry) -> None:
        outcome = None
        if level := level_in(entry):
            self.general.raise_level(entry.index, level, founding_in(entry))
        elif batch := batch_in(entry):
            outcome = self.general.apply(entry.index, batch)
            require_applied(entry.index, outcome)
            self.replies.on_entry(batch, outcome)
        if outcome is not None:
            self._chains.setdefault(entry.index, self.store.chain)
        self._on_entry(node, entry, outcome)
