"""Starts the first worker process of `quorker worker` while the worker itself still starts.

A worker and its first process each need about half a second for their imports. So the command
starts that process before it imports anything else. Like every worker process, it imports only
quorker, and then waits for the settings that it needs for the app (decision 208).

A process inherits its environment, user and limits at its start. If loading the app has changed any
of them in the worker, the early process is not used.
"""

import json
import os
import subprocess
import sys
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final
lazy import resource  # Windows lacks this module.

from quorker.runtime.cpus import usable_cpus
from quorker.runtime.first_process import continue_in_child
from quorker.runtime.interpreter import python_executable

_STARTER: Final = (
    # SIGTERM must not end the process before it has its `StopSignals`.
    # The app's folders come last in `sys.path` until quorker is loaded, because a module of the app
    # could hide a standard module such as `queue` or `types`.
    # The garbage collector skips quorker's modules, which saves a tenth of the start. The app is
    # loaded later, so that the collector can still free its objects.
    "import sys; sys.path[:] = filter(None, sys.path); "
    "import json, signal; signal.signal(signal.SIGTERM, lambda *_: None); "
    "sys.path += json.loads(sys.argv[1]); "
    "import gc; gc.disable(); from quorker.worker.child import main; import quorker.application; "
    "gc.freeze(); gc.enable(); "
    "sys.path[:], *options = json.loads(sys.stdin.buffer.readline() or sys.exit()); "
    "main(*options, *map(int, sys.argv[2:]))"
)


def process_command(bell: int, replies: int) -> list[str]:
    """Return the command for a worker process that writes to these descriptors. The process then
    expects `process_settings` on its standard input."""
    return [python_executable(), "-c", _STARTER, json.dumps(_import_path()), str(bell), str(replies)]


def process_settings(log_options: tuple[int, str]) -> bytes:
    return f"{json.dumps([_import_path(), *log_options])}\n".encode()


def _import_path() -> list[str]:
    entries: list[object] = [*sys.path]
    return [each for each in entries if isinstance(each, str)]  # Imports use only strings.


class EarlyProcess:
    """Starts a worker process, and holds the worker's ends of its pipes. Raises `OSError`."""

    def __init__(self) -> None:
        self.inherited = _inherited()
        with ExitStack() as own, ExitStack() as theirs:
            their_orders, self.orders = os.pipe()
            theirs.callback(os.close, their_orders)
            own.callback(os.close, self.orders)
            self.bell, their_bell = os.pipe()
            theirs.callback(os.close, their_bell)
            own.callback(os.close, self.bell)
            self.replies, their_replies = os.pipe()
            theirs.callback(os.close, their_replies)
            own.callback(os.close, self.replies)
            self.process = subprocess.Popen(
                process_command(their_bell, their_replies),
                stdin=their_orders,
                pass_fds=(their_bell, their_replies),
                start_new_session=True,
            )
            own.pop_all()

    def end(self) -> None:
        self.process.kill()
        self.process.wait()
        for descriptor in (self.orders, self.bell, self.replies):
            os.close(descriptor)


_unused: Final[list[EarlyProcess]] = []


@contextmanager
def early_process() -> Generator[None]:
    """Start a process that `take_early_process` returns during the block. With a single CPU,
    nothing is started, because the process would only delay the worker."""
    if os.name == "posix" and usable_cpus() > 1:
        continue_in_child()  # The worker must be the parent of its processes.
        with suppress(OSError):  # The first job reports why no process starts.
            _unused.append(EarlyProcess())
    try:
        yield
    finally:
        end_early_process()


def take_early_process() -> EarlyProcess | None:
    """Return the early process if it is like one that would start now. The caller must end it."""
    with suppress(OSError):
        if _unused and _unused[0].inherited == _inherited():
            return _unused.pop()
    end_early_process()
    return None


def end_early_process() -> None:
    if _unused:
        _unused.pop().end()


def _inherited() -> tuple[object, ...]:
    """Return what a new process would inherit. Raises `OSError` if a standard stream is closed."""
    umask = os.umask(0o077)
    os.umask(umask)
    users = os.getuid(), os.geteuid(), os.getgid(), os.getegid(), os.getgroups()
    files = [(each.st_dev, each.st_ino) for each in (*map(os.fstat, range(3)), os.stat("."), os.stat("/"))]
    limits = [
        resource.getrlimit(value) for name, value in vars(resource).items() if name.startswith("RLIMIT_")
    ]
    cpus = os.process_cpu_count(), os.getpriority(os.PRIO_PROCESS, 0)
    return dict(os.environ), python_executable(), umask, users, files, limits, cpus
