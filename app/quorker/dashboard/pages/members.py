"""Serves the page of the members: how many may fail, how each one is doing, and who led when."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from quorker.admin.members import (
    DONE,
    MemberReport,
    MemberRow,
    change_member,
    leaders_status,
    member_rows,
    unused_id,
)
from quorker.admin.text import duration_text
from quorker.dashboard.forms import Form, read_form, read_node
from quorker.dashboard.once import once
from quorker.dashboard.pages.quorum import STEPS, comparison, preview, quorum_of
from quorker.dashboard.pages.rendering import page, redirect
from quorker.dashboard.routing import SiteRequest, message_of, route, status_of
from quorker_core.errors import InvalidInput, QuorkerError, Rejected
from quorker_core.member.membership_changes import MemberChange
from quorker_core.raft.effects import Role
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Status
from quorker_transport.member.events import MemberEvent
from quorker_transport.network.reachability import out_of_reach

SNAPSHOTS: Final = 6
SLOW_MS: Final = 5.0
SLOW_TIMES: Final = 3  # A disk is slow if it takes this many times as long as the fastest one.

LABEL_SHARE: Final = 6.0  # A bar needs this percentage of the width to show its label.
PHONE_LABEL_SHARE: Final = 20.0
STALLS: Final = {"pause": "did not run for", "slow write": "stalled: one write took"}


@dataclass(frozen=True, slots=True)
class MemberLine:
    """A member in the table. `report` is None if the member does not answer."""

    about: MemberRow
    report: MemberReport | None
    ahead: str
    is_wrong: bool
    is_slow: bool
    points: str

    @property
    def snapshot(self) -> MemberEvent | None:
        events = self.report.events if self.report else ()
        return next((event for event in reversed(events) if event.kind == "snapshot"), None)


async def show(request: SiteRequest) -> Response:
    """Show the members, even if they have no leader."""
    reports = await request.sources.reports.get(None)
    seen = leaders_status(reports, await request.connection.status())
    led = leaderships(reports)
    ended_wt = None if seen.leader or not led else end_of(led[-1], reports)
    return await page(
        request,
        "cluster.html",
        seen=seen,
        rows=rows_of(seen, reports),
        missing=out_of_reach(seen),
        trips=dict(reports[seen.leader].measured.round_trip_ms) if seen.leader in reports else {},
        led=led,
        ended_wt=ended_wt,
        bars=bars(led, wall_ms(), ended_wt),
        snapshots=_snapshots(reports),
        quorums=comparison(seen),
        result=_result(request.query_params),
    )


async def confirm(
    request: SiteRequest, entered: Mapping[str, str] | None = None, error: QuorkerError | None = None
) -> Response:
    """Show the confirmation page of a membership change, with the quorum before and after the
    change. After a failed submission, show it again with the `entered` values and the `error`."""
    name = _step_name(request)
    seen = leaders_status(await request.sources.reports.get(None), await request.connection.status())
    node = read_node(
        request.parameter("member", str(await unused_id(request.connection, seen)) if name == "add" else "")
    )
    return await page(
        request,
        "member_change.html",
        200 if error is None else status_of(error),
        entered=entered or {},
        error=message_of(error) if error else "",
        members=_members(seen),
        now=quorum_of(seen),
        step=preview(seen, name, node),
    )


async def change(request: SiteRequest) -> Response:
    """Change the membership. Raises `Rejected` with the leader's reason."""
    name = _step_name(request)
    form = await read_form(request)
    try:
        wanted = MemberChange(STEPS[name], read_node(form["member"]), form.get("address", "").strip())
        await request.sources.require_majority()
        await change_member(request.connection, request.actor, wanted)
    except (InvalidInput, Rejected) as error:
        if name != "add":  # Only that form has fields to correct.
            raise
        return await confirm(request, form, error)
    return redirect(request, "/cluster", done=name, member=wanted.node_id)


