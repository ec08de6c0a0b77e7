"""Serves the fault timeline of this cluster, or of a recording that was dropped onto the page."""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from starlette.responses import Response

from quorker.admin.members import MemberReport
from quorker.admin.text import duration_text
from quorker.dashboard.forms import read_files
from quorker.dashboard.pages.rendering import page
from quorker.dashboard.routing import Quota, SiteRequest, route
from quorker_sim.stories.events import NEMESIS, RUN, EventKind, StoryEvent
from quorker_sim.stories.story import Story
from quorker_sim.timeline.picture import EVENTS_SHOWN, named, picture_of
from quorker_sim.timeline.recordings import BYTES_MAX, picture_in
from quorker_transport.clock import wall_ms
from quorker_transport.member.events import MemberEvent

SPANS_MS: Final = {"10m": 600_000, "hour": 3_600_000, "day": 24 * 3_600_000, "week": 7 * 24 * 3_600_000}
UPLOADS: Final = Quota("uploads", 2)

NS: Final = 1_000_000


async def live(request: SiteRequest) -> Response:
    """Show a timeline of the events that the members report. The parameter `last` selects how far
    back it goes."""
    span = request.parameter("last") if request.parameter("last") in SPANS_MS else "hour"
    now_wt = wall_ms()
    story = live_story(await request.sources.reports.get(None), now_wt)
    first_ns = story.events[0].at_ns if story.events else now_wt * NS
    picture = picture_of(story, max(first_ns, (now_wt - SPANS_MS[span]) * NS), now_wt * NS)
    return await _page(request, picture=picture, span=span, spans=SPANS_MS, name="")


async def recorded(request: SiteRequest) -> Response:
    """Show uploaded recordings, without keeping them. Raises `InvalidInput`."""
    with UPLOADS.held_by(request):
        files = await read_files(request, BYTES_MAX)
        picture = await picture_in(files)
    return await _page(request, picture=picture, span="", spans=(), name=", ".join(files))


async def _page(request: SiteRequest, **context: object) -> Response:
    return await page(request, "timeline.html", 200, named=named, events_shown=EVENTS_SHOWN, **context)


# The recent events of running members, as a story of the simulator ------------------------------


class _Entry(NamedTuple):
    at_wt: int
    lane: str
    kind: EventKind
    text: str
    details: Mapping[str, str | int]


def live_story(reports: Mapping[int, MemberReport], now_wt: int) -> Story:
    """Return the events of all members as one timeline, sorted by wall time in nanoseconds."""
    entries = [
        each
        for node, report in reports.items()
        for event in report.events
        for each in _entries_of(node, event)
    ]
    entries += _absences(reports, now_wt)
    entries += _forgotten_leaders(reports)
    # The timeline's bars end at the last event, so add an event for the current time.
    entries.append(_Entry(now_wt, RUN, EventKind.NOTE, "now", {}))
    story = Story()
    for number, each in enumerate(sorted(entries, key=lambda each: each.at_wt), start=1):
        event = StoryEvent(number, each.at_wt * NS, each.lane, each.kind, each.text, (), dict(each.details))
        story.events.append(event)
    return story


def _entries_of(node: int, event: MemberEvent) -> Iterator[_Entry]:
    at_wt = event.at_wt
    lane = f"n{node}"
    lasted_ms = event.lasted_ms

    def entry(kind: EventKind, text: str, before_ms: int = 0, **details: str | int) -> _Entry:
        return _Entry(at_wt - before_ms, lane, kind, text, details)

    match event.kind:
        case "start":
            yield entry(EventKind.START, "starts", term=0)
        case "role":
            why = f": {event.why}" if event.why else ""
            text = f"becomes {event.text} in term {event.term}{why}"
            yield entry(EventKind.ROLE, text, role=event.text, term=event.term)
        case "pause":
            yield entry(EventKind.PAUSE, f"does not run for {duration_text(lasted_ms)}", lasted_ms)
            yield entry(EventKind.RESUME, "runs again")
        case "slow write":
            yield entry(EventKind.NOTE, f"needs {duration_text(lasted_ms)} for one write", slow=1)
        case "snapshot":
            yield entry(EventKind.SNAPSHOT, f"saves the snapshot to {event.index}")
        case "members":
            yield entry(EventKind.CONFIG, f"has voters {event.text} since {event.index}")
        case _:
            pass


def _absences(reports: Mapping[int, MemberReport], now_wt: int) -> Iterator[_Entry]:
    """Yield timeline events for the lost connections between members. The event is a crash if the
    peer has since restarted or does not answer, and otherwise a network fault."""
    gone: set[tuple[int, int]] = set()
    for node, report in reports.items():
        for peer, from_wt, to_wt in _losses(report, now_wt):
            started = _start_after(reports.get(peer), from_wt, now_wt)
            if not started:
                text = f"member {node} cannot reach member {peer}"
                yield _Entry(from_wt, NEMESIS, EventKind.FAULT, text, {"for_ns": (to_wt - from_wt) * NS})
            elif (peer, started) not in gone:
                gone.add((peer, started))
                yield _Entry(
                    from_wt, f"n{peer}", EventKind.CRASH, f"is gone: member {node} lost its connection", {}
                )


def _losses(report: MemberReport, now_wt: int) -> Iterator[tuple[int, int, int]]:
    """Yield the peer's id, the start and the end of each period in which a member had no connection
    to that peer."""
    lost: dict[int, int] = {}
    for event in report.events:
        if event.kind == "lost":
            lost.setdefault(event.node, event.at_wt)
        elif event.kind == "connected" and event.node in lost:
            yield event.node, lost.pop(event.node), event.at_wt
    for peer, from_wt in lost.items():
        yield peer, from_wt, now_wt


def _start_after(report: MemberReport | None, at_wt: int, now_wt: int) -> int:
    """Return the time of a member's restart after `at_wt`, 0 if it did not restart, or `now_wt` if
    it does not answer."""
    if report is None:
        return now_wt
    started = [event.at_wt for event in report.events if event.kind == "start"]
    return started[0] if started and started[0] >= at_wt else 0


def _forgotten_leaders(reports: Mapping[int, MemberReport]) -> Iterator[_Entry]:
    """Yield the elections that only other members remember, because the elected member has
    restarted since."""
    known = {
        (node, event.term)
        for node, report in reports.items()
        for event in report.events
        if event.kind == "role" and event.text == "leader"
    }
    for report in reports.values():
        for event in report.events:
            leader = event.node, event.term
            if event.kind == "leader" and leader not in known:
                known.add(leader)
                text = f"becomes leader in term {event.term}"
                about: dict[str, str | int] = {"role": "leader", "term": event.term}
                yield _Entry(event.at_wt, f"n{event.node}", EventKind.ROLE, text, about)


ROUTES: Final = (route("/timeline", get=live, post=recorded),)
