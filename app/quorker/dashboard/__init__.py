"""The dashboard and the HTTP API, which show and change jobs, queues and members.

`site` builds one Starlette app from `pages` and `api`. Both only parse requests and display what
`quorker.admin` returns. Every request first passes `guard`, which decides who may read and act.

The app always runs in the event loop of its connection to the cluster. `serving` gives it a web
server of its own, `mounted` puts it into an ASGI app, and `sync_views` into Flask and Django. That
event loop may be a member's, which must keep sending heartbeats. So lists are paged, heavy work
runs in threads (`sources`), long requests have quotas (`routing`), and a page that many browsers
keep open is rendered once (`shared_answers`).
"""

from collections.abc import Generator
from contextlib import contextmanager

lazy from starlette.types import ASGIApp

from quorker_core.errors import ConfigurationError
lazy from quorker.application import App
lazy from quorker.dashboard.mounted import Allow, MountedDashboard


def asgi(app: App, *, allow: Allow | None = None) -> ASGIApp:
    """Return the dashboard as an ASGI app: `web.mount("/quorker", asgi(app, allow=allow))`. It uses
    the connection that `app` has open, and takes the prefix of its paths from `root_path`. The
    audit log records the user from `AuthenticationMiddleware`, unless `allow` names one.

    Raises `ConfigurationError` without `allow`, or without the extra `dashboard`.

    Args:
        app: The App whose cluster the dashboard shows.
        allow: A sync or async function that gets Starlette's request and returns a role or None.
            The roles are "read", "act" (which may also change jobs and queues) and "administer"
            (which may also change the members and the limits of the store). A pair, such as
            `("act", "ada")`, names the user for the audit.
    """
    with needing_extra():
        return MountedDashboard(app, allow)


@contextmanager
def needing_extra() -> Generator[None]:
    """Turn a failed import in the block into an error that says what to install."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise ConfigurationError(
            f"the dashboard needs the package {error.name}: pip install 'quorker[dashboard]'"
        ) from error
