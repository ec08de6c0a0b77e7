"""Keeps the processes that a job starts with `multiprocessing` from serving later jobs with its
environment.

A process keeps the environment variables with which it began, such as a customer's credentials. Two
kinds of processes outlive a job:

* The fork server, from which Python forks the processes of all pools by default. It is exchanged
  for a new one whenever the environment has changed since its start.
* The processes of a pool that is kept, as in a global variable. They cannot be exchanged, so the
  worker process is replaced if their environment is not the restored one.

Jobs that change nothing keep both.
"""

import multiprocessing
import os
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, wraps
from itertools import islice
from multiprocessing.process import BaseProcess
from typing import Any, Final
from weakref import WeakKeyDictionary
lazy from multiprocessing import forkserver

from quorker_transport.assumptions import assumption

_inherited: Final = WeakKeyDictionary[BaseProcess, object]()


@cache
def follow_process_starts() -> None:
    """Begin to note what each new process inherits."""
    start = BaseProcess.start

    @wraps(start)
    def start_process(process: BaseProcess) -> None:
        _follow_fork_server()
        _inherited[process] = _inheritance()
        start(process)

    BaseProcess.start = start_process  # type: ignore[method-assign, assignment]


def has_process_with_other_environment() -> bool:
    """Return whether a process is still running that inherited something else than it would now."""
    if not _inherited:
        return False
    present = _inheritance()
    return any(_inherited.get(each, present) != present for each in multiprocessing.active_children())


def _inheritance() -> object:
    return dict(os.environ), working_directory(), umask()


def working_directory() -> str:
    """Return the working directory, or "" if it was removed."""
    try:
        return os.getcwd()
    except OSError:
        return ""


def umask() -> int:
    """Return the umask, which can only be read by setting it. No Python code runs between the two
    calls, because another thread would read the temporary mask, and restore that one."""
    masks = [0o077]
    masks.extend(map(os.umask, islice(masks, 2)))
    return masks[1]


@cache
def _follow_fork_server() -> None:
    if "forkserver" in multiprocessing.get_all_start_methods():
        forkserver.connect_to_new_process = _FreshForkServer(forkserver).connect


class _FreshForkServer:
    """Asks for each process a fork server that has the present environment."""

    def __init__(self, module: Any) -> None:
        self._module = module
        self._connect: Callable[[Sequence[int]], tuple[int, int]] = module.connect_to_new_process
        self._inherited: object = None
        self._begin()
        os.register_at_fork(after_in_child=self._begin)

    def _begin(self) -> None:
        self._lock = threading.RLock()
        self._dismissed: list[int] = []  # the ids of servers that may not have ended yet

    def connect(self, fds: Sequence[int]) -> tuple[int, int]:
        with self._lock:
            if (present := _inheritance()) != self._inherited:
                self._dismiss()
                self._inherited = present
            return self._connect(fds)

    def _dismiss(self) -> None:
        """Let the server end after its last process. Python's own way would wait for that."""
        if not _fork_server_is_known():
            raise RuntimeError(
                "this pool could get the environment of an earlier job from Python's fork server: "
                'pass mp_context=multiprocessing.get_context("spawn")'
            )
        server = self._module._forkserver
        self._dismissed = [*filter(_is_running_child, self._dismissed)]
        if (pid := server._forkserver_pid) is None:
            return
        if _is_running_child(pid):  # After a fork, the server belongs to the parent.
            self._dismissed.append(pid)
            with suppress(OSError):
                os.unlink(server._forkserver_address)
        os.close(server._forkserver_alive_fd)
        server._forkserver_pid = None


def _is_running_child(pid: int) -> bool:
    """Return whether this child process is running, and reap it if it has ended."""
    try:
        return not os.waitpid(pid, os.WNOHANG)[0]
    except ChildProcessError:
        return False


@assumption("the fields of multiprocessing's fork server", otherwise="jobs cannot use that start method")
def _fork_server_is_known() -> bool:
    server: object = vars(forkserver)["_forkserver"]
    return all(hasattr(server, f"_forkserver_{name}") for name in ("pid", "address", "alive_fd"))
