"""Tells what programs do with the storage API, as the story of a database tells its statements.

A write is told when the log commits it, and not when its caller gets the answer. So the story also
has the writes of a process that has died or given up meanwhile, and the leases and locks that the
store takes back without a call. Reads and errors are told when the caller gets them.

The short story leaves out fetches that find nothing, and folds all renewals of a lease into the
first one.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from quorker_core.errors import QuorkerError, Unknown
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import decode_entry, decode_group, decode_numbered
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.outcome import ApplyResult, LockGrant, Reply
from quorker_core.jobs.store import JobStore
from quorker_core.member.log_time import batch_in
from quorker_core.packing import Decoded
from quorker_core.raft.messages import Entry
from quorker_sim.harness.summary import harmless
from quorker_sim.programs.storage_api.words import StorageWords, job_words
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.stories.events import LOG, NO_TRAIT, EventKind, Note, Trait
from quorker_sim.stories.names import lane_of
from quorker_sim.world.text import Tag, Text, converted, fill
from quorker_transport.hangfire_api.records import LeaseLost


class _Held(NamedTuple):
    """Describes a lease or a lock. `name` is the id of the job, or the resource. A lock of
    `try_lock` has no session."""

    who: str
    session: int
    name: str


class StorageStory:
    """Adds lines to the story, if the run records one."""

    def __init__(self, stack: Stack) -> None:
        self._sent = set[str]()  # quorker's own code sends commands of this API too
        self._resources = set[str]()
        self._stack = stack
        self._world = stack.world
        self._jobs = set[str]()
        self._fetched: dict[int, str] = {}  # the job of each token, also after its lease
        self._leases: dict[int, _Held] = {}
        self._locks: dict[int, _Held] = {}
        self._names: dict[int, str] = {}  # of the sessions, also after their end
        self._told = set[tuple[int, int]]()  # A command that is resent can be in the log twice.
        self._words = StorageWords(lambda token: self._fetched.get(token, ""), self._jobs.__contains__)

    @property
    def _store(self) -> JobStore:
        return self._stack.log.store

    def _tell(self, who: str, words: str, traits: Trait = NO_TRAIT, **details: Any) -> None:
        note = Note(converted(words, harmless), Trait.STATEMENT | Trait.STORAGE | traits)
        details = {"outlined": 1, "session": who, **details}
        self._world.tell(who, EventKind.NOTE, note, **details)

    def _tell_caller(self, process: Process, words: str, traits: Trait = NO_TRAIT) -> None:
        if not process.is_dead:
            self._tell(process.name, words, traits)

    # ------------------------------------------------------------------ the side of the caller

    def on_send(self, command: c.Command) -> None:
        if self._world.trace.story is not None:
            self._sent.add(repr(command))
            if isinstance(command, c.AcquireLock):
                self._resources.add(command.resource)

    def on_read(self, process: Process, name: str, args: Mapping[str, Decoded], value: Decoded) -> None:
        if self._world.trace.story is not None:
            asked = self._words.read(name, args)
            request = Text(asked, tag=Tag.REQUEST, value=str(asked))
            words = fill("reads {}: {}", request, self._words.answer(name, value))
            self._tell_caller(process, words, Trait.READ | Trait.POLL)

    def on_failed_read(
        self, process: Process, name: str, args: Mapping[str, Decoded], error: QuorkerError
    ) -> None:
        asked = self._words.read(name, args)
        self._tell_caller(process, fill("cannot read {}: {}", asked, type(error).__name__))

    def on_failed_write(self, process: Process, command: c.Command, error: QuorkerError) -> None:
        outcome = "Unknown, so this may apply" if isinstance(error, Unknown) else "NotApplied for this"
        self._tell_caller(process, fill("gets {}: {}", outcome, self._words.command(command)))

    def on_lease_lost(self, process: Process, error: LeaseLost) -> None:
        self._tell_caller(process, fill("gets LeaseLost for {}", job_words(error.job_id)))

    # ------------------------------------------------------------------ what the store does

    def on_entry(self, entry: Entry, outcome: ApplyResult) -> None:
        if not self._sent:
            return
        self._names |= {each.id: each.name for each in self._store.sessions.values()}
        replies = {(session, sequence): reply for session, sequence, reply in outcome.replies}
        for call, command in commands_in(entry):
            if call in replies and call not in self._told and repr(command) in self._sent:
                self._told.add(call)
                self._on_command(call[0], command, replies[call])
        self._tell_losses()
        for notice in outcome.notices:
            if isinstance(grant := notice.payload, LockGrant) and grant.resource in self._resources:
                self._on_granted(notice.session, grant.resource, grant.token)

    def _who(self, session: int) -> str:
        """Return the host or the client of a session."""
        return lane_of(self._names.get(session, LOG)).partition(":")[0]  # "web:1" runs on the host web.

    def _on_command(self, session: int, command: c.Command, reply: Reply) -> None:
        who = self._who(session)
        if reply[0]:
            self._tell(who, self._refusal(command, reply[1], reply[-1]))
            return
        value: Decoded = reply[1]
        match command:
            case c.Transaction():
                self._note_changes(*command.ops)
                self._tell(who, self._words.command(command), Trait.COMMIT if command.ops else Trait.POLL)
            case c.FetchNext() if value is None:
                self._tell(who, fill("finds no job in {}", ", ".join(command.queues)), outlined=0)
            case c.FetchNext():
                job_id, queue, token = value
                self._fetched[token] = job_id
                self._leases[token] = _Held(who, session, job_id)
                self._tell(who, fill("fetches {} from the queue {}", job_words(job_id), queue))
            case c.AckFetched() | c.RequeueFetched() | c.RenewFetched() if not value:
                self._tell(who, fill("{} in vain: the lease has ended", self._words.command(command)))
            case c.RenewFetched():
                self._tell(who, self._words.command(command), renews=command.token)
            case c.AcquireLock() if value[0] == "granted":
                self._on_granted(session, command.resource, value[1])
            case c.AcquireLock():
                self._tell(
                    who, fill("waits for the lock {}", command.resource), Trait.POLL, lock=command.resource
                )
            case c.ReleaseLock():
                self._on_released(who, session, command.resource)
            case c.TryLock() | c.Unlock() | c.Heartbeat() if not value:
                self._tell(who, fill("{} in vain", self._words.command(command)), Trait.POLL)
            case c.TryLock():
                self._locks[value] = _Held(who, 0, command.resource)
                self._tell(who, self._words.command(command), Trait.POLL, lock=command.resource)
            case c.Unlock():
                self._note_changes(command)
                self._tell(who, self._words.command(command), Trait.POLL, lock=command.resource, releases=1)
            case c.Heartbeat():
                self._tell(who, self._words.command(command), Trait.POLL)
            case c.CreateJob():
                self._jobs.add(value)
                self._tell(who, fill("creates {} of {}", job_words(value), command.task), Trait.COMMIT)
            case _:
                self._note_changes(command)
                self._tell(who, self._words.command(command), Trait.COMMIT)

    def _note_changes(self, *ops: c.Command) -> None:
        for op in ops:
            if isinstance(op, c.CreateJob):
                self._jobs.add(op.job_id)
            elif isinstance(op, c.AckFetched | c.RequeueFetched):
                self._leases.pop(op.token, None)
            elif isinstance(op, c.Unlock):
                self._forget_lock(0, op.resource)

    def _refusal(self, command: c.Command, reason: str, detail: str) -> str:
        if isinstance(command, c.AcquireLock) and reason == "lock_held":
            return fill("does not get the lock {}, which is held", command.resource)
        if not isinstance(command, c.Transaction):
            return fill("is refused ({}): {}", reason, self._words.command(command))
        position = detail.partition(":")[0]
        if reason == "precondition_failed" and position.isdecimal():
            condition = command.preconditions[int(position)]
            reason = fill("it requires that {}", self._words.condition(condition))
        return fill("is refused a commit ({}): {}", reason, self._words.operations(command.ops))

    def _on_granted(self, session: int, resource: str, token: int) -> None:
        self._locks[token] = _Held(self._who(session), session, resource)
        self._tell(self._who(session), fill("takes the lock {}", resource), Trait.POLL, lock=resource)

    def _on_released(self, who: str, session: int, resource: str) -> None:
        was_held = self._forget_lock(session, resource)
        words = "releases the lock {}" if was_held else "gives up the lock {}, which it does not hold"
        self._tell(who, fill(words, resource), Trait.POLL, lock=resource, releases=1)

    def _forget_lock(self, session: int, resource: str) -> bool:
        lock = self._store.locks.get(resource)
        ended = [
            token
            for token, held in self._locks.items()
            if (held.session, held.name) == (session, resource) and (lock is None or lock.token != token)
        ]
        if ended:
            del self._locks[ended[0]]
        return bool(ended)

    def _tell_losses(self) -> None:
        store = self._store
        for token in [each for each in self._leases if each not in store.leases]:
            held = self._leases.pop(token)
            why = self._why_lost(held, "it was not renewed in time, or was taken away")
            job = store.jobs.get(held.name)
            if job is None:
                fate = "is gone"
            else:
                fate = "returns to its queue" if self._is_available(held.name) else f"is {job.state}"
            words = fill("loses its lease of {}, because {}; the job {}", job_words(held.name), why, fate)
            self._tell(held.who, words)
        tokens = {lock.token for lock in store.locks.values()}
        for token in [each for each in self._locks if each not in tokens]:
            held = self._locks.pop(token)
            why = self._why_lost(held, "its time has run out")
            self._tell(
                held.who, fill("loses the lock {}, because {}", held.name, why), lock=held.name, releases=1
            )

    def _is_available(self, job_id: str) -> bool:
        """Return whether a job is in a queue, or was fetched again in the same log entry."""
        store = self._store
        is_fetched = any(lease.job_id == job_id for lease in store.leases.values())
        return is_fetched or bool(store.queues.entries_of(store.jobs[job_id]))

    def _why_lost(self, held: _Held, otherwise: str) -> str:
        has_ended = held.session and held.session not in self._store.sessions
        return "its session has ended" if has_ended else otherwise


def commands_in(entry: Entry) -> Iterator[tuple[tuple[int, int], c.Command]]:
    """Yield the commands of an entry, each after its session and its sequence number."""
    for group in map(decode_group, decode_entry(batch_in(entry)).groups):
        for sequence, wire in decode_numbered(group.commands):
            with suppress(BadCommand):  # The store refuses it too.
                yield (group.session, sequence), c.decode(wire)
