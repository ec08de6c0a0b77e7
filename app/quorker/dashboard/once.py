"""Applies each form once, and only to the state that its page showed.

A form that changes something contains `{{ parts.once(STATE) }}`, which adds two hidden fields: a
random id, and a digest of the state (see `shown_states`). Its route wraps the view in `once`, which
does the following for each submission:

1. It takes a lock on the page of the thing that changes. So the requests of a double click, or of
   two tabs, run one after the other.
2. It counts the form's id. If the id was counted before, the submission is a repeat.
3. It reads the state again. If the digest differs, the submission is stale.
4. It calls the view. If the view refuses the form, the id may be used again.

A repeated or stale submission leads to the page of the thing, which says that nothing was changed.
The lock and the counter are in the cluster, so all dashboards share them. A nearly full disk
accepts neither, and operators must still be able to delete jobs. Only step 3 and a lock of this
process apply then. That suffices, because such a disk accepts only changes that are safe to repeat.
"""

import re
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final, TypeAlias

import trio
from starlette.datastructures import URL
from starlette.responses import RedirectResponse, Response

from quorker.admin import reads
from quorker.admin.activity import DAY_MS
from quorker.client.gateway import SubmitOne
from quorker.client.lock_requests import LockRequest, submit_release, take_lock
from quorker.client.operations import Operation
from quorker.dashboard.forms import FORM_BYTES_MAX, Form, read_form
from quorker.dashboard.proxies import root_of
from quorker.dashboard.routing import SiteRequest, View
from quorker.dashboard.shown_states import digest
from quorker.errors import LockTimeout
from quorker_core.errors import InvalidInput, NotApplied, OutOfSpace, QuorkerError, Rejected, Unknown
from quorker_core.jobs.commands.catalogue import IncrementCounter
from quorker_transport.clock import wall_ms

PageOf: TypeAlias = Callable[[SiteRequest, Form], str]
ReadState: TypeAlias = Callable[[SiteRequest, Form], Awaitable[object]]

KEY_PREFIX: Final = "quorker:form:"
FORM_ID: Final = re.compile("([0-9]{1,15})-[0-9a-f]{32}")
_FORM_ID_FIELD: Final = re.compile(b'(name="form_id" value="[0-9]+-)[0-9a-f]{32}')
FORM_LIFETIME_MS: Final = DAY_MS
REMEMBERED_MS: Final = 2 * FORM_LIFETIME_MS  # It is longer, because the clocks of dashboards may differ.
PROBE_SECONDS: Final = 1.0
LOCK_WAIT_SECONDS: Final = 30.0
NOTICES: Final = {
    "repeated": "This form had already been sent, so nothing was changed this time. Here is the current state.",
    "stale": "Nothing was changed, because the form was out of date. Check the current state here, and try again.",
}
"""Maps each value of the query parameter `unchanged` to the message that a page shows."""


class StaleForm(Exception):
    """A view raises this before it changes anything, if it finds its form out of date."""


def new_form_id() -> str:
    """Return the id for a form that is shown now."""
    return f"{wall_ms()}-{secrets.token_hex(16)}"


def with_new_form_ids(html: bytes) -> bytes:
    """Return a copy of a page for another viewer. It has the same length."""
    return _FORM_ID_FIELD.sub(lambda found: found[1] + secrets.token_hex(16).encode(), html)


def once(view: View, page_of: PageOf, read_state: ReadState | None, bytes_max: int = FORM_BYTES_MAX) -> View:
    """Return a view that calls `view` unless the form is repeated or stale.

    `page_of` returns the address of the page that shows what the form changes, without the
    dashboard's prefix. `read_state` returns the current value of what the template has passed to
    `parts.once`. It is None if the page shows no state, or if the view compares the state itself.
    """

    async def apply_if_current(request: SiteRequest, form: Form, shown: str) -> Response | None:
        if read_state is not None:
            await request.run(reads.clock("linearizable"))  # The connected member catches up.
            state = await read_state(request, form)
            if shown != await request.sources.compute(lambda: digest(state)):
                return None
        try:
            return await view(request)
        except StaleForm:
            return None

    async def submit(request: SiteRequest) -> Response:
        form = await read_form(request, bytes_max)
        page = page_of(request, form)
        stale = partial(_unchanged, request, page, "stale")
        if _has_expired(form["form_id"]):
            return stale()
        key = KEY_PREFIX + form["form_id"]
        shown = form["shown"]
        await request.sources.require_majority()
        is_disk_full = await request.run(_is_disk_full(key))
        async with request.sources.page_locks.setdefault(page, trio.Lock()):
            if is_disk_full:
                return await apply_if_current(request, form, shown) or stale()
            async with _locked(request, page):
                if await request.run(_count(key, 1)) > 1:
                    return _unchanged(request, page, "repeated")
                change = apply_if_current(request, form, shown)
                return await _forgetting_refusal(request, key, change) or stale()

    return submit


def _is_disk_full(key: str) -> Operation[bool]:
    """Return whether the cluster refuses counters and locks for lack of disk space."""
    try:
        yield SubmitOne(IncrementCounter(key, 0, REMEMBERED_MS), PROBE_SECONDS)
    except (NotApplied, Unknown) as error:  # A slow cluster gets more time in the next steps.
        return isinstance(error, OutOfSpace)
    return False


def _has_expired(form_id: str) -> bool:
    """Return whether the cluster may have forgotten that this form was sent."""
    found = FORM_ID.fullmatch(form_id)
    if found is None:
        raise InvalidInput(f"the id of the form is {form_id[:60]!r}: reload the page and try again")
    return wall_ms() - int(found[1]) > FORM_LIFETIME_MS


@asynccontextmanager
async def _locked(request: SiteRequest, page: str) -> AsyncGenerator[None]:
    """Hold the lock of a page. If the store has no room for a lock, go on without it, because the
    form may be what makes room. The counter then still stops a repeat."""
    resource = KEY_PREFIX + digest(page)
    held = None
    try:
        held = await take_lock(request.connection, LockRequest(resource, 0, LOCK_WAIT_SECONDS))
    except LockTimeout, Unknown:
        raise NotApplied(
            "nothing was changed, because an earlier change is still running or the cluster does not "
            "answer: reload the page and try again"
        ) from None
    except Rejected as refused:
        if refused.reason not in ("store_full", "too_many_locks"):
            raise
    try:
        yield
    finally:
        if held is not None:
            submit_release(request.connection, resource, held.token)


def _count(key: str, delta: int) -> Operation[int]:
    """Add to the submissions of a form, and return their number. A full store accepts this too."""
    try:
        return int((yield SubmitOne(IncrementCounter(key, delta, REMEMBERED_MS))))
    except Unknown:
        raise NotApplied(
            "nothing was changed, because the cluster did not answer: reload the page and try again"
        ) from None


async def _forgetting_refusal(
    request: SiteRequest, key: str, change: Awaitable[Response | None]
) -> Response | None:
    """Run a change. If it is refused or stale, its form does not count as sent."""
    is_refused = False
    try:
        response = await change
        is_refused = response is None or response.status_code >= 400
        return response
    except QuorkerError as error:
        is_refused = not isinstance(error, Unknown)
        raise
    finally:
        if is_refused:
            with suppress(QuorkerError):  # The user then has to reload the page.
                await request.run(_count(key, -1))


def _unchanged(request: SiteRequest, page: str, why: str) -> Response:
    request.sources.clear()
    return RedirectResponse(URL(root_of(request) + page).include_query_params(unchanged=why), 303)
