"""Judges the holders of jobs and locks on the stack engine, in true time.

Each task, each block of a lock and each renewed fetch reports to a `Holder`. `Beliefs` compares the
holders with each other, and with the leases that the committed log has ended. No verdict about an
overlap asks the product how long it believes that a lease lasts.
"""

from collections.abc import Mapping
from functools import partial
from typing import Final, Unpack

from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import ApplyResult, Cancellation, LockGrant
from quorker_core.jobs.records.sessions import Session
from quorker_core.jobs.store import JobStore
from quorker_core.timing import TIMINGS
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.lease_situations import DISTURBING, Stake
from quorker_sim.cluster.cases.operations import UseOp
from quorker_sim.cluster.cases.subjects import OnStack
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.oracles.overlapping_holders import TIMED_OUT, Beliefs
from quorker_sim.stack_engine.oracles.conditions import Conditions
from quorker_sim.stack_engine.oracles.holdings import Holdings
from quorker_sim.stack_engine.oracles.lease_bounds import LeaderDelays, LocalDeadlines, fetch_ends, lease_ends
from quorker_sim.stack_engine.oracles.leftovers import Leftovers
from quorker_sim.stack_engine.oracles.situations import Situations
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.violation_words import Phrase
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.stories.events import LOG
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.randomness import MILLION
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import About, Violation
from quorker_transport.connection import Connection
from quorker_transport.member.node import Node

# `LeaderDelays` excuses a leader that has entries in flight. Even a leader that always has some
# must end a lease within this much log time, or this many entries.
OVERDUE_MS: Final = 1_000
OVERDUE_ENTRIES: Final = 8
LATENCIES_PER_LEASE: Final = 500  # Even the slowest answer of a healthy cluster renews such a lease.
SLOW_SECONDS: Final = 0.01  # On slower networks and disks, an election can outlast a lease.
RECONNECT_MS: Final = 400  # After a short outage, TCP and the holder have repeated a renewal by then.
REPLACE_MS: Final = 250  # In a healthy cluster, a restarted process ends its former session sooner.


