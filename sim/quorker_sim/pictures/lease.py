"""Draws the leases of one job: who held it with which token, and what the store said to each
report. The leases are read from the committed entries and their results."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import catalogue as commands
from quorker_core.jobs.commands.batch import decode_entry, decode_group
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import Cancellation, Notice, Reply
from quorker_core.member.log_time import batch_in
from quorker_core.packing import Decoded
from quorker_sim.pictures import canvas as c
from quorker_sim.stories.facts import AppliedEntry
from quorker_sim.stories.spans import StorySpan, spans_of
from quorker_sim.stories.story import Story
from quorker_sim.stories.words import shortened
from quorker_sim.world.kernel import MS

LEASES_MAX: Final = 8
TOKEN_DIGITS: Final = 6
REPORTS: Final = {commands.CompleteJob: "result", commands.FailJob: "failure", commands.ReleaseJob: "release"}
TROUBLES: Final = ("frozen", "down")


@dataclass(frozen=True, slots=True)
class Report:
    at_ns: int
    what: str
    refusal: str  # empty if the report was accepted


@dataclass(slots=True)
class Lease:
    """Describes one delivery of a job. `ending` says why the store took the job back, if it did."""

    grant: JobGrant
    session: int
    worker: str
    from_ns: int
    to_ns: int | None = None
    ending: str = ""
    reports: list[Report] = field(default_factory=list[Report])

    def end(self, at_ns: int, ending: str = "") -> None:
        if self.to_ns is None:
            self.to_ns, self.ending = at_ns, ending


class Leases:
    """Reads the leases of all jobs from the applied entries of a run."""

    def __init__(self, story: Story) -> None:
        self.by_job: dict[str, list[Lease]] = {}
        self._by_token: dict[int, Lease] = {}
        self._names: dict[int, str] = {}  # by session
        self._seen: set[tuple[int, int]] = set()  # A command that is sent again gets the same reply.
        self._now_ns = 0
        self._short = story.names
        for applied in story.facts.applied:
            self._read(applied)

    def _read(self, applied: AppliedEntry) -> None:
        self._now_ns = applied.at_ns
        groups = map(decode_group, decode_entry(batch_in(applied.entry)).groups)
        wires = [wire for group in groups for _, wire in group.commands]
        for wire, (session, seq, reply) in zip(wires, applied.outcome.replies, strict=False):
            if (session, seq) not in self._seen and not (reply[0] and reply[1] == "bad_command"):
                self._seen.add((session, seq))
                self._on_command(session, wire, reply)
        for notice in applied.outcome.notices:
            self._on_notice(notice)

    def _on_command(self, session: int, wire: Sequence[object], reply: Reply) -> None:
        value: Decoded = reply[1]  # the result, or the reason of a refusal
        refusal = value if reply[0] else ""
        match command := commands.decode(wire):
            case commands.OpenSession() if not refusal:
                self._names[value] = command.name
            case commands.FetchJobs() if not refusal:
                for grant in value:
                    self._on_granted(session, commands.grant_from_wire(grant))
            case commands.CompleteJob() | commands.FailJob() | commands.ReleaseJob():
                self._on_report(command.token, REPORTS[type(command)], refusal)
            case commands.CompleteJobs():
                for each in command.tokens:
                    reason = refusal or ("lease_lost" if each in value else "")
                    self._on_report(command.base + each, "result", reason)
            case _:
                pass

    def _on_notice(self, notice: Notice) -> None:
        match notice.payload:
            case JobGrant() as grant:
                self._on_granted(notice.session, grant)
            case Cancellation(token, _, reason) if token in self._by_token:
                self._by_token[token].end(self._now_ns, f"taken back: {reason}")
            case str() as reason:
                for lease in [each for each in self._by_token.values() if each.session == notice.session]:
                    lease.end(self._now_ns, "lease expires" if reason == "expired" else f"session {reason}")
            case _:
                pass

    def _on_granted(self, session: int, grant: JobGrant) -> None:
        earlier = self.by_job.setdefault(grant.job_id, [])
        for lease in earlier:
            lease.end(self._now_ns)
        self._by_token[grant.token] = Lease(grant, session, self._names.get(session, "worker"), self._now_ns)
        earlier.append(self._by_token[grant.token])

    def _on_report(self, token: int, what: str, refusal: str) -> None:
        if lease := self._by_token.get(token):
            lease.reports.append(Report(self._now_ns, what, refusal.replace("_", " ")))
            if not refusal:
                lease.end(self._now_ns)

    def of(self, job_id: str | None) -> list[Lease]:
        """Return the leases of a job, by default of the first job with the most to see."""
        if not self.by_job:
            raise InvalidInput(
                "this run has no lease to draw, because no worker got a job: "
                "use a simulation of an App, or a scenario with [jobs] that enqueues one"
            )
        if job_id is None:
            return max(self.by_job.values(), key=_interest)
        by_name = {self._short.job(each): leases for each, leases in self.by_job.items()}
        if job_id not in (known := by_name | self.by_job):
            raise InvalidInput(f"no worker got the job {job_id!r} in this run: try {shortened([*by_name])}")
        return known[job_id]


def _interest(leases: Sequence[Lease]) -> tuple[bool, ...]:
    refused = [report.what for lease in leases for report in lease.reports if report.refusal]
    return "result" in refused, bool(refused), any(lease.ending for lease in leases), len(leases) > 1


def draw_lease(figure: c.Drawing, story: Story, title: str, job_id: str | None) -> None:
    """Draw one row for each lease of the job."""
    every = Leases(story).of(job_id)
    leases, grant, last_ns = every[-LEASES_MAX:], every[0].grant, story.events[-1].at_ns
    for lease in leases:
        lease.end(last_ns, "the run ends")
    times = [
        at_ns for each in leases for at_ns in (each.to_ns or 0, *(report.at_ns for report in each.reports))
    ]
    length_ns = max(MS, max(times) - leases[0].from_ns)
    window = (max(0, leases[0].from_ns - length_ns // 30), max(times) + length_ns // 5)
    part = f", the last {LEASES_MAX} of {len(every)} leases" if len(every) > LEASES_MAX else ""
    axes = c.axes_of(figure, f"{title}: job {story.names.job(grant.job_id)}{part}", len(leases), 0.95)
    char_ms = c.time_axis(axes, *window)
    tokens, spans = (
        _short_tokens([str(story.names.token(lease.grant.token)) for lease in leases]),
        spans_of(story),
    )
    for row, (lease, token) in enumerate(zip(leases, tokens, strict=True)):
        worker = lease.worker.removeprefix("c") if story.sentences else lease.worker
        c.write_left(axes, row + 0.4, f"worker {c.printable(worker, 24)}", weight="bold")
        c.write_left(axes, row + 0.6, f"token {token}", color=c.GREY)
        _draw_bar(axes, lease, row + 0.42, char_ms, is_last=lease is leases[-1])
        _draw_reports(axes, lease, row + 0.42, char_ms)
        for span in spans:
            if span.lane == lease.worker and span.kind in TROUBLES:
                _draw_trouble(axes, span, row + 0.74, window, char_ms)


def _short_tokens(tokens: Sequence[str]) -> list[str]:
    """Leave out the first digits, which all tokens share."""
    cuts = range(len(tokens[0]) - TOKEN_DIGITS + 1)
    shared = max((cut for cut in cuts if len({token[:cut] for token in tokens}) == 1), default=0)
    return [f"…{token[shared:]}" if shared > 1 else token for token in tokens]


def _draw_bar(axes: c.Drawing, lease: Lease, y: float, char_ms: float, *, is_last: bool) -> None:
    left, right = lease.from_ns / MS, (lease.to_ns or 0) / MS
    c.box(axes, left, max(right, left + char_ms / 4), y, 0.28, color=c.BLUE)
    text = c.fitting(["holds the lease", "lease"], (right - left) / char_ms)
    c.write(axes, (left + right) / 2, y, text, ha="center", color="white")
    if lease.ending:
        axes.vlines(right, y - 0.33, y + (0.14 if is_last else 0.86), color=c.AMBER, linewidth=1.5, zorder=4)
        c.write(axes, right, y - 0.25, lease.ending, (4, 0), color=c.AMBER)


def _draw_reports(axes: c.Drawing, lease: Lease, y: float, char_ms: float) -> None:
    """Mark each report, and label it unless the next mark is in the way."""
    for report, following in zip(lease.reports, [*lease.reports[1:], None], strict=False):
        x, color = report.at_ns / MS, c.RED if report.refusal else c.GREEN
        text = f"{report.what} refused: {report.refusal}" if report.refusal else f"{report.what} accepted"
        marker = "X" if report.refusal else "o"
        axes.plot([x], [y], marker, color=color, markersize=12, markeredgecolor="white", zorder=6)
        if following is None or (following.at_ns / MS - x) / char_ms > len(text) + 6:
            c.write(axes, x, y, text, (10, 0), color=color, weight="bold")


def _draw_trouble(
    axes: c.Drawing, span: StorySpan, y: float, window: tuple[int, int], char_ms: float
) -> None:
    left, right = max(span.from_ns, window[0]) / MS, min(span.to_ns, window[1]) / MS
    if left < right:
        c.box(axes, left, right, y, 0.22, color=c.tint(c.RED, 0.16))
        text = c.fitting([f"the worker is {span.kind}", span.kind], (right - left) / char_ms)
        c.write(axes, left, y, text, (4, 0), color=c.RED)
