"""Tells the steps of members and clients that only the story of a failure needs: their messages,
writes and calls, and when they start and stop their work."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final

from quorker_sim.stories.calls import FAILED, UNKNOWN, CallRecord
from quorker_sim.stories.narration.sentences import Sentence
from quorker_sim.stories.narration.store_steps import FailureNarration
from quorker_sim.stories.story import LOG, EventKind, Story, StoryEvent
from quorker_sim.world.phrases import clipped
from quorker_sim.world.violation import Subject, call_of, subjects_of

K = EventKind
_CONTENTS: Final = re.compile(r" \(\d+: .*?\)(?=,| after|;|$)|; it holds back .*|, commit \d+| of term 0")
_RANGE: Final = re.compile(r"\bentries (\d+)(?:\.\.(\d+))?")
_REQUEST: Final = re.compile(r"\b([A-Z]\w+) (\d+)([^,]*)")
_LOCK: Final = re.compile(r"\block (\S+(?: \d+\b)?)")
_REPLY: Final = re.compile(r"reply: (.*) to (\d+) of session (\d+)")
_SESSION: Final = re.compile(r"request: session (\d+)")


def step_of(story: Story, event: StoryEvent, about: frozenset[Subject] = frozenset()) -> Sentence:
    """Return a sentence for any event of a process, with the ids of the trace."""
    words = _RANGE.sub(
        lambda found: f"entries {found[1]} to {found[2]}" if found[2] else f"entry {found[1]}",
        _words(story, event),
    )
    return Sentence(event.at_ns, f"{clipped(words, 180)}.", "", event=event.number, about=about)


def _words(story: Story, event: StoryEvent) -> str:
    who = "the store" if event.lane == LOG else re.sub(r"^d(?=\d)", "n", event.lane)
    if (event.details.get("message") == "notice" and event.kind is K.DELIVER) or (
        event.kind is K.OPERATION and not event.text.startswith("is asked")
    ):
        who = _client_in(story, who)
    text = _CONTENTS.sub("", event.text)
    match event.kind:
        case K.SEND | K.DELIVER:
            return f"{who} {_message_words(event, text)}"
        case K.PERSIST if "seq" in event.details:
            return f"{who} begins to write: {text.partition(': ')[2]}"
        case K.DURABLE if event.causes and story[event.causes[0]].kind is K.PERSIST:
            return _words(story, story[event.causes[0]]).replace(
                "begins to write", "takes this write to be durable"
            )
        case K.HOLD | K.LET_GO:
            what = re.sub("^lock ", "the lock on ", str(event.details["what"]))
            verb = "starts" if event.kind is K.HOLD else "stops"
            if what.startswith("the "):
                verb += " using"
            return f"{who} {verb} {what} with token {event.details['token']}"
        case K.OPERATION if text[:1].isupper():  # It begins with the name of a command.
            return f"{who} sees that {text}"
        case K.COMMIT:
            return f"{who} commits its log up to entry {event.details['last']}"
        case _:
            return f"{who} {text}"


def _message_words(event: StoryEvent, text: str) -> str:
    _, peer, said = text.split(" ", 2)
    said, details = said.partition("  (")[0], event.details
    if event.kind is K.DELIVER:
        return f"hears from {peer}: “{said.removeprefix('notice: ')}”"
    lost = ", but the message is lost" if "lost" in details else ""
    if "votes_for" in details:
        return f"votes for {peer} in term {details['term']}{lost}"
    if "holds" in details:
        return f"tells {peer} that it has the log up to entry {details['holds']}{lost}"
    return f"tells {peer}: “{said}”{lost}"


def steps_of_clients(story: Story, narration: FailureNarration) -> Iterator[Sentence]:
    """Yield what clients do and hear about jobs, leases and calls. A store alone has none."""
    if not (story.facts.log_changes and story.facts.stores):
        return
    told, leases = {each.event for each in narration.sentences if each.about}, narration.ledger.leases
    for event in filter(_is_of_client, story.events):
        things = narration.things_in(event.text) | subjects_of(lock=_LOCK.findall(event.text))
        if things and not (event.kind is K.LET_GO and event.number in told):
            about = things.union(*(leases[int(value)].about for _, value in things if value in leases))
            is_minor = "is yours" in event.text or event.text.startswith("starts ")  # A `HOLD` follows.
            yield step_of(story, event, about)._replace(is_minor=is_minor)
    yield from _steps_of_calls(story, narration)


def _is_of_client(event: StoryEvent) -> bool:
    is_notice = event.kind is K.DELIVER and event.details.get("message") == "notice"
    return is_notice or event.kind in (K.HOLD, K.LET_GO, K.OPERATION) or event.text.startswith("logs:")


def _messages_by_call(story: Story, narration: FailureNarration) -> dict[str, list[StoryEvent]]:
    """Return what clients send and hear for each command, and add those that were never committed
    to the narration's `calls`."""
    found, sessions = defaultdict[str, list[StoryEvent]](list), dict[str, int]()
    for event in story.events:
        calls: list[str] = []
        if event.kind is K.SEND and (request := _SESSION.search(event.text)):
            sessions[event.lane] = int(request[1])
            for name, seq, rest in _REQUEST.findall(event.text):
                found[call := call_of(int(request[1]), int(seq))].append(event)
                named = subjects_of(session=int(request[1]) * (name == "KeepAlive"), lock=_LOCK.findall(rest))
                narration.calls.setdefault(call, (name, named | narration.things_in(rest)))
        elif event.kind is K.DELIVER and (reply := _REPLY.search(event.text)):
            calls = [call_of(int(reply[3]), int(reply[2]))]
        elif event.kind is K.DELIVER and event.details.get("message") == "refused":
            calls = [
                call_of(sessions.get(event.lane, 0), int(seq)) for seq in re.findall(r"\b\d+", event.text)
            ]
        for call in found.keys() & calls:
            found[call].append(event)
    return found