class LeaseChecks:
    """Follows the leases and locks of the committed log, and the processes that hold them."""

    def __init__(
        self, world: StackWorld, processes: Mapping[ProcessId, Process], conditions: Conditions
    ) -> None:
        self.beliefs = Beliefs(world)
        self.conditions = conditions
        self.spares_leases = _spares_leases(world.case)
        self.holders: dict[int, Holder] = {}
        self.situations = Situations(world, self.holders)
        self.first_token = 0  # Lower tokens are from before a restore, which voids guarantee T3.
        self.forbids_early_ends = False  # A workload sets this if only its cancellations end leases early.
        self._world = world
        self._processes = processes
        self._held: dict[int, tuple[int, int]] = {}  # the session and the own deadline of each token
        self._asked_ms: dict[int, int] = {}  # the `ttl` for which each ticket has asked
        self._overdue: dict[Phrase, int] = {}  # the last entry that was made before each was seen overdue
        self._term = 0
        self._leftovers = Leftovers(world, self.situations)
        self._local_deadlines = LocalDeadlines(world, self.holders)
        self._leader_delays = LeaderDelays(world)

    def on_term(self, term: int) -> None:
        """Note the term of a committed entry. Each leader gets its own time to end a lease, because
        the entries of many leaders who could commit nothing may be committed at once."""
        if term != self._term:
            self._term = term
            self._overdue.clear()

    def on_applied(self, store: JobStore, outcome: ApplyResult, made_index: int) -> None:
        """Check the holders and the leases after a committed entry. The leader has made the entries
        up to `made_index` before it could apply this one."""
        self._check_passed_locks(store, outcome)
        self._follow_ends(store, outcome)
        self.situations.on_applied(store, outcome)
        try:
            self.beliefs.check()
        except Violation as violation:  # If it is a lesson, the other checks of this entry go on.
            self._world.fail(violation)
        self._check_overdue(store, made_index)
        if self.holders:
            self._local_deadlines.on_applied(store, outcome)
        for holder in self.holders.values():
            holder.check_session(store)
            self._check_replaced(store, holder)

    def _check_passed_locks(self, store: JobStore, outcome: ApplyResult) -> None:
        """Check that a waiter gets a lock for as long as it has asked, whoever had it before."""
        for _, _, news in outcome.notices:
            lock = store.locks.get(news.resource) if isinstance(news, LockGrant) else None
            if lock is None or not lock.session or (ttl_ms := self._asked_ms.get(lock.ticket)) is None:
                continue
            if lock.expires_lt != (ttl_ms and store.lt + ttl_ms):
                got = f"a ttl of {lock.expires_lt - store.lt} ms" if lock.expires_lt else "no ttl"
                asked = f"a ttl of {ttl_ms} ms" if ttl_ms else "none"
                problem = f"a waiter gets the lock on {lock.resource} with {got}, but asked for {asked}"
                raise Violation("leases last [T2]", problem, blames=LOG, token=lock.token)
        self._asked_ms = {
            each.ticket: each.ttl_ms for lock in store.locks.values() for each in lock.waiters.values()
        }

    def _follow_ends(self, store: JobStore, outcome: ApplyResult) -> None:
        """Tell `beliefs` which leases the entry has ended. An App gives nothing back that it still
        uses, but plain commands may. A late grant can time out while its job runs."""
        expired = {notice.session for notice in outcome.notices if notice.payload == "expired"}
        cancelled = {news.token: news for _, _, news in outcome.notices if isinstance(news, Cancellation)}
        for news in cancelled.values():
            if news.reason != TIMED_OUT:
                self.beliefs.revoke(news.job_id, news.token)
        before, self._held = self._held, {token: (each.session, 0) for token, each in store.leases.items()}
        for lease in map(store.leases.__getitem__, store.leases.fetched):
            self._held[lease.token] = (lease.session, lease.since_lt + store.limits.invisibility_ms)
        for lock in store.locks.values():
            self._held[lock.token] = (0, lock.expires_lt) if lock.expires_lt else (lock.session, 0)
        for token, (session, end_lt) in before.items():
            if token in self._held:
                continue
            if session in expired or 0 < end_lt <= store.lt:
                self.beliefs.expire(token)
                self.situations.on_expired(token)
            elif self.forbids_early_ends and token not in cancelled:
                self.beliefs.expire(token, "the store has ended its lease early")

    def _check_overdue(self, store: JobStore, made_index: int) -> None:
        """Count only the entries that the leader makes once it can know. After a stall, a session
        can be overdue as soon as the entry that opens it is applied."""
        late = [what for what, end_lt in lease_ends(store) if end_lt + OVERDUE_MS < store.lt]
        self._overdue = {what: self._overdue.get(what, made_index) for what in late}
        for what, index in self._overdue.items():
            if store.applied_index - index >= OVERDUE_ENTRIES:
                problem = f"the leader has not ended {what}, which ran out over {OVERDUE_MS} ms ago"
                raise Violation("leases end in time [T5]", problem, blames=LOG, **what.about)

    def _check_replaced(self, store: JobStore, holder: Holder) -> None:
        """Check that a restarted process does not leave its former session to expire."""
        own = store.sessions.get(holder.session_id)
        if own is None or min(store.sessions.by_name[own.name]) == own.id or not holder.process.is_running:
            return
        strikes = {*self.conditions.strikes(holder.process.name)}
        only_crashes = strikes <= {FaultKind.CLIENT_CRASH} and not self.first_token
        is_late = not self._world.is_calm and store.wt - own.opened_wt > REPLACE_MS
        if is_late and only_crashes and holder.is_answered_promptly(2 * REPLACE_MS):
            problem = f"{holder.lane} has restarted, but leaves its former session open instead of ending it"
            raise Violation("leases end in time [T5]", problem, session=store.sessions.by_name[own.name])

    def check_bounds(self, leader: Node | None, until: float) -> None:
        """Check the holders and the leader before the clock jumps to the time `until`."""
        self.situations.on_leader(exists=leader is not None)
        self.situations.on_observed()
        if self._local_deadlines.late_holder(until):
            self.catch_up()
            if violation := self._local_deadlines.late_holder(until):
                raise violation
        if leader is not None:
            process = self._processes[member_id(leader.node_id)]
            if process.is_running and process not in self._world.frozen:
                self._leader_delays.check(leader, until)

    def check_start(self, holder: Holder, what: str, token: int, *, knows_it_is_late: bool) -> None:
        """Check that a holder does not begin after its local deadline. `check_bounds` misses a
        holder that stops at the same instant, although its first step may have had an effect."""
        if (knows_it_is_late or self._local_deadlines.has_passed(token)) and not holder.waking:
            problem = f"{holder.lane} starts {what} with token {token} after its local deadline"
            raise Violation("no overlap [T3]", problem, token=token)

    def catch_up(self) -> None:
        """Check the entries that members have committed since their last I/O. A lone member that
        ends a fetch, or a lock with a `ttl`, sends nothing, so a late holder would go unnoticed."""
        for process in self._processes.values():
            if not process.is_dead:
                process.on_io()

    def on_restored(self, store: JobStore) -> None:
        self.first_token = store.first_future_token
        self._held = {}
        self._overdue.clear()
        for holder in self.holders.values():
            self.beliefs.forget(holder)
        self._local_deadlines = LocalDeadlines(self._world, self.holders)

    def missing(self, store: JobStore) -> str:
        """Return what a recovering cluster must still take back, or "". Raise a violation if a
        process keeps for too long what none of its calls uses."""
        soon = (
            Phrase(f"{what} does not end", **what.about)
            for what, end_lt in fetch_ends(store)
            if end_lt < store.lt + OVERDUE_MS
        )
        return self._leftovers.check(store, self.holders.values()) or next(soon, "")


