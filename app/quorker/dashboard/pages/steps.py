"""Draws the steps of a durable job on a time axis, and serves the forms that send it a signal or
requeue it from a step."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from typing import Final

from starlette.responses import Response

from quorker.admin import reads, steps
from quorker.admin.parsing import exact_json
from quorker.admin.steps import StepRow
from quorker.dashboard.forms import Form, read_form
from quorker.dashboard.once import once
from quorker.dashboard.pages.job_changes import job_page, read_job_state
from quorker.dashboard.pages.rendering import page, redirect
from quorker.dashboard.routing import SiteRequest, message_of, route, status_of
from quorker.dashboard.shown_states import signal_state
from quorker_core.errors import InvalidInput, QuorkerError, Rejected

NARROWEST: Final = 0.8  # Every bar has at least this percentage of the width, so that it is visible.
LONGEST_WAIT_MS_MIN: Final = 1000
RECEIVE: Final = re.compile(r"(?P<branch>.*?)receive(?P<again> again)?:(?P<name>.*)#\d+")


@dataclass(frozen=True, slots=True)
class TimeAxis:
    """Maps wall times to percentages of the width of a chart.

    A wait of days would squeeze all steps into slivers. The periods in `shortened`, in which no
    step ran, are therefore drawn as if each had lasted only `longest_wait_ms`.
    """

    start_wt: int
    end_wt: int
    shortened: Sequence[tuple[int, int]] = ()
    longest_wait_ms: int = 0

    @classmethod
    def of(cls, rows: Sequence[StepRow], now_wt: int) -> TimeAxis:
        """Return the axis that fits these steps. A step that has not ended lasts until `now_wt`."""
        runs = [(last_try_wt(row), row.ended_wt) for row in rows if row.kind == "step" and row.ended_wt]
        ends = [at for row in rows for at in (row.started_wt, row.ended_wt or now_wt)]
        times = sorted({*ends, *(start for start, _ in runs)}) or [now_wt]
        longest_ms = max(LONGEST_WAIT_MS_MIN, sum(end - start for start, end in runs))
        long_waits = [(start, end) for start, end in pairwise(times) if end - start > longest_ms]
        return cls(times[0], times[-1], long_waits, longest_ms)

    def bar(self, from_wt: int, to_wt: int) -> tuple[float, float]:
        """Return the left edge and the width of a bar. If `to_wt` is 0, it reaches to the end."""
        left = self._percent(from_wt)
        right = self._percent(to_wt or self.end_wt)
        return round(left, 2), round(max(0, right - left) + NARROWEST, 2)

    def breaks(self, from_wt: int, to_wt: int) -> list[float]:
        """Return the positions, in percent, at which a bar is drawn with a break: the middle of
        each long wait that the axis shortens."""
        return [
            round((self._percent(start) + self._percent(end)) / 2, 2)
            for start, end in self.shortened
            if from_wt <= start and end <= (to_wt or self.end_wt)
        ]

    def _percent(self, at_wt: int) -> float:
        return (100 - NARROWEST) * self._drawn_ms(at_wt) / max(1, self._drawn_ms(self.end_wt))

    def _drawn_ms(self, at_wt: int) -> int:
        saved_ms = sum(end - start - self.longest_wait_ms for start, end in self.shortened if end <= at_wt)
        return at_wt - self.start_wt - saved_ms


def skipped_signals(rows: Sequence[StepRow]) -> set[str]:
    """Return the places of the waits whose signal had the wrong type. After such a signal, a job
    records its next wait as `receive again:NAME`."""
    skipped = set[str]()
    latest = dict[tuple[str, str], str]()
    for row in rows:
        if found := RECEIVE.fullmatch(row.place):
            wait = found["branch"], found["name"]
            if found["again"] and wait in latest:
                skipped.add(latest[wait])
            latest[wait] = row.place
    return skipped


def last_try_wt(row: StepRow) -> int:
    """Return when the last try of a finished step began."""
    return max(row.started_wt, row.ended_wt - row.ran_ms) if row.tries > 1 else row.started_wt


async def show_signal(
    request: SiteRequest, entered: Mapping[str, str] | None = None, error: QuorkerError | None = None
) -> Response:
    """Show the form that sends a signal to a durable job. After a failed submission, show the form
    again with the `entered` values and the `error`."""
    return await page(
        request,
        "signal.html",
        200 if error is None else status_of(error),
        job=await request.run(reads.job(request.path_params["job_id"])),
        signals=await _read_signal_state(request, Form()),
        entered={"name": request.parameter("name"), "value": "", **(entered or {})},
        error=message_of(error) if error else "",
    )


async def _read_signal_state(request: SiteRequest, _: Form) -> object:
    return signal_state(await request.run_in_thread(steps.recorded(request.path_params["job_id"])))


async def send_signal(request: SiteRequest) -> Response:
    """Send a signal, and return to the page of the job."""
    form = await read_form(request)
    job_id = request.path_params["job_id"]
    try:
        await request.run(steps.signal(request.actor, job_id, form["name"].strip(), _parse(form["value"])))
    except (InvalidInput, Rejected) as error:
        return await show_signal(request, form, error)
    return redirect(request, f"/jobs/{job_id}", done="signal")


def _parse(text: str) -> object:
    try:
        return exact_json(text.strip() or "null")
    except (ValueError, RecursionError) as error:
        raise InvalidInput(f'the value is not valid JSON ({error}): write true, 42 or "text"') from None


async def confirm_requeue(request: SiteRequest) -> Response:
    """List the steps that a requeue from the parameter `step` would run again."""
    job = await request.run(reads.job(request.path_params["job_id"]))
    rows = await request.run_in_thread(steps.steps_from(job.id, request.parameter("step")))
    return await page(request, "requeue_from.html", job=job, rows=rows, reused=steps.reused_signals(rows))


async def requeue(request: SiteRequest) -> Response:
    """Requeue a job from the parameter `step`, and return to the page of the job."""
    job_id = request.path_params["job_id"]
    await request.run(steps.requeue_from(request.actor, job_id, request.parameter("step")))
    return redirect(request, f"/jobs/{job_id}", done="requeue-from")


ROUTES: Final = (
    route("/jobs/{job_id}/signal", get=show_signal, post=once(send_signal, job_page, _read_signal_state)),
    route(
        "/jobs/{job_id}/requeue-from",
        get=confirm_requeue,
        post=once(requeue, job_page, partial(read_job_state, action="requeue-from")),
    ),
)
