"""Starts the processes of campaigns and searches, and ends them with their parent.

Only the parent handles Ctrl-C. A run may hang or end its process, so the `Pool` can kill a process,
and knows what a dead process was doing.
"""

import gc
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from enum import Enum, auto
from functools import partial
from itertools import count, islice
from multiprocessing import get_context, parent_process
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess
from typing import Any, Final, NamedTuple

from quorker_core.errors import QuorkerError
from quorker_sim.search.real_process import HAS_UNIX_PROCESSES, OWN_PROCESS

SPAWN: Final = get_context("spawn")  # unlike a fork, a new process inherits no state
JOBS_MAX: Final = 256
WINDOWS_JOBS_MAX: Final = 61  # Windows cannot wait for more pipes at once.
ANSWERS_AHEAD: Final = 100  # for each process, while an earlier answer is missing
SLOW_SECONDS: Final = 30
POLL_SECONDS: Final = 0.1
EXIT_SECONDS: Final = 2  # in which a process can end its task, and delete its temporary files


class Start(Enum):
    SPAWN = auto()
    FORK = auto()  # The process keeps what its parent has patched.
    FORK_PER_TASK = auto()


def start_for(jobs: int) -> Start | None:
    """Return how to start processes for runs of quorker's own code, or None to run them here."""
    if jobs > 1:
        return Start.SPAWN
    return Start.FORK if OWN_PROCESS.is_set() and _is_fork_safe() and not _is_traced() else None


def _is_fork_safe() -> bool:
    """A fork can inherit a lock that a thread holds, and libraries of macOS can crash in it."""
    return HAS_UNIX_PROCESSES and sys.platform != "darwin" and threading.active_count() == 1


def _is_traced() -> bool:
    """Return whether a debugger, a profiler or a coverage tool watches this process."""
    tools = map(sys.monitoring.get_tool, range(6))  # Python has six ids for tools.
    return bool(sys.gettrace() or sys.getprofile() or any(tools))


def _possible(jobs: int) -> int:
    return min(jobs, WINDOWS_JOBS_MAX) if sys.platform == "win32" else jobs


def _end_with_parent(begin: Callable[..., object], args: tuple[object, ...]) -> None:
    """Start a pool process that exits with its parent, because a killed parent cannot stop it."""
    parent = parent_process()
    exit_now = os._exit  # A simulated run replaces functions of `os`.
    assert parent is not None

    def end() -> None:
        parent.join()
        exit_now(1)

    threading.Thread(target=end, daemon=True).start()
    begin(*args)


# ---------------------------------------------------------------------- answers in order


class Died(NamedTuple):
    """Stands for the answer of a process that has ended instead."""

    exit_code: int | None

    @property
    def has_hung(self) -> bool:
        """Return whether its `fatal_timer` has ended the process."""
        return HAS_UNIX_PROCESSES and self.exit_code == -signal.SIGVTALRM

    @property
    def words(self) -> str:
        return "hung in C code" if self.has_hung else f"ended with exit code {self.exit_code}"


class _Raised(NamedTuple):
    error: Exception  # has a message for the user, so the parent raises it


class Preparation(NamedTuple):
    """Says what the processes do before the first task, one after the other."""

    call: Callable[[], str | None]  # returns what went wrong
    on_slow: Callable[[], None]
    is_abandoned: Callable[[], bool]
    starts_together: bool  # A new process imports `__main__` at once, so that must be harmless.


