"""The worker process: runs plain tasks, one at a time, for the node at the other end of its pipe.

It loads the app and finds a task by module and name, so only data crosses the pipe.
When its node dies, the pipe closes and the task is killed at once, because another worker will get
its job (guarantee T3).
"""

from __future__ import annotations

import faulthandler
import itertools
import os
import queue
import signal
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from quorker.client.gateway import Request, disinherit_gateway, inherit_gateway
from quorker.client.lock_requests import Held, why_over
from quorker.context import JournalWriter, enter_job, job_context
from quorker.errors import NotConnected
from quorker.hooks import start_process, with_job_hooks
from quorker.jobs import Parent, ReadResult
from quorker.runtime.app_origin import AppIdentity
from quorker.runtime.closed_output import ignore_closed_output
from quorker.runtime.importing import MAIN, MAIN_IN_CHILD, ModuleLocation, import_located, whereabouts
from quorker.runtime.late_imports import import_the_rest
from quorker.runtime.task_logging import LogFormat, app_may_configure_logging, log_tasks
from quorker.tasks import RegisteredTask
from quorker.telemetry import sentry
from quorker.values.failure import describe, error_line, failure_to_wire, raised_failure, timed_out
from quorker.values.payload import decode_call
from quorker.values.typed_values import packed_result, typed_arguments
from quorker.worker.app_loading import AppSetup, load_described_app, require_hooks
from quorker.worker.child_protocol import (
    FIND_CLUSTER,
    IS_SHUTTING_DOWN,
    OF_APP,
    ChildCall,
    FrameReader,
    pack_frame,
    request_to_wire,
    settle_answer,
)
from quorker.worker.log_forwarding import follow_loggers
from quorker.worker.process_exit import die_with_descendants, prepare_exit
from quorker.worker.surroundings import call_unchanged
from quorker_core.errors import ConfigurationError
from quorker_core.jobs.commands.new_job import JobGrant, grant_from_wire
from quorker_transport.clock import wall_ms

_READ_BYTES: Final = 65536
_NOTES_PAUSE_SECONDS: Final = 0.1
_ASK_SECONDS: Final = 0.1
_LEFT: Final = -1

import_the_rest()  # now the folders of the app come last in sys.path


class Pipe:
    """The worker process's end of the pipe. A thread reads it, so a dead node is noticed while a
    task runs."""

    def __init__(self, read_fd: int, write_fd: int) -> None:
        self._read_fd = read_fd
        self._write_fd = write_fd
        self._arrived: queue.SimpleQueue[Sequence[Any] | None] = queue.SimpleQueue()
        self._write_lock = threading.Lock()
        self._answers: dict[int, queue.SimpleQueue[Any]] = {}
        self._numbers = itertools.count()
        self._is_closed = False
        self.is_busy = False

    def start(self) -> None:
        threading.Thread(target=self._read_until_closed, name="quorker-pipe", daemon=True).start()

    def receive(self) -> Sequence[Any] | None:
        """The next frame, or None if the node closed the pipe."""
        return self._arrived.get()

    def ask(self, ask: Sequence[Any]) -> Any:
        """The node's reply. Leftover threads of earlier tasks send requests too, so each reply goes
        to the thread that sent the request."""
        if self._write_fd == _LEFT:
            raise NotConnected(
                "a process that a task has forked cannot reach the store: call it in the task itself"
            )
        if self._is_closed:
            raise NotConnected(
                "this worker process is exiting and cannot reach the cluster through its worker: make the call "
                "inside `with app.connect(address):`"
            )
        number, answer = next(self._numbers), queue.SimpleQueue[Any]()
        self._answers[number] = answer
        self.send("ask", number, ask)
        return answer.get()

    def leave(self) -> None:
        """For a process forked by a task: if it kept the pipe open, the node would not notice the
        end of the worker process."""
        if self._write_fd == _LEFT:  # in a nested fork, the numbers may belong to files of the task
            return
        os.close(self._read_fd)
        os.close(self._write_fd)
        self._write_fd = _LEFT
        self._write_lock = threading.Lock()
        self._arrived.put(None)  # ends this process if it returns from the task

    def send(self, kind: str, *fields: object) -> None:
        """Send a frame. Does not return if the node is gone."""
        if self._write_fd == _LEFT:
            return
        frame = memoryview(pack_frame(kind, *fields))
        try:
            with self._write_lock:
                while frame:
                    frame = frame[os.write(self._write_fd, frame) :]
        except BrokenPipeError:
            die_with_descendants()

    def send_log(self, logger: str, record: str) -> bool:
        """Send a log record if the worker reads the pipe now. Returns whether it does."""
        is_read = self.is_busy and self._write_fd != _LEFT
        if is_read:
            self.send("log", logger, record)
        return is_read

    def _read_until_closed(self) -> None:
        reader = FrameReader()
        while data := os.read(self._read_fd, _READ_BYTES):
            for frame in reader.feed(data):
                if frame[0] == "answer":
                    self._answers.pop(frame[1]).put(frame[2])
                else:
                    self._arrived.put(frame)
        if self.is_busy:
            die_with_descendants()
        self._is_closed = True
        self._arrived.put(None)