async def _read_members(request: SiteRequest, _: Form) -> object:
    return _members(await request.connection.status())


def _members(status: Status) -> list[int]:
    return sorted(row.id for row in member_rows(status))


def _step_name(request: Request) -> str:
    name: str = request.path_params["step"]
    if name not in STEPS:
        raise HTTPException(404)
    return name


def _result(query: Mapping[str, str]) -> str:
    """Return what the page says after a change of the membership."""
    name = query.get("done", "")
    node = query.get("member", "")
    return f"Member {node} was {DONE[STEPS[name]]}." if name in STEPS and node.isdecimal() else ""


def rows_of(seen: Status, reports: Mapping[int, MemberReport]) -> list[MemberLine]:
    """Return the rows of the table of members. `seen` is the leader's status."""
    fsync_ms = {node: report.measured.fsync_hour_ms or 0.0 for node, report in reports.items()}
    fastest = min(filter(None, fsync_ms.values()), default=0.0)
    wrong = dict(seen.clocks)
    found = list[MemberLine]()
    for about in member_rows(seen):
        report = reports.get(about.id)
        is_slow = fsync_ms.get(about.id, 0.0) > max(SLOW_MS, SLOW_TIMES * fastest)
        points = _points(report.measured.fsync_ms) if report else ""
        ahead = _ahead(report, reports.get(seen.leader))
        found.append(MemberLine(about, report, ahead, about.id in wrong, is_slow, points))
    return found


def _ahead(report: MemberReport | None, leader: MemberReport | None) -> str:
    """Describe how far a member's clock differs from the leader's. If the difference is within the
    measuring error, give only an upper bound."""
    if not report or not leader:
        return ""
    if report is leader:
        return "reference"
    ahead_ms = report.ahead_ms - leader.ahead_ms
    error_ms = report.error_ms + leader.error_ms
    if abs(ahead_ms) <= error_ms:
        return f"within {abs(ahead_ms) + error_ms:.0f} ms"
    return f"{duration_text(round(abs(ahead_ms)))} {'ahead' if ahead_ms > 0 else 'behind'}"


def _points(values: Sequence[float | None]) -> str:
    """Return the points of a sparkline of 60 by 16 units, with the newest value on the right."""
    known = [(index, value) for index, value in enumerate(values, 60 - len(values)) if value is not None]
    most = max([SLOW_MS, *(value for _, value in known)])
    return " ".join(f"{index},{15 - 14 * value / most:.1f}" for index, value in known)


def _snapshots(reports: Mapping[int, MemberReport]) -> list[tuple[int, MemberEvent]]:
    """Return the latest snapshot events, each with its member, the newest first."""
    found = [
        (node, event)
        for node, report in reports.items()
        for event in report.events
        if event.kind == "snapshot"
    ]
    return sorted(found, key=lambda each: -each[1].at_wt)[:SNAPSHOTS]


# Who led when, and why the leader changed -------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Leadership:
    """The time in which one member led one term. `former` is the previous leader, which can be the
    same member, or 0 if it is unknown. `silent_ms` is how long the cluster had no leader in
    between, or None if no member remembers that."""

    node: int
    term: int
    since_wt: int
    former: int
    silent_ms: int | None
    cause: str


@dataclass(frozen=True, slots=True)
class LeaderBar:
    """Places one leader's time in office as a bar in a chart. `start` and `width` are percentages
    of the chart's width."""

    led: Leadership
    start: float
    width: float
    is_last: bool

    @property
    def has_label(self) -> bool:
        return self.width >= LABEL_SHARE

    @property
    def fits_phone(self) -> bool:
        return self.width >= PHONE_LABEL_SHARE


