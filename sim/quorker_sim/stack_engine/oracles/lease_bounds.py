"""Checks the bounds that guarantees T3 and T5 put on the end of a lease, in true time.

Code takes no time on the stack engine, so whatever is due has happened before the clock jumps. The
checks run at that moment, and ask whether a holder or the leader is about to sleep past its bound.
They need no rival that takes the lease, and no further entry in the log.
"""

import math
from collections.abc import Generator, Iterable, Mapping
from typing import Final

from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.store import JobStore
from quorker_core.member.replica import Replica
from quorker_core.raft.messages import NOBODY
from quorker_core.raft.roles import Leader
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.promised_times import BURST_MS, LOCAL_SHARE, MAINTENANCE_MS
from quorker_sim.cluster.cases.variants import rates_ppm
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.holders import fetch_of
from quorker_sim.oracles.lease_times import ROUNDING_MS, fastest_ppm
from quorker_sim.stack_engine.oracles.holdings import Holdings
from quorker_sim.stack_engine.violation_words import Phrase
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.world.phrases import format_instant
from quorker_sim.world.randomness import MILLION
from quorker_sim.world.units import SECOND
from quorker_sim.world.violation import Violation
from quorker_transport.member.driver import BUSY_PUMPS
from quorker_transport.member.node import Node

TIMER_MS_MAX: Final = 1_000
"""A member sleeps for at most this long. The simulator runs its timer in true time, so by a fast
clock it rings late by a share of that."""


def fetch_ends(store: JobStore) -> Generator[tuple[Phrase, int]]:
    for lease in map(store.leases.__getitem__, store.leases.fetched):
        what = Phrase(f"{fetch_of(lease.job_id)} with token {lease.token}", token=lease.token)
        yield what, lease.since_lt + store.limits.invisibility_ms


def lease_ends(store: JobStore) -> Generator[tuple[Phrase, int]]:
    """Yield each lease that the leader must end by itself, with the log time of its end."""
    yield from fetch_ends(store)
    for session in store.sessions.values():
        yield Phrase(f"session {session.id}", session=session.id), session.expires_lt
    for lock in store.locks.values():
        if lock.expires_lt:
            what = Phrase(f"the lock on {lock.resource} with token {lock.token}", token=lock.token)
            yield what, lock.expires_lt


def _longest_millisecond(errors_ppm: Iterable[int]) -> float:
    """Return the true seconds of one millisecond on the slowest clock. The timers of processes run
    in true time, so a fast clock does not shorten a wait."""
    return MILLION / (MILLION + min([0, *errors_ppm])) / 1000


class LocalDeadlines:
    """Checks that a holder stops within 0.8 of its lease after the last renewal [T3]. A renewal
    counts from its commit, because it was sent before that."""

    def __init__(self, world: StackWorld, holders: Mapping[int, Holdings]) -> None:
        self._world = world
        self._holders = holders
        case = world.case
        changes = (fault.amount for fault in case.plan if fault.kind is FaultKind.CLIENT_CLOCK_RATE)
        self._ms = _longest_millisecond(
            [*rates_ppm(case), *(each.rate_ppm for each in case.clocks), *changes]
        )
        self._deadlines: dict[int, float] = {}  # of sessions, fetches and locks with a `ttl`
        self._sessions: dict[int, int] = {}  # the session with which each token ends

    def on_applied(self, store: JobStore, outcome: ApplyResult) -> None:
        answered = {session for session, _, _ in outcome.replies}
        for session in store.sessions.values():
            if session.id in answered or session.id not in self._deadlines:
                self._renew(store, session.id, session.ttl_ms)
        for token, lease in store.leases.items():
            self._sessions[token] = lease.session
            if token in store.leases.fetched and lease.since_lt == store.lt:
                self._renew(store, token, store.limits.invisibility_ms)
        for lock in store.locks.values():
            if not lock.expires_lt:
                self._sessions[lock.token] = lock.session
            elif not any(lock.token in each.tokens for each in self._holders.values()):
                self._renew(store, lock.token, lock.expires_lt - store.lt)  # A waiter asks what is left.

    def _renew(self, store: JobStore, lease: int, length_ms: int) -> None:
        deadline = self._world.seconds() + (LOCAL_SHARE * length_ms + ROUNDING_MS) * self._ms
        self._deadlines[lease] = max(deadline, self._deadlines.get(lease, 0))
        if (story := self._world.trace.story) is not None:
            facts_of(story).deadlines[lease, store.applied_index] = self._world.told_ns(
                round(self._deadlines[lease] * SECOND)
            )

    def late_holder(self, until: float) -> Violation | None:
        """Return which running process would be past its deadline at the time `until`, if any."""
        for holder in self._holders.values():
            for token, what in holder.tokens.items():
                deadline = self._deadline_of(token)
                if deadline < until and not holder.paused and not holder.process.is_dead:
                    at_ns = self._world.told_ns(round(deadline * SECOND))
                    late = f"keeps using {what} beyond its local deadline of {format_instant(at_ns)}, when it must stop"
                    return Violation("no overlap [T3]", f"{holder.lane} {late}", at_ns=at_ns, token=token)
        return None

    def has_passed(self, token: int) -> bool:
        return self._deadline_of(token) < self._world.seconds()

    def _deadline_of(self, token: int) -> float:
        return min(self._deadlines.get(lease, math.inf) for lease in (token, self._sessions.get(token, 0)))