class PipeGateway:
    """Sends requests through the worker that started this process.

    They go to the cluster of the App `identity`, or without one to the cluster of the worker.
    """

    def __init__(self, pipe: Pipe, identity: AppIdentity | None = None, cluster: str = "") -> None:
        self.cluster = cluster
        self._pipe = pipe
        self._identity = identity

    async def request(self, ask: Request) -> Any:
        return self.request_blocking(ask)

    def request_blocking(self, ask: Request) -> Any:
        wire = request_to_wire(ask)
        return settle_answer(
            self._pipe.ask(wire if self._identity is None else [OF_APP, self._identity, wire])
        )

    def is_shutting_down(self) -> bool:
        """Whether the node is shutting down."""
        return bool(settle_answer(self._pipe.ask(IS_SHUTTING_DOWN)))

    def now_wt(self) -> int:
        return wall_ms()

    def why_lost(self, resource: str, held: Held) -> str:
        return why_over(held)


class NodeShutdown:
    """Asks the node at most ten times a second whether it is shutting down.

    It never reports a cancelled job: the node kills this process then.
    """

    is_cancelled = False

    def __init__(self, gateway: PipeGateway) -> None:
        self.knows_time_is_up = False
        self._gateway = gateway
        self._is_shutting_down = False
        self._again = 0.0

    def on_time_up(self) -> None:
        self.knows_time_is_up = True

    @property
    def is_shutting_down(self) -> bool:
        now = time.monotonic()
        if not self._is_shutting_down and now >= self._again:
            self._is_shutting_down = self._gateway.is_shutting_down()
            self._again = now + _ASK_SECONDS
        return self._is_shutting_down


class PipeJournal:
    """Sends the journal of a task: the first notes at once, so that they survive a crash, later
    ones with pauses."""

    def __init__(self, pipe: Pipe) -> None:
        self.writer = JournalWriter(self._on_news)
        self._pipe = pipe
        self._sending = threading.Lock()
        self._is_open = True
        self._sent = -_NOTES_PAUSE_SECONDS

    def _on_news(self) -> None:
        wait = self._sent + _NOTES_PAUSE_SECONDS - time.monotonic()
        if wait <= 0:
            self._send()
            return
        later = threading.Timer(wait, self._send)
        later.daemon = True
        later.start()

    def _send(self) -> None:
        with self._sending:
            notes = self.writer.take() if self._is_open else None
            if notes is not None:
                self._sent = time.monotonic()
                self._pipe.send("notes", *notes)

    def close(self) -> None:
        """Send the last notes, before the outcome of the task."""
        self._send()
        with self._sending:
            self._is_open = False


class WorkerProcess:
    """Carries out the orders of the worker. `load` and `run` return the frame with the outcome."""

    def __init__(self, pipe: Pipe) -> None:
        self.is_importing = False
        self._pipe = pipe
        self._gateway = PipeGateway(pipe)
        self._gateways: dict[AppIdentity, PipeGateway] = {}
        self._setup: AppSetup | None = None
        self._app: object = None

    def gateway_of(self, identity: AppIdentity, tasks: Mapping[str, RegisteredTask]) -> PipeGateway | None:
        """Return the gateway to the cluster of an App, or None if the worker does not know that
        cluster."""
        if self._setup is None:  # the worker has no App, so there is only one cluster
            return self._gateway
        if identity not in self._gateways:
            functions = {
                name: whereabouts(task.function).replace(MAIN_IN_CHILD, MAIN) for name, task in tasks.items()
            }
            cluster = settle_answer(self._pipe.ask([FIND_CLUSTER, identity, functions]))
            if cluster:
                self._gateways[identity] = PipeGateway(self._pipe, identity, cluster)
        return self._gateways.get(identity)

    def load(self, where: ModuleLocation, setup: AppSetup | None) -> tuple[Any, ...]:
        """Load the app and import the module of a task. The job's timeout does not include this
        time."""
        is_first = self._setup is None
        self.is_importing = True
        try:
            self._import(where, setup)
        except BaseException as error:  # noqa: BLE001  # the job fails with it
            return "failed", *failure_to_wire(raised_failure(error), is_reported=False)
        finally:
            self.is_importing = False
        try:
            start_process()
        except BaseException as error:  # noqa: BLE001  # the job waits for another process
            failure = describe(error)
            return "unready", error_line(failure.kind, failure.message)
        if is_first and setup is not None:
            follow_loggers(setup.loggers, self._pipe.send_log)
        return "done", b""

    def _import(self, where: ModuleLocation, setup: AppSetup | None) -> None:
        if setup is None or self._setup is not None:
            import_located(where)
            return
        self._setup = setup
        try:
            load_described_app(setup)
            import_located(where)
            self._app = require_hooks(setup)
        except BaseException:
            self._pipe.send("spent")  # Django, for one, cannot be set up again after a failure
            raise

    def run(self, call: ChildCall) -> tuple[Any, ...]:
        """Run one attempt."""
        grant = grant_from_wire(call.grant)
        with sentry.job_scope(grant):
            return self._attempt(call, grant)

    def _attempt(self, call: ChildCall, grant: JobGrant) -> tuple[Any, ...]:
        journal = PipeJournal(self._pipe)
        try:
            task, read_result = find_task(call, self._app)
            args, kwargs = typed_arguments(task, *decode_call(grant.args))
            parent = Parent(grant, self._gateway, read_result)
            stopping = NodeShutdown(self._gateway)
            enter_job(job_context(grant, journal.writer, parent, stopping))
            value = with_job_hooks(self._app, task)(*args, **kwargs)
            result = packed_result(task, value, call.result_bytes_max)
        except BaseException as error:  # noqa: BLE001  # whatever a task raises is an outcome
            journal.close()
            failure = raised_failure(error)
            return "failed", *failure_to_wire(failure, is_reported=sentry.report(failure))
        journal.close()
        if stopping.knows_time_is_up:  # it may have returned early, and the node has not killed it yet
            return "failed", *timed_out(grant.task, call.timeout)
        return "done", result