class Pool[TaskT, AnswerT]:
    """Gives each process one task at a time, over a pipe of its own."""

    def __init__(
        self, work: Callable[[TaskT], AnswerT], tasks: Iterator[TaskT], start: Start = Start.SPAWN
    ) -> None:
        self._work = work
        self._unassigned = enumerate(tasks)
        self._how = start
        self._tasks: dict[int, TaskT] = {}  # by their numbers, until their answers are taken
        self._answers: dict[int, AnswerT | Died | _Raised] = {}
        self._processes: dict[Connection, BaseProcess] = {}
        self._busy: dict[Connection, int] = {}

    def prepare(self, jobs: int, preparation: Preparation) -> str | Died | None:
        """Start and prepare up to `jobs` processes, and return the first problem. After a problem
        or an abandoned preparation, the pool must get no task."""
        pipes = (self._start(preparation.call) for _ in range(_possible(jobs)))
        started = [*pipes] if preparation.starts_together else pipes
        for pipe in started:
            problem = self._let_prepare(pipe, preparation)
            if problem is not None or preparation.is_abandoned():
                return problem
        return None

    def start(
        self, jobs: int, is_abandoned: Callable[[], bool] = lambda: False, remedy: str = "use --jobs 1"
    ) -> None:
        """Start the processes of a pool whose work needs no preparation."""
        problem = self.prepare(
            jobs, Preparation(_do_nothing, _do_nothing, is_abandoned, starts_together=True)
        )
        if isinstance(problem, Died):
            raise QuorkerError(
                f"another process ended at its start, with exit code {problem.exit_code}: {remedy}"
            )

    def _let_prepare(self, pipe: Connection, preparation: Preparation) -> str | Died | None:
        with suppress(OSError):  # `_receive` reports a dead process.
            pipe.send(None)
        slow_at = time.monotonic() + SLOW_SECONDS
        while not wait([pipe], POLL_SECONDS):
            if preparation.is_abandoned():
                return None
            if time.monotonic() >= slow_at:
                preparation.on_slow()
                slow_at += SLOW_SECONDS
        problem: str | Died | None = self._receive(pipe)
        return problem

    def answers(self, on_slow: Callable[[TaskT], None]) -> Iterator[tuple[TaskT, AnswerT | Died]]:
        """Yield the tasks in their order, each with its answer. `on_slow` is called now and then
        while the next answer takes long."""
        for number in count():
            self._assign()
            if number not in self._tasks:
                return
            self._wait_for(number, on_slow)
            if isinstance(answer := self._answers.pop(number), _Raised):
                raise answer.error
            yield self._tasks.pop(number), answer

    def early_answers(self) -> dict[int, AnswerT | Died]:
        """Return the answers that wait for an earlier one, by the positions of their tasks."""
        return {number: each for number, each in self._answers.items() if not isinstance(each, _Raised)}

    def _assign(self) -> None:
        jobs = len(self._processes)
        room = min(jobs - len(self._busy), ANSWERS_AHEAD * jobs - len(self._tasks))
        for number, task in islice(self._unassigned, room):
            pipe = next(each for each in self._processes if each not in self._busy)
            self._tasks[number] = task
            self._busy[pipe] = number
            with suppress(OSError):  # `_receive` reports a dead process.
                pipe.send(task)

    def _start(self, prepare: Callable[[], object]) -> Connection:
        ours, theirs = SPAWN.Pipe()
        is_fork = self._how is not Start.SPAWN
        args = (prepare, self._work, theirs)
        process = (
            get_context("fork").Process(
                target=_begin_fork, args=([ours, *self._processes], args), daemon=True
            )
            if is_fork
            else SPAWN.Process(target=_end_with_parent, args=(_serve, args), daemon=True)
        )
        # Spawning reads this attribute, which IPython's `%run` and `%reset` delete.
        vars(sys.modules["__main__"]).setdefault("__spec__", None)
        # The new process then ignores Ctrl-C from its start.
        with theirs, interrupts_wait() if is_fork else on_interrupt(signal.SIG_IGN):
            process.start()
            self._processes[ours] = process
        return ours

    def _wait_for(self, number: int, on_slow: Callable[[TaskT], None]) -> None:
        while number not in self._answers:
            if not (ready := wait([*self._busy], SLOW_SECONDS)):
                on_slow(self._tasks[number])
            for pipe in [each for each in self._busy if each in ready]:
                self._answers[self._busy.pop(pipe)] = self._receive(pipe)
                if self._how is Start.FORK_PER_TASK:
                    self._end([pipe])
                    self.start(1)
            if number not in self._answers:
                self._assign()

    def _receive(self, pipe: Connection) -> Any:
        try:
            return pipe.recv()
        except EOFError, OSError:
            self._processes[pipe].join(EXIT_SECONDS)
            return Died(self._processes[pipe].exitcode)

    def close(self) -> None:
        self._end([*self._processes])

    def _end(self, pipes: Sequence[Connection]) -> None:
        deadline = time.monotonic() + EXIT_SECONDS
        with interrupts_wait():
            for pipe in pipes:
                pipe.close()
            for process in [self._processes.pop(each) for each in pipes]:
                process.join(max(deadline - time.monotonic(), 0))
                process.kill()
                process.join()


