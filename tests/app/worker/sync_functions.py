"""Sync functions for tests of worker processes, which import them from here."""

import atexit
import ctypes
import decimal
import gc
import locale
import logging
import multiprocessing
import os
import queue
import signal
import subprocess
import sys
import threading
import time
import warnings
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

from quorker import App, JobNotFound, LockLost, LockTimeout, NotConnected, Step, current_job
from quorker.client.gateway import QueryRequest, SubmitOne
from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import DeleteJob

app = App("plain")


def add(a: int, b: int) -> int:
    return a + b


def work_until_its_time_is_up() -> None:
    while not current_job.is_cancelled:
        time.sleep(0.001)


def step_until_its_time_is_up() -> None:
    Step(work_until_its_time_is_up)()


@dataclass
class Visit:
    guest: str
    at: datetime


def postpone(visit: Visit, days: int) -> Visit:
    return replace(visit, at=visit.at + timedelta(days=days))


decimal.getcontext()  # All later copies of the context share this object.
tenant: ContextVar[str] = ContextVar("tenant", default="nobody")


def surroundings() -> list[Any]:
    """Return the process-wide state that a task can change."""
    mask = os.umask(0)
    os.umask(mask)
    return [
        tenant.get(),
        os.environ.get("SHOP"),
        os.getcwd(),
        mask,
        locale.setlocale(locale.LC_ALL),
        repr(signal.getsignal(signal.SIGUSR1)),
        len(warnings.filters),
        decimal.getcontext().prec,
        decimal.getcontext().traps[decimal.Inexact],
    ]


def change_surroundings(directory: str) -> list[Any]:
    tenant.set("ada")
    os.environ["SHOP"] = "ada"
    os.chdir(directory)
    os.umask(0o007)
    locale.setlocale(locale.LC_ALL, "C")
    signal.signal(signal.SIGUSR1, lambda *_: None)
    warnings.simplefilter("ignore")
    decimal.getcontext().prec = 2
    decimal.getcontext().traps[decimal.Inexact] = True
    return surroundings()


def remove_working_directory() -> int:
    """Remove the working directory, so that the process cannot return to it."""
    directory = os.getcwd()
    os.chdir("/")
    os.rmdir(directory)
    return os.getpid()


def process_id() -> int:
    return os.getpid()


def set_alarm(seconds: int) -> int:
    """Set an alarm, and return how many seconds were left of the previous one."""
    return signal.alarm(seconds)


def log_order(number: int) -> None:
    logging.getLogger("shop").info("order %s is paid", number)


def garbage_collection() -> list[bool]:
    seen = {*map(id, gc.get_objects())}
    return [gc.isenabled(), id(globals()) in seen, id(vars(sys.modules["quorker.worker.child"])) in seen]


def whoami() -> list[Any]:
    return [
        current_job.id,
        current_job.fence,
        current_job.attempt,
        current_job.queue,
        current_job.task,
        os.getpid(),
    ]


def read_parent() -> list[Any]:
    return [current_job.parent_id, current_job.parent_result()]


def read_batch() -> list[Any]:
    """In a batch callback: the number of succeeded members and their results."""
    batch = app.batch_by_id(current_job.parent_batch_id or "")
    return [batch.counts().succeeded, [job.result() for job in batch.members(state="Succeeded")]]


def kill_itself() -> None:
    """Kill this process, as the kernel does when memory runs out."""
    os.kill(os.getpid(), signal.SIGKILL)


def fail(message: str) -> None:
    raise ConnectionResetError(message)


def give_back_an_object() -> object:
    return object()


def leave() -> None:
    sys.exit("enough")


def crash() -> None:
    os.kill(os.getpid(), signal.SIGSEGV)


def exit_at_once(code: int) -> None:
    os._exit(code)


def print_and_read() -> str:
    print("x" * 200_000)
    print("\udc80")
    os.write(1, b"straight to the descriptor\n")
    return sys.stdin.read()


def hang(alive: str) -> None:
    """Hang in C code, which no Python signal handler or exception interrupts. Holds the pipe
    `alive` open."""
    os.write(os.open(alive, os.O_WRONLY), b"started\n")
    ctypes.CDLL(None).sleep(600)


def hang_with_a_program(alive: str) -> None:
    """The program holds the pipe open as well."""
    pipe = os.open(alive, os.O_WRONLY)
    program = subprocess.Popen(["sleep", "600"], pass_fds=[pipe])
    os.write(pipe, b"started\n")
    program.wait()


def die_before_a_program(alive: str) -> None:
    """The program holds the pipe open and would keep running."""
    pipe = os.open(alive, os.O_WRONLY)
    subprocess.Popen(["sleep", "600"], pass_fds=[pipe])
    os.write(pipe, b"started\n")
    os._exit(7)


def die_before_a_fork(alive: str) -> None:
    """The forked process holds the pipe open and would keep running."""
    pipe = os.open(alive, os.O_WRONLY)
    os.write(pipe, b"started\n")
    if os.fork() == 0:
        time.sleep(600)
    kill_itself()


def ask_from_a_fork() -> list[str]:
    """The errors of calls to the store in a forked process."""
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return [pool.apply(said_by, (ask,)) for ask in (enqueue_leaf, ask_for_shutdown)]


def said_by(ask: Callable[[], object]) -> str:
    try:
        return str(ask())
    except NotConnected as error:
        return str(error)


def enqueue_leaf() -> object:
    return leaf.enqueue(1)


def ask_for_shutdown() -> object:
    return current_job.is_shutting_down


