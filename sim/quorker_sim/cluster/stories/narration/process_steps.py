"""Tells the steps of members and clients that only the story of a failure needs: their messages,
writes and calls, and when they start and stop their work."""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final

from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import LockGrant
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.narration.naming import as_in_sentence
from quorker_sim.cluster.stories.narration.sentences import Sentence
from quorker_sim.cluster.stories.narration.store_steps import FailureNarration
from quorker_sim.cluster.stories.words import Refused, Submitted
from quorker_sim.stories.calls import FAILED, UNKNOWN, CallRecord
from quorker_sim.stories.events import LOG, EventKind, StoryEvent, Trait, is_process
from quorker_sim.stories.foreign_text import recognized
from quorker_sim.stories.story import Story
from quorker_sim.stories.violation_subjects import only
from quorker_sim.stories.words import Replied
from quorker_sim.world.text import Tag, Text, clipped, entry, fill, lane, tagged, token, values_in
from quorker_sim.world.violation import Reference, call_of, subjects_of

K = EventKind
UNAPPLIED: Final = ", and the store has not applied it by the end."


def step_of(story: Story, event: StoryEvent, about: frozenset[Reference] = frozenset()) -> Sentence:
    """Return a sentence for any event of a process."""
    words = clipped(as_in_sentence(_words(story, event)), 180)
    return Sentence(event.at_ns, Text(words, "."), "", event=event.number, about=about)


def _words(story: Story, event: StoryEvent) -> str:
    who = _actor(story, event)
    match event.kind:
        case K.SEND | K.DELIVER:
            return fill("{} {}", who, _format_message(event))
        case K.PERSIST if "seq" in event.details:
            return fill("{} begins to write: {}", who, event.words)
        case K.DURABLE if event.causes and story[event.causes[0]].kind is K.PERSIST:
            return fill("{} takes this write to be durable: {}", who, story[event.causes[0]].words)
        case K.HOLD:
            what = _format_held(event.text_in("what"))
            return fill("{} starts {} with {}", who, what, token(event.number_in("token")))
        case K.LET_GO:
            return fill(
                "{} {} with {}", who, _format_end(event.text_in("what")), token(event.number_in("token"))
            )
        case K.OPERATION if Trait.ANSWER in event.traits:
            return fill("{} sees that {}", who, event.tagged_text)
        case K.COMMIT:
            return fill("{} commits its log up to {}", who, entry(event.number_in("last")))
        case _:
            return fill("{} {}", who, event.tagged_text)


def _actor(story: Story, event: StoryEvent) -> str:
    """Return who acts in an event. A member acts for its disk, and a client for its process."""
    process = event.process.owner
    if not is_process(process):
        return "the store" if event.lane == LOG else event.lane
    is_of_program = _is_notice(event) or (event.kind is K.OPERATION and Trait.PLANNED not in event.traits)
    return lane(_client_in(story, process) if is_of_program else process)


def _format_end(what: str) -> str:
    """A job is not said to stop, because its work may have been done."""
    if isinstance(what, Text) and what.tag is Tag.JOB:
        return fill("no longer runs {}", what)
    return fill("stops {}", _format_held(what))


def _format_held(what: str) -> str:
    if locks := values_in(what, Tag.LOCK):
        return fill("using the lock on {}", tagged(Tag.LOCK, locks[0]))
    return what if isinstance(what, Text) and what.tag is Tag.JOB else fill("using {}", what)


def _format_message(event: StoryEvent) -> str:
    peer = lane(event.peer)
    details = event.details
    if event.kind is K.DELIVER:
        return fill("hears from {}: “{}”", peer, event.words)
    lost = ", but the message is lost" if "lost" in details else ""
    if "votes_for" in details:
        return fill("votes for {} in term {}{}", peer, details["term"], lost)
    if "holds" in details:
        return fill("tells {} that it has the log up to {}{}", peer, entry(event.number_in("holds")), lost)
    return fill("tells {}: “{}”{}", peer, event.words, lost)


