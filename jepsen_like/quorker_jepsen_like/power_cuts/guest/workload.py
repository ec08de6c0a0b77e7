"""Enqueues and runs jobs, takes locks and makes backups, and reports each acknowledgement."""

import random
from contextlib import suppress
from itertools import count
from typing import Final

import trio

from quorker.application import App
from quorker.connection_context import ConnectionContext
from quorker.context import current_job
from quorker.errors import JobPending, LockLost
from quorker.jobs import JobHandle
from quorker_core.errors import NotApplied, Unknown
from quorker_jepsen_like.power_cuts.events import Completed, Enqueued, Ran, report
from quorker_jepsen_like.power_cuts.guest.copies import copy_forever
from quorker_jepsen_like.power_cuts.guest.members import (
    CLUSTER,
    PATIENCE_SECONDS,
    MemberProcess,
    addresses_of,
    mount_point,
)
from quorker_jepsen_like.power_cuts.guest.survey import take_lock
from quorker_jepsen_like.power_cuts.plan import Round, Trouble
from quorker_jepsen_like.waiting import poll

SMALL_JOB_BYTES: Final = 4000
REAL_JOB_BYTES: Final = 400_000  # These fill segments of the real size within one boot.
PRODUCERS: Final = 3
WORKERS: Final = 4
LOCK_PAUSE_SECONDS: Final = 0.02
WAITING_SHARE: Final = 0.1  # of the jobs wait for a later boot, and half of those have a large value
KILL_AFTER_JOBS: Final = (5, 15)
SETBACKS: Final = (NotApplied, Unknown, JobPending, LockLost)  # These promise nothing.


class Workload:
    """Is the application of one boot. Its jobs return the first bytes of their argument."""

    def __init__(self, plan: Round, boot: int, process: MemberProcess) -> None:
        self._plan = plan
        self._boot = boot
        self._process = process
        self._job_bytes = job_bytes = REAL_JOB_BYTES if plan.has_real_sizes else SMALL_JOB_BYTES
        self._numbers = count(1)
        self._app = App(
            CLUSTER, runs_in="trio", large_values=mount_point(0) / "large", payload_bytes_max=2 * job_bytes
        )

        async def echo(data: bytes) -> bytes:
            report(Ran(current_job.id, current_job.fence))
            return data[:job_bytes]

        self._echo = self._app.task(name="echo")(echo)

    def connected(self, workers: int = WORKERS, timeout: float = PATIENCE_SECONDS) -> ConnectionContext:
        queues = ["default", *(_queue_for_later(boot) for boot in range(self._boot))]
        addresses = addresses_of(self._plan).values()
        return self._app.connect(*addresses, workers=workers, queues=queues, timeout=timeout)

    async def run_forever(self) -> None:
        async with self.connected(), trio.open_nursery() as nursery:
            nursery.start_soon(copy_forever)
            nursery.start_soon(self._lock_forever)
            for _ in range(PRODUCERS):
                nursery.start_soon(self._produce_forever)

    async def finish_all_jobs(self) -> None:
        """Run all jobs. Those that ran at the last cut first wait for their lease to expire."""

        async def is_idle() -> bool | None:
            counts = await self._app.monitoring.astatistics()
            return None if counts["enqueued"] or counts["processing"] else True

        async with self.connected():
            await poll(is_idle, "all jobs have finished", PATIENCE_SECONDS)

    def draw_argument(self) -> bytes:
        return random.randbytes(random.randrange(1, self._job_bytes))

    async def enqueue(self, data: bytes, queue: str = "default") -> JobHandle[bytes]:
        job = await self._echo.using(queue=queue).aenqueue(data)
        report(Enqueued(job.id))
        return job

    async def await_result(self, job: JobHandle[bytes], data: bytes) -> None:
        report(Completed(job.id, await job.aresult(PATIENCE_SECONDS) == data))

    async def _produce_forever(self) -> None:
        while True:
            with suppress(*SETBACKS):
                await self._produce()
            if self._plan.trouble is Trouble.KILLS and next(self._numbers) in KILL_AFTER_JOBS:
                self._process.kill()

    async def _produce(self) -> None:
        if random.random() < WAITING_SHARE:
            size = random.choice((1, 3)) * self._job_bytes
            await self.enqueue(random.randbytes(size), _queue_for_later(self._boot))
        else:
            data = self.draw_argument()
            await self.await_result(await self.enqueue(data), data)

    async def _lock_forever(self) -> None:
        while True:
            with suppress(*SETBACKS):
                await take_lock(self._app)
            await trio.sleep(LOCK_PAUSE_SECONDS)


def _queue_for_later(boot: int) -> str:
    return f"after-boot-{boot}"
