"""Draws the leases of one job or lock: who held it with which token, for how long each holder
worked, and what the store said to each report. The faults of that time are above them."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.cases.fault_words import FaultStart
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.holders import Lease, Ledger, Report, ledger_of
from quorker_sim.stories.pictures import canvas as c
from quorker_sim.stories.pictures.faults import draw_faults, fault_rows
from quorker_sim.stories.spans import StorySpan, spans_of, struck_by
from quorker_sim.stories.story import Story
from quorker_sim.stories.words import shortened
from quorker_sim.world.phrases import counted
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.text import Tag, Text, rewritten
from quorker_sim.world.units import MS

LEASES_MAX: Final = 8
TOKEN_DIGITS: Final = 6
FAULT_ROW: Final = 0.22  # as a share of the row of a lease
OUTAGES: Final = ("frozen", "stopping", "down")
GIVING_UP: Final = {
    "release": "gives the job back",
    "requeue": "requeues the job",
    "failure": "attempt fails",
}
"""Names the reports with which a holder ends its lease on a job that is not done."""


def _leases_of(story: Story, ledger: Ledger, wanted: str | None) -> list[Lease]:
    """Return the leases of a job or lock, by default of the first with the most to see."""
    by_subject = dict[str, list[Lease]]()
    probes = story.facts.probe_jobs
    for lease in ledger.leases.values():
        if lease.subject not in probes:
            by_subject.setdefault(lease.subject, []).append(lease)
    if not by_subject:
        raise InvalidInput(
            "this run has no lease to draw, because no worker got a job or a lock: "
            "use a simulation of an App, or a scenario with [jobs] that enqueues a job"
        )
    if wanted is None:
        blamed = [
            each
            for each in by_subject.values()
            if any(lease.about.intersection(story.subjects or ()) for lease in each)
        ]
        return max(blamed or by_subject.values(), key=_interest)
    by_name = {story.names.job(each): leases for each, leases in by_subject.items()}
    # The table of leases has names such as "job A" and "lock resource 0".
    by_what = {story.names.renamed(each.what): leases for leases in by_subject.values() for each in leases}
    if wanted not in (known := by_what | by_name | by_subject):
        raise InvalidInput(f"no worker got the job {wanted!r} in this run: try {shortened([*by_name])}")
    return known[wanted]


def _interest(leases: Sequence[Lease]) -> tuple[bool, ...]:
    refused = [report.what for lease in leases for report in lease.reports if report.refusal]
    is_lost = any(lease.ending for lease in leases)
    is_job = leases[0].kind != "lock"
    return "result" in refused, bool(refused), is_lost, is_job, len(leases) > 1


def draw_lease(figure: c.Drawing, story: Story, title: str, wanted: str | None) -> None:
    """Draw one row for each lease of the job or lock."""
    ledger = ledger_of(story) or Ledger(facts_of(story)).apply_all()
    every = _leases_of(story, ledger, wanted)
    spans = spans_of(story)
    last_ns = story.events[-1].at_ns
    leases = every[-LEASES_MAX:]
    first = every[0]
    work = {story[span.number].details["token"]: span for span in spans if span.kind == "hold"}
    end_ns = max(
        [each.to_ns or last_ns for each in leases]
        + [report.at_ns for each in leases for report in each.reports]
        + [work[each.token].to_ns for each in leases if each.token in work]
    )
    length_ns = max(MS, end_ns - leases[0].from_ns)
    window = (max(0, leases[0].from_ns - length_ns // 30), end_ns + length_ns // 5)
    name = f"{'the lock on' if first.kind == 'lock' else 'job'} {c.printable(story.names.job(first.subject), 40)}"
    part = f", the last {LEASES_MAX} of {len(every)} leases" if len(every) > LEASES_MAX else ""
    all_faults = [*c.faults_among(story, spans)]
    drawn = [*_faults_within(story, all_faults, window)]
    if len(drawn) < len(all_faults):
        part += f"; not shown: {counted(len(all_faults) - len(drawn), 'earlier or later fault')}"
    faults = fault_rows(drawn, window[1] - window[0])
    top = FAULT_ROW * len(faults)
    axes = c.axes_of(figure, f"{title}: {name}{part}", top + len(leases), 1.1 if work else 0.95)
    char_ms = c.time_axis(axes, *window)
    draw_faults(axes, faults, FAULT_ROW)
    tokens = _short_tokens([str(story.names.token(lease.token)) for lease in leases])
    for number, (lease, token) in enumerate(zip(leases, tokens, strict=True)):
        row = top + number
        lane = f"c{ledger.worker(lease.session)}" if ledger_of(story) else ledger.holder(lease.session)
        worker = str(ProcessId(lane).number) if ledger_of(story) else lane
        c.write_left(axes, row + 0.4, f"worker {c.printable(worker, 24)}", weight="bold")
        c.write_left(axes, row + 0.6, f"token {token}", color=c.GREY)
        _draw_bar(axes, lease, row + 0.38, last_ns, char_ms, is_last=lease is leases[-1])
        _draw_reports(axes, lease, row + 0.38, char_ms)
        if lease.token in work:
            texts = ["uses the lock", "uses"] if lease.kind == "lock" else ["runs the job", "runs"]
            _draw_span(axes, work[lease.token], row + 0.62, window, char_ms, texts=texts, color=c.BLUE)
        for span in _outages(story, spans, story.facts.homes.get(lane, lane)):
            texts = [f"the worker is {span.kind}", span.kind]
            _draw_span(axes, span, row + (0.82 if work else 0.66), window, char_ms, texts=texts, color=c.RED)


def _faults_within(story: Story, faults: Sequence[StorySpan], window: tuple[int, int]) -> Iterator[StorySpan]:
    """Yield the part of each fault that lies in the window, with words that say whom it strikes."""
    begin_ns, end_ns = window
    for span in faults:
        if span.from_ns > end_ns or span.to_ns < begin_ns:
            continue
        start = story[span.number].data
        if isinstance(start, FaultStart):
            span.text = c.printable(rewritten(start.words, partial(_process_name, story)))
        yield replace(span, from_ns=max(span.from_ns, begin_ns), to_ns=min(span.to_ns, end_ns))


def _process_name(story: Story, part: Text) -> str | None:
    """Return what a scenario's story calls a lane, or None to keep the text."""
    return c.process_name(story, part) if part.tag is Tag.LANE else None


