"""Decides from observations of real processes when the work of a deployment has ended.

It knows nothing of the simulated run, so the comparison can expose a wrong ending. It does not ask
why work is stuck either. Each unfinished thing has a time after which it would have ended by
itself. If nothing changes for that long, and then for two more leases, the work cannot go on.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

import trio

from quorker.admin import reads
from quorker.demo.ledger import read_ledger
from quorker_core.errors import QuorkerError
from quorker_core.jobs.records.lifecycle import ENQUEUED, PROCESSING, SCHEDULED
from quorker_jepsen_like.real.deployments.cluster import DeploymentCluster
from quorker_jepsen_like.real.scripts import ScriptedWorkload
from quorker_jepsen_like.real.workers import LEDGER_OFFSET
from quorker_sim.cases.case import FaultKind, JobsKnobs
from quorker_sim.cases.deployments.faults import ENDLESS_WAIT_MS
from quorker_sim.cases.long_work import LONGEST_WORK_NS
from quorker_sim.cases.real_stack import timing_of
from quorker_sim.world.units import SECOND
from quorker_transport.client.client import open_client

POLL_SECONDS: Final = 0.5
ANSWER_SECONDS: Final = 2.0
ELECTIONS: Final = 3
ALL_ENDED: Final = "All work has ended."


class Left(NamedTuple):
    """Describes unfinished work, which may take `ms` without any visible change."""

    what: str
    ms: int = 0


class ObservedEnding:
    """Watches the processes, the store, the calls of `workload` and the changes of the members.
    `states` has the newest count of the jobs in each state, or None if no leader has answered."""

    def __init__(
        self, cluster: DeploymentCluster, workload: ScriptedWorkload, are_changed: trio.Event
    ) -> None:
        self._cluster = cluster
        self._workload = workload
        self.states: Mapping[str, int] | None = None
        self._record = workload.record
        self._are_changed = are_changed
        self._case = cluster.case
        self._knobs = cluster.case.jobs or JobsKnobs()

    async def wait(self) -> str:
        """Return the last sentence of the story. Call this after the last line of the file."""
        spare_ms = 2 * self._knobs.ttl_ms + ELECTIONS * timing_of(self._case).election_ms
        seen: set[object] = set()
        changed_at = trio.current_time()
        with trio.move_on_after(LONGEST_WORK_NS / SECOND):
            while True:
                await trio.sleep(POLL_SECONDS)
                in_processes = [*self._in_processes()]  # first, because a call may still add a job
                self.states = await self._states()
                left = [*self._in_store(self.states), *in_processes]
                if not left:
                    return ALL_ENDED
                # What was seen before is no progress, as when leaders come and go.
                state = (*left, len(read_ledger(self._cluster.ledger)), len(self._record.timed))
                if state not in seen:
                    seen.add(state)
                    changed_at = trio.current_time()
                quiet = trio.current_time() - changed_at
                if 1000 * quiet > spare_ms + max(each.ms for each in left):
                    return f"Nothing has changed for {quiet:.0f} s, and {left[0].what}."
        return "The run stops before the work has ended."

    async def _states(self) -> Mapping[str, int] | None:
        """Return the leader's count of the jobs in each state, or None without an answer."""
        address = self._cluster.addresses.get(await self._cluster.leader() or 0)
        if address is not None:
            with trio.move_on_after(ANSWER_SECONDS), suppress(QuorkerError):
                async with open_client([address], name="observer", observer=True) as leader:
                    return await reads.run(leader, reads.state_counts())
        return None

    def _in_store(self, states: Mapping[str, int] | None) -> Iterator[Left]:
        if states is None:
            yield Left("no leader answers")
            return
        unfetched = len(self._record.offered - self._record.settled)  # They wait for nobody.
        if states.get(ENQUEUED, 0) > unfetched:
            yield Left(f"the store has jobs that are {ENQUEUED} ({states[ENQUEUED]})")
        if count := states.get(PROCESSING):
            fetch_ms = self._knobs.invisibility_ms if unfetched else 0
            yield Left(f"the store has jobs that are {PROCESSING} ({count})", fetch_ms)
        if count := states.get(SCHEDULED):
            clocks = (fault for fault in self._case.plan if fault.kind is FaultKind.CLOCK_WRONG_FOR_GOOD)
            delay_ms = max((op.delay_ms for op in self._case.ops), default=0)
            delay_ms += sum(abs(fault.amount) for fault in clocks)
            yield Left(f"the store has jobs that are {SCHEDULED} ({count})", delay_ms)

    def _in_processes(self) -> Iterator[Left]:
        cluster = self._cluster
        if not self._are_changed.is_set():
            yield Left("a change of the members is not made")
        for name in self._case.process_names:
            if cluster.is_alive(name) and cluster.trouble_of(name) == "down":
                yield Left("a process does not stop", self._knobs.grace_ms)
            elif cluster.is_starting(name):
                yield Left("a process does not start")
        if self._runs_a_job():
            yield Left("a job still runs", max(op.work_ms for op in self._case.ops))
        for op in self._workload.under_way:
            if not cluster.trouble_of(self._case.hosts_of_clients[op.node - 1]):
                wait_ms = 0 if op.wait_for_ms == ENDLESS_WAIT_MS else op.wait_for_ms
                yield Left("an operation does not end", op.patience_ms + wait_ms + op.work_ms + op.hold_ms)

    def _runs_a_job(self) -> bool:
        """Return whether a process that is awake has begun a job, and not ended it."""
        cluster = self._cluster
        offset = trio.current_time() - time.time()
        for run in read_ledger(cluster.ledger):
            host = self._case.hosts_of_clients[run.node % LEDGER_OFFSET - 1]
            has_restarted = any(name == host and at > run.started + offset for at, name in cluster.starts)
            if not (run.ended or has_restarted or cluster.trouble_of(host)):
                return True
        return False
