"""The reference model replays the log and must predict every reply and notice of the store.

Each reply has its log index, so linearizability needs no search [C1]. The model takes ids and
tokens from the store, and shares no rule with it. A difference breaks the promise that the model
names, or else `witness [C1]`. Beyond single replies the model judges:

* grants follow the order of the queues, by priority and age, and a job has one state;
* counters, retention and expiry are the same everywhere;
* callbacks of a batch always come, once, after its members' ends;
* limits, rates and latest starts hold for each start;
* jobs are evicted for new ones only when nothing needs them any more;
* tenants take turns, keys keep their order, and debounce and changed rules apply [F1 to F5].
"""

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final, TypeAlias, Unpack

from quorker_core.jobs.capacity import LEAST_RETENTION, SETTINGS_KEY
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import CommandBatch, decode_group
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.options.key_scopes import parts_of
from quorker_core.jobs.records.finished import NEVER_LT
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.oracles.model import job_logs
from quorker_sim.oracles.model.commands import ANY_ANSWER, ModelCommands
from quorker_sim.oracles.model.differences import (
    deadline_words,
    lock_words,
    pairs_words,
    session_words,
    sessions_words,
    tokens_words,
    wrong_reply,
)
from quorker_sim.oracles.model.dispatch import dispatch, give_slots, what_forbids
from quorker_sim.oracles.model.eviction import begin_evicting, check_no_more_evicted, set_minimum_retention
from quorker_sim.oracles.model.limits import holders_of, open_keys
from quorker_sim.oracles.model.recurring import actual_rows
from quorker_sim.oracles.model.state import CLOCK_ERROR_MS, DAY_MS, LOST_MAX, PENDING
from quorker_sim.world.kernel import ignore
from quorker_sim.world.violation import About, Violation

