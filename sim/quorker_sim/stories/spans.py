"""Computes the lasting parts of a story: terms and roles, downtime, freezes, faults, writes and
holds."""

from dataclasses import dataclass
from typing import Final, TypeAlias

from quorker_sim.cases.fault_words import FaultStart
from quorker_sim.stories.events import EventKind, StoryEvent
from quorker_sim.stories.story import Story
from quorker_sim.world.process_ids import ProcessId

FOLLOWER: Final = "follower"
Key: TypeAlias = tuple[str, str, str]
"""Identifies an open span by its kind, lane and name."""


@dataclass(slots=True)
class StorySpan:
    """Describes a period in a story, begun by the event `number`. A span of the kind "life" is a
    member's time in one role of one term. One of the kind "stopping" lasts from a SIGTERM to the
    end of the process."""

    kind: str
    lane: ProcessId
    from_ns: int
    to_ns: int
    number: int
    text: str = ""
    term: int = 0


def spans_of(story: Story) -> list[StorySpan]:
    """Return all spans, by their start, except those of the jobs that only test the recovery."""
    probes = story.facts.probe_jobs
    spans = _Spans(story.events[-1].at_ns if story.events else 0)
    for event in story.events:
        if event.details.get("what") not in probes:
            spans.take(event)
    spans.end_all()
    # A real client starts like a member, but has no terms.
    done = (each for each in spans.done if each.kind != "life" or each.lane not in story.facts.homes)
    return sorted(done, key=lambda span: (span.from_ns, span.number, span.kind))


class _Spans:
    """Collects spans. An open span ends with the story, and a fault lasts no longer than its
    duration."""

    def __init__(self, end_ns: int) -> None:
        self.done: list[StorySpan] = []
        self._end_ns = end_ns
        self._lasting: dict[Key, StorySpan] = {}

    def take(self, event: StoryEvent) -> None:
        """Begin or end the spans that this event affects."""
        lane = event.lane
        details = event.details
        match event.kind:
            case EventKind.START | EventKind.TERM | EventKind.ROLE:
                self._end(("down", lane, ""), event.at_ns)
                if "term" in details:  # a member that enters a term is a follower first
                    role = str(details.get("role", FOLLOWER))
                    term = int(str(details["term"]))
                    self._begin("life", event, text=role, term=term)
            case EventKind.CRASH:
                writes = [key for key in self._lasting if key[:2] == ("write", f"d{event.process.number}")]
                for key in (("life", lane, ""), ("frozen", lane, ""), ("stopping", lane, ""), *writes):
                    self._end(key, event.at_ns)
                self._begin("down", event)
            case EventKind.PAUSE:
                self._begin("frozen", event)
            case EventKind.RESUME:
                self._end(("frozen", lane, ""), event.at_ns)
            case EventKind.PERSIST if "seq" in details:  # The writes of a user's host take no time.
                self._begin("write", event, details["seq"], event.text)
            case EventKind.DURABLE if "seq" in details:
                self._end(("write", lane, str(details["seq"])), event.at_ns)
            case EventKind.HOLD:
                self._begin("hold", event, _held(event), _held(event))
            case EventKind.LET_GO:
                self._end(("hold", lane, _held(event)), event.at_ns)
            case EventKind.FAULT:  # a fault without an end event lasts for its duration
                span = self._begin("fault", event, event.number, _label(event))
                span.to_ns = event.at_ns + int(str(details.get("for_ns", self._end_ns)))
                if details.get("word") == "sigterm":
                    self._begin_stopping(event)
            case EventKind.FAULT_END:
                self._end(("fault", lane, str(details["began"])), event.at_ns)
            case EventKind.PHASE:
                self._end_faults(event.at_ns)
            case _:
                pass

    def end_all(self) -> None:
        self._end_faults(self._end_ns)
        for key in list(self._lasting):
            self._end(key, self._end_ns)

    def _begin(
        self, kind: str, event: StoryEvent, name: object = "", text: str = "", term: int = 0
    ) -> StorySpan:
        """Begin a span, after ending an open span with the same key."""
        key = (kind, event.lane, str(name))
        self._end(key, event.at_ns)
        span = StorySpan(kind, event.process, event.at_ns, event.at_ns, event.number, text, term)
        self._lasting[key] = span
        return span

    def _begin_stopping(self, sigterm: StoryEvent) -> None:
        for lane in struck_by(sigterm):
            self._begin("stopping", sigterm.changed(lane=lane))

    def _end(self, key: Key, at_ns: int) -> None:
        span = self._lasting.pop(key, None)
        if span is not None:
            span.to_ns = at_ns
            self.done.append(span)

    def _end_faults(self, latest_ns: int) -> None:
        """Ends all faults by `latest_ns`."""
        for key, span in list(self._lasting.items()):
            if key[0] == "fault":
                self._end(key, min(latest_ns, span.to_ns))


def _label(fault: StoryEvent) -> str:
    """Return words for a fault that are short enough for its band in a diagram."""
    if not isinstance(fault.data, FaultStart):
        return fault.text
    kind = str(fault.details.get("word", fault.data.kind))
    return f"{kind} on {host_of(fault)}" if host_of(fault) else kind


def host_of(fault: StoryEvent) -> str:
    """Return the member or host that a fault strikes, or "" if it has no single target."""
    node = fault.details.get("node")
    return str(fault.details.get("host", f"n{node}" if node else ""))


def struck_by(fault: StoryEvent) -> list[str]:
    """Return the lanes of the targets of a fault, as far as they are known."""
    struck = fault.details.get("struck")
    return struck if isinstance(struck, list) else [*filter(None, [host_of(fault)])]


def concerns_members(fault: StoryEvent) -> bool:
    """Return False for a fault that strikes only workers or their tasks."""
    lanes = struck_by(fault)
    return not lanes or not all(ProcessId(each).is_client for each in lanes)


def _held(event: StoryEvent) -> str:
    return f"{event.details['what']} by {event.details['token']}"