def leaderships(reports: Mapping[int, MemberReport]) -> list[Leadership]:
    """Return the periods in which each known leader led, the oldest first. If several members
    report the same election, the report of the elected member is used."""
    by_term: dict[int, tuple[bool, int, MemberEvent]] = {}
    for node, report in reports.items():
        for event in report.events:
            if event.kind == "leader":
                better = event.node != node, event.at_wt, event
                by_term[event.term] = min(by_term.get(event.term, better), better, key=lambda each: each[:2])
    found = list[Leadership]()
    former_term = 0
    for term, (_, _, event) in sorted(by_term.items()):
        former = found[-1].node if found else event.other
        events = reports[former].events if former in reports else ()
        cause = _cause(former, former_term, event, events) if former else ""
        found.append(Leadership(event.node, term, event.at_wt, former, _silent_ms(event, reports), cause))
        former_term = term
    return found


def _events(reports: Mapping[int, MemberReport], kind: str) -> list[MemberEvent]:
    return [event for report in reports.values() for event in report.events if event.kind == kind]


def _silent_ms(election: MemberEvent, reports: Mapping[int, MemberReport]) -> int | None:
    """Return how long there was no leader before an election. A member that had just started does
    not know that, so the shortest time that another member reports is used instead."""
    if election.other:
        return election.lasted_ms
    known = [
        each.lasted_ms for each in _events(reports, "leader") if each.term == election.term and each.other
    ]
    return min(known, default=None)


def end_of(last: Leadership, reports: Mapping[int, MemberReport]) -> int:
    """Return when the last leader of a cluster that has none stopped leading: when it stepped down,
    or else when the other members last noticed that it was gone."""
    own = reports[last.node].events if last.node in reports else ()
    for before, event in pairwise(each for each in own if each.kind == "role"):
        if (before.text, before.term) == (Role.LEADER.value, last.term):
            return event.at_wt
    lost = [each.at_wt for each in _events(reports, "lost") if each.node == last.node]
    campaigns = [each.at_wt for each in _events(reports, "role")]
    return max([at_wt for at_wt in lost if at_wt > last.since_wt] or [last.since_wt, *campaigns])


def _cause(former: int, former_term: int, event: MemberEvent, of_former: Iterable[MemberEvent]) -> str:
    """Return why the former leader lost its role. `of_former` has that member's own events."""
    who = f"Member {former}"
    why = event.why
    silent_wt = event.at_wt - event.lasted_ms
    stepped_down = ""
    for each in of_former:
        began_wt = each.at_wt - each.lasted_ms
        if each.kind in STALLS and began_wt <= event.at_wt and silent_wt <= each.at_wt:
            return f"{who} {STALLS[each.kind]} {duration_text(each.lasted_ms)}"
        if each.kind == "role" and each.why and former_term <= each.term <= event.term:
            stepped_down = f"{who} gave up the lead: {each.why}"
    if why in ("handed over", "") and stepped_down:
        return stepped_down
    if why in ("handed over", "connected, but silent"):
        return f"{who} {'was ' if 'silent' in why else ''}{why}"
    return f"{who} could not be reached: {why}" if why else ""


def bars(led: Sequence[Leadership], now_wt: int, ended_wt: int | None) -> list[LeaderBar]:
    """Return a bar for each leadership, with gaps for the times without a leader. `ended_wt` is
    when the last leadership ended, or None if it continues."""
    if not led:
        return []
    first = led[0].since_wt
    whole = max(1, now_wt - led[0].since_wt)
    found = list[LeaderBar]()
    for index, each in enumerate(led):
        after = led[index + 1] if index + 1 < len(led) else None
        until = (ended_wt or now_wt) if after is None else after.since_wt - (after.silent_ms or 0)
        start = 100 * (each.since_wt - first) / whole
        end = 100 * (until - first) / whole
        found.append(LeaderBar(each, round(start, 2), round(max(0.2, end - start), 2), after is None))
    return found


ROUTES: Final = (
    route("/cluster", get=show),
    route(
        "/cluster/{step}", get=confirm, post=once(change, lambda _request, _form: "/cluster", _read_members)
    ),
)
