"""Puts the pages, the HTTP API, the login and the static files together into one Starlette app."""

from importlib.metadata import distribution
from typing import Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

from quorker.client.gateway import OpensClients
from quorker.dashboard.api.endpoints import make_api
from quorker.dashboard.forms import read_form
from quorker.dashboard.guard import Access, Guard, page_after_login
from quorker.dashboard.pages import (
    backups,
    batches,
    job_changes,
    jobs,
    logs,
    members,
    overview,
    recurring,
    rules,
    steps,
    store,
    workers,
)
from quorker.dashboard.pages.rendering import bare_page, redirect
from quorker.dashboard.routing import SiteRequest, message_of, route, status_of
from quorker.dashboard.shared_answers import SharedAnswers
from quorker.dashboard.sources import Sources
from quorker_core.errors import QuorkerError, Rejected
from quorker_transport.connection import Connection

ADDED: Final = distribution("quorker").entry_points.select(group="quorker.pages")
"""The routes that the simulator adds, which stands above the app."""
ROUTES: Final = (
    *overview.ROUTES,
    *jobs.ROUTES,
    *steps.ROUTES,  # Before `job_changes`, whose /jobs/ID/ACTION would match them too.
    *job_changes.ROUTES,
    *recurring.ROUTES,
    *batches.ROUTES,
    *workers.ROUTES,
    *rules.ROUTES,
    *store.ROUTES,
    *backups.ROUTES,  # Before `members`, whose /cluster/STEP would match them too.
    *members.ROUTES,
    *(each for added in ADDED for each in added.load()),
    *logs.ROUTES,
)
TITLES: Final = {400: "Invalid request", 404: "Not found", 409: "Refused", 503: "Temporarily unavailable"}


def make_site(clients: OpensClients, connection: Connection, access: Access | None) -> Starlette:
    """Return the dashboard for a connection. `clients` opens connections to particular members.
    Without `access`, it serves only requests that have a role from an `allow` function."""
    sources = Sources(clients, connection)
    site = Starlette(
        routes=[
            Mount("/api/v1", make_api(sources)),  # First, because routes are tried in order.
            *ROUTES,
            *(_login_routes(access) if access else []),
            Mount("/static", StaticFiles(packages=[("quorker.dashboard", "static")])),
        ],
        middleware=[Middleware(Guard, access=access), Middleware(SharedAnswers)],
        exception_handlers={QuorkerError: _error_page, HTTPException: _error_page},
    )
    site.state.sources = sources
    return site


def _login_routes(access: Access) -> list[Route]:
    async def show_form(request: SiteRequest) -> Response:
        return await bare_page(request, "login.html", error="", wanted=request.parameter("next"))

    async def log_in(request: SiteRequest) -> Response:
        if not access.is_token((await read_form(request)).get("token", "")):
            wanted = request.parameter("next")
            return await bare_page(request, "login.html", 403, error="This is not the token.", wanted=wanted)
        return access.log_in(request, RedirectResponse(page_after_login(request), 303))

    async def log_out(request: SiteRequest) -> Response:
        return access.log_out(request, redirect(request, "/login"))

    return [route("/login", get=show_form, post=log_in), route("/logout", post=log_out)]


async def _error_page(request: Request, error: Exception) -> Response:
    if isinstance(error, Rejected):
        error = HTTPException(status_of(error), message_of(error))
    elif not isinstance(error, HTTPException):
        error = HTTPException(status_of(error), await SiteRequest(request.scope).sources.explain(error))
    title = TITLES.get(error.status_code, "Refused")
    recovers = error.status_code == 503 and request.method == "GET"
    response = await bare_page(
        SiteRequest(request.scope),
        "error.html",
        error.status_code,
        title=title,
        text=error.detail,
        recovers=recovers,
    )
    response.headers.update(error.headers or {})
    return response
