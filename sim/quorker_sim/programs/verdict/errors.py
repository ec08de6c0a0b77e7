"""Decides what the errors of a program mean for the verdict of a run.

A fault makes correct programs raise errors too. Most are I/O errors, which libraries replace by
their own, but a truncated reply can also cause a `ValueError` or a `RuntimeError`. And a correct
program may catch and log an error on purpose. So an error that is only logged, or left in a task,
fails the run only if no fault can explain its class.

These rules cannot know every bug. So the judge counts each error that it excuses, and each HTTP
answer with status 5xx. Those that no fault precedes are incidents, which `before_faults` judges. A
strict judge excuses only what the user expects.

A class is often expected because the program handles it. So an expected error that ends a host's
program without a fault is an incident too, unless the user expects that exit.
"""

import asyncio
import errno
import re
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from functools import partial
from itertools import count
from traceback import walk_tb
from typing import Any, Final
from weakref import WeakValueDictionary

from quorker.errors import JobFailed, StepFailed
from quorker.isolation.error_rule import (
    BLUNDERS,
    MISTAKES,
    OF_FAULTS,
    TYPOS,
    ErrorClasses,
    ExpectedError,
    fails_test,
    follows_io_error,
    is_among,
    is_expected,
    leaves_of,
)
from quorker_sim.harness.evidence import Evidence
from quorker_sim.harness.handles import ClientCall
from quorker_sim.harness.user_lines import class_and_line, line_of
from quorker_sim.programs.network.http_exchanges import Exchange
from quorker_sim.programs.verdict.before_faults import Incidents, has_healthy_world
from quorker_sim.programs.verdict.hanging_tasks import is_users_frame
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.threads import in_loop
from quorker_sim.stories.events import ENDS, EventKind, Note, Trait
from quorker_sim.world.violation import Violation, error_repr
from quorker_transport.assumptions import assumption

OF_OTHER_LOOP: Final = ("bad yield", "no running event loop", "must be called from async context")
RESTART_SECONDS: Final = 0.1
REMEDY: Final = "if the program does that on purpose, name the class in `expected_errors`"
EXIT_REMEDY: Final = "if the program ends so on purpose, name the class in the `expected_exits` of Programs"
UNAVAILABLE: Final = 503
OF_JOBS: Final = (JobFailed, StepFailed)
"""These errors only pass on the error of an attempt, which the judge has seen."""
STRICT_REMEDY: Final = "strict_errors allows only what `expected_errors` names"
SERVER_ERROR: Final = re.compile(rb"HTTP/1\.[01] (5\d\d)[ \r]")


