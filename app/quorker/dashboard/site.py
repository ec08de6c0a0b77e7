"""The dashboard as one Starlette app: its routes, the login, and errors as pages."""

from __future__ import annotations

from typing import Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

from quorker.client.gateway import OpensClients
from quorker.dashboard.actions import Actions
from quorker.dashboard.api import make_api
from quorker.dashboard.api_errors import KINDS
from quorker.dashboard.audit import AuditPage
from quorker.dashboard.batches_page import BatchPages
from quorker.dashboard.cluster import ClusterPages
from quorker.dashboard.editing import EditingPages
from quorker.dashboard.forms import read_form
from quorker.dashboard.guard import LOGIN_SECONDS, Access, Guard
from quorker.dashboard.job_pages import JobPages
from quorker.dashboard.limits_page import LimitPage
from quorker.dashboard.locks_page import LockPage
from quorker.dashboard.log_page import LogPage
from quorker.dashboard.matching_pages import MatchingPages
from quorker.dashboard.members import Reporters
from quorker.dashboard.pages import Pages
from quorker.dashboard.queues_page import QueuePages
from quorker.dashboard.recurring_page import RecurringPages
from quorker.dashboard.rendering import page, root_of
from quorker.dashboard.shared_answers import SharedAnswers
from quorker.dashboard.timeline_page import TimelinePages
from quorker.dashboard.workers_page import WorkerPages
from quorker_core.errors import QuorkerError
from quorker_transport.connection import Connection

TITLES: Final = {400: "This cannot be", 404: "Not found", 409: "Refused", 503: "The cluster does not answer"}


def make_site(client: OpensClients, connection: Connection, access: Access) -> Starlette:
    """`connection` reads and changes; `client` says how to reach the leader."""
    pages = Pages(client, connection)
    actions = Actions(pages)
    reporters = Reporters(client, connection)

    async def login(request: Request) -> Response:
        if request.method != "POST":
            return page(request, "login.html", {"q": "", "error": ""})
        if not access.is_token((await read_form(request)).get("token", "")):
            return page(request, "login.html", {"q": "", "error": "This is not the token."}, 403)
        answer = RedirectResponse(root_of(request) + "/", 303)
        answer.set_cookie(
            access.cookie_name,
            access.new_login(),
            LOGIN_SECONDS,
            path=root_of(request) or "/",
            httponly=True,
            samesite="strict",
            secure=request.url.scheme == "https",
        )
        return answer

    async def logout(request: Request) -> Response:
        answer = RedirectResponse(root_of(request) + "/login", 303)
        answer.delete_cookie(access.cookie_name, root_of(request) or "/")
        return answer

    logins = [
        Route("/login", login, methods=["GET", "POST"]),
        Route("/logout", logout, methods=["POST"]),
    ]
    site = Starlette(
        routes=[
            Route("/", pages.overview),
            *JobPages(pages).routes(),
            *MatchingPages(pages).routes(),
            *EditingPages(pages).routes(),
            Route("/jobs/{job_id}/{action}", actions.confirm_job),
            Route("/jobs/{job_id}/{action}", actions.change_job, methods=["POST"]),
            *_resource_routes(pages, reporters),
            *ClusterPages(pages, reporters).routes(),
            *TimelinePages(pages, reporters).routes(),
            *LogPage(pages).routes(),
            *AuditPage(pages).routes(),
            *(logins if access.token else []),
            Mount("/api/v1", make_api(pages, reporters)),
            Mount("/static", StaticFiles(packages=[("quorker.dashboard", "static")])),
        ],
        middleware=[Middleware(Guard, access=access), Middleware(SharedAnswers)],
        exception_handlers={QuorkerError: _error_page, HTTPException: _error_page},
    )
    site.state.has_login = bool(access.token)
    return site


def _resource_routes(pages: Pages, reporters: Reporters) -> list[Route]:
    return [
        *QueuePages(pages).routes(),
        *RecurringPages(pages).routes(),
        *BatchPages(pages).routes(),
        *WorkerPages(pages, reporters).routes(),
        Route("/limits", LimitPage(pages).show),
        Route("/locks", LockPage(pages).show),
    ]


async def _error_page(request: Request, error: Exception) -> Response:
    if isinstance(error, HTTPException):
        status, text = error.status_code, error.detail
    else:
        status, text = next((status for kind, status, _ in KINDS if isinstance(error, kind)), 503), str(error)
    return page(
        request, "error.html", {"q": "", "title": TITLES.get(status, "Refused"), "text": text}, status
    )
