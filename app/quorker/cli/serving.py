"""Runs a member or worker until a signal stops it."""

import logging
import math
import os
import signal
import socket
import sys
import traceback
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final

import trio

from quorker.admin.text import count_text
from quorker.application import App, load_app
from quorker.cli.options import DESERTED_SECONDS
from quorker.cli.program import failure_code
from quorker.connection_context import OpenConnection
from quorker.options import QueueChoice, WorkerSettings, WorkerSlots
from quorker.runtime.closed_output import ignore_closed_output
from quorker.runtime.first_process import continue_in_child
from quorker.runtime.loop_choice import enter_internal_loop
from quorker.runtime.unsupported import refuse_members_and_workers
from quorker.telemetry.task_logging import LogFormat, app_may_configure_logging, log_tasks
from quorker.values.failure import sole_member
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, NotApplied, QuorkerError
from quorker_transport.client.client import Client
from quorker_transport.loggers import get_logger
from quorker_transport.side_work import cause_of
from quorker_transport.systems import IS_WINDOWS

logger = get_logger("quorker.cli")

_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)


def prepare_process(log_level: str, log_format: LogFormat) -> None:
    """Set up the process of a member or worker. Call this before the app is imported."""
    refuse_members_and_workers()
    continue_in_child()
    ignore_closed_output()
    log_tasks(logging.getLevelNamesMapping()[log_level.upper()], log_format)


async def serve(run: Callable[[list[OpenConnection]], Awaitable[None]]) -> None:
    """Run a member or worker by calling `run` with a list, to which `run` adds the connections that
    it opens. If tasks ignore their cancellation at the end, exit the process, because trio would
    wait forever."""
    enter_internal_loop()
    opened: list[OpenConnection] = []
    failure: BaseException | None = None
    try:
        await run(opened)
    except BaseException as error:
        failure = error
        raise
    finally:
        if tasks := sorted({task for connection in opened for task in connection.running_tasks}):
            announce(f"stopped although these tasks ignored cancellation: {', '.join(tasks)}")
            os._exit(EXIT_OK if failure is None else _exit_code(failure))


def _exit_code(error: BaseException) -> int:
    """Print an error, with its traceback if it is unexpected, and return the exit code for it."""
    code = failure_code(error)
    if code is None:  # An error without an exit code is a bug.
        traceback.print_exception(error)
        return EXIT_REFUSED
    return code


@asynccontextmanager
async def until_stopped(who: str, *, at_eof: bool) -> AsyncGenerator[trio.Event]:
    """Yield an event that is set at the first stop signal. If `at_eof` is true, it is also set when
    standard input ends. The second signal ends the process. Each end names its cause."""
    try:
        async with trio.open_nursery() as watch:
            stop = trio.Event()
            watch.start_soon(_stop_on_signal, who, stop)
            if at_eof:
                watch.start_soon(_stop_at_eof, who, stop)
            yield stop
            watch.cancel_scope.cancel()
    except BaseException as error:
        # `failure_code` prints the line of a `QuorkerError`.
        if not isinstance(sole_member(error), QuorkerError) and (cause := cause_of(error)):
            logger.error("%s has stopped because of an error: %s", who, cause)
        raise


async def _stop_on_signal(who: str, stop: trio.Event) -> None:
    """Set `stop` at the first signal, and exit the process at the second SIGTERM or SIGINT.

    SIGHUP never counts toward these two signals: a closed terminal sends it twice, and systemd can
    send it together with SIGTERM. Under `nohup` it stays ignored.
    """
    hang_up = () if IS_WINDOWS or signal.getsignal(signal.SIGHUP) is signal.SIG_IGN else (signal.SIGHUP,)
    is_second = is_announced = False
    with trio.open_signal_receiver(*_STOP_SIGNALS, *hang_up) as signals:
        async for number in signals:
            if is_second and number in _STOP_SIGNALS:
                announce(f"{who} stops at once on a second signal, {signal.Signals(number).name}")
                os._exit(128 + number)
            is_second = is_second or number in _STOP_SIGNALS
            if not is_announced:
                is_announced = True
                announce(f"{who} stops on {signal.Signals(number).name}")
                stop.set()


async def _stop_at_eof(who: str, stop: trio.Event) -> None:
    async with trio.lowlevel.FdStream(os.dup(sys.stdin.fileno())) as stdin:
        async for _ in stdin:
            pass
    if not stop.is_set():
        announce(f"{who} stops because its standard input has closed (--stop-at-eof)")
    stop.set()


def announce(line: str) -> None:
    """Print a line about the process, or log it if that fails, as on a full disk."""
    try:
        print(line, flush=True)
    except OSError as error:
        logger.warning("cannot write to standard output (%s): %s", error.strerror, line)


def notify_ready() -> None:
    """Notify systemd that this process has started, for units with `Type=notify`."""
    path = os.environ.get("NOTIFY_SOCKET")
    if not path:
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as service_manager:
        try:
            service_manager.connect(f"\0{path[1:]}" if path.startswith("@") else path)
            service_manager.send(b"READY=1")
        except OSError as error:
            logger.warning("cannot tell the service manager at NOTIFY_SOCKET=%s: %s", path, error)


def report_waiting(connection: OpenConnection, seconds: float) -> None:
    """Print how many running jobs the shutdown waits for, and for how long."""
    if jobs := len(connection.running_tasks):
        wait = f"waiting up to {seconds:g} s"
        announce(f"{count_text(jobs, 'running job')}: {wait}; a second Ctrl-C stops now")


async def keep_connecting(client: Client, cluster: str | None) -> None:
    """Retry until a member answers, and warn early if nothing listens. Raises the errors that
    waiting cannot fix: a wrong secret, certificate or cluster name."""
    no_listener_seconds = DESERTED_SECONDS
    while True:
        try:
            return await client.wait_connected(f"cluster '{cluster}'", no_listener_seconds)
        except NotApplied as error:
            logger.warning("waiting for the cluster: %s", error)
            no_listener_seconds = math.inf


def load_working_app(target: str, workers: str | None) -> App:
    """Return the App at MODULE:app. Warns if it has no tasks to run: the module that defines them
    was probably not imported."""
    with app_may_configure_logging():
        app = load_app(target)
    if not app.tasks and workers != "0":
        logger.warning(
            '%s has no tasks, so its jobs will wait: name their modules, as in App("shop", imports=["shop.tasks"])',
            target,
        )
    return app


def work_text(workers: WorkerSlots | None, queues: QueueChoice | Sequence[str]) -> str:
    """Describe the slots and queues of a worker: `8 slots on mail, default`."""
    if isinstance(workers, Mapping):
        return "slots: " + ", ".join(f"{count} on {name}" for name, count in workers.items())
    slots = WorkerSettings.default_slots() if workers is None else workers
    if not slots:
        return "no slots"
    named = [f"{name} ({queues[name]})" for name in queues] if isinstance(queues, Mapping) else queues
    return f"{count_text(slots, 'slot')} on {', '.join(named)}"