def _spares_leases(case: Case[OnStack]) -> bool:
    """Return whether the settings and the App of this case let a lease outlast one failure."""
    jobs = case.subject.jobs
    is_usual = all(
        jobs.ttl_ms >= each.session_ttl_ms for name, each in TIMINGS.items() if name == jobs.timing
    )
    is_disturbed = any(op.action in DISTURBING for op in case.subject.ops_of(UseOp))
    return (
        is_usual
        and case.subject.voters >= 3
        and not (is_disturbed or case.subject.machine.snapshot_failure_ppm)
    )


class Holder(Holdings):
    """Implements `Believer` for the process of client `id`, which holds jobs and locks."""

    def __init__(self, number: int, process: Process, connection: Connection, leases: LeaseChecks) -> None:
        super().__init__(number, process, connection)
        self._leases = leases
        self._used_session: Session | None = None
        self._ttl_ms = self._world.subject.jobs.ttl_ms
        leases.holders[number] = self
        process.at_end.append(lambda: leases.beliefs.forget(self))
        process.on_disruption = partial(leases.situations.on_disruption, process=process)

    @property
    def has_met_a_failure(self) -> bool:
        return bool(self._leases.conditions.failures(self.process.name))

    @property
    def is_spared(self) -> bool:
        """Return whether this process must keep its lease [A1]. That is so on fast machines, if at
        most one other member has failed, once, and no fault has struck a further one.
        It is also so if connections between members were dropped, once, and no vote was split."""
        leases = self._leases
        name = self.process.name
        if not leases.spares_leases or leases.first_token:
            return False
        is_harmless = self._has_one_member_failed() or self._have_members_lost_connections()
        return is_harmless and leases.conditions.typical_seconds(name) <= SLOW_SECONDS

    def _has_one_member_failed(self) -> bool:
        name = self.process.name
        culprits = self._leases.conditions.failures(name)
        struck_members = {each for each in self._world.struck if each.is_member}
        is_single = len(culprits) <= 1 and {name, ""}.isdisjoint(culprits) and struck_members <= {*culprits}
        return is_single and name not in self._world.struck

    def _have_members_lost_connections(self) -> bool:
        conditions = self._leases.conditions
        name = self.process.name
        only_drops = {*conditions.strikes(name)} == {FaultKind.CONNECTION_DROP}
        return only_drops and len(conditions.failures(name)) == 1 and not conditions.has_split_vote()

    def is_answered_promptly(self, lease_ms: int) -> bool:
        """Return whether the cluster answers a healthy client in a small part of this lease."""
        conditions = self._leases.conditions
        return conditions.has_one_member() and conditions.are_members_unharmed() and self._is_fast(lease_ms)

    def _is_fast(self, lease_ms: int) -> bool:
        """Return whether a member without faults answers in a small part of this lease."""
        case = self._world.case
        typical_ns = round(self._leases.conditions.typical_seconds(self.process.name) * SECOND)
        is_fast = typical_ns * LATENCIES_PER_LEASE <= lease_ms * MS
        is_alone = not case.subject.jobs.colocated
        return is_fast and is_alone and not case.subject.machine.snapshot_failure_ppm

    def _is_harmless_drop(self, lease_ms: int) -> bool:
        """Return whether the only fault drops the connections to a lone member, and leaves time to
        renew this lease. A client dials again by the length of its session, and then has a sixth of
        it left."""
        conditions = self._leases.conditions
        name = self.process.name
        if self._world.settings.runs_users_code or not conditions.has_one_member():
            return False
        is_drop = conditions.strikes(name) == [FaultKind.LINE_DROP] and not any(conditions.failures(name))
        return is_drop and lease_ms >= self._ttl_ms and self._is_fast(self._ttl_ms // 6)

    def _is_short_outage(self, lease_ms: int) -> bool:
        """Return whether this process was only cut off, and had time to renew this lease. A renewal
        is due after a third of the lease, and over another third remains until the deadline."""
        conditions = self._leases.conditions
        name = self.process.name
        if self._world.settings.runs_users_code or name in conditions.failures(name):
            return False
        outages_ms = [1000 * seconds + RECONNECT_MS for seconds in conditions.outages(name)]
        is_outage = {*conditions.strikes(name)} == {FaultKind.CLIENT_ISOLATE}
        return is_outage and 0 < sum(outages_ms) <= lease_ms / 3

    def start_job(self, grant: JobGrant) -> None:
        """Hold a job. Its lease is that of the session, whose deadline the process knows."""
        self.hold(grant.job_id, grant.token, knows_it_is_late=self._connection.lease_seconds <= 0)

    def hold(self, what: str, token: int, *, knows_it_is_late: bool = False) -> None:
        if not self.process.is_dead and token >= self._leases.first_token:
            self.tokens[token] = what
            self._leases.situations.unstarted.pop(token, None)
            with self.process.judging():
                self._leases.beliefs.hold(what, token, self, may_overlap=bool(self._world.violation))
                self._leases.check_start(self, what, token, knows_it_is_late=knows_it_is_late)

    def let_go(self, what: str, token: int) -> None:
        if token not in self.tokens or self.process.is_dead:
            return
        del self.tokens[token]
        self._leases.beliefs.let_go(what, token)
        story = self._world.trace.story
        if story is not None and not self.process.is_running:
            facts_of(story).shut_down.add(token)
        if self._connection.lease_seconds > 0:
            return
        self._world.note(Stake.T3.value)
        if story is not None:
            facts_of(story).given_up.add(token)
        if self.session_id:  # A lock with a `ttl` outlasts a session that was closed as idle.
            self._on_lost(f"{what} at its local deadline", token=token)
        if self.is_spared:
            problem = f"{self.lane} loses its lease and {what}, although it is healthy and reaches a majority"
            self._world.fail(Violation("one failure costs no lease", problem, token=token))

    def let_go_of_timed(self, what: str, token: int) -> None:
        """Let go of a fetch or a lock, which may have ended by its own time."""
        self._leases.catch_up()
        self.let_go(what, token)

    def on_fetch_lost(self, problem: str, lease_ms: int, token: int) -> None:
        """Check that a fault can explain why a renewed fetch of this length is lost."""
        case = self._world.case
        is_usual = lease_ms >= case.subject.jobs.ttl_ms
        if self.process.is_running and ((self.is_spared and is_usual) or self._is_undisturbed(lease_ms)):
            detail = f"{self.lane} {problem}, although no fault keeps it from renewing the fetch in time"
            self._world.fail(Violation("renewals keep a fetch", detail, token=token))

    def _is_undisturbed(self, lease_ms: int) -> bool:
        shortest_ms = min(lease_ms, self._ttl_ms)
        is_struck = self.process.name in self._world.struck and not self._is_short_outage(shortest_ms)
        is_served = self.is_answered_promptly(lease_ms) or self._is_harmless_drop(lease_ms)
        return not is_struck and not self._leases.first_token and is_served

    def check_session(self, store: JobStore) -> None:
        """Check that a healthy process keeps a session in which it holds or awaits something."""
        used = self._used_session
        session = store.sessions.get(self.session_id)
        if used and used.id not in store.sessions:
            self._used_session = None
            self._on_lost("its session while it holds or awaits a job or a lock", session=used.id)
        elif session := session or used:
            self._used_session = session if session.leases or session.locks or session.waits else None

    def check_closed(self, store: JobStore) -> None:
        """Check that a healthy client which has shut down does not leave its session to expire."""
        if self.session_id in store.sessions and self._is_undisturbed(2 * REPLACE_MS):
            problem = f"{self.lane} has shut down, but leaves its session open instead of closing it"
            raise Violation("leases end in time [T5]", problem, session=self.session_id)

    def _on_lost(self, what: str, **about: Unpack[About]) -> None:
        if self.process.is_running and self._is_undisturbed(self._ttl_ms):
            problem = f"{self.lane} loses {what}, although no fault keeps it from renewing its lease in time"
            self._world.fail(Violation("leases last [T2]", problem, **about))

    def work_seconds(self, usual: float, *, is_endless: bool = False) -> float:
        """Return how long a task works. Some work until they are stopped or all faults end."""
        case = self._world.case
        share = case.subject.jobs.endless_ppm / MILLION
        is_endless = is_endless or (share > 0 and self.process.draw.random() < share)
        return max(usual, case.chaos_ns / SECOND - self._world.seconds()) if is_endless else usual