def _outages(story: Story, spans: Sequence[StorySpan], lane: str) -> Iterator[StorySpan]:
    """Yield the periods in which a process is frozen, down or cut off."""
    yield from (span for span in spans if span.lane == lane and span.kind in OUTAGES)
    for span in c.faults_among(story, spans):
        fault = story[span.number]
        if fault.details["fault"] in ("isolate", "client-isolate") and lane in struck_by(fault):
            yield replace(span, kind="cut off")


def _short_tokens(tokens: Sequence[str]) -> list[str]:
    """Leave out the first digits, which all tokens share."""
    cuts = range(len(tokens[0]) - TOKEN_DIGITS + 1)
    shared = max((cut for cut in cuts if len({token[:cut] for token in tokens}) == 1), default=0)
    return [f"…{token[shared:]}" if shared > 1 else token for token in tokens]


def _draw_bar(
    axes: c.Drawing, lease: Lease, y: float, last_ns: int, char_ms: float, *, is_last: bool
) -> None:
    left = lease.from_ns / MS
    right = (lease.to_ns or last_ns) / MS
    c.box(axes, left, max(right, left + char_ms / 4), y, 0.28, color=c.BLUE)
    noun = "lease" if lease.kind == "job" else lease.kind
    text = c.fitting([f"holds the {noun}", noun], (right - left) / char_ms)
    c.write(axes, (left + right) / 2, y, text, ha="center", color="white")
    if ending := "the run ends" if lease.to_ns is None else lease.ending:
        axes.vlines(right, y - 0.33, y + (0.14 if is_last else 0.86), color=c.AMBER, linewidth=1.5, zorder=4)
        c.write(axes, right, y - 0.25, f"{ending}: {lease.reason}".removesuffix(": "), (4, 0), color=c.AMBER)


def _draw_reports(axes: c.Drawing, lease: Lease, y: float, char_ms: float) -> None:
    """Mark each report, and label it unless the next mark is in the way. A renewal is a notch."""
    renewals = {each for each in lease.reports if each.what == "renewal" and not each.refusal}
    axes.vlines(sorted(each.at_ns / MS for each in renewals), y - 0.14, y - 0.08, color="white", zorder=5)
    reports = [each for each in lease.reports if each not in renewals]
    for report, following in zip(reports, [*reports[1:], None], strict=False):
        x = report.at_ns / MS
        marker, color, text = _look_of(lease, report)
        axes.plot([x], [y], marker, color=color, markersize=12, markeredgecolor="white", zorder=6)
        if following is None or (following.at_ns / MS - x) / char_ms > len(text) + 6:
            c.write(axes, x, y, text, (10, 0), color=color, weight="bold")


def _look_of(lease: Lease, report: Report) -> tuple[str, str, str]:
    """Return the marker, the color and the label of a report. Only success is green."""
    if report.refusal:
        return "X", c.RED, f"{report.what} refused: {report.refusal.replace('_', ' ')}"
    if lease.kind != "lock" and report.what in GIVING_UP:
        return "v", c.AMBER, GIVING_UP[report.what]
    return "o", c.GREEN, f"{report.what} accepted"


def _draw_span(
    axes: c.Drawing,
    span: StorySpan,
    y: float,
    window: tuple[int, int],
    char_ms: float,
    *,
    texts: list[str],
    color: str,
) -> None:
    left = max(span.from_ns, window[0]) / MS
    right = min(span.to_ns, window[1]) / MS
    if left < right:
        c.box(axes, left, right, y, 0.18, color=c.tint(color, 0.16))
        c.write(axes, left, y, c.fitting(texts, (right - left) / char_ms), (4, 0), color=color)
