"""Reports a run of real processes as a web page, with its verdict, a timeline of faults and
leaders, and latencies. `chaos.run` and `real.run` share it."""

import math
import re
import tempfile
import traceback
from collections import Counter
from collections.abc import Awaitable, Callable, Generator, Iterable, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from html import escape
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final, NamedTuple

import trio

from quorker_core.errors import InvalidInput
from quorker_sim.oracles.linearizability.histories import HistoryLine, LineKind, write_history

SAMPLE_SECONDS: Final = 0.3
LEASES_DRAWN: Final = 12  # Of more jobs and locks, those with the most leases are drawn.
NO_EFFECT: Final = "no effect"
_OUTCOMES: Final = {
    LineKind.OK: ("acknowledged", "#0072b2", "."),
    LineKind.FAIL: ("failed", "#d55e00", "x"),
    LineKind.INFO: ("unknown", "#cc79a7", "^"),
}
_STYLE: Final = (
    "body{font:15px/1.45 system-ui,sans-serif;max-width:70em;margin:2em auto;padding:0 1em}img{width:100%}"
    "h1{font-size:1.6em}h2{font-size:1.2em;margin:1.6em 0 .4em}table{border-collapse:collapse}"
    "td,th{text-align:left;padding:.2em 2em .2em 0;border-bottom:1px solid #ddd}"
    "pre{white-space:pre-wrap;background:#f6f6f6;padding:.8em}"
    ".held,.failed{font-weight:bold;padding:.5em .8em}.held{background:#dff2e4}.failed{background:#fbe0dc}"
)


@dataclass(slots=True)
class Injected:
    """Records a fault as it happened, with the times of trio's clock. `role` says whether `nodes`
    are members, workers or other clients."""

    kind: str
    nodes: list[int]
    began: float
    ended: float
    detail: str = "did not end"
    role: str = "member"

    @property
    def targets(self) -> list[str]:
        return [f"{self.role} {node}" for node in self.nodes]


class HeldLease(NamedTuple):
    """Says when a worker held a job, a fetch or a lock, in seconds since the start."""

    what: str
    worker: int
    began: float
    ended: float


@dataclass(slots=True)
class Observations:
    """Collects what a run has shown so far, so that a run that fails still gets its report.

    Only the run of a scenario has `notes`, and what is known of its simulated run: the rows of the
    `comparison`, the reasons for `differences`, and the `story`.
    """

    began: float = 0.0
    ended: float = 0.0
    history: list[tuple[float, HistoryLine]] = field(default_factory=list[tuple[float, HistoryLine]])
    faults: list[Injected] = field(default_factory=list[Injected])
    leaders: list[tuple[float, int]] = field(default_factory=list[tuple[float, int]])
    details: list[str] = field(default_factory=list[str])
    broken: list[str] = field(default_factory=list[str])
    notes: list[str] = field(default_factory=list[str])
    comparison: list[tuple[str, str, str]] = field(default_factory=list[tuple[str, str, str]])
    differences: list[str] = field(default_factory=list[str])
    story: str = ""
    events: list[str] = field(default_factory=list[str])  # the story of the real run
    voters: int = 3
    simulated_leases: list[HeldLease] = field(default_factory=list[HeldLease])
    real_leases: list[HeldLease] = field(default_factory=list[HeldLease])


def prepare_reports(directory: Path) -> None:
    """Create the directory of the runs. Raises `InvalidInput` if no report could be written."""
    if find_spec("matplotlib") is None:
        raise InvalidInput("the report of a run needs matplotlib: pip install matplotlib")
    try:
        directory.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=directory).close()
    except OSError as error:
        raise InvalidInput(
            f"cannot write reports to {directory}: {error.strerror}; name another directory"
        ) from None


def new_directory(parent: Path, name: str) -> Path:
    """Create an empty directory for one run."""
    prefix = re.sub(r"[^A-Za-z0-9]+", "-", name)[:60].strip("-") or "run"
    return Path(tempfile.mkdtemp(prefix=f"{prefix}-", dir=parent.absolute()))


@contextmanager
def reported(directory: Path, title: str) -> Generator[Observations]:
    """Write the history and the report when the block ends. The block must set `broken`. If it
    raises an exception instead, the run counts as failed, and the report has the traceback."""
    seen = Observations(broken=["the run did not finish"])
    try:
        yield seen
    except Exception:  # noqa: BLE001
        seen.details.append(traceback.format_exc())
    finally:
        write_history(directory / "history.jsonl", seen.history, seen.began)
        write_report(directory, title, seen)


