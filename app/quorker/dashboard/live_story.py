"""What the members of a running cluster remember, as a story like those of simulated ones."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from quorker.admin.text import duration_text
from quorker.dashboard.members import Event as Remembered
from quorker.dashboard.members import Report
from quorker_sim.stories.story import NEMESIS, Event, Kind, Story

NS: Final = 1_000_000


class _Told(NamedTuple):
    at_wt: int
    lane: str
    kind: Kind
    text: str
    details: Mapping[str, Any]


def live_story(reports: Mapping[int, Report], now_wt: int) -> Story:
    """Its times are those of the members' wall clocks, in ns since the epoch."""
    told = [
        each for node, report in reports.items() for event in report.events for each in _tell(node, event)
    ]
    told += _absences(reports, now_wt)
    told += _forgotten_leaders(reports)
    story = Story()
    for number, each in enumerate(sorted(told, key=lambda each: each.at_wt), start=1):
        event = Event(number, each.at_wt * NS, each.lane, each.kind, each.text, (), dict(each.details))
        story.events.append(event)
    return story


def _tell(node: int, event: Remembered) -> Iterator[_Told]:
    at_wt, lane, lasted_ms = event["at_wt"], f"n{node}", event["lasted_ms"]

    def tell(kind: Kind, text: str, before_ms: int = 0, **details: Any) -> _Told:
        return _Told(at_wt - before_ms, lane, kind, text, details)

    match event["kind"]:
        case "start":
            yield tell(Kind.START, "starts", term=0)
        case "role":
            why = f": {event['why']}" if event["why"] else ""
            text = f"becomes {event['text']} in term {event['term']}{why}"
            yield tell(Kind.ROLE, text, role=event["text"], term=event["term"])
        case "pause":
            yield tell(Kind.PAUSE, f"does not run for {duration_text(lasted_ms)}", lasted_ms)
            yield tell(Kind.RESUME, "runs again")
        case "slow write":
            yield tell(Kind.NOTE, f"needs {duration_text(lasted_ms)} for one write", slow=1)
        case "snapshot":
            yield tell(Kind.SNAPSHOT, f"saves the snapshot to {event['index']}")
        case "members":
            yield tell(Kind.CONFIG, f"has voters {event['text']} since {event['index']}")
        case _:
            pass


def _absences(reports: Mapping[int, Report], now_wt: int) -> Iterator[_Told]:
    """A member that others lost was down if it started afterwards or does not answer. Else the
    connection was cut."""
    gone: set[tuple[int, int]] = set()
    for node, report in reports.items():
        for peer, from_wt, to_wt in _losses(report, now_wt):
            started = _start_after(reports.get(peer), from_wt, now_wt)
            if not started:
                text = f"member {node} cannot reach member {peer}"
                yield _Told(from_wt, NEMESIS, Kind.FAULT, text, {"for_ns": (to_wt - from_wt) * NS})
            elif (peer, started) not in gone:
                gone.add((peer, started))
                yield _Told(
                    from_wt, f"n{peer}", Kind.CRASH, f"is gone: member {node} lost its connection", {}
                )


def _losses(report: Report, now_wt: int) -> Iterator[tuple[int, int, int]]:
    """(peer, from, to) while it was not connected."""
    lost: dict[int, int] = {}
    for event in report.events:
        if event["kind"] == "lost":
            lost.setdefault(event["node"], event["at_wt"])
        elif event["kind"] == "connected" and event["node"] in lost:
            yield event["node"], lost.pop(event["node"]), event["at_wt"]
    for peer, from_wt in lost.items():
        yield peer, from_wt, now_wt


def _start_after(report: Report | None, at_wt: int, now_wt: int) -> int:
    """When the process started, if that was later; `now_wt` if it does not answer."""
    if report is None:
        return now_wt
    started = [event["at_wt"] for event in report.events if event["kind"] == "start"]
    return started[0] if started and started[0] >= at_wt else 0


def _forgotten_leaders(reports: Mapping[int, Report]) -> Iterator[_Told]:
    """Leaders that have restarted since, as the others remember them."""
    known = {
        (node, event["term"])
        for node, report in reports.items()
        for event in report.events
        if event["kind"] == "role" and event["text"] == "leader"
    }
    for report in reports.values():
        for event in report.events:
            leader = event["node"], event["term"]
            if event["kind"] == "leader" and leader not in known:
                known.add(leader)
                text = f"becomes leader in term {event['term']}"
                about = {"role": "leader", "term": event["term"]}
                yield _Told(event["at_wt"], f"n{event['node']}", Kind.ROLE, text, about)