class LeaderDelays:
    """Checks that a leader ends a session, a fetch or a lock within 10 ms after its time [T5].

    Only the time counts in which the leader could act, and has nothing in flight. Each leader gets
    its own 10 ms. So does each entry that ends overdue leases, because an entry does bounded work.
    A leader that falls idle after a burst of messages gets `BURST_MS` more.

    A fast clock ends a lease early, which makes up for its late timer. So the timer excuses nothing
    beyond the lease's own length, unless the lease is so short that the timer was already running.
    """

    def __init__(self, world: StackWorld) -> None:
        self._world = world
        self._ms = _longest_millisecond(rates_ppm(world.case))
        self._timer_error_ms = TIMER_MS_MAX * fastest_ppm(world.case) / MILLION
        self._patience = (MAINTENANCE_MS + ROUNDING_MS) * self._ms
        self._latest: dict[tuple[int, Phrase, int], float] = {}  # the true end, by term and lease
        self._newest = (0, 0)  # the term and index of the newest entry
        self._made_at = 0.0  # the time of that entry
        self._first: tuple[Phrase, int] | None = None  # the lease that ends first, once that entry is applied
        self._waiting_for: object = None
        self._waited = self._excused = 0.0

    def check(self, leader: Node, until: float) -> None:
        """Check a running leader that is about to sleep until the time `until`."""
        raft = leader.replica.raft
        store = leader.replica.store
        now = self._world.seconds()
        if self._newest != (newest := (raft.term, raft.last_index)):
            self._newest = newest
            self._made_at = now
            self._first = None
        if not _is_free(leader.replica):
            return
        if self._first is None:
            ends = [*lease_ends(store)]
            self._date(raft.term, ends, store.lt)
            self._first = min(ends, key=lambda each: each[1], default=(Phrase(""), 0))
            overdue = sum(end_lt <= self._first[1] for _, end_lt in ends)
            if self._waiting_for != (waiting_for := (raft.term, self._first, overdue)):
                self._waiting_for = waiting_for
                self._waited = 0.0
                self._excused = 0.0
        what, end_lt = self._first
        if not what:
            return
        due = self._made_at + (end_lt - store.lt + self._timer_error_ms) * self._ms
        due = min(due, self._latest[raft.term, what, end_lt])
        self._waited += max(0.0, until - max(now, due))
        if self._waited and leader.driver._pumps >= BUSY_PUMPS:  # pyright: ignore[reportPrivateUsage]
            self._excused = BURST_MS * self._ms
        if self._waited > self._patience + self._excused:
            late = f"{self._waited * 1000:.0f} ms after it runs out, instead of at most {MAINTENANCE_MS} ms"
            problem = f"n{leader.node_id}, the leader, waits to end {what} until {late}"
            raise Violation("leases end in time [T5]", problem, **what.about)

    def _date(self, term: int, ends: Iterable[tuple[Phrase, int]], lt: int) -> None:
        """Note the true time by which each new or renewed lease has run out."""
        known, self._latest = self._latest, {}
        for what, end_lt in ends:
            is_long = end_lt - lt > TIMER_MS_MAX + self._timer_error_ms
            latest = self._made_at + (end_lt - lt) * self._ms if is_long else math.inf
            self._latest[term, what, end_lt] = known.get((term, what, end_lt), latest)


def _is_free(leader: Replica) -> bool:
    role = leader.raft.acting_as
    is_staying = isinstance(role, Leader) and role.transfer_to == NOBODY
    return is_staying and leader.store_index == leader.raft.last_index
