"""Connects paths with views, for the pages and for the HTTP API."""

from collections import Counter
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final, TypeAlias

import trio
from starlette.requests import Request, empty_receive
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import Receive, Scope

from quorker.client.operations import Operation
from quorker.dashboard.guard import user_of
from quorker.dashboard.sources import Sources
from quorker.errors import (
    BatchNotFound,
    Busy,
    JobNotFound,
    NotApplied,
    RecurringNotFound,
    Unknown,
    WorkerNotFound,
)
from quorker_core.errors import InvalidInput, Rejected
from quorker_transport.connection import Connection, Status

ERRORS: Final[tuple[tuple[type[Exception], int, str], ...]] = (
    (InvalidInput, 400, "invalid"),
    *((kind, 404, "not_found") for kind in (JobNotFound, RecurringNotFound, WorkerNotFound, BatchNotFound)),
    (Rejected, 409, "rejected"),
    (Busy, 503, "busy"),
    (NotApplied, 503, "not_applied"),
    (Unknown, 503, "unknown"),
)
"""The status and the API code of each error. The first row that fits applies."""
DOWNLOAD: Final = "quorker.download"
"""This key in the first ASGI message of a response tells `web_server` that it sends a file. The
value is the seconds that the reader has for each part. Other servers ignore the key."""


class SiteRequest(Request):
    """A request with access to the cluster. If it `accepts_older_data`, a member without a leader
    answers even if it is behind (see `survivor`)."""

    def __init__(self, scope: Scope, receive: Receive = empty_receive) -> None:
        super().__init__(scope, receive)
        self.accepts_older_data = self.method in ("GET", "HEAD")
        self.began_at = trio.current_time()

    @property
    def sources(self) -> Sources:
        sources: Sources = self.app.state.sources
        return sources

    @property
    def connection(self) -> Connection:
        return self.sources.viewing if self.accepts_older_data else self.sources.connection

    @property
    def actor(self) -> str:
        """The name of the user in the audit trail."""
        return user_of(self)

    def flag(self, name: str) -> bool:
        """Return whether a query parameter is "true". Raises `InvalidInput` for unclear values."""
        text = self.parameter(name, "false")
        if text not in ("true", "false"):
            raise InvalidInput(f"{name} is {text[:40]!r}: write true or false")
        return text == "true"

    def parameter(self, name: str, default: str = "") -> str:
        """Return the value of a query parameter."""
        return self.query_params.get(name, default)

    async def run[T](self, operation: Operation[T]) -> T:
        """Run an operation of `quorker.admin`."""
        return await self.sources.run(operation, self.connection)

    async def run_in_thread[T](self, operation: Operation[T]) -> T:
        """Like `run`, for an operation that would block the event loop."""
        return await self.sources.run_in_thread(operation, self.connection)

    def staleness(self, status: Status) -> str:
        """Return why the data that this request has read so far may be out of date, or ""."""
        return self.sources.staleness(status, self.began_at)


View: TypeAlias = Callable[[SiteRequest], Awaitable[Response]]


def route(path: str, **views: View) -> Route:
    """Return the route for all methods of a path, as in `route("/a", get=show, post=save)`.

    With one route for each path, a response with status 405 lists all allowed methods.
    """

    async def dispatch(request: Request) -> Response:
        method = "get" if request.method == "HEAD" else request.method.lower()
        return await views[method](SiteRequest(request.scope, request.receive))

    return Route(path, dispatch, methods=[name.upper() for name in views])


def status_of(error: Exception) -> int:
    """Return the HTTP status for an error of quorker."""
    return next((status for kind, status, _ in ERRORS if isinstance(error, kind)), 503)


def message_of(error: Exception) -> str:
    """Return the text of an error for a page, without the code of a refusal."""
    if isinstance(error, Rejected) and " " in error.detail:
        return str(error).removeprefix(f"{error.reason}: ")
    return str(error)


@dataclass(frozen=True, slots=True)
class Quota:
    """Limits how many long requests of one kind a dashboard serves at a time."""

    what: str
    at_most: int

    @contextmanager
    def held_by(self, request: Request) -> Generator[None]:
        """Count the request while the block runs. Raises `Busy` if the quota is used up."""
        in_use: Counter[str] = request.app.state.sources.long_requests
        if in_use[self.what] >= self.at_most:
            raise Busy(
                f"this dashboard already serves {self.at_most} {self.what}, which is its limit: wait until one of them has ended, or start another `quorker dashboard`"
            )
        in_use[self.what] += 1
        try:
            yield
        finally:
            in_use[self.what] -= 1
