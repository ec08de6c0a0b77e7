"""Lets clients send plain commands, which the reference model judges until the first restore."""

from __future__ import annotations

from functools import partial
from typing import Final

import trio

from quorker_core.jobs.commands.catalogue import Command, RemoveRecurring, SetQueuePaused, SetServerPaused
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.store import JobStore
from quorker_core.raft.messages import Entry
from quorker_sim.cases.case import Op, OpKind
from quorker_sim.oracles.checks import Violation
from quorker_sim.real.checks import Checks
from quorker_sim.real.client import RealClient
from quorker_sim.real.devices import Process, Site
from quorker_sim.real.workload import BackupContents, TakenBackup
from quorker_transport.client.client import Client
from quorker_transport.member.node import Node

POLL_SECONDS: Final = 0.035
PATIENCE_MS: Final = 1_000


class CommandWorkload:
    """Implements `RealWorkload` with the operations that simulated clients have too."""

    def __init__(self, site: Site, clients: int) -> None:
        self._checks = Checks(site)
        self._numbers = range(1, clients + 1)
        self._clients: dict[int, RealClient] = {}
        self._served: set[RealClient] = set()  # those that have enqueued a job in this recovery
        self._restored: TakenBackup | None = None

    async def serve(self, number: int, process: Process, cluster: Client | Node) -> None:
        self._clients[number] = RealClient(number, process, cluster, self._checks)
        await self._clients[number].serve()

    def perform(self, op: Op) -> None:
        if client := self._clients.get(op.node):
            client.perform(op)

    def on_entry(self, node: int, entry: Entry, outcome: ApplyResult | None) -> None:
        if self._restored is None:
            self._checks.on_entry(node, entry, outcome)

    def acknowledged(self) -> list[str]:
        return self._checks.lasting_jobs()

    def on_backup(self, backup: TakenBackup, contents: BackupContents) -> None:
        self._checks.check_holds("a backup", contents.store, backup.acknowledged)

    def on_restored(self, backup: TakenBackup) -> None:
        self._restored, self._checks.is_restored = backup, True

    def begin_recovery(self) -> None:
        self._served.clear()

    def latest_wt(self) -> int:
        return self._checks.jobs.latest_due_wt

    def missing(self, store: JobStore) -> str:
        if missing := self._owed_to_clients():
            return missing
        if commands := _winding_up(store):
            for command in commands:
                self._clients[1].submit(command, PATIENCE_MS)
            return f"{commands[0]} has no effect"
        if unfinished := self._checks.jobs.unfinished(store):
            return f"the jobs {unfinished[:5]} do not end"
        for session in store.sessions.values():
            for resource in (*session.locks.values(), *session.waits.values()):
                return f"lock {resource} stays with session {session.id}"
        return ""

    def _owed_to_clients(self) -> str:
        """Let each client enqueue and read a job. Return what does not work yet, or ""."""
        missing = ""
        for number in self._numbers:
            client = self._clients.get(number)
            if client is None or not client.is_running:
                missing = f"c{number} does not start"
            elif client.open_calls:
                missing = f"a call of c{number} does not end"
            elif client not in self._served:
                missing = f"c{number} cannot enqueue and read a job"
                client.call(partial(self._probe, client))
        return missing

    async def _probe(self, client: RealClient) -> None:
        if client.declares_tasks:  # jobs may wait for a worker with their task
            client.subscribe()
        order = client.enqueue(Op(0, OpKind.SEND, client.id))
        while order.fate == "asked":  # noqa: ASYNC110  # an order has no event
            await trio.sleep(POLL_SECONDS)
        if order.fate != "acknowledged":
            return
        if await client.read("state", client.known_jobs[-1], linearizable=False):
            self._served.add(client)
        elif self._restored:  # no fault explains it
            raise Violation("liveness", f"c{client.id} cannot read its job {client.known_jobs[-1]}")

    async def judge(self, store: JobStore) -> None:
        if self._restored:
            self._checks.check_holds("the restored cluster", store, self._restored.acknowledged)
        else:
            self._checks.jobs.compare(store)
            self._checks.jobs.scan(store)


def _winding_up(store: JobStore) -> list[Command]:
    """Return the commands after which the jobs can run out."""
    return [
        *map(RemoveRecurring, store.recurring),
        *(SetQueuePaused(queue.name, paused=False) for queue in store.queues.values() if queue.paused),
        *(SetServerPaused(name, paused=False) for name in store.paused_workers),
    ]