def steps_of_clients(story: Story, narration: FailureNarration) -> Iterator[Sentence]:
    """Yield what clients do and hear about jobs, leases and calls. A store alone has none."""
    if not (facts_of(story).log_changes and facts_of(story).stores):
        return
    told = {each.event for each in narration.sentences if each.about}
    leases = narration.ledger.leases
    for event in filter(_is_of_client, story.events):
        things = narration.leases_among(event.about) | only(event.about, "lock")
        if things and not (event.kind is K.LET_GO and event.number in told):
            about = things.union(*(leases[int(value)].about for _, value in things if value in leases))
            is_grant = isinstance(event.body, JobGrant | LockGrant) or Trait.JOB_START in event.traits
            yield step_of(story, event, about)._replace(is_minor=is_grant)  # A `HOLD` follows a grant.
    yield from _steps_of_calls(story, narration)


def _is_notice(event: StoryEvent) -> bool:
    return event.kind is K.DELIVER and event.details.get("message") == "notice"


def _is_of_client(event: StoryEvent) -> bool:
    return _is_notice(event) or event.kind in (K.HOLD, K.LET_GO, K.OPERATION) or Trait.LOGGED in event.traits


def _messages_by_call(story: Story, narration: FailureNarration) -> dict[str, list[StoryEvent]]:
    """Return what clients send and hear for each command, and add those that were never committed
    to the narration's `calls`."""
    found = defaultdict[str, list[StoryEvent]](list)
    sessions = dict[str, int]()
    for event in story.events:
        calls: list[str] = []
        match event.kind, event.body:
            case K.SEND, Submitted(session, sent) if session:
                sessions[event.lane] = session
                for seq, name, things in sent:
                    found[call := call_of(session, seq)].append(event)
                    kept_alive = session if name == "KeepAlive" else 0
                    named = subjects_of(session=kept_alive) | only(things, "lock")
                    narration.calls.setdefault(call, (name, named | narration.leases_among(things)))
            case K.DELIVER, Replied(session, seq):
                calls = [call_of(session, seq)]
            case K.DELIVER, Refused(seqs):
                calls = [call_of(sessions.get(event.lane, 0), seq) for seq in seqs]
            case _:
                pass
        for call in found.keys() & calls:
            found[call].append(event)
    return found


def _steps_of_calls(story: Story, narration: FailureNarration) -> Iterator[Sentence]:
    """Yield the messages of each call and its failure. They are minor if the call succeeds."""
    committed = {*narration.calls}
    records = defaultdict[tuple[str, str], list[CallRecord]](list)
    for record in story.calls:
        records[record.lane, record.request].append(record)
    for call, events in _messages_by_call(story, narration).items():
        name, things = narration.calls[call]
        about = things | subjects_of(call=call)
        who = lane(_client_in(story, events[0].lane))
        failure = _failure_of(records[who, name], events[0].at_ns)
        for event in events:
            if event.kind is K.SEND:
                words = "{} sends {again}`{}` to {}" + ("." if call in committed else UNAPPLIED)
                text = fill(
                    words, who, name, lane(event.peer), again="" if event is events[0] else "the same "
                )
            else:
                outcome = event.body.outcome if isinstance(event.body, Replied) else "not taken this time"
                text = fill("{} hears from {} that `{}` is {}.", who, lane(event.peer), name, outcome)
            yield Sentence(
                event.at_ns, text, "", call in committed and not failure, event.number, about=about
            )
        if failure and (at_ns := failure.returned_ns):
            how = "has failed without any effect" if failure.outcome == FAILED else "has an unknown outcome"
            text = fill("{} tells its caller that `{}` {}: “{}”.", who, name, how, recognized(failure.result))
            number = bisect_right(story.events, at_ns, key=attrgetter("at_ns"))
            yield Sentence(at_ns, text, "", event=number, about=about)


def _failure_of(records: Sequence[CallRecord], sent_ns: int) -> CallRecord | None:
    """Return the last call that began before a command was first sent, if it failed afterwards."""
    count = bisect_right(records, sent_ns, key=attrgetter("called_ns"))
    last = records[count - 1] if count else None
    return last if last and last.outcome in (FAILED, UNKNOWN) and (last.returned_ns or 0) >= sent_ns else None


def _client_in(story: Story, process: str) -> str:
    """Return the client that lives in a process, which may be that of a member."""
    return next((client for client, home in story.facts.homes.items() if home == process), process)
