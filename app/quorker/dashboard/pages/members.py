"""Serves the page of the members: how many may fail, how each one is doing, and who led when."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from quorker.admin.member_reports import Report, leaders_status
from quorker.admin.members import DONE, MemberRow, change_member, member_rows
from quorker.admin.text import duration_text
from quorker.dashboard.forms import read_form, read_node
from quorker.dashboard.pages.leaders import bars, leaderships
from quorker.dashboard.pages.quorum import STEPS, comparison, next_id, preview, quorum_of
from quorker.dashboard.pages.rendering import page, redirect
from quorker.dashboard.routing import SiteRequest, route
from quorker_core.member.changes import MemberChange
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Status
from quorker_transport.member.history import Event
from quorker_transport.network.reachability import out_of_reach

SNAPSHOTS: Final = 6
SLOW_MS: Final = 5.0
SLOW_TIMES: Final = 3  # A disk is slow if it takes this many times as long as the fastest one.


@dataclass(frozen=True, slots=True)
class MemberLine:
    """A member in the table. `report` is None if the member does not answer."""

    about: MemberRow
    report: Report | None
    ahead: str
    is_wrong: bool
    is_slow: bool
    points: str

    @property
    def snapshot(self) -> Event | None:
        events = self.report.events if self.report else ()
        return next((event for event in reversed(events) if event.kind == "snapshot"), None)


async def show(request: SiteRequest) -> Response:
    """Show the members, even if they have no leader."""
    reports = await request.sources.reports.get(None)
    seen, led = leaders_status(reports, await request.connection.status()), leaderships(reports)
    return await page(
        request,
        "cluster.html",
        seen=seen,
        rows=rows_of(seen, reports),
        missing=out_of_reach(seen),
        trips=reports[seen.leader].round_trip_ms if seen.leader in reports else {},
        led=led,
        bars=bars(led, wall_ms()),
        snapshots=_snapshots(reports),
        quorums=comparison(seen),
        result=_result(request.query_params),
    )


async def confirm(request: SiteRequest) -> Response:
    """Show the confirmation page of a membership change, with the quorum before and after the
    change."""
    name = _step_name(request)
    seen = leaders_status(await request.sources.reports.get(None), await request.connection.status())
    node = read_node(request.parameter("member", str(next_id(seen)) if name == "add" else ""))
    return await page(request, "member_change.html", now=quorum_of(seen), step=preview(seen, name, node))


async def change(request: SiteRequest) -> Response:
    """Change the membership. Raises `Rejected` with the leader's reason."""
    name, form = _step_name(request), await read_form(request)
    wanted = MemberChange(STEPS[name], read_node(form["member"]), form.get("address", "").strip())
    await request.sources.require_majority()
    await change_member(request.connection, request.actor, wanted)
    return redirect(request, "/cluster", done=name, member=wanted.node_id)


def _step_name(request: Request) -> str:
    name: str = request.path_params["step"]
    if name not in STEPS:
        raise HTTPException(404)
    return name


def _result(query: Mapping[str, str]) -> str:
    """Return what the page says after a change of the membership."""
    name, node = query.get("done", ""), query.get("member", "")
    return f"Member {node} was {DONE[STEPS[name]]}." if name in STEPS and node.isdecimal() else ""


def rows_of(seen: Status, reports: Mapping[int, Report]) -> list[MemberLine]:
    """Return the lines of the table, given the leader's status and the members' reports."""
    fastest = min((each.fsync_hour_ms for each in reports.values() if each.fsync_hour_ms), default=0.0)
    wrong = dict(seen.clocks)
    found = list[MemberLine]()
    for about in member_rows(seen):
        report = reports.get(about.id)
        fsync_ms = (report and report.fsync_hour_ms) or 0.0
        is_slow = fsync_ms > max(SLOW_MS, SLOW_TIMES * fastest)
        points = _points(report.fsync_ms) if report else ""
        ahead = _ahead(report, reports.get(seen.leader))
        found.append(MemberLine(about, report, ahead, about.id in wrong, is_slow, points))
    return found


def _ahead(report: Report | None, leader: Report | None) -> str:
    """Return how far a member's clock differs from the leader's, within the measuring error."""
    if not report or not leader or not report.status.wall_ms:
        return ""
    if report is leader:
        return "reference"
    ahead_ms, error_ms = report.ahead_ms - leader.ahead_ms, report.error_ms + leader.error_ms
    if abs(ahead_ms) <= error_ms:
        return f"within {abs(ahead_ms) + error_ms:.0f} ms"
    return f"{duration_text(round(abs(ahead_ms)))} {'ahead' if ahead_ms > 0 else 'behind'}"


def _points(values: Sequence[float | None]) -> str:
    """Return the points of a sparkline of 60 by 16 units, with the newest value on the right."""
    known = [(index, value) for index, value in enumerate(values, 60 - len(values)) if value is not None]
    most = max([SLOW_MS, *(value for _, value in known)])
    return " ".join(f"{index},{15 - 14 * value / most:.1f}" for index, value in known)


def _snapshots(reports: Mapping[int, Report]) -> list[tuple[int, Event]]:
    """Return the latest snapshot events, each with its member, the newest first."""
    found = [
        (node, event)
        for node, report in reports.items()
        for event in report.events
        if event.kind == "snapshot"
    ]
    return sorted(found, key=lambda each: -each[1].at_wt)[:SNAPSHOTS]


ROUTES: Final = (route("/cluster", get=show), route("/cluster/{step}", get=confirm, post=change))