def answers_to[TaskT, AnswerT](
    work: Callable[[TaskT], AnswerT], tasks: Sequence[TaskT], jobs: int, start: Start
) -> Iterator[tuple[TaskT, AnswerT | Died]]:
    """Yield each task with its answer. Forks also take tasks that cannot be pickled."""
    with closing(Pool(partial(_work_at, work, tasks), iter(range(len(tasks))), start)) as pool:
        pool.start(min(jobs, len(tasks)))
        for at, answer in pool.answers(lambda _: None):
            yield tasks[at], answer


def _work_at[TaskT, AnswerT](work: Callable[[TaskT], AnswerT], tasks: Sequence[TaskT], at: int) -> AnswerT:
    return work(tasks[at])


def map_names[AnswerT](work: Callable[[str], AnswerT], names: Sequence[str], jobs: int) -> Iterator[AnswerT]:
    """Yield the answer for each name. Raise `QuorkerError` if a process dies."""
    if (start := start_for(jobs)) is None:
        yield from map(work, names)
        return
    for name, answer in answers_to(work, names, jobs, start):
        if isinstance(answer, Died):
            raise QuorkerError(f"the process that ran {name} {answer.words}")
        yield answer


def _do_nothing() -> None:
    pass


def _begin_fork(parents_pipes: Sequence[Connection], args: tuple[object, ...]) -> None:
    for pipe in parents_pipes:
        pipe.close()  # Otherwise no process would notice when the parent closes it.
    gc.freeze()  # A collection would copy all inherited pages.
    with suppress(OSError):  # multiprocessing has replaced stdin, which `breakpoint()` needs.
        sys.stdin = os.fdopen(0, closefd=False)
    _end_with_parent(_serve, args)


def _serve(prepare: Callable[[], object], work: Callable[[Any], object], pipe: Connection) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    OWN_PROCESS.set()
    with pipe, suppress(EOFError, ConnectionError):  # The parent has closed the pipe.
        pipe.recv()
        pipe.send(prepare())
        while True:
            try:
                pipe.send(work(pipe.recv()))
            except (QuorkerError, ModuleNotFoundError) as error:
                pipe.send(_Raised(error))


# ---------------------------------------------------------------------- Ctrl-C


@contextmanager
def on_interrupt(handler: Any) -> Generator[None]:
    """Handle Ctrl-C with `handler` in this block. Do nothing outside the main thread, because other
    threads cannot set signal handlers."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    before = signal.signal(signal.SIGINT, handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)


@contextmanager
def interrupts_wait(
    *, once: bool = False, on_first: Callable[[], None] = _do_nothing
) -> Generator[list[int]]:
    """Delay Ctrl-C until the end of the block. With `once`, a second Ctrl-C interrupts immediately.

    Yield a list that stays empty until Ctrl-C is pressed.
    """
    came: list[int] = []
    write = os.write  # `sys.stderr` may be in use, or belong to a simulated program.

    def note(number: int, _: object) -> None:
        if came and once:
            raise KeyboardInterrupt
        came.append(number)
        on_first()
        if once:
            with suppress(OSError):
                write(2, b"stopping after the current runs; press Ctrl-C again to stop at once\n")

    with on_interrupt(note):
        yield came
    if came:
        raise KeyboardInterrupt
