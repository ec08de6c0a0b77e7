"""Serves the list of batches, and the page that draws one batch as a graph.

In the graph, continuations are to the right of their parents, and callbacks follow all other jobs.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from starlette.responses import Response

from quorker.admin import changes, reads
from quorker.admin.relatives import callbacks_text
from quorker.admin.search import time_limit
from quorker.admin.side_effects import EXAMINED_MAX, SideEffectCounts, preview_batch
from quorker.admin.text import count_text, row_call
from quorker.dashboard.forms import Form, read_form, whole_number
from quorker.dashboard.once import once
from quorker.dashboard.pages.job_changes import require_announced
from quorker.dashboard.pages.jobs import SEARCH_SECONDS
from quorker.dashboard.pages.rendering import address, page, redirect
from quorker.dashboard.routing import SiteRequest, route
from quorker.records import Page
from quorker.values.checks import checked_states, shortened
from quorker_core.jobs.queries.rows import BatchJobRow, BatchRow, JobSummaryRow
from quorker_core.jobs.records.lifecycle import QUARANTINED

BATCHES_SHOWN: Final = 50
JOBS_SHOWN: Final = 100
ALL_STATES: Final = "all"
LINE: Final = 28
MARK: Final = 26
LETTER: Final = 7.3
GAP: Final = 48
"""These are sizes in the graph of a batch, in pixels: the height of a row (`LINE`), the width of a
job's marker (`MARK`) and of a character (`LETTER`), and the space between columns (`GAP`)."""
TEXT_MAX: Final = 40


async def show_all(request: SiteRequest) -> Response:
    """Show the batches, the newest first."""
    rows = await request.run(reads.batches(BATCHES_SHOWN, request.parameter("after")))
    return await page(request, "batches.html", rows=rows)


async def show(request: SiteRequest) -> Response:
    """Show the progress of a batch and a graph of its first jobs. If the parameter `state` is
    given, or the graph has none of the batch's jobs, list the jobs instead."""
    batch = await _read(request)
    jobs = await request.run(reads.batch_graph(batch.id, JOBS_SHOWN))
    shown = sum(job.part == "member" for job in jobs)
    state = request.parameter("state", "" if shown else ALL_STATES)
    return await page(
        request,
        "batch.html",
        batch=batch,
        graph=lay_out(jobs),
        shown=shown,
        state=state,
        after=request.parameter("after"),
        jobs=await _listed(request, batch, state) if state else None,
        result=_result(request),
    )


def _result(request: SiteRequest) -> str:
    """Return the message about the cancel that led to the page of a batch, or ""."""
    deleted = whole_number(request.parameter("done"))
    if deleted is None:
        return ""
    others = SideEffectCounts.read(request.parameter("others")).text(is_done=True)
    return f"Cancelled: {count_text(deleted, 'job')} deleted." + (others and f" That {others}.")


async def _listed(request: SiteRequest, batch: BatchRow, state: str) -> Page[JobSummaryRow]:
    """Return a page of a batch's jobs, from memory and from the history."""
    wanted = "" if state == ALL_STATES else checked_states("state", [state])[0]
    after = request.parameter("after")
    return await request.run(
        reads.scan_batch(batch.id, wanted, JOBS_SHOWN, after, time_limit(SEARCH_SECONDS))
    )


async def confirm_cancel(request: SiteRequest) -> Response:
    """Ask for confirmation before a batch is cancelled."""
    batch = await _read(request)
    rows, preview = await request.run(preview_batch(batch.id, EXAMINED_MAX))
    quarantined = sum(row.state == QUARANTINED for row in rows)
    return await page(
        request,
        "cancel_batch.html",
        batch=batch,
        count=batch.pending + quarantined - len(preview.refused),
        callbacks=callbacks_text(batch),
        others=preview.counts,
        refused=len(preview.refused),
    )


async def cancel(request: SiteRequest) -> Response:
    """Delete the unfinished jobs of a batch, and return to its page."""
    batch = await _read(request)
    _, preview = await request.run(preview_batch(batch.id, EXAMINED_MAX))
    require_announced(preview, await read_form(request))
    deleted = await request.run(changes.cancel_batch(request.actor, batch))
    others = preview.counts if deleted and preview.counts.text() else None
    return redirect(request, f"/batches/{batch.id}", done=deleted, others=others)


async def _read(request: SiteRequest) -> BatchRow:
    return await request.run(reads.batch(request.path_params["batch_id"], "local"))


def _batch_page(request: SiteRequest, _: Form) -> str:
    return address("", f"/batches/{request.path_params['batch_id']}")


async def _read_total(request: SiteRequest, _: Form) -> int:
    """Return the size of the batch. Jobs that finish meanwhile do not make the form stale."""
    return (await _read(request)).total


ROUTES: Final = (
    route("/batches", get=show_all),
    route("/batches/{batch_id}", get=show),
    route("/batches/{batch_id}/cancel", get=confirm_cancel, post=once(cancel, _batch_page, _read_total)),
)


@dataclass(frozen=True, slots=True)
class GraphNode:
    """A job in the graph. The line from its parent, if it has one, begins at `from_x`, `from_y`."""

    job: BatchJobRow
    text: str
    x: int
    y: int
    from_x: int = 0
    from_y: int = 0


@dataclass(frozen=True, slots=True)
class Graph:
    """The positions of a batch's jobs. If there are callbacks, a line at `end_x` sets them
    apart."""

    nodes: Sequence[GraphNode]
    width: int
    height: int
    end_x: int


def lay_out(jobs: Sequence[BatchJobRow]) -> Graph:
    """Return the graph of the jobs that `reads.batch_graph` has read."""
    callbacks = [job for job in jobs if job.part == "callback"]
    others = [job for job in jobs if job.part != "callback"]
    column = MARK + round(LETTER * max((len(_text(job)) for job in jobs), default=0)) + GAP
    nodes = list(_placed(others, column))
    width = max((node.x for node in nodes), default=-column) + column
    end_x = width if callbacks else 0
    nodes += [
        GraphNode(job, _text(job), end_x + 20, line * LINE, end_x, line * LINE)
        for line, job in enumerate(callbacks)
    ]
    height = max((node.y for node in nodes), default=0) + LINE
    return Graph(nodes, end_x + 20 + column if callbacks else width, height, end_x)


def _placed(jobs: Sequence[BatchJobRow], width: int) -> Iterator[GraphNode]:
    """Yield a positioned graph node for each job. A job's first child is drawn in the same row as
    that job, and each other child in a new row."""
    known = {job.id for job in jobs}
    children: defaultdict[str, list[BatchJobRow]] = defaultdict(list)
    for job in jobs:
        children[job.parent_id if job.parent_id in known else ""].append(job)
    line = -1
    # This is a stack of (job, column, parent's node, whether it is a first child).
    left: list[tuple[BatchJobRow, int, GraphNode | None, bool]]
    left = [(job, 0, None, False) for job in reversed(children[""])]
    while left:
        job, column, parent, is_first = left.pop()
        if not is_first:
            line += 1
        node = GraphNode(job, _text(job), column * width, line * LINE, *(_end_of(parent) if parent else ()))
        yield node
        following = enumerate(children[job.id])
        left += reversed([(child, column + 1, node, not index) for index, child in following])


def _end_of(parent: GraphNode) -> tuple[int, int]:
    return parent.x + MARK + round(LETTER * len(parent.text)), parent.y


def _text(job: BatchJobRow) -> str:
    return shortened(row_call(job), TEXT_MAX)
