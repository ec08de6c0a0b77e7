"""Lists the calls by which a program would leave the simulation. Each of them ends the run."""

import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NoReturn

from quorker_sim.programs.network.sockets import USE_A_FAKE, refuse_real_socket
from quorker_sim.programs.processes.helper_commands import refuse_start
from quorker_sim.programs.processes.process import refuse
from quorker_sim.programs.processes.sent_signals import SIGNAL_BY_ID

REFUSED: Final = {
    ("starts a real thread", "use threading.Thread, a thread pool or to_thread, which are simulated"): (
        "_thread:start_new_thread trio.lowlevel:start_thread_soon"
    ),
    ("signals a group of processes", SIGNAL_BY_ID): "os:killpg",
    ("signals a real process", SIGNAL_BY_ID): "signal:pidfd_send_signal",
    ("calls its event loop from a thread", "return to the event loop first"): (
        "trio.from_thread:run trio.from_thread:run_sync anyio.from_thread:run anyio.from_thread:run_sync"
    ),
    ("waits for a real file descriptor", USE_A_FAKE): "os:timerfd_create",
    ("waits for a file descriptor with trio.lowlevel", USE_A_FAKE): (
        "trio.lowlevel:wait_readable trio.lowlevel:wait_writable"
    ),
    ("starts another interpreter", "use threads, which are simulated"): "concurrent.interpreters:create",
    ("opens a socket for a descriptor", USE_A_FAKE): "socket:fromfd",
    ("connects with a driver that is written in C", USE_A_FAKE): (
        "MySQLdb:connect grpc:insecure_channel grpc:secure_channel grpc.aio:insecure_channel "
        "grpc.aio:secure_channel"
    ),
}
STARTING: Final = {
    **dict.fromkeys(("multiprocessing.process:BaseProcess.start", "os:fork", "os:forkpty")),
    "concurrent.futures.process:ProcessPoolExecutor.submit": None,
    "trio.lowlevel:open_process": 0,
    **dict.fromkeys(("os:posix_spawn", "os:posix_spawnp", "os:execv", "os:execve"), 1),
}
"""Lists the calls that start a process, each with the position of its command if it has one."""
SOCKET_METHODS: Final = (
    "accept connect connect_ex recv recv_into recvfrom recvfrom_into recvmsg send sendall sendmsg sendto"
)


def _refuse(act: str, remedy: str, /, *_: object, **__: object) -> NoReturn:
    refuse(act, remedy)


def _use_real_socket(real: Any, /, *args: Any) -> Any:
    """Refuse a socket that was opened before the run. trio wakes itself through one."""
    if not sys._getframe(2).f_globals["__name__"].startswith("trio._core."):  # pyright: ignore[reportPrivateUsage]
        refuse_real_socket()
    return real(*args)


ESCAPES: Final[dict[str, Callable[..., Any]]] = {
    **{name: partial(_refuse, *words) for words, names in REFUSED.items() for name in names.split()},
    **{name: partial(refuse_start, name.replace(":", "."), at) for name, at in STARTING.items()},
    **{f"socket:socket.{name}": _use_real_socket for name in SOCKET_METHODS.split()},
}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""
