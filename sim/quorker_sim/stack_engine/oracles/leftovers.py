"""Checks that, soon after the faults have ended, the store holds nothing that no caller uses.

A session can survive an outage that its calls do not. What such a call has asked for, or has failed
to give back, would then stay with the session. A fetch or a lock with a `ttl` counts too, although
it would expire some time later. What a dead process holds is a matter of guarantee T5.

A call does not know its token before it is answered. So calls are counted: each open call explains
one token or ticket of its lock, or one fetch from its queue.

A worker must also forget each job whose lease has ended, or its shutdown would wait for that job.
"""

from collections.abc import Generator, Iterable
from typing import Final

from quorker_core.jobs.records.sessions import Session
from quorker_core.jobs.store import JobStore
from quorker_core.session import SessionConfig
from quorker_core.timing import stuck_ms
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.subjects import OnStack
from quorker_sim.stack_engine.oracles.holdings import Holdings
from quorker_sim.stack_engine.oracles.situations import Situations
from quorker_sim.stack_engine.violation_words import Phrase
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.world.units import SECOND
from quorker_sim.world.violation import Violation
from quorker_transport.client.route import NEXT_DIAL_SECONDS
from quorker_transport.network.peers import PAUSE_MAX

LATENCIES: Final = 30  # for a handshake and three commands: a probe, the repeated request and its undoing


def give_back_seconds(case: Case[OnStack]) -> float:
    """Return how long a process may need to give something back once the faults have ended. At
    worst, it waits for an election, gives up a silent member, dials again and repeats a command."""
    jobs = case.subject.jobs
    election_ms = 2 * case.subject.election_timeout_ms
    waits_ms = election_ms + stuck_ms(jobs.ttl_ms) + SessionConfig("").retransmit_ms
    latency_ns = max(case.network.median_ns, case.disk.median_ns)
    return waits_ms / 1000 + PAUSE_MAX + NEXT_DIAL_SECONDS + LATENCIES * latency_ns / SECOND


class Leftovers:
    """Follows what the living processes keep without using it, while the cluster recovers."""

    def __init__(self, world: StackWorld, situations: Situations) -> None:
        self._world = world
        self._unstarted = situations.unstarted
        self._seen_at: dict[Phrase, float] = {}  # when each leftover was first seen

    def check(self, store: JobStore, holders: Iterable[Holdings]) -> str:
        """Return one leftover, or "". Raise a violation if one has stayed for too long."""
        now = self._world.seconds()
        left = [
            Phrase(f"c{each.id} keeps {what}", **what.about)
            for each in holders
            for what in self._of_process(store, each)
        ]
        self._seen_at = {what: self._seen_at.get(what, now) for what in left}
        for what, since in self._seen_at.items():
            if now - since > give_back_seconds(self._world.case):
                problem = f"{what} for {now - since:.1f} s without using it, instead of giving it up"
                raise Violation("calls leave nothing behind", problem, **what.about)
        return left[0] if left else ""

    def _of_process(self, store: JobStore, holder: Holdings) -> Generator[Phrase]:
        if holder.process.is_dead or (session := store.sessions.get(holder.session_id)) is None:
            return
        locks = {each.token: each.resource for each in store.locks.values() if each.session == session.id}
        locks |= session.waits
        for number in holder.asking.unexplained(locks):
            if number in session.waits:
                yield Phrase(f"token {number} in the queue of the lock {locks[number]}", lock=locks[number])
            else:
                yield Phrase(f"token {number} of the lock {locks[number]}", token=number)
        queues = {each: store.leases[each].queue for each in session.leases if each in store.leases.fetched}
        for token in holder.fetching.unexplained(queues):
            yield Phrase(f"token {token} of the fetched job {store.leases[token].job_id}", token=token)
        if holder.slots:
            yield from self._of_worker(store, holder, session)
        if holder.worker and not holder.tokens:
            for token, job in holder.worker._jobs.items():  # pyright: ignore[reportPrivateUsage]
                if token not in store.leases:
                    attempt = f"the ended attempt of job {job.grant.job_id} with token {token}"
                    yield Phrase(f"{attempt} in memory", token=token)

    def _of_worker(self, store: JobStore, holder: Holdings, session: Session) -> Generator[Phrase]:
        """A busy worker may have jobs that wait for a slot, and may have lent slots."""
        for token in session.leases:
            is_used = token in holder.tokens or (holder.tokens and token in self._unstarted)
            if not is_used and token not in store.leases.fetched:
                yield Phrase(f"token {token} of job {store.leases[token].job_id}", token=token)
        if not holder.tokens and session.asked > holder.slots:
            yield Phrase(f"slot {session.asked}, beyond its own {holder.slots},", session=session.id)
