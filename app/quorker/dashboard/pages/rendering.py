"""Renders templates. The text of jobs and users is escaped wherever it appears."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final
from urllib.parse import quote, urlencode

from jinja2 import Environment, PackageLoader, StrictUndefined
from markupsafe import Markup, escape
from starlette.responses import HTMLResponse, RedirectResponse, Response

from quorker.admin import reads
from quorker.admin import text as texts
from quorker.admin.retries import is_rough
from quorker.admin.rows import QueueView
from quorker.dashboard import shown_states
from quorker.dashboard.guard import IS_LOGGED_IN, ROLE, may_act, may_administer, may_submit_here
from quorker.dashboard.once import NOTICES, new_form_id
from quorker.dashboard.pages.quorum import quorum_of, survives
from quorker.dashboard.proxies import root_of, route_path
from quorker.dashboard.routing import SiteRequest
from quorker.records import Page
from quorker.recurring import managing_app
from quorker.values.checks import shortened
from quorker.values.hidden import shown_key, shown_keys
from quorker.values.printable import printable, with_joiners
from quorker_core.jobs.records.lifecycle import STATES
from quorker_core.member.store_health import LATE_MS
from quorker_transport.clock import wall_ms

ROWS: Final = 100  # A page of a list has this many rows.


def _shown(value: object) -> object:
    """Escape control and bidirectional characters, which could reorder the page around them."""
    if isinstance(value, str) and not isinstance(value, Markup):
        return printable(value)
    return "" if value is None else value


def _lines(text: str) -> Markup:
    """Escape text for a `<pre>` element, keeping its line breaks."""
    return escape("\n".join(map(printable, text.expandtabs().rstrip().split("\n"))))


def _count(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def _until(at_wt: int) -> str:
    left_ms = at_wt - wall_ms()
    return f"in {texts.duration_text(left_ms)}" if left_ms > 0 else f"due for {texts.duration_text(-left_ms)}"


def _sentence(text: str) -> Markup:
    """Return a message with a capital letter, and with its `commands` marked as code."""
    return _with_code(text[:1].upper() + text[1:])


def _with_code(text: str) -> Markup:
    parts = printable(with_joiners(text)).split("`")
    return Markup().join(
        Markup("<code>{}</code>").format(part) if index % 2 else part for index, part in enumerate(parts)
    )


def is_late(queue: QueueView) -> bool:
    """Return whether a job has waited too long in a queue that is not paused."""
    return queue.waiting_since_wt > 0 and not queue.paused and wall_ms() - queue.waiting_since_wt > LATE_MS


TEMPLATES: Final = Environment(
    loader=PackageLoader("quorker.dashboard"),
    autoescape=True,
    undefined=StrictUndefined,
    finalize=_shown,
    trim_blocks=True,
    lstrip_blocks=True,
)

FILTERS: Final[dict[str, Callable[..., str]]] = {
    "age": texts.age_text,
    "count": _count,
    "duration": texts.duration_text,
    "exact_duration": texts.exact_duration_text,
    "instant": texts.instant_text,
    "iso": texts.iso_text,
    "lines": _lines,
    "number": "{:,}".format,
    "row_call": texts.row_call,
    "sentence": _sentence,
    "shortened": shortened,
    "shown_key": shown_key,
    "until": _until,
    "with_code": _with_code,
}
GLOBALS: Final[dict[str, Any]] = {
    each.__name__: each
    for each in (
        texts.call_text,
        texts.dates_text,
        texts.detail_fields,
        is_late,
        is_rough,
        texts.lock_end,
        managing_app,
        new_form_id,
        texts.queue_shares,
        texts.skipped_slots,
        texts.skipping_text,
        shown_keys,
    )
} | {"states": STATES, "q": "", "result": "", "stale": "", **shown_states.STATES}
TEMPLATES.filters.update(FILTERS)
TEMPLATES.globals.update(GLOBALS)


def address(root: str, path: str, **query: object) -> str:
    """Return a link to a page of the dashboard, which may be mounted below `root`."""
    given = {name: value for name, value in query.items() if value not in ("", None)}
    return root + quote(path, safe="/*") + (f"?{urlencode(given)}" if given else "")


def redirect(request: SiteRequest, path: str, **query: object) -> Response:
    """Send the browser to a page, which shows the effect of the request at once."""
    request.sources.clear()
    return RedirectResponse(address(root_of(request), path, **query), 303)


async def page(request: SiteRequest, template: str, status_code: int = 200, **context: object) -> Response:
    """Render a template with the navigation, which shows counts and the state of the cluster."""
    status = await request.connection.status()
    frame = {
        "status": status,
        "counts": await request.run(reads.statistics()),
        "sizes": await request.run(reads.store_sizes()),
        "internal_locks": await request.sources.internal_locks.get(None),
        "late_queues": sum(map(is_late, await request.sources.queues.get(None))),
        "up": quorum_of(status).voters_up,
        "survives": survives(status),
    }
    return await bare_page(request, template, status_code, stale=request.staleness(status), **frame | context)


async def bare_page(
    request: SiteRequest, template: str, status_code: int = 200, **context: object
) -> Response:
    """Render a template without asking the cluster. Its links are made by `link(path, **query)`."""
    context |= {
        "link": partial(address, root_of(request)),
        "path": route_path(request.scope),
        "notice": NOTICES.get(request.parameter("unchanged"), ""),
        "is_logged_in": IS_LOGGED_IN in request.scope,
        "has_menu": IS_LOGGED_IN in request.scope or ROLE in request.scope,
        "may_act": may_act(request),
        "may_administer": may_administer(request),
        "may_submit_here": may_submit_here(request),
    }
    text = await request.sources.compute(lambda: TEMPLATES.get_template(template).render(context))
    return HTMLResponse(text, status_code)


def one_page[T](request: SiteRequest, rows: Sequence[T]) -> Page[T]:
    """Return the page of a sorted list that the parameter `start` selects."""
    start = reads.position(request.parameter("start"))
    return reads.page_from(start, rows[start:], ROWS)