class ErrorJudge:
    """Sees each error that the programs of one run do not catch, log, or leave in a task."""

    def __init__(self, expected: Sequence[ExpectedError], hosts: Sequence[str]) -> None:
        _tasks_mark_their_errors()
        self.incidents = Incidents(hosts)
        self.undeclared: set[str] = set()  # the counted errors that the user does not expect
        self.expects_timeouts = TimeoutError in expected
        self.evidence = Evidence()
        self.exchanges: dict[ClientCall, list[Exchange]] = {}  # the HTTP requests of each call
        self.is_strict = False
        self.expected_exits: ErrorClasses = ()
        self.is_healthy: Callable[[], bool] = lambda: True  # whether no fault has begun yet
        self.is_outage: Callable[[Process, BaseException], bool] = lambda _, __: False
        self.remark_on: Callable[[Process, BaseException], str] = lambda _, __: ""  # ends a message
        self.ended_by_outage: set[str] = set()  # the hosts whose next restart may be delayed
        self.unread: dict[Future[Any], Process] = {}  # the futures of thread pools
        self._failed: list[tuple[Process, asyncio.Future[Any]]] = []
        self._declared = expected
        self._expected = {*expected}
        self._is_judging = True
        self._has_restarted = False  # For its peers, a host that ends with an expected error is a fault.
        self._exited_on_purpose: set[str] = set()  # the hosts
        self._hosts = hosts
        self._tasks: dict[Process, WeakValueDictionary[int, asyncio.Task[Any]]] = {}
        self._numbers = count()

    @property
    def expected_statuses(self) -> set[int]:
        return {each for each in self._declared if isinstance(each, int)}

    def expects_class_named(self, name: str) -> bool:
        return any(isinstance(each, type) and each.__name__ == name for each in self._declared)

    def expect_all(self) -> None:
        """From now on, only count the errors of programs."""
        self._is_judging = False
        self._expected |= {Exception, SystemExit}

    def is_declared(self, error: BaseException) -> bool:
        return all(is_expected(each, self._declared) for each in leaves_of(error))

    def _unexpected(self, error: BaseException) -> list[BaseException]:
        return [each for each in leaves_of(error) if not is_expected(each, self._expected)]

    # ------------------------------------------------------------------ what a pass shows

    def _count(self, process: Process, error: BaseException) -> None:
        if not (process.is_dead or process.world.is_over):
            self.evidence.errors.update(map(class_and_line, leaves_of(error)))
            self.undeclared.update(
                class_and_line(each) for each in leaves_of(error) if not self.is_declared(each)
            )

    def is_undisturbed(self, process: Process) -> bool:
        """Return whether a running process must still work, because nothing has disturbed the
        run."""
        return not self._has_restarted and self._is_before_faults(process)

    def _is_before_faults(self, process: Process) -> bool:
        if process.is_dead or process.world.is_over:
            return False
        return self._is_judging and self.is_healthy() and has_healthy_world(process.world.case)

    def on_sent(self, process: Process, data: bytes) -> None:
        """Judge the plain text of a message, if it begins an HTTP answer with status 5xx."""
        if not (found := SERVER_ERROR.match(data)) or process.is_dead or process.world.is_over:
            return
        name = process.name
        status = int(found[1])
        self.evidence.server_errors[f"status {status} from {name}"] += 1
        if status == UNAVAILABLE:
            self.incidents.on_unavailable(process.world.now_ns())
        if status in self._expected or not self._is_judging:
            return
        event = f"{name} answers with HTTP status {status}"
        if self.is_strict:
            violation = Violation("no server errors", f"{event} ({STRICT_REMEDY})", blames=name)
            in_loop(partial(process.world.fail, violation))
        elif self.is_undisturbed(process):
            remedy = f"if it does that on purpose, add {status} to `expected_errors`"
            self.incidents.add(process, event, remedy, is_symptom=True)

    # ------------------------------------------------------------------ errors that are not caught

    def on_uncaught(self, process: Process, error: BaseException) -> None:
        """End the process for an error that the program did not catch. Unless the program exits
        normally, a disk fault or an outage explains the error, or the user expects it, the run
        fails at once."""
        is_outage = self.is_outage(process, error)
        is_explained = is_outage or (process.has_disk_error and isinstance(error, OSError))
        if isinstance(error, SystemExit) and not error.code:
            process.kill(ENDS)
        elif self._unexpected(error) and (self.is_strict or not is_explained):
            _fail(process, error, f" ({STRICT_REMEDY})" if is_explained else self.remark_on(process, error))
        else:
            self._count(process, error)
            self._judge_exit(process, error)
            self._has_restarted = True
            if is_outage and not process.is_dead:
                self.ended_by_outage.add(process.name)
            process.restart_seconds = process.restart_seconds or RESTART_SECONDS
            process.kill(f"ends with {error_repr(error)}")

    def _judge_exit(self, process: Process, error: BaseException) -> None:
        """`SystemExit` is no handled error, so it declares an exit in `expected_errors` too."""
        if all(is_expected(each, (SystemExit, *self.expected_exits)) for each in leaves_of(error)):
            self._exited_on_purpose.add(process.name)
            return
        has_lost_peer = bool(self._exited_on_purpose - {process.name})
        if process.name in self._hosts and self._is_before_faults(process) and not has_lost_peer:
            self.incidents.add(process, _event_words(process, error, "ends with"), EXIT_REMEDY)

    def on_unhandled(self, process: Process, error: BaseException | None) -> None:
        """Judge the error of a task, callback or thread, which does not end the process."""
        if error is not None and not process.is_dead:
            self.on_raised(process, error)
            self._count(process, error)
            process.world.tell(
                process.name,
                EventKind.NOTE,
                Note(f"does not catch {error_repr(error)}", Trait.ERROR),
                outlined=1,
            )

    def on_raised(self, process: Process, error: BaseException) -> None:
        """Judge an error that has ended a task or a call. Any built-in class fails the run, except
        those of I/O."""
        for each in self._unexpected(error):
            if type(each).__module__ == "builtins" and not isinstance(each, OSError | EOFError):
                self.on_uncaught(process, each)
            else:
                self._weigh(process, each, "raises")

    # ------------------------------------------------------------------ errors that are swallowed

    def on_logged(self, process: Process, error: BaseException, *, is_retried: bool = False) -> None:
        """Judge an error that is logged or printed. Its traceback begins where it was caught."""
        caught = error.__traceback__
        is_handled = caught is None or is_users_frame(caught.tb_frame)
        fatal: ErrorClasses = ()
        if is_retried:
            fatal = BLUNDERS
        elif is_handled:
            fatal = TYPOS
        self._weigh_all(process, error, "logs", fatal)

    def on_escaped_task(self, process: Process, error: BaseException) -> None:
        """Judge a blunder of a job or of a step at once, because a retry may hide it."""
        for each in self._unexpected(error):
            if isinstance(each, BLUNDERS) or fails_test(each):
                self._weigh(process, each, "raises", BLUNDERS)

    def on_failed_attempt(self, process: Process, error: BaseException) -> None:
        """Judge the error of a job or of a step that its worker logs only as a warning."""
        self.on_escaped_task(process, error)
        for each in self._unexpected(error):
            self._excuse(process, each, "logs")
        self._count(process, error)

    def _weigh(self, process: Process, error: BaseException, verb: str, fatal: ErrorClasses = ()) -> None:
        """Fail the run, warn or do nothing. If the error may have been handled on purpose, `fatal`
        has the only classes that fail the run."""
        if process.is_dead or process.world.is_over:
            return
        is_mistake = is_among(error, MISTAKES)
        is_own = any(is_users_frame(frame) for frame, _ in walk_tb(error.__traceback__))
        is_healthy = self.is_healthy()
        is_handled = bool(fatal)
        if isinstance(error, OF_FAULTS):
            fails = is_mistake = False
        elif is_handled:
            fails = is_own and is_among(error, fatal)
        elif is_healthy:
            fails = is_mistake or is_among(error, (ValueError,))
        else:
            fails = is_mistake and is_own
        if fails:
            remark = f" ({process.name} only logs it)" if verb == "logs" else ""
            _fail(process, error, remark + self.remark_on(process, error))
            return
        if is_mistake:  # A fault may explain it, or the program may validate its input.
            text = f"{_event_words(process, error, verb)}: {REMEDY}{self.remark_on(process, error)}"
            self.evidence.suspicions.setdefault(type(error).__name__, text)
        is_caught_assertion = fatal is TYPOS and isinstance(error, AssertionError)
        if self.is_strict or not is_caught_assertion:
            self._excuse(process, error, verb)

    def _excuse(self, process: Process, error: BaseException, verb: str) -> None:
        """Let an unexpected error pass, unless the judge is strict or no fault has come yet."""
        if self.is_strict:
            _fail(process, error, f" ({STRICT_REMEDY})")
            return
        is_of_lost_client = self.incidents.has_abandoned_call and follows_io_error(error)
        if self.is_undisturbed(process) and not is_of_lost_client and not isinstance(error, OF_JOBS):
            remedy = REMEDY + self.remark_on(process, error)
            self.incidents.add(process, _event_words(process, error, verb), remedy)

    # ------------------------------------------------------------------ tasks

    def watch(self, process: Process, task: asyncio.Task[Any]) -> None:
        """Take note of a new task of the process, without keeping it alive."""
        if process not in self._tasks:
            self._tasks[process] = WeakValueDictionary()
        self._tasks[process][next(self._numbers)] = task

    def tasks_of(self, process: Process) -> list[asyncio.Task[Any]]:
        return [*self._tasks[process].values()] if process in self._tasks else []

    def keep_if_failed(self, process: Process, future: asyncio.Future[Any]) -> None:
        """Keep an ended future of `run_in_executor` for `judge_tasks`, if it has an error."""
        if _is_forgotten(future):
            self._failed.append((process, future))

    def judge_tasks(self) -> None:
        """Judge the errors that nobody has retrieved. asyncio reports such an error only when it
        frees the task, and that never happens while a variable holds the task."""
        tasks = [(process, task) for process in self._tasks for task in self.tasks_of(process)]
        for process, task in (*tasks, *self._failed):
            if _is_forgotten(task):
                self._weigh_all(process, task.exception(), "never awaits a task that raises", ())
        for future, process in [*self.unread.items()]:
            if future.done() and not future.cancelled():
                self._weigh_all(process, future.exception(), "never reads a future that raises", BLUNDERS)

    def drop_futures(self) -> None:
        self.unread.clear()
        self._failed.clear()

    def _weigh_all(
        self, process: Process, error: BaseException | None, verb: str, fatal: ErrorClasses
    ) -> None:
        if error is not None:
            for each in self._unexpected(error):
                self._weigh(process, each, verb, fatal)
            self._count(process, error)