COUNTED_IN_ORDER: Final = (PENDING, "Succeeded", "Failed", "Deleted", "Quarantined")
OF_RECURRING_JOBS: Final = (
    c.SetRecurring, c.SetDatedRecurring, c.RemoveRecurring, c.TriggerRecurring, c.PauseRecurring, c.AdvanceRecurring,
    c.SuspendRecurring,
)  # fmt: skip
JOB_FIELDS: Final = (
    ("state", "state"),
    ("failures", "number of failed attempts"),
    ("deliveries", "number of deliveries"),
    ("lost", "number of lost workers"),
)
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
        state.index = index
        state.term = term
        back_ms = state.wt + max(0, batch.lt - state.lt) - batch.wt
        state.lt = max(state.lt, batch.lt)
        state.wt = batch.wt if state.follows_clock else max(state.wt, batch.wt)
        if state.follows_clock and back_ms > CLOCK_ERROR_MS:
            state.note("wall clock set back")
            self.recurring.set_back(back_ms, state.wt, index)
        state.wt_of_entry[index] = state.wt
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
                    raise self._explain(outcome) or self._wrong_reply(
                        group.session, seq, wire, (actual, reply)
                    )
        check_no_more_evicted(state)
        set_minimum_retention(
            state, int(self.collections.hashes.get(SETTINGS_KEY, {}).get(LEAST_RETENTION) or 0)
        )
        self._judge_history(outcome)
        self._judge_notices(outcome)
        if state.ended:
            for name, count in (+state.ended).items():
                self.collections.count_ended(name, count, state.wt)
        self._remember(index)

    def on_raise(self, index: int, level: int) -> None:
        """Switch to the rules of this format `level` from the entry at `index` on."""
        state = self.state
        state.index = index
        begins_notes = state.level < 9 <= level
        if state.level < 10 <= level:
            state.guessed_until = state.changes
        state.level = max(state.level, level)
        if begins_notes:
            for lent in state.fetched.values():
                if job := state.jobs.get(lent.job_id):
                    state.note_queue(job, lent.queue)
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

    def _wrong_reply(
        self, session: int, seq: int, wire: Decoded, replies: tuple[Decoded, Decoded]
    ) -> Violation:
        call, found, right, about = wrong_reply(self.state, session, seq, wire, replies=replies)
        if self.promise == "applied once [C2]":
            return self.wrong(
                f"executes {call} again ({found})", f"repeat its first reply ({right})", self.promise, **about
            )
        if self.promise != ANY_ANSWER and wire[0] == c.FetchNext.OP:
            return self.forbidden_start(f"answers {call} with {found}", replies[0][1][0], self.promise)
        return self.wrong(f"answers {call} with {found}", f"answer with {right}", self.promise, **about)

    def _explain(self, outcome: ApplyResult) -> Violation | None:
        """Return a violation if the store has started a job that must not start, or else None. That
        violation explains more than one about a wrong reply."""
        if self.promise != ANY_ANSWER:
            return None
        for notice in outcome.notices:
            if isinstance(notice.payload, JobGrant) and what_forbids(self.state, notice.payload.job_id):
                return self._wrong_grant(notice.session, notice.payload, None)
        return None

    def _judge_history(self, outcome: ApplyResult) -> None:
        actual = {record.job_id: record.expires_lt for record in outcome.records}
        for job_id, expires in self.state.archived.items():
            if job_id not in actual:
                raise self.wrong(f"drops job {job_id}", "move it to the history", job=job_id)
            if actual[job_id] != (expires or NEVER_LT):
                found = 0 if actual[job_id] == NEVER_LT else actual[job_id]
                raise self._wrong_expiry(f"job {job_id} in the history", found, expires, job_id)
        for job_id, expires_lt in actual.items():
            if job_id and expires_lt == NEVER_LT and job_id not in self.state.archived:
                raise self.wrong(f"keeps job {job_id} in the history for ever", "let it expire", job=job_id)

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
        if (cancels := [(to, each.job_id) for to, each in actual["cancel"]]) != state.cancelled:
            both = cancels, state.cancelled
            found, right = (pairs_words("session {} to stop job {}", each, "nobody to stop") for each in both)
            raise self.wrong(f"tells {found}", f"tell {right}", job=[job for each in both for _, job in each])
        if (locks := [(to, each.resource) for to, each in actual["lock"]]) != state.lock_granted:
            both = locks, state.lock_granted
            found, right = (pairs_words("the lock on {1} to session {0}", each, "no lock") for each in both)
            raise self.wrong(
                f"grants {found}", f"grant {right}", lock=[name for each in both for _, name in each]
            )
        if (ended := [to for to, _ in actual["session_closed"]]) != list(state.closed):
            found = sessions_words(ended)
            right = sessions_words([*state.closed])
            raise self.wrong(f"ends {found}", f"end {right}", session=[*ended, *state.closed])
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
            if grant.is_prefetched != (len(session.dispatched) >= session.slots):
                found = "as prefetched" if grant.is_prefetched else "for a free slot"
                right = "for a free slot" if grant.is_prefetched else "as prefetched"
                raise self.wrong(f"grants job {job.id} {found}", f"grant it {right}", job=job.id, session=to)
        for to, grant in given:
            raise self._wrong_grant(to, grant, None)
        for _, grant in actual:
            self.learn(grant)

    def _wrong_grant(self, to: int, grant: JobGrant | None, expected: tuple[int, str] | None) -> Violation:
        state = self.state
        promise = what_forbids(state, grant.job_id) if grant is not None else ""
        if grant is None and expected and state.is_callback(state.jobs[expected[1]]):
            promise = "callbacks come"
        elif grant is None and expected and state.own_options_of(expected[1]).tenant:
            promise = "no slot idles for fairness [F2]"
        actual = "grants no job" if grant is None else f"grants job {grant.job_id} to session {to}"
        right = "grant no job" if expected is None else f"grant job {expected[1]} to session {expected[0]}"
        if grant is not None and promise:
            return self.forbidden_start(actual, grant.job_id, promise)
        session, job_id = expected or (0, "")
        jobs = job_id, grant.job_id if grant else ""
        return self.wrong(actual, right, promise or ANY_ANSWER, job=jobs, session=(to, session))

    def _agree(self, what: str, actual: object, expected: object, job: str = "") -> None:
        if actual != expected:
            raise self.differ(f"{what} of job {job}" if job else what, actual, expected, job=job)

    def _wrong_presence(self, what: str, is_kept: bool, **about: Unpack[About]) -> Violation:
        if is_kept:
            return self.wrong(f"still has {what}", "have removed it", **about)
        return self.wrong(f"does not have {what}", "have it", **about)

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
            what = f"the counter {about}" if name == "counter" else f"job {about}"
            does = f"answers a read of {what} as of entry {index} with {format_record(value)}"
            subject = About(key=about) if name == "counter" else About(job=about)
            raise self.wrong(does, f"answer with {format_record(expected)}", **subject)

    def _data_at(self, job_id: str, index: int) -> JobData:
        past = [data for at, data in self._past.get(job_id, []) if at <= index]
        return past[-1] if past else None

    # ------------------------------------------------------------------ records

    def compare_touched(self, store: JobStore) -> None:
        """Check the records that the last entry has named, or has changed in the store or in the
        model. A wrong record is often overwritten or removed before the run ends."""
        state = self.state
        recent = store.jobs.recent
        touched = state.touched.copy()
        if recent != self._compared:
            touched |= {job.id: None for job in recent.values() if self._compared.get(job.id) is not job}
            self._compared = recent.copy()
        if len(store.jobs) != len(state.jobs):
            raise self.differ(
                "number of jobs", len(store.jobs), len(state.jobs), job=state.jobs.keys() ^ store.jobs
            )
        for job_id in touched:
            self._compare_job(store, job_id)
        specs = [state.jobs[job_id].spec for job_id in touched if job_id in state.jobs]
        if touched:
            noted = {state.jobs[job_id].last_queue for job_id in touched if job_id in state.jobs}
            self._compare_queues(store, sorted({spec.queue for spec in specs} | noted - {""}))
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
        self._agree("last applied entry", store.applied_index, self.state.index)
        if (kept := sorted(store.jobs)) != (right := sorted(self.state.jobs)):
            raise self.differ("list of jobs", kept, right, job={*kept} ^ {*right})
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
            kept = store.batches[batch_id]
            states = batch.states()
            counts = tuple(states.count(state) for state in COUNTED_IN_ORDER)
            self._agree(
                f"state and job counts of batch {batch_id}",
                (kept.state, *kept[4:9]),
                (batch.state(), *counts),
            )
            if kept.expires_lt != batch.expires:
                raise self._wrong_expiry(f"batch {batch_id}", kept.expires_lt, batch.expires)

    def _wrong_expiry(self, what: str, actual: int, expected: int, job: str = "") -> Violation:
        found, right = (deadline_words(each, self.state.lt) for each in (actual, expected))
        does = f"lets {what} expire {found}" if actual else f"keeps {what} for ever"
        return self.wrong(does, f"let it expire {right}" if expected else "keep it", job=job)

    def _compare_recurring(self, store: JobStore) -> None:
        rows: Decoded = store.query("recurring:list", {"limit": 1000})
        self._agree("recurring jobs", actual_rows(rows), self.recurring.rows())

    def _compare_collections(self, store: JobStore) -> None:
        for what, actual, expected in self.collections.reads(store):
            self._agree(what, actual, expected)

    def _compare_job(self, store: JobStore, job_id: str) -> None:
        job = self.state.jobs.get(job_id)
        if (job_id in store.jobs) != (job is not None):
            raise self._wrong_presence(f"job {job_id}", job is None, job=job_id)
        if job is None:
            return
        kept = store.jobs[job_id]
        for name, words in JOB_FIELDS:
            self._agree(words, getattr(kept, name), getattr(job, name), job_id)
        if kept.token != job.token:
            found = tokens_words([kept.token])
            right = tokens_words([job.token])
            raise self.wrong(f"has {found} for job {job_id}", f"have {right}", job=job_id)
        if kept.due_wt != job.due_wt:
            found, right = (deadline_words(each, self.state.wt) for each in (kept.due_wt, job.due_wt))
            raise self.wrong(f"makes job {job_id} due {found}", f"make it due {right}", job=job_id)
        self._agree("arguments", kept.spec.args, job.spec.args, job_id)
        self._agree("parameters", dict(kept.parameters), job.parameters, job_id)
        transitions = [(record.name, record.log_index) for record in kept.states]
        self._agree("past states (with their log entries)", transitions, job.transitions, job_id)
        if kept.expires_lt != job.expires:
            raise self._wrong_expiry(f"job {job_id}", kept.expires_lt, job.expires, job_id)
        actual: Decoded = store.query("job_journal", {"job_id": job_id})
        lines = [(line["number"], line["attempt"], line["text"]) for line in actual["lines"]]
        self._agree("log lines", lines, job_logs.kept(job), job_id)
        self._agree("number of dropped log lines", actual["dropped"], len(job.log_lines) - len(lines), job_id)
        progress = actual["progress"] and tuple(actual["progress"].values())[:4]
        self._agree("progress", progress, job.progress, job_id)

    def _compare_queues(self, store: JobStore, names: Iterable[str]) -> None:
        for name in names:
            positions = self.state.queues.get(name, [])
            page: Decoded = store.query("enqueued_jobs", {"queue": name, "count": 1000})
            found = [job_id for job_id, _ in page or ()]
            right = [position[2] for position in positions]
            if found != right:
                raise self.differ(f"jobs in the queue {name}", found, right, job={*found} ^ {*right} or right)
        for state, count in self.state.stats.items():
            self._agree(f"number of {state} jobs", store.query("counter", {"key": f"stats:{state}"}), count)

    def _compare_holders(self, store: JobStore) -> None:
        state = self.state
        for odd in sorted(state.sessions.keys() ^ store.sessions):
            raise self._wrong_presence(f"session {odd}", odd in store.sessions, session=odd)
        for session_id, session in state.sessions.items():
            kept = store.sessions[session_id]
            tokens = [state.token_of(held) for held in session.held]
            expected = (session.tasks, session.slots, tokens)
            if (kept.tasks, kept.slots, list(kept.leases)) != expected:
                found = session_words(kept.tasks, kept.slots, [*kept.leases])
                right = session_words(*expected)
                raise self.wrong(
                    f"gives session {session_id} {found}",
                    f"give it {right}",
                    session=session_id,
                    token={*tokens} ^ {*kept.leases},
                )
        fetched = [(token, store.leases[token].job_id) for token in store.leases.fetched]
        if fetched != (lent := [(token, each.job_id) for token, each in state.fetched.items()]):
            found, right = (pairs_words("job {1} with token {0}", each, "no job") for each in (fetched, lent))
            tokens = [token for token, _ in {*fetched} ^ {*lent} or lent]
            raise self.wrong(f"lists {found} as fetched (by last renewal)", f"list {right}", token=tokens)
        for name in sorted(state.locks.keys() ^ store.locks):
            raise self._wrong_presence(f"the lock on {name}", name in store.locks, lock=name)
        for name, lock in state.locks.items():
            own = store.locks[name]
            tickets = [ticket for ticket, _, _ in lock.waiters]
            actual = (own.session, own.token, own.owner, own.expires_lt, list(own.waiters))
            if actual != (modelled := (lock.session, lock.token, lock.owner, lock.expires, tickets)):
                found = lock_words(actual, state.lt)
                right = lock_words(modelled, state.lt)
                raise self.wrong(f"has the lock on {name} {found}", f"have it {right}", lock=name)
        keys = {parts_of(name): unique.job_id for name, unique in store.unique_keys.items()}
        self._agree(
            "holders of unique keys", keys, {key: job_id for key, (job_id, _) in state.unique.items()}
        )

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
        self._agree("limits (key, running jobs, waiting jobs, next start)", actual, expected)
        late = {job.id: job.start_by for job in state.jobs.values() if job.start_by}
        self._agree("latest start times of jobs", store.start_by, late)
        lines: dict[str, list[str]] = {}
        for _, job_id in sorted(
            (job.in_line_since, job.id) for job in state.jobs.values() if job.in_line_since
        ):
            lines.setdefault(state.own_options_of(job_id).key, []).append(job_id)
        self._agree(
            "jobs of each ordered key", {key: list(line) for key, line in store.ordered_keys.items()}, lines
        )


def brief(reply: Decoded) -> Decoded:
    """Return a reply without the detail text of a refusal."""
    return (1, reply[1]) if reply[0] else (0, as_tuple(reply[1]))


def as_tuple(value: Decoded) -> Decoded:
    """Return the value with tuples instead of lists, at any depth."""
    return tuple(map(as_tuple, value)) if value.__class__ in (list, tuple) else value
