"""Serves the pages that show and change the limits of the store, and of its history on disk."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Literal

from starlette.responses import Response

from quorker.admin import changes, history, reads
from quorker.admin.text import exact_duration_text
from quorker.dashboard.forms import Form, read_form, whole_number, without_grouping
from quorker.dashboard.once import once
from quorker.dashboard.pages.rendering import ROWS, page, redirect
from quorker.dashboard.routing import SiteRequest, View, route
from quorker.dashboard.shown_states import history_state
from quorker.values.checks import milliseconds, shortened
from quorker_core.errors import InvalidInput
from quorker_core.member.findings import HISTORY_GAP

MIB: Final = 2**20


@dataclass(frozen=True, slots=True)
class LimitField:
    """The form field for one limit of the store. It converts between the unit that the user types,
    such as MiB, and the unit that the store uses, such as bytes."""

    label: str
    unit: Literal["count", "MiB", "duration"]
    lowest: int = 1

    def text(self, value: int) -> str:
        if self.unit == "duration":
            return exact_duration_text(value) if value else "0 s"
        return f"{value / MIB:.10g}" if self.unit == "MiB" else str(value)

    def parse(self, text: str) -> int:
        """Convert the text of the form field to the store's unit: milliseconds, bytes or a count.
        Raises `InvalidInput`."""
        if self.unit == "duration":
            return self._parse_duration(text)
        number = whole_number(without_grouping(text), 9)
        if number is None or number < self.lowest:
            raise InvalidInput(f"{self.label!r} is {shortened(text, 40)!r}: give {self.lowest} to 999999999")
        return number * MIB if self.unit == "MiB" else number

    def _parse_duration(self, text: str) -> int:
        """Refuse a number without a unit, because the user may mean the unit that is shown."""
        duration_ms = milliseconds(text, repr(self.label))
        if duration_ms and not text[-1].isalpha():
            raise InvalidInput(f"{self.label!r} is {text!r}: add a unit, as in {text}s, {text}h or {text}d")
        return duration_ms


def filled_in(form: Mapping[str, str], fields: Mapping[str, LimitField]) -> dict[str, int]:
    """Return the values of the fields that are not empty. Raises `InvalidInput`."""
    return {name: field.parse(text) for name, field in fields.items() if (text := form.get(name, "").strip())}


FIELDS: Final = {
    "max_jobs": LimitField("Maximum number of jobs", "count"),
    "max_state_bytes": LimitField("Memory for jobs on each member, in MiB", "MiB"),
    "succeeded_ttl_ms": LimitField("Retention of succeeded jobs", "duration"),
    "deleted_ttl_ms": LimitField("Retention of deleted jobs", "duration"),
    "failed_ttl_ms": LimitField("Time of failed jobs in memory", "duration"),
    "least_retention_ms": LimitField("Minimum retention in a full store", "duration"),
    "max_lost_deliveries": LimitField("Lost workers until quarantine", "count"),
    "untaken_ms": LimitField("Wait for a worker that has the task", "duration"),
    "invisibility_ms": LimitField("Lease of a fetch in the storage API", "duration"),
}


async def _ask(
    request: SiteRequest, loss: str, fields: Mapping[str, LimitField], back: str, state: object
) -> Response:
    """Ask for confirmation of a form whose limits delete jobs. `back` is the path of its page."""
    entered = await read_form(request)
    return await page(
        request, "confirm_loss.html", loss=loss, fields=fields, entered=entered, back=back, state=state
    )


async def show(request: SiteRequest, entered: Mapping[str, str] | None = None, error: str = "") -> Response:
    """Show how full the store is, and its limits. After a failed submission, show the form again
    with the `entered` values and the `error`."""
    limits = await request.run(reads.store_limits())
    result = "The limits are changed." if request.parameter("done") else ""
    return await page(
        request,
        "store.html",
        400 if error else 200,
        limits=limits,
        state=limits,
        fields=FIELDS,
        result=result,
        entered=entered or {},
        error=error,
    )


async def change(request: SiteRequest) -> Response:
    """Change the limits whose fields are filled in."""
    form = await read_form(request)
    try:
        limits = filled_in(form, FIELDS)
        if "confirmed" not in form and (loss := await request.run(changes.store_limits_loss(limits))):
            return await _ask(request, loss, FIELDS, "/store", await _read_limits(request, form))
        await request.run(changes.set_store_limits(request.actor, limits))
    except InvalidInput as error:
        return await show(request, form, str(error))
    return redirect(request, "/store", done="set")


async def _read_limits(request: SiteRequest, _: Form) -> object:
    return await request.run(reads.store_limits())


# The history on disk ----------------------------------------------------------------------------


HISTORY_FIELDS: Final = {
    "max_bytes": LimitField("Disk space on each member, in MiB", "MiB", lowest=0),
    "memory_jobs": LimitField("Finished jobs that stay in memory", "count", lowest=0),
}
RULE_FIELDS: Final = {
    "keep_ms": LimitField("Retention, such as 12h or 30d", "duration"),
    "max_bytes": LimitField("Disk space for its jobs, in MiB", "MiB", lowest=0),
}
RESULTS: Final = {
    "limits": "The limits are changed.",
    "rule": "The rules are changed.",
    "gaps": "The members no longer look for the missing jobs.",
}


async def show_history(
    request: SiteRequest, entered: Mapping[str, str] | None = None, error: str = ""
) -> Response:
    """Show the page about the history of finished jobs: its size on one member, the jobs that any
    member lacks (gaps), its limits and its retention rules. After a failed submission, show the
    form again with the `entered` values and the `error`."""
    is_rule = entered is not None and "scope" in entered
    limits = await request.run(history.status())
    return await page(
        request,
        "history.html",
        400 if error else 200,
        entered={} if is_rule else entered or {},
        entered_rule=entered if is_rule else {},
        error=error,
        limits=limits,
        state=history_state(limits),
        gaps=[each for each in await request.sources.findings.get(None) if each.code == HISTORY_GAP.code],
        rules=await request.run(history.retention_rules(ROWS, request.parameter("start"))),
        fields=HISTORY_FIELDS,
        rule_fields=RULE_FIELDS,
        result=RESULTS.get(request.parameter("done"), ""),
    )


async def set_history_limits(request: SiteRequest) -> Response:
    """Change the limits whose fields are filled in."""
    form = await read_form(request)
    try:
        limits = filled_in(form, HISTORY_FIELDS)
        if "confirmed" not in form and (
            loss := await request.run(history.limit_loss(limits.get("max_bytes")))
        ):
            return await _ask(request, loss, HISTORY_FIELDS, history.PATH, await _read_history(request, form))
        await request.run(history.set_limits(request.actor, **limits))
    except InvalidInput as error:
        return await show_history(request, form, str(error))
    return redirect(request, history.PATH, done="limits")


async def set_rule(request: SiteRequest) -> Response:
    """Change the retention of a queue or task."""
    form = await read_form(request)
    scope = form["scope"]
    name = form["name"].strip()
    try:
        limits = filled_in(form, RULE_FIELDS)
        find_loss = history.limit_loss(limits.get("max_bytes"), f"{scope} {name}")
        if "confirmed" not in form and (loss := await request.run(find_loss)):
            return await _ask(request, loss, RULE_FIELDS, history.PATH, await _read_history(request, form))
        await request.run(history.set_retention(request.actor, scope, name, **limits))
    except InvalidInput as error:
        return await show_history(request, form, str(error))
    return redirect(request, history.PATH, done="rule")


async def remove_rule(request: SiteRequest) -> Response:
    """Remove the rule that the parameters `scope` and `name` select."""
    scope = request.parameter("scope")
    name = request.parameter("name")
    await request.run(history.set_retention(request.actor, scope, name, keep_ms=0, max_bytes=0))
    return redirect(request, history.PATH, done="rule")


async def forget_gaps(request: SiteRequest) -> Response:
    """Make all members stop looking for the finished jobs that are missing from their history."""
    await request.run(history.forget_gaps(request.actor))
    return redirect(request, history.PATH, done="gaps")


async def _read_history(request: SiteRequest, _: Form) -> object:
    return history_state(await request.run(history.status()))


def _history_form(view: View) -> View:
    return once(view, lambda _request, _form: history.PATH, _read_history)


ROUTES: Final = (
    route("/store", get=show, post=once(change, lambda _request, _form: "/store", _read_limits)),
    route(history.PATH, get=show_history, post=_history_form(set_history_limits)),
    # The answer to a refused rule has this address, from which the page updates itself.
    route(f"{history.PATH}/rule", get=show_history, post=_history_form(set_rule)),
    route(f"{history.PATH}/reset", post=_history_form(remove_rule)),
    route(f"{history.PATH}/forget-gaps", post=_history_form(forget_gaps)),
)
