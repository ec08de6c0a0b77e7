"""Finds out whether this process only restarts the app when its code changes.

Debug servers start the app in a child process. Their own process keeps the code that it began with,
so it must leave jobs to the child.
"""

import sys
import threading
from typing import Final, Protocol

from quorker.client.gateway import Gateway, QueryRequest
from quorker.durable.frames import frames_of_thread
from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_transport.assumptions import assumption
from quorker_transport.connection import Connection

WAIT_FOR_CHANGES: Final = frozenset(
    {
        ("werkzeug._reloader", "restart_with_reloader"),  # Flask
        ("django.utils.autoreload", "restart_with_reloader"),
        ("uvicorn.supervisors.basereload", "run"),
    }
)
"""The main thread of a reloader waits for its child in one of these (module, function) pairs."""
_MODULES: Final = tuple(module for module, _ in WAIT_FOR_CHANGES)
SESSIONS_MAX: Final = 1_000


class WorkerGateway(Gateway, Protocol):
    """Gives a worker the connection that grants its jobs. The jobs' own requests use it too."""

    @property
    def connection(self) -> Connection: ...


def only_restarts_the_app() -> bool:
    """Return whether this process is the parent process of a reloader, whose main thread only waits
    to restart the app when the code changes."""
    if not _may_be_reloader():
        return False
    frames = frames_of_thread(threading.main_thread().ident or 0)
    return any((each.f_globals.get("__name__"), each.f_code.co_name) in WAIT_FOR_CHANGES for each in frames)


def require_known_reloaders() -> None:
    """Raise `ConfigurationError` if this process may be a reloader that cannot be recognized."""
    if _may_be_reloader():
        _reloaders_are_known()


def _may_be_reloader() -> bool:
    is_in_thread = threading.current_thread() is not threading.main_thread()
    return is_in_thread and not sys.modules.keys().isdisjoint(_MODULES)


@assumption(
    "the functions in which reloaders wait",
    refuses="a worker in a thread of a web server",
    otherwise="a debug server could run jobs with old code",
)
def _reloaders_are_known() -> bool:
    def defines(module: object, name: str) -> bool:
        classes = [each for each in vars(module).values() if type(each) is type]
        return any(name in vars(each) for each in (module, *classes))

    return all(defines(sys.modules[where], name) for where, name in WAIT_FOR_CHANGES if where in sys.modules)


async def is_served_elsewhere(grant: JobGrant, gateway: WorkerGateway) -> bool:
    """Return whether another session can run this job. Return False if the store does not
    answer."""
    try:
        found = await gateway.request(QueryRequest("sessions", {"count": SESSIONS_MAX}))
    except QuorkerError:
        return False
    own = gateway.connection.session_id
    others = [each for each in found if each["id"] != own and each["slots"]]
    return any(grant.queue in each["queues"] and grant.task in each["tasks"] for each in others)
