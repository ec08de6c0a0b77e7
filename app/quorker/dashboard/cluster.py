"""The page about the members: how many may fail, how each of them is doing, and who led when."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

from quorker.admin.members import DONE, MemberRow, change_member, member_rows
from quorker.admin.text import duration_text
from quorker.dashboard.forms import read_form
from quorker.dashboard.guard import user_of
from quorker.dashboard.leaders import bars, leaderships
from quorker.dashboard.member_changes import STEPS, comparison, next_id, preview, read_node
from quorker.dashboard.members import Report, Reporters, leaders_status
from quorker.dashboard.pages import Pages
from quorker.dashboard.quorum import quorum_of
from quorker.dashboard.rendering import address, page, root_of
from quorker_core.member.changes import MemberChange
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Status
from quorker_transport.network.reachability import out_of_reach

SNAPSHOTS: Final = 6
SLOW_MS: Final = 5.0
SLOW_TIMES: Final = 3  # as slow as the fastest member


@dataclass(frozen=True, slots=True)
class Row:
    """A member in the table. `report`: None if it does not answer."""

    about: MemberRow
    report: Report | None
    ahead: str
    is_wrong: bool
    is_slow: bool
    points: str

    @property
    def snapshot(self) -> Mapping[str, Any] | None:
        events = self.report.events if self.report else ()
        return next((event for event in reversed(events) if event["kind"] == "snapshot"), None)


@dataclass(frozen=True, slots=True)
class ClusterPages:
    """Reads with all members."""

    pages: Pages
    reporters: Reporters

    def routes(self) -> list[Route]:
        return [
            Route("/cluster", self.members),
            Route("/cluster/{step}", self.confirm),
            Route("/cluster/{step}", self.change, methods=["POST"]),
        ]

    async def members(self, request: Request) -> Response:
        """Also without a leader."""
        frame = await self.pages.frame()
        reports = await self.reporters.read()
        seen = leaders_status(reports, frame["status"])
        led = leaderships(reports)
        context: dict[str, Any] = {
            "seen": seen,
            "rows": rows_of(seen, reports),
            "missing": out_of_reach(seen),
            "trips": reports[seen.leader].round_trip_ms if seen.leader in reports else {},
            "led": led,
            "bars": bars(led, wall_ms()),
            "snapshots": _snapshots(reports),
            "quorums": comparison(seen),
            "result": _result(request.query_params),
        }
        return page(request, "cluster.html", {**frame, **context})

    async def confirm(self, request: Request) -> Response:
        """Show the quorum before and after a change."""
        name = _step_name(request)
        frame = await self.pages.frame()
        seen = leaders_status(await self.reporters.read(), frame["status"])
        node = request.query_params.get("member", str(next_id(seen)) if name == "add" else "")
        asked = preview(seen, name, read_node(node))
        return page(request, "member_change.html", {**frame, "now": quorum_of(seen), "step": asked})

    async def change(self, request: Request) -> Response:
        """Raises `Rejected` with the reason of the leader."""
        name, form = _step_name(request), await read_form(request)
        node, address_of_node = read_node(form["member"]), form.get("address", "").strip()
        asked = MemberChange(STEPS[name], node, address_of_node)
        await change_member(self.pages.connection, user_of(request), asked)
        return RedirectResponse(address(root_of(request), "/cluster", done=name, member=node), 303)


def _step_name(request: Request) -> str:
    name: str = request.path_params["step"]
    if name not in STEPS:
        raise HTTPException(404)
    return name


def _result(query: Mapping[str, str]) -> str:
    """What to say after a change."""
    name, node = query.get("done", ""), query.get("member", "")
    return f"Member {node} was {DONE[STEPS[name]]}." if name in STEPS and node.isdecimal() else ""


def rows_of(seen: Status, reports: Mapping[int, Report]) -> list[Row]:
    """`seen`: what the leader says."""
    fastest = min((each.fsync_hour_ms for each in reports.values() if each.fsync_hour_ms), default=0.0)
    wrong = dict(seen.clocks)
    found = list[Row]()
    for about in member_rows(seen):
        report = reports.get(about.id)
        fsync_ms = (report and report.fsync_hour_ms) or 0.0
        is_slow = fsync_ms > max(SLOW_MS, SLOW_TIMES * fastest)
        points = _points(report.fsync_ms) if report else ""
        ahead = _ahead(report, reports.get(seen.leader))
        found.append(Row(about, report, ahead, about.id in wrong, is_slow, points))
    return found


def _ahead(report: Report | None, leader: Report | None) -> str:
    """How far its clock is ahead of the leader's, as far as it can be known."""
    if not report or not leader or not report.status.wall_ms:
        return ""
    if report is leader:
        return "reference"
    ahead_ms, error_ms = report.ahead_ms - leader.ahead_ms, report.error_ms + leader.error_ms
    if abs(ahead_ms) <= error_ms:
        return f"within {abs(ahead_ms) + error_ms:.0f} ms"
    return f"{duration_text(round(abs(ahead_ms)))} {'ahead' if ahead_ms > 0 else 'behind'}"


def _points(values: Sequence[float | None]) -> str:
    """A line in a box of 60 by 16, the last minute at its right end."""
    known = [(place, value) for place, value in enumerate(values, 60 - len(values)) if value is not None]
    most = max([SLOW_MS, *(value for _, value in known)])
    return " ".join(f"{place},{15 - 14 * value / most:.1f}" for place, value in known)


def _snapshots(reports: Mapping[int, Report]) -> list[tuple[int, Mapping[str, Any]]]:
    """(member, event), newest first."""
    found = [
        (node, event)
        for node, report in reports.items()
        for event in report.events
        if event["kind"] == "snapshot"
    ]
    return sorted(found, key=lambda each: -each[1]["at_wt"])[:SNAPSHOTS]
