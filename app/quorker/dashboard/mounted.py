"""Runs the dashboard inside an ASGI web app, which decides who may use it.

The pages run in the event loop of the app's connection. A web server on asyncio has a different
event loop, so requests and responses are then passed between the two loops.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from inspect import isawaitable
from typing import Literal, TypeAlias

from quorker.application import App
from quorker.client.gateway import LoopGateway, RunThere, wait_for
from quorker.errors import NotConnected
from quorker_core.errors import ConfigurationError, InvalidInput
from quorker_core.optional import installed_by

with installed_by("quorker[dashboard]"):
    from anyio.from_thread import BlockingPortal
    from starlette.authentication import BaseUser
    from starlette.requests import Request
    from starlette.responses import PlainTextResponse, Response
    from starlette.types import ASGIApp, Receive, Scope, Send
    from starlette.websockets import WebSocketClose

    from quorker.dashboard.guard import ROLE, ROLES, USER, refused
    from quorker.dashboard.proxies import is_below
    from quorker.dashboard.site import make_site

Role: TypeAlias = Literal["read", "act", "administer"]
Allowed: TypeAlias = Role | tuple[Role, str] | None
"""An `allow` function returns a role, a pair of role and user name, or None to refuse the
request."""
Allow: TypeAlias = Callable[[Request], Allowed | Awaitable[Allowed]]


class MountedDashboard:
    """The ASGI app that `quorker.dashboard.asgi` returns."""

    def __init__(self, app: App, allow: Allow | None) -> None:
        self._sites = Sites(app)
        self._allow = required(allow)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await WebSocketClose()(scope, receive, send)
            return
        scope = dict(scope)
        if not is_below(scope["path"], scope.get("root_path", "")):
            # FastAPI(root_path=...) puts the proxy's prefix into `root_path` but not into `path`,
            # so add it to `path` here.
            scope["path"] = scope.get("app_root_path", scope.get("root_path", "")) + scope["path"]
        answer = await self._refusal(scope) or await self._serve(scope, receive, send)
        if answer is not None:
            await answer(scope, receive, send)

    async def _refusal(self, scope: Scope) -> Response | None:
        allowed = self._allow(Request(scope))
        if isawaitable(allowed):
            allowed = await allowed
        return admit(scope, allowed, _user_in(scope))

    async def _serve(self, scope: Scope, receive: Receive, send: Send) -> Response | None:
        """Serve the request, or return an error response if the app is not connected."""
        try:
            gateway, site = self._sites.current()
            if gateway.is_loop_of_caller():
                await site(scope, receive, send)
                return None
            async with BlockingPortal() as here:
                serve = partial(site, scope, partial(_call, here, receive), partial(_call, here, send))
                await gateway.request(RunThere(serve))
        except NotConnected as error:
            return unavailable(error)
        return None


class Sites:
    """Builds the dashboard of an app again whenever the app opens a new connection."""

    def __init__(self, app: App) -> None:
        self._app = app
        self._site: tuple[LoopGateway, ASGIApp] | None = None

    def current(self) -> tuple[LoopGateway, ASGIApp]:
        """Return the gateway to the connection's event loop, and the dashboard that runs there.
        Raises `NotConnected`."""
        gateway = self._app.gateway()
        if not isinstance(gateway, LoopGateway):
            raise NotConnected("the dashboard needs a node or client that this process has opened")
        site = self._site
        if site is None or site[0] is not gateway:
            self._site = site = gateway, make_site(gateway.clients, gateway.connection, None)
        return site


async def _call[T](portal: BlockingPortal, function: Callable[..., Awaitable[T]], *args: object) -> T:
    """Call a function of the web server from the event loop of the connection."""
    future = portal.start_task_soon(function, *args)
    try:
        return await wait_for(future)
    finally:
        future.cancel()


def admit(scope: Scope, allowed: Allowed, user: str) -> Response | None:
    """Store the role and the user that `allow` returned in `scope`, or return the refusal. Raises
    `InvalidInput` for a role that does not exist."""
    if allowed is None:
        return refused("You may not use the dashboard.")
    role, user = allowed if isinstance(allowed, tuple) and len(allowed) == 2 else (allowed, user)
    if role not in ROLES:
        raise InvalidInput(
            f"allow(request) returned {allowed!r}: return 'read', 'act', 'administer' or None, "
            "or a pair such as ('act', 'ada')"
        )
    scope[ROLE] = role
    scope[USER] = user
    return None


def required[T](allow: T | None) -> T:
    """Return the `allow` function of a mount. Raises `ConfigurationError` if there is none."""
    if allow is None:
        raise ConfigurationError(
            "a mounted dashboard needs `allow`, because it shows and changes all jobs: pass a function that "
            'gets the request, and returns "read", "act" or "administer" for your staff and None for '
            "everybody else. Or run `quorker dashboard`, which has its own login"
        )
    return allow


def _user_in(scope: Scope) -> str:
    """Return the name of the user that Starlette's `AuthenticationMiddleware` knows, or ""."""
    user = scope.get("user")
    return user.display_name if isinstance(user, BaseUser) and user.is_authenticated else ""


def unavailable(why: object) -> Response:
    return PlainTextResponse(f"{why}\n", 503)