def find_task(call: ChildCall, app: Any) -> tuple[Callable[..., Any], ReadResult]:
    """Return the function, and the converter for results of its app. The worker chose the function
    from its tasks; payloads name no code. `app` is None if no import makes the App."""
    found: Any = import_located(ModuleLocation(call.module_name, call.module_file))
    for part in call.qualname.split("."):
        if not hasattr(found, part):
            raise ConfigurationError(
                f"the worker process finds no {call.qualname!r} in {call.module_file or call.module_name!r}: "
                f"was the file changed after the node started?"
            )
        found = getattr(found, part)
    if hasattr(found, "host"):
        return found.function, found.host.read_result
    return found, (lambda task, value: value) if app is None else app.read_result


def _take_over_stdio() -> tuple[int, int]:
    """Keeps the pipe from the task: its output goes to stderr, and its stdin is empty."""
    read_fd, write_fd = os.dup(0), os.dup(1)
    empty = os.open(os.devnull, os.O_RDONLY)
    os.dup2(empty, 0)
    os.close(empty)
    os.dup2(2, 1)
    ignore_closed_output()
    sys.stdout = sys.stderr
    return read_fd, write_fd


def main(log_level: int = 0, log_format: LogFormat = "text") -> None:
    """Serve calls until the node closes the pipe. For the log, see `task_log_options`."""
    pipe = Pipe(*_take_over_stdio())
    if log_level:
        log_tasks(log_level, log_format)
    process = WorkerProcess(pipe)
    inherit_gateway(process)
    stop_signals = StopSignals()
    Forks(pipe, stop_signals)
    faulthandler.enable(2)  # a crash in C code prints the traceback of the task
    pipe.start()
    pipe.send("ready")
    while (frame := pipe.receive()) is not None:
        pipe.is_busy = True
        stop_signals.has_arrived = False
        if frame[0] == "load":
            with app_may_configure_logging():
                outcome = process.load(ModuleLocation(*frame[1:3]), frame[3] and AppSetup(*frame[3]))
        else:
            outcome, is_as_before = call_unchanged(partial(process.run, ChildCall(*frame[1:])))
            if not is_as_before:
                pipe.send("spent")
        if stop_signals.has_arrived:
            pipe.send("signalled")
        pipe.is_busy = False  # the node may close the pipe as soon as it knows the outcome
        pipe.send(*outcome)
    prepare_exit()


class StopSignals:
    """Notes SIGTERM and SIGHUP, which some hosts send to all processes. Only the worker acts on
    them.

    If the signals were ignored instead, the programs that tasks start would ignore them too.
    """

    def __init__(self) -> None:
        self.has_arrived = False
        # Under `nohup`, SIGHUP stays ignored.
        is_nohup = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
        self.numbers = [signal.SIGTERM] if is_nohup else [signal.SIGTERM, signal.SIGHUP]
        for number in self.numbers:
            signal.signal(number, self._note)

    def _note(self, *_: object) -> None:
        self.has_arrived = True

    def restore_defaults(self) -> None:
        """Handlers that a task has installed stay."""
        for number in self.numbers:
            if signal.getsignal(number) == self._note:
                signal.signal(number, signal.SIG_DFL)


class Forks:
    """A process forked by a task is no worker process: it cannot reach the node, and SIGTERM ends
    it."""

    def __init__(self, pipe: Pipe, stop_signals: StopSignals) -> None:
        self._pipe = pipe
        self._stop_signals = stop_signals
        self._blocked_before = threading.local()
        os.register_at_fork(
            before=self._hold_sigterm, after_in_parent=self._let_sigterm, after_in_child=self._leave_node
        )

    def _hold_sigterm(self) -> None:
        """Python loses signals that arrive during a fork, and their sender would wait forever."""
        self._blocked_before.signals = signal.pthread_sigmask(signal.SIG_BLOCK, self._stop_signals.numbers)

    def _let_sigterm(self) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._blocked_before.signals)

    def _leave_node(self) -> None:
        self._pipe.leave()
        disinherit_gateway()
        self._stop_signals.restore_defaults()
        self._let_sigterm()