def return_from_a_fork() -> int:
    """Both processes return from the task. Returns the exit code of the forked one."""
    child = os.fork()
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) if child else 0


def outlive_sigterm() -> list[int | None]:
    """The worker process ignores SIGTERM, its child processes do not. Returns their exit codes."""
    os.kill(os.getpid(), signal.SIGTERM)
    program = subprocess.Popen(["sleep", "600"])
    program.terminate()
    return [program.wait(), *(end_a_fork() for _ in range(20))]


def end_a_fork() -> int | None:
    """Ends a forked process while it starts; returns its exit code."""
    forked = multiprocessing.get_context("fork").Process(target=time.sleep, args=(600,))
    forked.start()
    forked.terminate()
    forked.join()
    return forked.exitcode


left_thread_heard: queue.SimpleQueue[Any] = queue.SimpleQueue()


def leave_a_thread(when: str) -> None:
    """The thread calls the store once the pipe `when` is opened."""

    def ask_later() -> None:
        os.open(when, os.O_WRONLY)
        left_thread_heard.put(echo("the thread"))

    threading.Thread(target=ask_later, daemon=True).start()


def hear_left_thread() -> list[Any]:
    """Return the replies that this job and the leftover thread have received."""
    return [echo("the job"), left_thread_heard.get(timeout=60)]


def return_before_a_thread() -> Any:
    """The thread waits for a reply that never comes."""
    threading.Thread(target=echo, args=("never",), daemon=True).start()
    return echo("once the other is asked")


def echo(word: str) -> Any:
    return app.gateway().request_blocking(QueryRequest("echo", {"word": word}))


def hold_interpreter(alive: str, seconds: int) -> str:
    """Block all threads in C code, while a program also holds the pipe `alive` open."""
    pipe = os.open(alive, os.O_WRONLY)
    program = subprocess.Popen(["sleep", str(seconds)], pass_fds=[pipe])
    os.write(pipe, b"started\n")
    ctypes.PyDLL(None).sleep(seconds)
    program.wait()
    return "done"


def exit_slowly() -> None:
    """Keep this process busy for a second when it exits."""
    atexit.register(time.sleep, 1)


def busy(seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        pass


class Namespace:
    @staticmethod
    def inner(x: int) -> int:
        return -x


@app.task
async def leaf(x: int) -> int:
    return x


@app.task
def from_process(x: int) -> int:
    """A worker process reaches the store through its node."""
    return leaf.enqueue(x).result()


@app.task
def lost_in_process() -> str:
    try:
        app.job("0" * 13).result()
    except JobNotFound as error:
        return f"{type(error).__name__}: {'0' * 13 if '0' * 13 in str(error) else error}"
    return "found"


@app.task
def refused_in_process() -> list[str]:
    try:
        app.gateway().request_blocking(SubmitOne(DeleteJob("0" * 13)))
    except Rejected as error:
        return [error.reason, error.detail]
    return []


def use_lock(ttl: float | None) -> list[Any]:
    with app.lock("a", ttl=ttl) as first:
        try:
            with app.lock("a", ttl=ttl, timeout=0.1):
                raise AssertionError("it was free")
        except LockTimeout:
            pass
        was_lost = first.is_lost
    with app.lock("a", ttl=ttl, timeout=0) as second:
        return [first.fence, second.fence, was_lost]


def interrupt_wait_for_lock() -> int:
    """Returns how many wait for a lock after the only waiter was interrupted."""

    def waiting() -> int:
        return int(app.gateway().request_blocking(QueryRequest("lock", {"resource": "a"}))["waiting"])

    def interrupt() -> None:
        while not waiting():
            time.sleep(0.01)
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR2)

    with app.lock("a", ttl=600):
        signal.signal(signal.SIGUSR2, signal.default_int_handler)
        threading.Thread(target=interrupt).start()
        with suppress(KeyboardInterrupt), app.lock("a", ttl=600):
            raise AssertionError("it was free")
        return waiting()


@app.task
def beat(pipe: str) -> int:
    """Write the time into the named pipe until its reader closes it; returns the attempt."""
    try:
        beats = os.open(pipe, os.O_WRONLY | os.O_NONBLOCK)
        while True:
            os.write(beats, f"{time.monotonic()}\n".encode())
            time.sleep(0.01)
    except OSError:
        return current_job.attempt


def lose_lock(ttl: float) -> list[Any]:
    """Returns what `on_lost` got and the error of the block. The second block keeps its lock."""
    said: queue.SimpleQueue[str] = queue.SimpleQueue()
    seen: list[Any] = []
    try:
        with app.lock("a", ttl=ttl, on_lost=said.put) as held:
            seen += [said.get(timeout=60), held.is_lost]
    except LockLost as lost:
        seen.append(str(lost))
    with app.lock("b", ttl=600, on_lost=said.put):
        pass
    return [*seen, said.empty(), threading.active_count()]


def wait_for_shutdown(started: str) -> str:
    """Creates the file `started` once it waits."""
    Path(started).touch()
    while not current_job.is_shutting_down:
        time.sleep(0.01)
    return f"cancelled: {current_job.is_cancelled}"


def which_slot() -> list[Any]:
    slot = current_job.slot
    return [current_job.recurring_id, slot and slot.isoformat(), dict(current_job.headers)]


def report(count: int) -> None:
    for step in range(1, count + 1):
        current_job.progress(step, count)
        current_job.log(f"step {step}")


def report_and_crash() -> None:
    current_job.log("about to crash")
    crash()


def say_and_hang() -> None:
    current_job.log("here")
    time.sleep(600)
