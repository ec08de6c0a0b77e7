"""Performs the operations on batches, recurring jobs and the storage API, and sends malformed
commands. `verdict.py` checks their outcomes."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from itertools import count
from typing import Any, Final

import trio

from quorker_core.errors import QuorkerError, Rejected
from quorker_core.jobs.commands import catalogue as c
from quorker_core.packing import Decoded
from quorker_jepsen_like.links import Proxies
from quorker_jepsen_like.real.clients import DEFINITE_SECONDS, ScenarioClient, ScenarioWorkload
from quorker_jepsen_like.real.pace import Stopwatch, TimeScale
from quorker_sim.cases.case import Case
from quorker_sim.cases.fields import HOUR_MS
from quorker_sim.cluster.cases.operations import (
    QUEUES,
    CancelFetchOp,
    CancelLockOp,
    DrawnOp,
    EnqueueOp,
    JobOp,
    LockOp,
    Op,
    OpKind,
    RecurOp,
)
from quorker_sim.cluster.cases.subjects import Members
from quorker_sim.oracles.model.malformed_commands import MALFORMED
from quorker_sim.workloads.job_requests import BRIEF_MS, KEPT, STRANGE
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection

K = OpKind
AT_AN_INSTANT: Final = 1024  # the bit of `draw` that schedules a brief job by the client's clock
FAR_MS: Final = 20_000  # A run does not wait for jobs that are due later than this after its end.


class FullWorkload(ScenarioWorkload):
    """Performs all operations that `quorker_sim.cluster.files.real_processes` lists."""

    def __init__(
        self, case: Case[Members], links: Proxies, pace: TimeScale, stopwatch: Stopwatch | None = None
    ) -> None:
        super().__init__(case, links, pace, stopwatch)
        self._strange = count()
        self._requests: dict[OpKind, Callable[[Any, ScenarioClient, Connection], Awaitable[None]]] = {
            K.BRIEF: self._brief,
            K.BATCH: self._batch,
            K.JOIN: self._join,
            K.CALL_OFF: self._call_off,
            K.RECUR: self._recur,
            K.OFFER: self._offer,
            K.FETCH: self._fetch,
            K.CANCEL_FETCH: self._cancel_fetch,
            K.CANCEL_LOCK: self._cancel_lock,
            K.STRANGE: self._send_strange,
        }

    async def _ask(self, op: Op, client: ScenarioClient, connection: Connection) -> None:
        await self._requests.get(op.kind, super()._ask)(op, client, connection)

    async def wind_up(self, connection: Connection) -> None:
        """Pause the recurring jobs, and delete the jobs that a wrong clock has scheduled far ahead,
        so that all work can end. If the members' clocks are wrong, a job may be due at any true
        time, so the verdict cannot say that it started early."""
        for name in self.record.schedules:
            await _try(connection, c.PauseRecurring(name, True, "end of the run", "judge"))
        keep_time = _members_keep_time(self._case)
        for job_id, at_wt in self.record.brief.items():
            if at_wt > (wall_ms() + FAR_MS if keep_time else 0):
                self.record.deleted.add(job_id)
                await _try(connection, c.DeleteJob(job_id))
        if not keep_time:
            self.record.brief = dict.fromkeys(self.record.brief, 0)

    async def _create_one(self, connection: Connection, job: c.NewJob) -> list[str]:
        async def submit() -> list[tuple[str, bool]]:
            return [((await connection.submit(c.EnqueueJobs((job,)), timeout=DEFINITE_SECONDS))[0], False)]

        return await self._create([job], submit)

    async def _brief(self, op: DrawnOp, _: ScenarioClient, connection: Connection) -> None:
        """Enqueue a job that is removed soon after its end, perhaps for an instant by the client's
        clock."""
        at_wt = wall_ms() + self._pace.ms(op.draw & 127) if op.draw & AT_AN_INSTANT else None
        job = self._new_job()._replace(retention_ms=self._pace.ms(BRIEF_MS + (op.draw & 127)), at_wt=at_wt)
        self.record.brief |= dict.fromkeys(await self._create_one(connection, job), at_wt or 0)

    # ------------------------------------------------------------------ batches

    def _draw(self, op: DrawnOp) -> Stream:
        return Stream(self._case.seed, "real", op.kind, op.node, op.draw)

    async def _batch(self, op: DrawnOp, client: ScenarioClient, connection: Connection) -> None:
        """Enqueue a batch of one to four jobs, and up to three callbacks that wait for its end."""
        draw = self._draw(op)
        jobs = tuple([self._new_job() for _ in range(draw.between(1, 4))])
        callbacks = tuple([self._new_job()._replace(on="any") for _ in range(draw.between(0, 3))])

        async def submit() -> list[tuple[str, bool]]:
            command = c.EnqueueBatch(f"batch of {client.name}", jobs, callbacks)
            batch_id, ids, callback_ids = await connection.submit(command, timeout=DEFINITE_SECONDS)
            client.known_batches = [*client.known_batches, batch_id][-KEPT:]
            self.record.callbacks |= dict.fromkeys(callback_ids, ids)
            return [(job_id, False) for job_id in (*ids, *callback_ids)]

        ids = await self._create([*jobs, *callbacks], submit)
        client.known_jobs += ids

    async def _join(self, op: DrawnOp, client: ScenarioClient, connection: Connection) -> None:
        if client.known_batches:
            job = self._new_job()._replace(batch_id=self._draw(op).choice(client.known_batches))
            ids = await self._create_one(connection, job)
            client.known_jobs += ids

    async def _call_off(self, op: JobOp, client: ScenarioClient, connection: Connection) -> None:
        if client.known_batches:
            await _try(connection, c.CancelBatch(client.known_batches[op.job % len(client.known_batches)]))

    # ------------------------------------------------------------------ recurring jobs

    async def _recur(self, op: RecurOp, _: ScenarioClient, connection: Connection) -> None:
        self.record.schedules.setdefault(op.name, set()).add(replace(op, at_ns=0, node=0))
        match op.act:
            case "pause" | "resume":
                command: c.Command = c.PauseRecurring(op.name, op.act == "pause", "maintenance", "somebody")
            case "trigger":
                command = c.TriggerRecurring(op.name)
            case "remove":
                command = c.RemoveRecurring(op.name)
            case _:
                cron, every_ms = (op.cron, 0) if op.act == "cron" else ("", self._pace.ms(op.interval_ms))
                misfire: Any = op.misfire  # The case allows only valid words.
                job = self._new_job(EnqueueOp(0, 0, queue=op.queue, unique=op.unique))._replace(tags=())
                command = c.SetRecurring(
                    op.name, job, cron, "UTC", every_ms, misfire, self._pace.ms(op.grace_ms)
                )
        await _try(connection, command)

    # ------------------------------------------------------------------ fetching and giving up

    async def _offer(self, op: Op, _: ScenarioClient, connection: Connection) -> None:
        """Create a job with the storage API, and enqueue it with a second call."""
        job = self._new_job()
        job_id = await _try(connection, c.CreateJob("", job.task, job.args, job.queue, (), HOUR_MS))
        if job_id is None:
            return
        steps = (
            c.SetJobState(job_id, "Enqueued", "", ()),
            c.PersistJob(job_id),
            c.AddToQueue(job.queue, job_id),
        )
        if await _try(connection, c.Transaction((c.JobInState(job_id, ("",)),), steps)) is not None:
            self.record.offered.add(job_id)

    async def _fetch(self, op: Op, _: ScenarioClient, connection: Connection) -> None:
        """Take the next job with the storage API, renew its lease, and give it back."""
        if fetched := await _try(connection, c.FetchNext((QUEUES[0],))):
            await _try(connection, c.RenewFetched(fetched[2]))
            await _try(connection, c.RequeueFetched(fetched[2]))

    async def _cancel_fetch(self, op: CancelFetchOp, _: ScenarioClient, connection: Connection) -> None:
        """Ask for a job, and release it unfinished."""
        for grant in map(c.grant_from_wire, await _try(connection, c.FetchJobs((QUEUES[0],), 1)) or ()):
            await trio.sleep(self._pace.seconds(op.for_ms * MS))
            await _try(connection, c.ReleaseJob(grant.job_id, grant.token))

    async def _cancel_lock(self, op: CancelLockOp, client: ScenarioClient, connection: Connection) -> None:
        lock = LockOp(op.at_ns, op.node, resource=op.resource, wait=True, hold_ms=op.after_ms)
        await self._lock(lock, client, connection)

    async def _send_strange(self, op: DrawnOp, _: ScenarioClient, connection: Connection) -> None:
        """Send the next malformed or extreme command."""
        position = (op.draw + next(self._strange)) % len(STRANGE)
        is_refused = False
        try:
            await connection.submit(STRANGE[position], timeout=DEFINITE_SECONDS)
        except Rejected:
            is_refused = True
        except QuorkerError:
            return
        if position < len(MALFORMED):
            self.record.malformed[is_refused] += 1


def _members_keep_time(case: Case[Members]) -> bool:
    is_set_wrong = any(clock.wall_offset_ms for clock in case.clocks[: len(case.nodes)])
    return not is_set_wrong and not any(fault.kind.startswith("wall-") for fault in case.plan)


async def _try(connection: Connection, command: c.Command) -> Decoded:
    """Return the value of a command, or None if it failed. The verdict must hold either way."""
    with suppress(QuorkerError):
        return await connection.submit(command, timeout=DEFINITE_SECONDS)
    return None
