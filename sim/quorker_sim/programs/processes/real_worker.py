"""Runs quorker's real worker in a simulated process, with its hooks and its outbox relays.

Only the worker processes are missing: sync tasks run in threads, and the hooks of processes run
once for all those threads.
"""

import logging
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any, Final

import trio

from quorker.admin.declared_schedules import declaring
from quorker.application import App
from quorker.client.gateway import LoopGateway
from quorker.options import WorkerSettings
from quorker.worker.loops import AsyncioLoop
from quorker.worker.worker import OpenExecutor, open_worker_on
from quorker_sim.programs.app_process import narrated_executor, needs_worker_processes
from quorker_sim.programs.processes.process import here
from quorker_sim.programs.standard_library import Replacements
from quorker_sim.programs.threading.long_pauses import LONG_PAUSES
from quorker_sim.programs.threading.threads import in_thread

logger = logging.getLogger("quorker.worker")
RETRY_SECONDS: Final = 1.0


@asynccontextmanager
async def open_real_worker(
    app: App, gateway: LoopGateway, asyncio_loop: AsyncioLoop, settings: WorkerSettings
) -> AsyncGenerator[None]:
    """Run the App's worker in the calling process during the block."""
    executing = _open_executor(app, gateway, asyncio_loop)
    async with (
        open_worker_on(asyncio_loop, executing, gateway, app, settings),
        declaring(app, gateway.connection),
    ):
        yield


@asynccontextmanager
async def _open_executor(
    app: App, gateway: LoopGateway, asyncio_loop: AsyncioLoop
) -> AsyncGenerator[OpenExecutor]:
    has_processes = needs_worker_processes(app)
    if has_processes:
        for hook in app.at_process_start:
            while not await _succeeds(hook):  # noqa: ASYNC110  # A real worker would try another process.
                await trio.sleep(RETRY_SECONDS)
    yield narrated_executor(app, here(), gateway, asyncio_loop), Counter()
    if has_processes:
        for hook in app.at_process_stop:
            await _succeeds(hook)


async def _succeeds(hook: Callable[[], object]) -> bool:
    try:
        with LONG_PAUSES.as_worker_process(here()):
            await in_thread(hook)()
    except Exception:
        logger.exception("a hook of a worker process failed")
        return False
    return True


async def _call_stop_hook(real: Any, call: Coroutine[Any, Any, None]) -> None:
    """Skip the stop hooks of a process that has crashed, and unwinds after the run."""
    call.close() if here().is_dead else await real(call)


async def _join_relay(join: Callable[[float], None], seconds: float) -> None:
    if not here().is_dead:
        await trio.to_thread.run_sync(join, seconds)


def worker_patches() -> dict[str, object]:
    """Return the attributes that a run must patch for real workers, each with its replacement."""
    return {
        "quorker.worker.outbox_relay.in_thread": _join_relay,
        # These lists would keep the modules of all dead processes.
        "quorker.hooks._at_process_start": [],
        "quorker.hooks._at_process_stop": [],
    }


OF_WORKERS: Final[Replacements] = {"quorker.hooks:_call_quietly": _call_stop_hook}