def _steps_of_calls(story: Story, narration: FailureNarration) -> Iterator[Sentence]:
    """Yield the messages of each call and its failure. They are minor if the call succeeds."""
    committed, records = {*narration.calls}, defaultdict[tuple[str, str], list[CallRecord]](list)
    for record in story.calls:
        records[record.lane, record.request].append(record)
    for call, events in _messages_by_call(story, narration).items():
        name, things = narration.calls[call]
        about, who = things | subjects_of(call=call), _client_in(story, events[0].lane)
        failure = _failure_of(records[who, name], events[0].at_ns)
        for event in events:
            peer, reply = event.text.split()[1], _REPLY.search(event.text)
            if event.kind is K.SEND:
                words = f"sends {'' if event is events[0] else 'the same '}`{name}` to {peer}"
                words += "" if call in committed else ", and the store has not applied it by the end"
            else:
                words = f"hears from {peer} that `{name}` is {reply[1] if reply else 'not taken this time'}"
            is_minor = call in committed and not failure
            yield Sentence(event.at_ns, f"{who} {words}.", "", is_minor, event.number, about=about)
        if failure and (at_ns := failure.returned_ns):
            how = "has failed without any effect" if failure.outcome == FAILED else "has an unknown outcome"
            text = f"{who} tells its caller that `{name}` {how}: “{failure.result}”."
            number = bisect_right(story.events, at_ns, key=attrgetter("at_ns"))
            yield Sentence(at_ns, text, "", event=number, about=about)


def _failure_of(records: Sequence[CallRecord], sent_ns: int) -> CallRecord | None:
    """Return the last call that began before a command was first sent, if it failed afterwards."""
    count = bisect_right(records, sent_ns, key=attrgetter("called_ns"))
    last = records[count - 1] if count else None
    return last if last and last.outcome in (FAILED, UNKNOWN) and (last.returned_ns or 0) >= sent_ns else None


def _client_in(story: Story, lane: str) -> str:
    """Return the client that lives in a process, which may be that of a member."""
    return next((client for client, host in story.facts.hosts.items() if host == lane), lane)
