"""Draws a run as a web page, with its verdict, a timeline of faults and leaders, and latencies."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from html import escape
from pathlib import Path
from typing import Any, Final, NamedTuple

from matplotlib.figure import Figure

from quorker_jepsen_like.chaos.nemesis import ChaosKind, Injected
from quorker_sim.framework.linearizability.histories import HistoryLine, LineKind

_OUTCOMES: Final = {
    LineKind.OK: ("succeeded", "#0072b2", "."),
    LineKind.FAIL: ("not applied", "#d55e00", "x"),
    LineKind.INFO: ("unknown", "#cc79a7", "^"),
}
_STYLE: Final = (
    "body{font:15px system-ui;max-width:70em;margin:2em auto;padding:0 1em}img{width:100%}"
    "td,th{text-align:left;padding:.15em 2em .15em 0}pre{white-space:pre-wrap}"
)


@dataclass(slots=True)
class Observations:
    """Collects what a run has shown so far, so that a run that fails still gets its report."""

    began: float = 0.0
    ended: float = 0.0
    history: list[tuple[float, HistoryLine]] = field(default_factory=list[tuple[float, HistoryLine]])
    faults: list[Injected] = field(default_factory=list[Injected])
    leaders: list[tuple[float, int]] = field(default_factory=list[tuple[float, int]])
    details: list[str] = field(default_factory=list[str])
    broken: list[str] = field(default_factory=list[str])


class TimedCall(NamedTuple):
    """Describes a call, which began `second` seconds into the run."""

    function: str
    outcome: LineKind
    second: float
    ms: float


def calls_of(seen: Observations) -> list[TimedCall]:
    """Pair calls with their answers. A call without an answer lasts until the end of the run."""
    answers = {line.process: (at, line.kind) for at, line in seen.history if line.kind is not LineKind.INVOKE}
    calls: list[TimedCall] = []
    for at, line in seen.history:
        if line.kind is LineKind.INVOKE:
            ended, outcome = answers.get(line.process, (seen.ended, LineKind.INFO))
            calls.append(TimedCall(line.function, outcome, at - seen.began, (ended - at) * 1000))
    return calls


def write_report(directory: Path, title: str, seen: Observations) -> Path:
    """Write `report.html` and its picture, and return the path of the page."""
    calls = calls_of(seen)
    _draw(seen, calls).savefig(directory / "timeline.svg")
    faults = [
        (
            f"{each.began - seen.began:.1f}",
            f"{each.ended - seen.began:.1f}",
            each.kind,
            ", ".join(map(str, each.nodes)),
            each.detail,
        )
        for each in seen.faults
    ]
    latencies = [_latencies(name, calls) for name in sorted({call.function for call in calls})]
    files = sorted(
        escape(path.name) for path in directory.iterdir() if path.suffix in (".log", ".json", ".jsonl")
    )
    parts = [
        f'<!doctype html><html lang="en"><meta charset="utf-8"><title>{escape(title)}</title>',
        f"<style>{_STYLE}</style><h1>{escape(title)}: {'FAILED' if seen.broken else 'all guarantees hold'}</h1>",
        *(f"<p><strong>{escape(each)}</strong></p>" for each in seen.broken),
        '<img src="timeline.svg" alt="Faults, leaders and the latency of each call over time">',
        "<h2>Faults</h2>" + _table(("From (s)", "Until (s)", "Fault", "Members", "Effect"), faults),
        "<h2>Latency of all calls</h2>",
        _table(
            ("Call", "Succeeded", "Not applied", "Unknown", "p50 (ms)", "p99 (ms)", "Max (ms)"), latencies
        ),
        "<h2>Checks</h2><pre>" + escape("\n".join(seen.details)) + "</pre>",
        "<h2>Files</h2>" + ", ".join(f'<a href="{name}">{name}</a>' for name in files),
    ]
    page = directory / "report.html"
    page.write_text("\n".join(parts), encoding="utf-8")
    return page


def _latencies(function: str, calls: Sequence[TimedCall]) -> list[object]:
    own = sorted((call for call in calls if call.function == function), key=lambda call: call.ms)
    counts = [sum(call.outcome is outcome for call in own) for outcome in _OUTCOMES]
    return [
        function,
        *counts,
        *(f"{own[math.ceil(share * len(own)) - 1].ms:.0f}" for share in (0.5, 0.99, 1)),
    ]


def _table(head: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    body = "".join("<tr>" + "".join(f"<td>{escape(str(cell))}" for cell in row) for row in rows)
    return f"<table><tr><th>{'<th>'.join(head)}{body}</table>"


def _draw(seen: Observations, calls: Sequence[TimedCall]) -> Any:
    figure: Any = Figure(figsize=(12, 6), layout="constrained")
    members, latency = figure.subplots(2, sharex=True, height_ratios=(2, 3))
    for fault in seen.faults:
        left, width = fault.began - seen.began, fault.ended - fault.began
        color = f"C{list(ChaosKind).index(fault.kind)}"
        members.barh(fault.nodes, width, left=left, color=color, alpha=0.6, label=fault.kind)
        latency.axvspan(left, left + width, color=color, alpha=0.12, linewidth=0)
    leaders = [node for _, node in seen.leaders]
    members.plot([at - seen.began for at, _ in seen.leaders], leaders, "k.", label="leader")
    nodes = range(1, max([3, *(max(fault.nodes) for fault in seen.faults)]) + 1)
    members.set_yticks(nodes, [f"member {node}" for node in nodes])
    members.set_ylim(nodes[-1] + 0.6, 0.4)
    latency.set(yscale="log", xlabel="Seconds into the run", ylabel="Latency of a call (ms)")
    for outcome, (label, color, marker) in _OUTCOMES.items():
        own = [call for call in calls if call.outcome is outcome]
        latency.plot(
            [call.second for call in own], [call.ms for call in own], marker, color=color, label=label
        )
    for axes in (members, latency):
        handles, labels = axes.get_legend_handles_labels()
        unique = dict(zip(labels, handles, strict=True))
        axes.legend(unique.values(), unique.keys(), loc="upper left", bbox_to_anchor=(1, 1), frameon=False)
    return figure
