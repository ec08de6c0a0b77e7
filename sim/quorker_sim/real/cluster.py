"""Leads a run of the real stack through its phases."""

from __future__ import annotations

from functools import partial
from typing import Final

import trio

from quorker_core.jobs.commands.catalogue import Command, RemoveRecurring, SetQueuePaused, SetServerPaused
from quorker_core.jobs.store import JobStore
from quorker_sim.cases.case import Case, Op, OpKind, by_time
from quorker_sim.oracles.checks import Violation
from quorker_sim.real.backups import Backup, restore_cluster, take_backups
from quorker_sim.real.client import RealClient
from quorker_sim.real.deployment import Deployment
from quorker_sim.real.devices import Computer, Process, Site
from quorker_sim.real.faults import Strike
from quorker_sim.real.loop import JumpingClock, run_loop
from quorker_sim.stories.story import RUN, Kind
from quorker_sim.world.kernel import SECOND
from quorker_sim.world.randomness import Stream
from quorker_sim.world.trace import Trace

POLL_SECONDS: Final = 0.07
PATIENCE_MS: Final = 1_000


class RealCluster:
    """Runs one case on the real stack. Call `run` once; `site` then has the verdict."""

    def __init__(self, case: Case, trace: Trace) -> None:
        assert case.jobs is not None, "real members have a job store"
        self.site = Site(case, trace, JumpingClock())
        self.deployment = Deployment(self.site, case.jobs)
        self.checks = self.deployment.checks
        self._clients = range(1, case.jobs.clients + 1)
        self._operator = Process(self.site, Computer(f"c{case.jobs.clients + 1}"))
        self._backups: list[Backup] = []
        self._served: set[RealClient] = set()  # those that have enqueued a job in this recovery
        if trace.story is not None:
            trace.story.now = self.site.run_ns

    def run(self) -> None:
        run_loop(self.site, self._main)

    async def _main(self) -> None:
        site = self.site
        async with trio.open_nursery() as site.nursery:
            try:
                with site.course:
                    await self._phases()
            except Exception as error:  # noqa: BLE001  # reported as a violation
                site.fail(error)
            finally:
                site.end()
                self.deployment.kill(*self.deployment.processes)
                self._operator.kill()

    async def _phases(self) -> None:
        case, deployment, checks = self.site.case, self.deployment, self.checks
        deployment.start(*deployment.computers)
        if case.restores:
            self._operator.start(partial(take_backups, deployment, self._backups))
        async with trio.open_nursery() as operations:
            operations.start_soon(self._ask_all)
            await self._chaos()
        store = await self._recover("all faults end")
        checks.jobs.compare(store)
        checks.jobs.scan(store)
        if case.restores:
            backup = Stream(case.seed, "restore").choice(self._backups)
            restore_cluster(deployment, backup)
            store = await self._recover("the cluster is restored from a backup")
            checks.check_holds("the restored cluster", store, backup.acknowledged)

    async def _chaos(self) -> None:
        async with trio.open_nursery() as faults:
            for fault in self.site.case.plan:
                faults.start_soon(Strike(self.deployment, fault).perform)
            await trio.sleep(self.site.case.chaos_ns / SECOND)
            faults.cancel_scope.cancel()
        self.site.is_calm = True

    async def _ask_all(self) -> None:
        for op in by_time(self.site.case.ops):
            if op.at_ns > self.site.now_ns():
                await trio.sleep_until(op.at_ns / SECOND)
            if client := self.deployment.clients.get(op.node):
                client.perform(op)

    async def _recover(self, text: str) -> JobStore:
        """Wait until each client is served and all jobs have ended. Return the store, which must be
        the same at all members."""
        site, deployment = self.site, self.deployment
        site.tell(RUN, Kind.PHASE, text)
        deadline_ns = site.now_ns() + site.case.calm_ns
        self._served.clear()
        self._set_wall_clocks()
        while missing := self._owed_to_clients() or self._owed_by_members():
            if site.now_ns() > deadline_ns:
                raise Violation("liveness", f"{text}, but {missing}")
            await trio.sleep(POLL_SECONDS)
        stores = {node.node_id: node.replica.store for node in deployment.nodes.values()}
        if len({store.digest() for store in stores.values()}) > 1:
            raise Violation("replicas are equal [C5]", f"the stores of {', '.join(deployment.nodes)} differ")
        deployment.processes["n1"].on_io()
        self.checks.check_invariants("n1", stores[1])
        return stores[1]

    def _set_wall_clocks(self) -> None:
        """Set all wall clocks to the latest time that a job waits for, so that all jobs end."""
        now, clocks = self.site.now_ns(), [each.clock for each in self.deployment.computers.values()]
        latest = max(self.checks.jobs.latest_due_wt, *(clock.wall_ms(now) for clock in clocks))
        for clock in clocks:
            clock.jump_wall(latest - clock.wall_ms(now))

    def _owed_to_clients(self) -> str:
        """Let each client enqueue and read a job. Return what does not work yet, or ""."""
        missing = ""
        for number in self._clients:
            client = self.deployment.clients.get(number)
            if client is None or not client.is_running:
                missing = f"c{number} does not start"
            elif client.open_calls:
                missing = f"a call of c{number} does not end"
            elif client not in self._served:
                missing = f"c{number} cannot enqueue and read a job"
                client.call(partial(self._probe, client))
        return missing or ("no backup ends" if self.site.case.restores and not self._operator.is_dead else "")

    async def _probe(self, client: RealClient) -> None:
        if client.declares_tasks:  # jobs may wait for a worker with their task
            client.subscribe()
        order = client.enqueue(Op(0, OpKind.SEND, client.id))
        while order.fate == "asked":  # noqa: ASYNC110  # an order has no event
            await trio.sleep(POLL_SECONDS / 2)
        if order.fate != "acknowledged":
            return
        if await client.read("state", client.known_jobs[-1], linearizable=False):
            self._served.add(client)
        elif self.checks.is_restored:  # no fault explains it
            raise Violation("liveness", f"c{client.id} cannot read its job {client.known_jobs[-1]}")

    def _owed_by_members(self) -> str:
        """Return the first thing that the cluster still has to do, or ""."""
        nodes, leader = self.deployment.nodes, self.deployment.leader
        if leader is None:
            return "no member leads"
        store = leader.replica.store
        if commands := _winding_up(store):
            for command in commands:
                self.deployment.clients[1].submit(command, PATIENCE_MS)
            return f"{commands[0]} has no effect"
        if unfinished := self.checks.jobs.unfinished(store):
            return f"the jobs {unfinished[:5]} do not end"
        for session in store.sessions.values():
            for resource in (*session.locks.values(), *session.waits.values()):
                return f"lock {resource} stays with session {session.id}"
        for name in self.deployment.members:
            raft = nodes[name].replica.raft if name in nodes else None
            if raft is None or raft.rejoining or raft.applied_index != leader.replica.raft.commit_index:
                return f"{name} does not catch up"
        return ""


def _winding_up(store: JobStore) -> list[Command]:
    """Return the commands after which the jobs can run out."""
    return [
        *map(RemoveRecurring, store.recurring),
        *(SetQueuePaused(queue.name, paused=False) for queue in store.queues.values() if queue.paused),
        *(SetServerPaused(name, paused=False) for name in store.paused_workers),
    ]
