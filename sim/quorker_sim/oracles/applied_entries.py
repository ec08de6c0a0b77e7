"""Checks the job store: each entry once, when the first member applies it.

The reference model judges replies and notices. These checks judge the rest:

* All members have the same results, store and snapshot at an index [C5].
* Log time never goes back, and is no faster than the fastest clock [T1]. Wall time goes back only
  from level 4 on.
* A client asked for each job, and each batch has all its members.
* At the end, each acknowledged job is in the store once [C2], and no refused one is [C3].
"""

from collections.abc import Callable, Container
from dataclasses import dataclass, field
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import CommandBatch, decode_entry, decode_group
from quorker_core.jobs.commands.new_job import StartOptions
from quorker_core.jobs.commands.outcome import ApplyResult, Cancellation, LockGrant, Notice, Reply
from quorker_core.jobs.store import JobStore
from quorker_core.member.log_time import batch_in, founding_in, level_in
from quorker_core.packing import Decoded
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import NOBODY, Entry, NodeId
from quorker_core.wire.records import session_of
from quorker_sim.cluster.cases.operations import QUEUES
from quorker_sim.cluster.stories.facts import name_of
from quorker_sim.cluster.stories.words import format_fields, format_record, format_reply
from quorker_sim.oracles.bookkeeping import check_deadline, check_size
from quorker_sim.oracles.bounds import MeteredStore
from quorker_sim.oracles.byte_limit import ByteLimitedStore
from quorker_sim.oracles.expiry import expire_all
from quorker_sim.oracles.general.checks import GeneralChecks
from quorker_sim.oracles.general.copies import outcome_difference
from quorker_sim.oracles.lease_times import NOT_APPLIED, UPKEEP, AbsentSessions, LateEnds, LeaseGaps, Pace
from quorker_sim.oracles.model.reference_model import ReferenceModel
from quorker_sim.oracles.model.state import BATCH, CLOCK_ERROR_MS, LOST_MAX, ModelJob
from quorker_sim.oracles.overlapping_holders import TIMED_OUT
from quorker_sim.oracles.owed_jobs import OwedJobs
from quorker_sim.oracles.raft_checks import FIRST, Oracles
from quorker_sim.oracles.replies import Replies
from quorker_sim.oracles.schedules import Punctual, ScheduleChecks
from quorker_sim.oracles.store_invariants import WALL_FOLLOWS, require_applied, require_invariants
from quorker_sim.oracles.true_answers import Ages, RealTime, ReportedEnds, SimQuery
from quorker_sim.stories.events import LOG
from quorker_sim.stories.foreign_text import recognized
from quorker_sim.world.kernel import ignore
from quorker_sim.world.randomness import Stream
from quorker_sim.world.text import Tag, fill, hidden, tagged
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation, call_of

LOCK_GRANT: Final = "{lock} is granted to {session} with {token}"
LABELS: Final = {"session": "session ", "token": "token "}
ROUNDING_MS: Final = 2
WHOLE: Final = "batches are whole"

COMBINATIONS: Final[tuple[tuple[frozenset[str], str], ...]] = (
    (frozenset({"lost", "batch", "limit"}), "limited member of a batch ran again after its worker died"),
    (frozenset({"lost", "slot"}), "slot of a schedule ran again after its worker died"),
    (frozenset({"lost", "after"}), "continuation ran again after its worker died"),
    (frozenset({"lost", "unique"}), "job with a unique key ran again after its worker died"),
    (frozenset({"failed", "rate"}), "job under a rate was retried"),
    (frozenset({"failed", "batch", "delay"}), "delayed member of a batch was retried"),
    (frozenset({"slot", "limit"}), "slot of a schedule started under a limit"),
    (frozenset({"after a batch", "limit"}), "limited job started after a whole batch"),
    (frozenset({"another term", "limit", "delay"}), "delayed job under a limit started by the next leader"),
)
"""Lists combinations of features that a job can have when it starts, each with its name in the
coverage report."""


