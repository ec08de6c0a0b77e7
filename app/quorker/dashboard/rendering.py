"""Makes HTML out of templates. Text of jobs and users is escaped wherever it stands."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final
from urllib.parse import quote, urlencode

from jinja2 import Environment, PackageLoader, StrictUndefined
from markupsafe import Markup, escape
from starlette.requests import Request
from starlette.responses import HTMLResponse

from quorker.admin.text import (
    age_text,
    call_text,
    count_text,
    duration_text,
    instant_text,
    row_call,
    shortened,
)
from quorker.dashboard.guard import may_act, may_administer
from quorker.values.printable import printable
from quorker_transport.clock import wall_ms


def _shown(value: Any) -> Any:
    """Control and bidirectional characters of users cannot reorder the page around them."""
    if isinstance(value, str) and not isinstance(value, Markup):
        return printable(value)
    return "" if value is None else value


def _lines(text: str) -> Markup:
    """Text of several lines, for <pre>."""
    return escape("\n".join(map(printable, text.expandtabs().rstrip().split("\n"))))


def _until(at_wt: int) -> str:
    return duration_text(max(0, at_wt - wall_ms()))


def _iso(at_wt: int) -> str:
    return datetime.fromtimestamp(at_wt / 1000, UTC).isoformat(timespec="milliseconds")


TEMPLATES: Final = Environment(
    loader=PackageLoader("quorker.dashboard"),
    autoescape=True,
    undefined=StrictUndefined,
    finalize=_shown,
    trim_blocks=True,
    lstrip_blocks=True,
)
FILTERS: Final[dict[str, Any]] = {
    "age": age_text,
    "count": count_text,
    "duration": duration_text,
    "instant": instant_text,
    "iso": _iso,
    "lines": _lines,
    "number": "{:,}".format,
    "row_call": row_call,
    "shortened": shortened,
    "until": _until,
}
FUNCTIONS: Final[dict[str, Any]] = {"call_text": call_text}
TEMPLATES.filters.update(FILTERS)
TEMPLATES.globals.update(FUNCTIONS)


def address(root: str, path: str, **query: object) -> str:
    """A link inside the dashboard, which may be mounted below `root`."""
    given = {name: value for name, value in query.items() if value not in ("", None)}
    return root + quote(path, safe="/*") + (f"?{urlencode(given)}" if given else "")


def root_of(request: Request) -> str:
    return str(request.scope.get("root_path", "")).rstrip("/")


def page(request: Request, template: str, context: Mapping[str, Any], status: int = 200) -> HTMLResponse:
    """A page from a template, which makes its links with `link(path, **query)`."""
    link = partial(address, root_of(request))
    text = TEMPLATES.get_template(template).render(
        link=link,
        path=request.url.path.removeprefix(root_of(request)),
        is_logged_in=request.app.state.has_login,
        may_act=may_act(request),
        may_administer=may_administer(request),
        **context,
    )
    return HTMLResponse(text, status)
