"""The reference model replays the log and must predict every reply and notice of the store.

Each reply has its log index, so linearizability needs no search [C1]. The model takes ids and
tokens from the store, and shares no rule with it. A difference breaks the promise that the model
names, or else `witness [C1]`. Beyond single replies the model judges:

* grants follow the order of the queues, by priority and age [J11], and a job has one state [J17];
* counters, retention and expiry are the same everywhere [J12, J18];
* callbacks of a batch always come, once, after its members' ends [J20];
* limits, rates and latest starts hold for each start [J21, J22, J23];
* jobs are evicted for new ones only when nothing needs them any more [J24];
* tenants take turns, keys keep their order, and debounce and changed rules apply [F1 to F5].
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final, TypeAlias

from quorker_core.jobs.capacity import LEAST_RETENTION, SETTINGS_KEY
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import CommandBatch, decode_group
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded
from quorker_sim.selftest.model import job_logs
from quorker_sim.selftest.model.commands import ANY_ANSWER, ModelCommands
from quorker_sim.selftest.model.dispatch import dispatch, give_slots, what_forbids
from quorker_sim.selftest.model.eviction import begin_evicting, check_no_more_evicted, set_minimum_retention
from quorker_sim.selftest.model.limits import holders_of, open_keys
from quorker_sim.selftest.model.recurring import actual_rows
from quorker_sim.selftest.model.state import CLOCK_ERROR_MS, DAY_MS, LOST_MAX, PENDING
from quorker_sim.stories.story import LOG
from quorker_sim.stories.words import command_words, record_words, result_words
from quorker_sim.world.kernel import ignore
from quorker_sim.world.violation import Violation

COUNTED_IN_ORDER: Final = (PENDING, "Succeeded", "Failed", "Deleted", "Quarantined")
OF_RECURRING_JOBS: Final = (
    c.SetRecurring, c.SetDatedRecurring, c.RemoveRecurring, c.TriggerRecurring, c.PauseRecurring, c.AdvanceRecurring,
)  # fmt: skip
JobData: TypeAlias = tuple[str, dict[str, str | None]] | None
"""Holds the state and parameters of a job, or None if it does not exist."""


class ReferenceModel(ModelCommands):
    """Replays entries in log order. `note` reports situations, for coverage."""

    def __init__(self, note: Callable[[str], None] = ignore, lost_max: int = LOST_MAX) -> None:
        super().__init__(note)
        self.state.lost_max = lost_max
        self._past: dict[str, list[tuple[int, JobData]]] = {}
        self._compared: dict[str, Job] = {}  # the store's unpacked jobs after the previous entry

    # ------------------------------------------------------------------ entries

    def on_entry(self, index: int, batch: CommandBatch, outcome: ApplyResult, term: int = 0) -> None:
        """Replay an entry, and compare its effects with the store's."""
        state = self.state
        state.index, state.term = index, term
        back_ms = state.wt + max(0, batch.lt - state.lt) - batch.wt
        state.lt = max(state.lt, batch.lt)
        state.wt = batch.wt if state.follows_clock else max(state.wt, batch.wt)
        if state.follows_clock and back_ms > CLOCK_ERROR_MS:
            state.note("wall clock set back")
            self.recurring.set_back(back_ms, state.wt, index)
        state.begin_entry()
        open_keys(state)
        state.taken_in_turn = [*outcome.taken_in_turn]
        state.evicted = iter(outcome.evicted)
        self.collections.lt = state.lt
        self.grants = [(to, each) for to, _, each in outcome.notices if isinstance(each, JobGrant)]
        replies = iter(outcome.replies)
        for group in map(decode_group, batch.groups):
            self._renew(group.session, group.acked_below)
            for seq, wire in group.commands:
                actual = next(replies)[2]
                reply = self.answer(group.session, seq, wire, actual)
                if brief(actual) != brief(reply):
                    what = f"reply to {command_words(seq, wire)} of session {group.session}"
                    raise self._explain(outcome) or self._wrong_reply(what, actual, reply)
        check_no_more_evicted(state)
        set_minimum_retention(
            state, int(self.collections.hashes.get(SETTINGS_KEY, {}).get(LEAST_RETENTION) or 0)
        )
        self._judge_notices(outcome)
        for name, count in (+state.ended).items() if state.ended else ():
            self.collections.count_ended(name, count, state.wt)
        self._remember(index)

    def on_raise(self, index: int, level: int) -> None:
        """Switch to the rules of this format `level` from the entry at `index` on."""
        state = self.state
        state.index, state.level = index, max(state.level, level)
        if not state.follows_clock:
            self._begin_level_4()

    def _begin_level_4(self) -> None:
        state = self.state
        state.untaken_ms = DAY_MS
        begin_evicting(state)
        self.limits = replace(self.limits, untaken_ms=DAY_MS)
        state.follows_clock = self.recurring.follows_clock = True
        for job in state.jobs.values():
            if job.due_wt and job.due_wt != job.spec.at_wt:
                job.due_lt = max(1, job.due_wt + state.lt - state.wt)
        self.recurring.carry_over(state.jobs, state.wt)

    def _renew(self, session_id: int, acked_below: int) -> None:
        session = self.state.sessions.get(session_id)
        if session is not None:
            session.expires = max(session.expires, self.state.lt + session.ttl)
            self.acked[session_id] = max(self.acked[session_id], acked_below)
            if session.suspended:
                session.suspended = False
                give_slots(self.state, session)

    def _wrong_reply(self, what: str, actual: Decoded, expected: Decoded) -> Violation:
        found, right = result_words(actual), result_words(expected)
        if self.promise == "applied once [C2]":
            found, right = (
                f"executed the repeated command again ({found})",
                f"repeated its first reply ({right})",
            )
        return self.differ(what, found, right, self.promise)

    def _explain(self, outcome: ApplyResult) -> Violation | None:
        """Return a violation if the store has started a job that must not start, or else None. That
        violation explains more than one about a wrong reply."""
        for notice in outcome.notices if self.promise == ANY_ANSWER else ():
            if isinstance(notice.payload, JobGrant) and (
                promise := what_forbids(self.state, notice.payload.job_id)
            ):
                return self.differ("start", notice.payload.job_id, "another job", promise)
        return None

    def _judge_notices(self, outcome: ApplyResult) -> None:
        state = self.state
        actual: dict[str, list[tuple[int, Decoded]]] = {
            "job": [],
            "cancel": [],
            "lock": [],
            "session_closed": [],
        }
        for notice in outcome.notices:
            actual[notice.kind].append((notice.session, notice.payload))
        self._judge_grants(self.grants)
        self._agree("cancels", [(to, cancel.job_id) for to, cancel in actual["cancel"]], state.cancelled)
        self._agree("locks", [(to, lock.resource) for to, lock in actual["lock"]], state.lock_granted)
        self._agree("ends of sessions", [to for to, _ in actual["session_closed"]], list(state.closed))
        for _, lock in actual["lock"]:
            held = state.locks.get(lock.resource)
            # The tickets differ if the lock was granted and lost again within this entry.
            if held is not None and held.ticket == lock.ticket:
                held.token = self.take_token(lock.resource, lock.token)

    def _judge_grants(self, actual: list[tuple[int, JobGrant]]) -> None:
        """Check that the store gives the same jobs to the same sessions, in the same order."""
        given = iter(actual)
        for session, job in dispatch(self.state):
            to, grant = next(given, (0, None))
            if grant is None or (to, grant.job_id) != (session.id, job.id):
                raise self._wrong_grant(to, grant, (session.id, job.id))
            self._agree(
                f"{job.id} is prefetched", grant.is_prefetched, len(session.dispatched) >= session.slots
            )
        for to, grant in given:
            raise self._wrong_grant(to, grant, None)
        for _, grant in actual:
            self.learn(grant)

    def _wrong_grant(self, to: int, grant: JobGrant | None, expected: tuple[int, str] | None) -> Violation:
        state = self.state
        promise = what_forbids(state, grant.job_id) if grant is not None else ""
        if grant is None and expected and state.is_callback(state.jobs[expected[1]]):
            promise = "callbacks come [J20]"
        elif grant is None and expected and state.own_options_of(expected[1]).tenant:
            promise = "no slot idles for fairness [F2]"
        actual = "granted nothing" if grant is None else f"granted job {grant.job_id} to session {to}"
        right = (
            "granted nothing" if expected is None else f"granted job {expected[1]} to session {expected[0]}"
        )
        if grant is not None and promise:
            right = "to keep that job waiting"
        return self.differ("grants", actual, right, promise or ANY_ANSWER)

    def _agree(self, what: str, actual: object, expected: object) -> None:
        if actual != expected:
            raise self.differ(what, actual, expected)

    # ------------------------------------------------------------------ reads

    def _remember(self, index: int) -> None:
        """Keep what the entry changed, for reads of older states."""
        self.collections.log(index)
        for job_id in self.state.touched:
            job = self.state.jobs.get(job_id)
            data = None if job is None else (job.state, dict(job.parameters))
            self._past.setdefault(job_id, []).append((index, data))

    def on_read(self, name: str, about: str, index: int, value: Decoded) -> None:
        """Check a read that reflects the log up to `index`."""
        if name == "counter":
            expected: object = self.collections.counter_at(about, index)
        elif name == "job":
            expected = self._data_at(about, index)
            value = None if value is None else (value["state"] or "", value["parameters"])
        else:
            expected = (self._data_at(about, index) or ("",))[0]
            value = "" if value is None else value["name"]
        if value != expected:
            actual = f"{name} of {about} at {index} is read as {record_words(value)}, must be {record_words(expected)}"
            raise Violation(ANY_ANSWER, actual, blames=LOG)

    def _data_at(self, job_id: str, index: int) -> JobData:
        past = [data for at, data in self._past.get(job_id, []) if at <= index]
        return past[-1] if past else None

    # ------------------------------------------------------------------ records

    def compare_touched(self, store: JobStore) -> None:
        """Check the records that the last entry has named, or has changed in the store or in the
        model. A wrong record is often overwritten or removed before the run ends."""
        state, recent = self.state, store.jobs.recent
        touched = state.touched.copy()
        if recent != self._compared:
            touched |= {job.id: None for job in recent.values() if self._compared.get(job.id) is not job}
            self._compared = recent.copy()
        self._agree("number of jobs", len(store.jobs), len(state.jobs))
        for job_id in touched:
            self._compare_job(store, job_id)
        specs = [state.jobs[job_id].spec for job_id in touched if job_id in state.jobs]
        if touched:
            self._compare_queues(store, sorted({spec.queue for spec in specs}))
        if any(spec.start for spec in specs):
            self._compare_limits(store)
        if any(spec.batch_id for spec in specs) or c.ExpireRecords in state.commands:
            self._compare_batches(store)
        if not state.commands.isdisjoint(OF_RECURRING_JOBS):
            self._compare_recurring(store)
        if any(map(self.collections.knows, state.commands)):
            self._compare_collections(store)
        self._compare_holders(store)

    def compare(self, store: JobStore) -> None:
        """Check that the store holds what the model holds, and nothing else."""
        self._agree("place in the log", store.applied_index, self.state.index)
        self._agree("jobs", sorted(store.jobs), sorted(self.state.jobs))
        for job_id in self.state.jobs:
            self._compare_job(store, job_id)
        self._compare_queues(store, self.state.queues)
        self._compare_holders(store)
        self._compare_limits(store)
        self._compare_batches(store)
        self._compare_recurring(store)
        self._compare_collections(store)

    def _compare_batches(self, store: JobStore) -> None:
        self._agree("batches", list(store.batches), list(self.state.batches))
        for batch_id, batch in self.state.batches.items():
            kept, states = store.batches[batch_id], batch.states()
            counts = tuple(states.count(state) for state in COUNTED_IN_ORDER)
            self._agree(f"counts of batch {batch_id}", (kept.state, *kept[4:9]), (batch.state(), *counts))
            self._agree(f"end of batch {batch_id}", kept.expires_lt, batch.expires)

    def _compare_recurring(self, store: JobStore) -> None:
        rows: Decoded = store.query("recurring:list", {"limit": 1000})
        self._agree("recurring jobs", actual_rows(rows), self.recurring.rows())

    def _compare_collections(self, store: JobStore) -> None:
        for what, actual, expected in self.collections.reads(store):
            self._agree(what, actual, expected)

    def _compare_job(self, store: JobStore, job_id: str) -> None:
        job = self.state.jobs.get(job_id)
        self._agree(f"existence of {job_id}", job_id in store.jobs, job is not None)
        if job is None:
            return
        kept = store.jobs[job_id]
        for name in ("state", "failures", "deliveries", "lost", "token", "due_wt"):
            self._agree(f"{name} of {job_id}", getattr(kept, name), getattr(job, name))
        self._agree(f"arguments of {job_id}", kept.spec.args, job.spec.args)
        self._agree(f"parameters of {job_id}", dict(kept.parameters), job.parameters)
        transitions = [(record.name, record.log_index) for record in kept.states]
        self._agree(f"history of {job_id}", transitions, job.transitions)
        self._agree(f"end of {job_id}", kept.expires_lt, job.expires)
        actual: Decoded = store.query("job_journal", {"job_id": job_id})
        lines = [(line["number"], line["attempt"], line["text"]) for line in actual["lines"]]
        self._agree(f"lines of {job_id}", lines, job_logs.kept(job))
        self._agree(f"lines of {job_id} that are gone", actual["dropped"], len(job.log_lines) - len(lines))
        progress = actual["progress"] and tuple(actual["progress"].values())[:4]
        self._agree(f"progress of {job_id}", progress, job.progress)

    def _compare_queues(self, store: JobStore, names: Iterable[str]) -> None:
        for name in names:
            positions = self.state.queues.get(name, [])
            page: Decoded = store.query("enqueued_jobs", {"queue": name, "count": 1000})
            self._agree(
                f"queue {name}", [job_id for job_id, _ in page or ()], [position[2] for position in positions]
            )
        for state, count in self.state.stats.items():
            self._agree(f"count of {state}", store.query("counter", {"key": f"stats:{state}"}), count)

    def _compare_holders(self, store: JobStore) -> None:
        state = self.state
        self._agree("sessions", sorted(store.sessions), sorted(state.sessions))
        for session_id, session in state.sessions.items():
            kept, tokens = store.sessions[session_id], [state.token_of(held) for held in session.held]
            expected = (session.tasks, session.slots, tokens)
            self._agree(f"session {session_id}", (kept.tasks, kept.slots, list(kept.leases)), expected)
        fetched = [(token, store.leases[token].job_id) for token in store.leases.fetched]
        self._agree("fetched jobs", fetched, [(token, lent.job_id) for token, lent in state.fetched.items()])
        self._agree("locks", sorted(store.locks), sorted(state.locks))
        for name, lock in state.locks.items():
            own, tickets = store.locks[name], [ticket for ticket, _, _ in lock.waiters]
            actual = (own.session, own.token, own.owner, own.expires_lt, list(own.waiters))
            self._agree(f"lock {name}", actual, (lock.session, lock.token, lock.owner, lock.expires, tickets))
        keys = {key: unique.job_id for key, unique in store.unique_keys.items()}
        self._agree("unique keys", keys, {key: job_id for key, (job_id, _) in state.unique.items()})

    def _compare_limits(self, store: JobStore) -> None:
        state = self.state
        queued = [position[2] for positions in state.queues.values() for position in positions]
        waiting = Counter(state.own_options_of(job_id).key for job_id in queued)
        keys = {state.own_options_of(job_id).key for job_id in state.jobs} | set(state.wakes)
        keys |= {lent.limit_key for lent in state.fetched.values()}
        expected = [
            (key, holders_of(state, key), waiting[key], state.wakes[key] if key in state.shut else 0)
            for key in sorted(keys - {""})
            if holders_of(state, key) or waiting[key] or key in state.wakes
        ]
        rows: Decoded = store.query("limits", {"count": 1000})
        actual = [(row["key"], row["holders"], row["waiting"], row["next_lt"]) for row in rows]
        self._agree("limits", actual, expected)
        late = {job.id: job.start_by for job in state.jobs.values() if job.start_by}
        self._agree("what may be too late", store.start_by, late)
        lines: dict[str, list[str]] = {}
        for _, job_id in sorted(
            (job.in_line_since, job.id) for job in state.jobs.values() if job.in_line_since
        ):
            lines.setdefault(state.own_options_of(job_id).key, []).append(job_id)
        self._agree("ordered keys", {key: list(line) for key, line in store.ordered_keys.items()}, lines)


def brief(reply: Decoded) -> Decoded:
    """Return a reply without the detail text of a refusal."""
    return (1, reply[1]) if reply[0] else (0, as_tuple(reply[1]))


def as_tuple(value: Decoded) -> Decoded:
    """Return the value with tuples instead of lists, at any depth."""
    return tuple(map(as_tuple, value)) if value.__class__ in (list, tuple) else value
