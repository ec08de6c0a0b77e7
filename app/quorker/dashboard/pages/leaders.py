"""Works out from the members' recent events who led when, and why the leader changed."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from quorker.admin.member_reports import Report
from quorker.admin.text import duration_text
from quorker_transport.member.history import Event

LABEL_SHARE: Final = 6.0  # A bar needs this percentage of the width to show its label.
PHONE_LABEL_SHARE: Final = 20.0
STALLS: Final = {"pause": "did not run for", "slow write": "stalled: one write took"}


@dataclass(frozen=True, slots=True)
class Leadership:
    """The time in which one member led. `former` is the previous leader, or 0 if it is unknown.
    `silent_ms` is how long the cluster had no leader in between."""

    node: int
    term: int
    since_wt: int
    former: int
    silent_ms: int
    cause: str


@dataclass(frozen=True, slots=True)
class Bar:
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


def leaderships(reports: Mapping[int, Report]) -> list[Leadership]:
    """Return the known leaderships, the oldest first. A leader's own report takes precedence."""
    by_term: dict[int, tuple[bool, int, Event]] = {}
    for node, report in reports.items():
        for event in report.events:
            if event.kind == "leader":
                better = event.node != node, event.at_wt, event
                by_term[event.term] = min(by_term.get(event.term, better), better, key=lambda each: each[:2])
    found = list[Leadership]()
    former_term = 0
    for term, (_, _, event) in sorted(by_term.items()):
        former = found[-1].node if found else event.other
        if former != event.node:  # A leader that is elected again, as after a restart, is no change.
            events = reports[former].events if former in reports else ()
            cause = _cause(former, former_term, event, events) if former else ""
            found.append(Leadership(event.node, term, event.at_wt, former, event.lasted_ms, cause))
        former_term = term
    return found


def _cause(former: int, former_term: int, event: Event, of_former: Iterable[Event]) -> str:
    """Return why the former leader lost its role. `of_former` has that member's own events."""
    who, why = f"Member {former}", event.why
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


def bars(led: Sequence[Leadership], now_wt: int) -> list[Bar]:
    """Return a bar for each leadership, with gaps for the times without a leader."""
    if not led:
        return []
    first, whole = led[0].since_wt, max(1, now_wt - led[0].since_wt)
    found = list[Bar]()
    for index, each in enumerate(led):
        after = led[index + 1] if index + 1 < len(led) else None
        until = now_wt if after is None else max(each.since_wt, after.since_wt - after.silent_ms)
        start, end = 100 * (each.since_wt - first) / whole, 100 * (until - first) / whole
        found.append(Bar(each, round(start, 2), round(max(0.2, end - start), 2), after is None))
    return found
