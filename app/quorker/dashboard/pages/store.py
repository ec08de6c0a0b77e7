"""Serves the page that shows and changes the limits of the store."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Literal

from starlette.responses import Response

from quorker.admin import changes, reads
from quorker.admin.text import exact_duration_text
from quorker.dashboard.forms import read_form, whole_number
from quorker.dashboard.pages.rendering import page, redirect
from quorker.dashboard.routing import SiteRequest, route
from quorker.values.checks import milliseconds, shortened
from quorker_core.errors import InvalidInput

MIB: Final = 2**20


@dataclass(frozen=True, slots=True)
class LimitField:
    """The form field for one limit. It converts between the units of people and of the store."""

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
            return milliseconds(text, repr(self.label))
        number = whole_number(text, 9)
        if number is None or number < self.lowest:
            raise InvalidInput(f"{self.label!r} is {shortened(text, 40)!r}: give {self.lowest} to 999999999")
        return number * MIB if self.unit == "MiB" else number


def filled_in(form: Mapping[str, str], fields: Mapping[str, LimitField]) -> dict[str, int]:
    """Return the values of the fields that are not empty. Raises `InvalidInput`."""
    return {name: field.parse(text) for name, field in fields.items() if (text := form.get(name, "").strip())}


FIELDS: Final = {
    "max_jobs": LimitField("Maximum number of jobs", "count"),
    "max_state_bytes": LimitField("Memory for jobs on each member, in MiB", "MiB"),
    "succeeded_ttl_ms": LimitField("Retention of succeeded jobs", "duration"),
    "deleted_ttl_ms": LimitField("Retention of deleted jobs", "duration"),
    "failed_ttl_ms": LimitField("Retention of failed jobs", "duration"),
    "least_retention_ms": LimitField("Minimum retention in a full store", "duration"),
    "max_lost_deliveries": LimitField("Lost workers until quarantine", "count"),
    "untaken_ms": LimitField("Wait for a worker that has the task", "duration"),
}


async def show(request: SiteRequest) -> Response:
    """Show how full the store is, and its limits."""
    limits = await request.run(reads.store_limits())
    result = "The limits are changed." if request.parameter("done") else ""
    return await page(request, "store.html", limits=limits, fields=FIELDS, result=result)


async def change(request: SiteRequest) -> Response:
    """Change the limits whose fields are filled in."""
    limits = filled_in(await read_form(request), FIELDS)
    await request.run(changes.set_store_limits(request.actor, limits))
    return redirect(request, "/store", done="set")


ROUTES: Final = (route("/store", get=show, post=change),)