def _event_words(process: Process, error: BaseException, verb: str) -> str:
    place = f" at {line_of(error)}" if error.__traceback__ else ""
    return f"{process.name} {verb} {error_repr(error):.200}{place}"


def _is_forgotten(future: asyncio.Future[Any]) -> bool:
    return getattr(future, "_log_traceback", False)


@assumption(
    "the mark of asyncio's unretrieved errors",
    refuses="a simulation of programs",
    otherwise="it could miss the error of a task",
)
def _tasks_mark_their_errors() -> bool:
    return hasattr(asyncio.Task, "_log_traceback")


def _fail(process: Process, error: BaseException, remark: str = "") -> None:
    if not process.is_dead:
        process.world.fail(_violation_of(process, error, remark))


def _remedy_for_event_loop(process: Process) -> str:
    of_tasks = 'a task needs @app.task(runs_in="trio") or "asyncio"'
    if getattr(process, "is_without_hosts", False):
        return f"{of_tasks}, and a function that a client calls must be sync or use asyncio"
    return f'pass runs_in="trio" or runs_in="asyncio" to Programs; {of_tasks}'


def _violation_of(process: Process, error: BaseException, remark: str) -> Violation:
    if isinstance(error, Violation):
        return error
    name = process.name
    text = str(error)
    line = line_of(error)
    if "runs_in" not in text and any(each in text for each in OF_OTHER_LOOP):
        text += f": {_remedy_for_event_loop(process)}"
    if isinstance(error, OSError) and error.errno == errno.EBADF:
        text += " (C code, as in Pillow, cannot use a simulated file: give it a BytesIO)"
    if isinstance(error, AssertionError) or fails_test(error):
        violation = Violation(name, f"{text or 'an assertion fails'} at {line}{remark}", blames=name)
    else:
        violation = Violation(
            "exception", f"{type(error).__name__} in {name} at {line}: {text}{remark}", blames=name
        )
    violation.__cause__ = error
    return violation
