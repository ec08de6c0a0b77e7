"""Implements the buttons Pause and Resume of queues, workers and recurring jobs."""

from dataclasses import dataclass
from typing import Final

from starlette.responses import Response
from starlette.routing import Route

from quorker.admin import changes, kinds, reads
from quorker.admin.kinds import Kind
from quorker.admin.rows import WorkerRow
from quorker.client.operations import Operation
from quorker.dashboard.forms import Form, read_form
from quorker.dashboard.once import once
from quorker.dashboard.pages.rendering import page, redirect
from quorker.dashboard.routing import SiteRequest, route
from quorker.dashboard.shown_states import pause_state
from quorker_core.jobs.queries.rows import QueueRow, RecurringRow


@dataclass(frozen=True, slots=True)
class Pausing:
    """Provides the pause and resume views for queues, workers or recurring jobs. `note` explains on
    the confirmation page what a pause does."""

    kind: Kind
    note: str

    def routes(self) -> list[Route]:
        return [
            route(
                f"{self.kind.path}/pause",
                get=self._confirm,
                post=once(self._pause, self.page_of, self._read_state),
            ),
            route(f"{self.kind.path}/resume", post=once(self._resume, self.page_of, self._read_state)),
        ]

    def result(self, request: SiteRequest, is_paused: bool) -> str:
        """Return what a page says after one of the buttons was pressed, and otherwise ""."""
        text = f"{self.kind.noun.capitalize()} {request.parameter('name')} is {'paused' if is_paused else 'not paused'}."
        return text if request.parameter("done") == "pause" else ""

    def page_of(self, _: SiteRequest, form: Form) -> str:
        """Return the address of what a form changes."""
        return changes.page_of(self.kind, form["name"])

    def _find(self, name: str) -> Operation[QueueRow | RecurringRow | WorkerRow | None]:
        if self.kind is kinds.RECURRING:
            return (yield from reads.recurring_job(name))
        if self.kind is kinds.QUEUE:
            return next((row for row in (yield from reads.queues()) if row.name == name), None)
        return next((row for row in (yield from reads.workers()) if row.name == name), None)

    async def _read_state(self, request: SiteRequest, form: Form) -> object:
        return pause_state(await request.run(self._find(form["name"])))

    async def _confirm(self, request: SiteRequest) -> Response:
        name = request.parameter("name")
        pause = pause_state(await request.run(self._find(name)))
        return await page(request, "pause.html", kind=self.kind, note=self.note, name=name, pause=pause)

    async def _pause(self, request: SiteRequest) -> Response:
        form = await read_form(request)
        await request.run(
            changes.pause(request.actor, self.kind, form["name"], form.get("reason", "").strip())
        )
        return redirect(request, self.kind.path, name=form["name"], done="pause")

    async def _resume(self, request: SiteRequest) -> Response:
        name = (await read_form(request))["name"]
        await request.run(changes.resume(request.actor, self.kind, name))
        return redirect(request, self.kind.path, name=name, done="pause")


QUEUE_PAUSING: Final = Pausing(
    kinds.QUEUE, "Running jobs finish. Other jobs wait until you resume the queue."
)
WORKER_PAUSING: Final = Pausing(
    kinds.WORKER,
    "The worker finishes its jobs and starts no others until you resume it. "
    "Only a member's pause outlasts a restart.",
)
RECURRING_PAUSING: Final = Pausing(
    kinds.RECURRING,
    "It starts no jobs until you resume it, and does not make up for them. Running jobs finish.",
)
