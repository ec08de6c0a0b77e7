"""Mounts the dashboard in the URLs of a Django project."""

from quorker.application import App
from quorker.connection_context import ConnectionContext
from quorker.contrib.per_process_connection import PerProcessConnection
from quorker.dashboard import needing_extra
from quorker_core.optional import installed_by
lazy from quorker.dashboard.sync_views import AsyncBody, SyncAllow, SyncBody, SyncDashboard, SyncRequest

with installed_by("quorker[django]"):
    from django.core.handlers.asgi import ASGIRequest
    from django.http import HttpRequest, HttpResponse, StreamingHttpResponse
    from django.http.response import HttpResponseBase
    from django.urls import URLPattern, path
    from django.views.decorators.csrf import csrf_exempt


def dashboard(
    app: App, *, allow: SyncAllow | None = None, connection: ConnectionContext | None = None
) -> list[URLPattern]:
    """Return the URL patterns of the dashboard:
    `path("quorker/", include(dashboard(app, allow=allow)))`.

    Raises `ConfigurationError` without `allow`, or without the extra `dashboard`.

    Args:
        app: The App whose cluster the dashboard shows.
        allow: A function that gets Django's request and returns a role, as for
            `quorker.dashboard.asgi`.
        connection: The connection to open at the first request, unless the process has connected
            `app` already.
    """
    with needing_extra():
        pages = SyncDashboard(app, allow)
    opener = None if connection is None else PerProcessConnection(app, connection=connection)

    def show(request: HttpRequest, below: str = "") -> HttpResponseBase:
        if opener is not None:
            opener.open()
        incoming = SyncRequest(
            method=request.method or "",
            scheme=request.scheme or "",
            path=request.path,
            below=below,
            query=request.META.get("QUERY_STRING", ""),
            headers=list(request.headers.items()),
            client=request.META.get("REMOTE_ADDR", ""),
            read=request.read,
            user=_user_of(request),
        )
        status, headers, body = pages.answer(request, incoming)
        if not isinstance(body, SyncBody):
            return HttpResponse(body, status=status, headers=headers)
        chunks = AsyncBody(body) if isinstance(request, ASGIRequest) else body
        return StreamingHttpResponse(chunks, status=status, headers=headers)

    view = csrf_exempt(show)  # The dashboard has its own check against requests from other sites.
    return [path("", view), path("<path:below>", view)]


def _user_of(request: HttpRequest) -> str:
    """Return the name of the logged-in user, or "" if there is none."""
    user = getattr(request, "user", None)
    return user.get_username() if user is not None and user.is_authenticated else ""