@dataclass(slots=True)
class Order:
    """Tracks a client's request to enqueue one job. Its `fate` is "asked", "acknowledged",
    "refused" or "unknown"."""

    fate: str = "asked"
    shared: bool = False  # true if a job with the same unique key may be returned instead
    brief: bool = False  # true if the job is evicted soon after its end
    is_probe: bool = False  # true if the job only tests the recovery
    work_ms: int = 0  # how long the job takes, if its operation says so
    ids: list[str] = field(default_factory=list[str])
    batch: list[Order] = field(default_factory=list["Order"])  # all jobs of its batch, itself included


class JobOracles:
    """Checks the job store's guarantees in one run.

    `rate_ppm_max` is the error of the fastest member clock. `pace` describes the members' timing,
    without which late lease ends are not checked. A job that loses `lost_max` workers is
    quarantined.

    A member may apply several entries at once, and a query changes when it updates its indexes. So
    the checks of single entries use `store`, a separate store that replays the log.
    """

    def __init__(
        self, raft: Oracles, rate_ppm_max: int, pace: Pace | None = None, lost_max: int = LOST_MAX
    ) -> None:
        self._raft = raft
        self._rate_ppm = rate_ppm_max
        self.judges_time = True  # Experiments with other rules of time switch this off.
        model = ReferenceModel(raft.note, lost_max)
        self.model: ReferenceModel | None = model  # None if the model cannot follow the run
        self.compares_entries = False
        self.store = MeteredStore()
        self.store.history.assume_empty()
        self.general: GeneralChecks | None = None
        # Sizes are checked only for jobs created after the last raise of the format level, which
        # may change how sizes are counted.
        self._raised_order = 0
        # Once a retention rule was set, any job may be evicted soon after its end.
        self._has_retention_rule = False
        self._outcomes: dict[int, ApplyResult] = {}
        self._digests: dict[int, bytes] = {}
        self._snapshots: dict[int, bytes] = {}
        self._restored = JobStore()
        self._made_ns: dict[tuple[int, int], int] = {}
        self._last = (0, 0, 0, 0)  # the index, log time, wall time and true time of the newest batch
        self.orders: dict[bytes, Order] = {}
        self._ended: set[str] = set()
        self._gone: set[str] = set()  # ended jobs that were evicted for others, or moved to the history
        self._wall_follows = False
        self.loaded_at: list[int] = []  # the indexes of the snapshots that members have loaded
        self.restarted_at: list[int] = []  # the commit index at each start of a member
        self.latest_due_wt = 0  # the latest time that any job waits for
        self.real_time = RealTime()
        self.replies = Replies()
        self.schedules = ScheduleChecks(raft.note)
        slow_ppm = pace.slow_ppm if pace is not None else 0
        self.punctual = Punctual(self.schedules, slow_ppm)
        self.ages = Ages(slow_ppm)
        self.lease_gaps = LeaseGaps(rate_ppm_max, raft.note)
        self.reported_ends = ReportedEnds()
        self.absent = AbsentSessions()
        self.late_ends = None if pace is None else LateEnds(pace, model.state.sessions)
        self.on_event: Callable[[str], None] = ignore
        # This is called with the id and token of each job that is revoked on purpose.
        self.on_revoked: Callable[[str, int], None] = ignore
        # This is called with each expired session that held leases.
        self.on_lease_expired: Callable[[int], None] = ignore

    @property
    def judged_index(self) -> int:
        """Return the index of the newest entry with commands."""
        return self._last[0]

    @property
    def wt(self) -> int:
        """Return the newest wall time in the log, ms."""
        return self._last[2]

    @property
    def are_running(self) -> bool:
        """Return whether any session holds a job."""
        return self.model is not None and any(each.held for each in self.model.state.sessions.values())

    def check_byte_limit(self) -> None:
        """Check the store's byte limit, instead of comparing the store with the model."""
        self.model = None
        self.store = ByteLimitedStore()
        self.compares_entries = True

    def check_in_general(self, seed: int) -> None:
        """Run `GeneralChecks` on `store`, from the first entry on."""
        self.general = GeneralChecks(self.store, seed, self._raft.note)

    def current_store(self) -> JobStore:
        """Return `store`, after it has applied every entry that was judged."""
        self._replay_to(self._last[0])
        return self.store

    def proposed(self) -> bytes:
        """Return the bytes of the entries that are written but not committed."""
        return b"".join(entry.data for entry in self._raft.uncommitted())

    # ------------------------------------------------------------------ members

    def on_requested(self, at_wt: int) -> None:
        """Record that a client has requested a job for this time. The request may reach the log
        much later."""
        self.latest_due_wt = max(self.latest_due_wt, at_wt)

    def on_made(self, record: Persist, now_ns: int) -> None:
        """Record when an entry was created. The first member that sends or writes it is the leader
        that just created it."""
        for entry in record.entries:
            self._made_ns.setdefault((entry.index, entry.term), now_ns)

    def on_applied(self, node_id: NodeId, index: int, outcome: ApplyResult) -> None:
        known = self._outcomes.get(index)
        if known is None:
            self._outcomes[index] = outcome
            self._judge(self._raft.committed[index - FIRST - 1], outcome)
        elif known != outcome:
            raise Violation(
                "replicas are equal [C5]",
                f"n{node_id} applies entry {index} differently than other members: {outcome_difference(outcome, known) or 'its digests differ'}",
                entry=index,
            )

    def on_state(self, node_id: NodeId, index: int, store: JobStore) -> None:
        digest = store.digest()
        if self._digests.setdefault(index, digest) != digest:
            raise Violation(
                "replicas are equal [C5]",
                f"n{node_id} has a different store than other members after entry {index}",
                entry=index,
            )

    def on_snapshot(self, node_id: NodeId, index: int, content: bytes) -> None:
        if self._snapshots.setdefault(index, content) != content:
            raise Violation(
                "replicas are equal [C5]",
                f"n{node_id} saves a different snapshot than other members after entry {index}",
                entry=index,
            )

    def check_invariants(self, node_id: NodeId, store: JobStore) -> None:
        """Check that a store's indexes and counters agree with its records. All members are
        compared with one restored store."""
        if self._restored.applied_index != store.applied_index:
            self._restored = JobStore.restore(store.snapshot().chunks())
        require_invariants(f"n{node_id}", store, self._restored)

    def on_restored(self, node_id: NodeId, index: int, store: JobStore) -> None:
        """Check that a store that was restored from a snapshot equals the saved one."""
        if index > FIRST:
            self.loaded_at.append(index)
            self.on_state(node_id, store.applied_index, store)

    def on_read(self, query: SimQuery, index: int, value: Decoded) -> None:
        """Check that a query returned the value that the store had at `index` [C4]."""
        if self.model is not None:
            self.model.on_read(query.name, query.about, index, value)

    # ------------------------------------------------------------------ the log, once

    def _judge(self, entry: Entry, outcome: ApplyResult) -> None:
        require_applied(entry.index, outcome)
        self._pass_raises(entry.index)
        batch = decode_entry(batch_in(entry))
        self._judge_time(entry, batch.lt, batch.wt)
        self._judge_commands(batch, outcome, entry.term)
        for session, _, news in outcome.notices:  # They are told before the model may object to them.
            if isinstance(news, str):
                self._tell("{session} ends: {}", news, session=session)
            elif isinstance(news, c.JobGrant):
                self._tell_grant(session, news)
        if self.model is not None:
            self.model.on_entry(entry.index, batch, outcome, entry.term)
        for notice in outcome.notices:
            self._on_notice(notice, entry.term)
        spoke = {session_of(group) for group in batch.groups}
        granted = [notice.session for notice in outcome.notices if isinstance(notice.payload, c.JobGrant)]
        self.absent.on_entry(self._made_ns[entry.index, entry.term], entry.term, spoke, granted)
        self.replies.on_entry(batch_in(entry), outcome)
        self._ended.update(outcome.finished)
        self._gone.update(outcome.evicted, (record.job_id for record in outcome.records))
        if self.compares_entries or self.general is not None:
            self._replay_to(entry.index)
        if self.compares_entries:
            if self.model is not None:
                self.model.compare_touched(self.store)
            self._check_bookkeeping([*outcome.finished, *(self.model.state.touched if self.model else ())])

    def _check_bookkeeping(self, job_ids: list[str]) -> None:
        check_deadline(self.store, self.store.due(self.store.lt, self.store.wt))
        for job in map(self.store.jobs.get, dict.fromkeys(job_ids)):
            if job is not None and job.created > self._raised_order:
                check_size(job, self.store.jobs.weights)

    def _replay_to(self, index: int) -> None:
        """Apply the committed entries up to `index` to `store`."""
        applier = self.general or self.store
        for entry in self._raft.committed[max(0, self.store.applied_index - FIRST) : max(0, index - FIRST)]:
            if batch := batch_in(entry):
                applier.apply(entry.index, batch)
            elif level := level_in(entry):
                applier.raise_level(entry.index, level, founding_in(entry))
                self._raised_order = self.store.order

    def _pass_raises(self, index: int) -> None:
        """Tell the model and the schedule checks about raises of the format level between the last
        checked entry and `index`."""
        for entry in self._raft.committed[max(0, self._last[0] - FIRST) : index - FIRST - 1]:
            if level := level_in(entry):
                self.schedules.level = level
                if level >= WALL_FOLLOWS and not self._wall_follows:
                    self._wall_follows = True
                    jobs = () if self.model is None else self.model.state.jobs.values()
                    self.schedules.follow_wall({job.id for job in jobs if job.by_slot})
                if self.model is not None:
                    self.model.on_raise(entry.index, level)

    def _judge_time(self, entry: Entry, lt: int, wt: int) -> None:
        now_ns = self._made_ns[entry.index, entry.term]
        index, last_lt, last_wt, last_ns = self._last
        if lt < last_lt or (wt < last_wt and not self._wall_follows):
            raise Violation(
                "time goes on [T1]",
                f"the leader sets the {'log' if lt < last_lt else 'wall'} time back by {last_lt - lt if lt < last_lt else last_wt - wt} ms from entry {index} to entry {entry.index}",
                entry=(index, entry.index),
            )
        most_ms = (now_ns - last_ns) * (1_000_000 + self._rate_ppm) // 1_000_000 // MS + ROUNDING_MS
        if self.judges_time and index and lt - last_lt > most_ms:
            raise Violation(
                "log time is slow enough [T1]",
                f"the leader advances the log's clock by {lt - last_lt} ms from entry {index} to entry {entry.index}, "
                f"but at most {most_ms} ms have passed",
                entry=(index, entry.index),
            )
        if self._wall_follows and last_wt + lt - last_lt - wt > CLOCK_ERROR_MS:
            self.schedules.on_set_back()
        self._last = (entry.index, lt, wt, now_ns)
        self.punctual.on_batch(entry.index, entry.term, now_ns)
        self.latest_due_wt = max(self.latest_due_wt, wt)  # Retries are planned from this time.
        if self.late_ends is not None:
            self.late_ends.on_batch(entry.term, lt, now_ns)

    def _judge_commands(self, batch: CommandBatch, outcome: ApplyResult, term: int) -> None:
        """Check that each command has its reply, and takes effect once."""
        replies = iter(outcome.replies)
        for group in map(decode_group, batch.groups):
            for seq, wire in group.commands:
                *answered, reply = next(replies)
                if answered != [group.session, seq]:
                    raise Violation(
                        "answers in order",
                        f"the store should answer {call_of(group.session, seq)} next, but answers another call first",
                        blames=LOG,
                        call=call_of(group.session, seq),
                    )
                if not group.session and wire[0] in UPKEEP and self.late_ends is not None:
                    self.late_ends.on_maintenance(self._last[3])
                is_applied = not reply[0] or reply[1] not in NOT_APPLIED
                if is_applied and self.real_time.on_effect(group.session, seq, self._last[0]):
                    self._on_effect(group.session, seq, c.decode(wire), reply, term)
                elif is_applied:
                    call = hidden(Tag.CALL, call_of(group.session, seq))
                    self._tell("gets command {}{} of {session} again", seq, call, session=group.session)

    def _on_effect(self, session: int, seq: int, command: c.Command, reply: Reply, term: int) -> None:
        value: Decoded = None if reply[0] else reply[1]
        match command:
            case c.KeepAlive():
                self.lease_gaps.on_renewal(session, seq)
            case c.EnqueueUnique(jobs) if value:
                self._on_enqueued(jobs, value[0])
            case c.EnqueueJobs(jobs) if value:
                self._on_enqueued(jobs, value)
            case c.EnqueueBatch() if value:
                self._on_enqueued(command.jobs + command.callbacks, value[1] + value[2])
            case c.RequeueJob() | c.RescheduleJob() | c.DeleteJob() | c.RestoreJob() if value:
                self._ended.discard(command.job_id)
            case c.OpenSession() if value:
                words = "{session} opens for {}, and lives {} ms unless renewed"
                self._tell(words, recognized(command.name), command.ttl_ms, session=value)
            case c.SetRetention():
                self._has_retention_rule = True
            case c.FetchJobs() if value:
                for wire in value:
                    self._tell_grant(session, grant := c.grant_from_wire(wire))
                    self._on_granted(session, grant, term)
            case c.AcquireLock(resource) if value and value[0] == "granted":
                self._tell(LOCK_GRANT, lock=resource, session=session, token=value[1])
            case c.ReleaseLock():
                words = "{lock} is released with {token}: {}"
                self._tell(words, format_reply(reply), lock=command.resource, token=command.token)
            case _:
                self.schedules.on_command(command, reply, self.wt, term)

    def _on_enqueued(self, jobs: tuple[c.NewJob, ...], ids: tuple[str, ...]) -> None:
        for job, job_id in zip(jobs, ids, strict=False):  # the model compares the lengths
            order = self.orders.get(name_of(job))
            if order is None:
                raise Violation(
                    "no job from nowhere",
                    f"the store creates job {job_id}, which no client has enqueued",
                    blames=LOG,
                    job=job_id,
                )
            order.ids.append(job_id)
            if self.on_event is not ignore:
                self._tell(
                    "{job} is created with {}", format_fields(job._replace(args=b"", retry=None)), job=job_id
                )
            self.latest_due_wt = max(self.latest_due_wt, self.wt + job.delay_ms)

    # ------------------------------------------------------------------ notices to sessions

    def _on_notice(self, notice: Notice, term: int) -> None:
        match notice.payload:
            case c.JobGrant():
                self._on_granted(notice.session, notice.payload, term)
            case Cancellation(token, job_id, reason):
                self._tell("{job} is taken from {token}: {}", reason, job=job_id, token=token)
                if reason != TIMED_OUT:
                    self.on_revoked(job_id, token)
            case LockGrant(resource, token):
                self._tell(LOCK_GRANT, lock=resource, session=notice.session, token=token)
            case _:
                self._on_session_closed(notice.session, str(notice.payload))

    def _tell_grant(self, session: int, grant: c.JobGrant) -> None:
        self._tell(
            "{job} is leased to {session} with {token}", job=grant.job_id, session=session, token=grant.token
        )

    def _tell(self, template: str, *values: object, **things: int | str) -> None:
        """Add a decision to the story, if there is one. The names of `things` are their tags."""
        if self.on_event is not ignore:
            named = {tag: tagged(Tag(tag), value, LABELS.get(tag, "")) for tag, value in things.items()}
            self.on_event(fill(template, *values, **named))

    def _on_granted(self, session: int, grant: c.JobGrant, term: int) -> None:
        self.schedules.on_granted(grant)
        order = self.orders.get(name_of(grant))
        if order is not None and order.batch and grant.job_id not in order.ids:
            raise Violation(
                WHOLE,
                f"the store grants job {grant.job_id}, but has not created its batch",
                blames=LOG,
                job=grant.job_id,
            )
        job = self.model.state.jobs.get(grant.job_id) if self.model is not None else None
        if job is not None:
            for combination in combinations_of(job, term):
                self._raft.note(combination)

    def _on_session_closed(self, session_id: int, reason: str) -> None:
        self.reported_ends.on_ended(session_id, self._last[0])
        session = self.model.state.closed[session_id] if self.model is not None else None
        if session is not None and reason == "expired":
            self.lease_gaps.on_expired(session_id, session.ttl, self._last[3])
            if session.had_leases:
                self.on_lease_expired(session_id)

    # ------------------------------------------------------------------ the end

    def scan(self, store: JobStore) -> None:
        """Check that the store has each acknowledged job exactly once, and no refused job
        (guarantees D1, C2 and C3)."""
        found: dict[bytes, list[str]] = {}
        for job in store.jobs.values():
            found.setdefault(name_of(job.spec), []).append(job.id)
        for payload, order in self.orders.items():
            ids = found.get(payload, [])
            if len(ids) > 1:
                raise Violation(
                    "applied once [C2]",
                    f"a client enqueued one job, but the store has created {len(ids)}: {format_record(ids)}",
                    job=ids,
                )
            evicted = (order.brief or self._has_retention_rule) and self._ended.issuperset(order.ids)
            evicted = evicted or not self._gone.isdisjoint(order.ids)
            evicted = evicted or not self._foreign.keys().isdisjoint(order.ids)
            if order.fate == "acknowledged" and not ids and not order.shared and not evicted:
                raise Violation(
                    "acknowledged is not lost",
                    f"the acknowledged job {format_record(order.ids)} is not in the store",
                    job=order.ids,
                )
            if order.fate == "refused" and ids:
                raise Violation(
                    "honest refusal [C3]",
                    f"a client was told that its enqueue was refused and had no effect, but the call has created job {ids[0]}",
                    job=ids,
                )
            if ids and not all(other.ids for other in order.batch):
                raise Violation(
                    WHOLE,
                    f"the store has job {ids[0]}, but not all other jobs of its batch",
                    blames=LOG,
                    job=ids,
                )

    def compare(self, store: JobStore) -> None:
        """Check that the store equals the model."""
        self._pass_raises(store.applied_index + 1)
        if self.model is not None:
            self.model.compare(store)

    def finish(self) -> None:
        """Run the final checks of `GeneralChecks`, after the last log entry."""
        if self.general is not None:
            self._replay_to(self._raft.commit_index)
            self.general.finish()

    def expire_all(self, draw: Stream) -> None:
        """Let every time to live pass in `store` and the model. No entry may follow."""
        if self.model is not None:
            self._replay_to(self.model.state.index)
            expire_all(self.store, self.model, draw)
            self.check_invariants(NOBODY, self.store)

    def unfinished(self, store: JobStore) -> dict[str, str]:
        """Return the state of each job that still has to run, by its id."""
        return self.owed(store).unfinished()

    def owed(self, store: JobStore, queues: Container[str] = QUEUES) -> OwedJobs:
        """Return the judge of which jobs still have to run, if workers serve these `queues`."""
        return OwedJobs(store, self._foreign, queues)

    @property
    def _foreign(self) -> dict[str, None]:
        """Return the jobs that calls of the storage API have moved. Finishing them is up to the
        caller."""
        if self.model is not None:
            return self.model.state.foreign
        return {} if self.general is None else self.general.calls.foreign


def combinations_of(job: ModelJob, term: int) -> list[str]:
    """Return the coverage names of the feature combinations that `job` has when it starts in
    `term`."""
    spec = job.spec
    rules = job.spec.start or StartOptions()
    known = {
        "lost": job.lost > 0,
        "failed": job.failures > 0,
        "slot": job.by_slot,
        "batch": bool(spec.batch_id),
        "limit": rules.limit > 0,
        "rate": rules.rate > 0,
        "unique": bool(spec.unique_key),
        "delay": spec.delay_ms > 0,
        "after": bool(job.parent),
        "after a batch": job.parent.startswith(BATCH),
        "another term": term != job.term,
    }
    return [name for needed, name in COMBINATIONS if all(known[each] for each in needed)]