async def watch_leader(leader: Callable[[], Awaitable[int | None]], seen: Observations) -> None:
    """Note who leads, until this task is cancelled."""
    while True:
        asked = trio.current_time()
        if member := await leader():
            seen.leaders.append((asked, member))
        await trio.sleep(SAMPLE_SECONDS)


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
    if has_leases := bool(seen.simulated_leases or seen.real_leases):
        _draw_leases(seen).savefig(directory / "leases.svg")
    faults = [
        (
            f"{each.began - seen.began:.1f}",
            f"{each.ended - seen.began:.1f}",
            each.kind,
            ", ".join(each.targets),
            each.detail,
        )
        for each in seen.faults
    ]
    latencies = [_latencies(name, calls) for name in sorted({call.function for call in calls})]
    files = sorted(
        escape(path.name)
        for path in directory.iterdir()
        if path.suffix in (".log", ".json", ".jsonl", ".html") and path.stat().st_size
    )
    verdict = (
        f'"failed">FAILED: {escape("; ".join(seen.broken))}' if seen.broken else '"held">All guarantees hold.'
    )
    parts = [
        f'<!doctype html><html lang="en"><meta charset="utf-8"><title>{escape(title)}</title>',
        f"<style>{_STYLE}</style><h1>{escape(title)}</h1><p class={verdict}</p>",
        *(f"<p>{escape(each)}</p>" for each in seen.notes if each),
        '<img src="timeline.svg" alt="Faults, leaders and the latency of each call over time">',
        *_beside_the_simulation(seen),
        *(['<h2>Leases</h2><img src="leases.svg" alt="Who held what in each run">'] if has_leases else []),
        "<h2>Faults</h2>" + _table(("From (s)", "Until (s)", "Fault", "Target", "Remark"), faults),
        "<h2>Latency of all calls</h2>",
        _table(("Call", "Acknowledged", "Failed", "Unknown", "p50 (ms)", "p99 (ms)", "Max (ms)"), latencies),
        "<h2>Checks</h2><pre>" + escape("\n".join(seen.details)) + "</pre>",
        *(
            ["<h2>The story of the real run</h2><pre>" + escape("\n".join(seen.events)) + "</pre>"]
            if seen.events
            else []
        ),
        *([f"<h2>The story of the simulated run</h2><pre>{escape(seen.story)}</pre>"] if seen.story else []),
        "<h2>Files</h2>" + ", ".join(f'<a href="{name}">{name}</a>' for name in files),
    ]
    page = directory / "report.html"
    page.write_text("\n".join(parts), encoding="utf-8")
    return page


def _beside_the_simulation(seen: Observations) -> list[str]:
    if not seen.comparison:
        return []
    return [
        "<h2>Beside the simulated run</h2>" + _table(("", "Simulated", "Real processes"), seen.comparison),
        "<p>The two runs can differ for these reasons:</p><ul>" if seen.differences else "<ul>",
        *(f"<li>{escape(each)}" for each in seen.differences),
        "</ul>",
    ]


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


def _lanes(seen: Observations) -> list[str]:
    """Return the rows of the timeline: the members, and then the clients that faults have hit."""
    hit = [(fault.role, node) for fault in seen.faults for node in fault.nodes]
    members = [*(node for role, node in hit if role == "member"), *(node for _, node in seen.leaders)]
    clients = sorted({(node, role) for role, node in hit if role != "member"})
    return [
        *(f"member {node}" for node in range(1, max([seen.voters, *members]) + 1)),
        *(f"{role} {node}" for node, role in clients),
    ]


def _draw_leases(seen: Observations) -> Any:
    """Draw the simulated leases of each job, fetch and lock just above the real ones."""
    runs = {"simulated": seen.simulated_leases, "real": seen.real_leases}
    counts = Counter(each.what for leases in runs.values() for each in leases)
    names = sorted(what for what, _ in counts.most_common(LEASES_DRAWN))
    rows = [f"{what}, {run}" for what in names for run in runs]
    figure = import_module("matplotlib.figure").Figure(
        figsize=(12, 1 + 0.35 * len(rows)), layout="constrained"
    )
    axes = figure.subplots()
    for run, leases in runs.items():
        for what, worker, began, ended in (each for each in leases if each.what in names):
            style = {
                "color": f"C{worker - 1}",
                "edgecolor": f"C{worker - 1}",
                "alpha": 0.6,
                "label": f"worker {worker}",
            }
            axes.barh(rows.index(f"{what}, {run}"), ended - began, left=began, **style)
    axes.set_yticks(range(len(rows)), rows, parse_math=False)
    axes.set(
        xlim=(0, max(seen.ended - seen.began, 1)), ylim=(len(rows) - 0.4, -0.6), xlabel="Seconds into the run"
    )
    _add_legend(axes)
    return figure


def _add_legend(axes: Any) -> None:
    handles, labels = axes.get_legend_handles_labels()
    unique = dict(zip(labels, handles, strict=True))
    axes.legend(unique.values(), unique.keys(), loc="upper left", bbox_to_anchor=(1, 1), frameon=False)


def _draw(seen: Observations, calls: Sequence[TimedCall]) -> Any:
    figure = import_module("matplotlib.figure").Figure(figsize=(12, 5.5), layout="constrained")
    members, latency = figure.subplots(2, sharex=True, height_ratios=(2, 3))
    lanes = _lanes(seen)
    kinds = sorted({fault.kind for fault in seen.faults})
    for fault in seen.faults:
        left = fault.began - seen.began
        width = fault.ended - fault.began
        color = f"C{kinds.index(fault.kind) + 1}"
        rows = [*map(lanes.index, fault.targets)]
        # The edge shows a fault that takes no time.
        members.barh(rows, width, left=left, color=color, edgecolor=color, alpha=0.6, label=fault.kind)
        latency.axvspan(left, left + width, color=color, alpha=0.12, linewidth=0)
    leaders = [lanes.index(f"member {node}") for _, node in seen.leaders]
    members.plot([at - seen.began for at, _ in seen.leaders], leaders, "k.", label="leader")
    members.set_yticks(range(len(lanes)), lanes)
    members.set_ylim(len(lanes) - 0.4, -0.6)
    members.set_xlim(0, max(seen.ended - seen.began, 1))
    latency.yaxis.grid(color="#eeeeee")
    latency.set(yscale="log", xlabel="Seconds into the run", ylabel="Latency of a call (ms)")
    latency.yaxis.set_major_formatter("{x:g}")
    latency.yaxis.set_minor_formatter(import_module("matplotlib.ticker").LogFormatter())
    for outcome, (label, color, marker) in _OUTCOMES.items():
        own = [call for call in calls if call.outcome is outcome]
        latency.plot(
            [call.second for call in own], [call.ms for call in own], marker, color=color, label=label
        )
    for axes in (members, latency):
        _add_legend(axes)
    return figure
