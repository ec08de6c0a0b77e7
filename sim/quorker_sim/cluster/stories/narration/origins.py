"""Tells where a breach comes from, as far as the steps of its subjects do not.

A story is short, so it shows mostly the last steps. But a reader needs the failed operation from
its beginning, and many bugs lie in what a process has kept from an earlier term or lease.
"""

from collections.abc import Sequence
from typing import Final

from quorker_sim.cluster.stories.holders import Lease, Ledger
from quorker_sim.cluster.stories.narration.sentences import Sentence
from quorker_sim.stories.events import EventKind, StoryEvent, Trait
from quorker_sim.stories.explain import violation_of
from quorker_sim.stories.story import Story
from quorker_sim.world.phrases import format_instant, listed
from quorker_sim.world.text import Text, fill, lane
from quorker_sim.world.violation import Reference

K = EventKind
ANSWERS: Final = ("answer", "reply")  # messages


class Origins:
    """Finds the origins of the violation of a run. `steps` has all sentences about the store's
    things, in order."""

    def __init__(
        self, story: Story, ledger: Ledger, steps: Sequence[Sentence], subjects: frozenset[Reference]
    ) -> None:
        self._story = story
        self._ledger = ledger
        self._steps = steps
        self._subjects = subjects
        self._end = violation_of(story)
        self._events = story.events[: self._end.number - 1]
        self._leases = [each for each in ledger.leases.values() if ("token", each.token) in subjects]

    # ------------------------------------------------------------------ the operator

    def operations(self) -> list[Sentence]:
        """Return the beginning of the operator's failed operation. The last restore counts for any
        breach, because it has replaced the whole cluster."""
        begun = [each for each in self._events if Trait.OPERATOR_BEGINS in each.traits]
        restores = [each for each in begun if Trait.RESTORE in each.traits]
        failed = [each for each in begun if ("operation", each.lane) in self._subjects]
        numbers = sorted({each.number for each in (*restores[-1:], *failed[-1:])})
        return [self._beginning(self._story[each]) for each in numbers]

    def _beginning(self, event: StoryEvent) -> Sentence:
        words = event.text_in("news") or fill("{} {}", lane(event.lane), event.tagged_text)
        if Trait.RESTORE not in event.traits and (members := self._members_that_answer(event)):
            words = fill("{}, and is answered by {}", words, listed([*map(lane, members)]))
        return Sentence(event.at_ns, Text(words, "."), "action", event=event.number)

    def _members_that_answer(self, beginning: StoryEvent) -> list[str]:
        own = (each for each in self._events[beginning.number :] if each.lane == beginning.lane)
        answers = (each for each in own if each.kind is K.DELIVER and each.details.get("message") in ANSWERS)
        return sorted({each.peer for each in answers})

    # ------------------------------------------------------------------ leases

    def grants(self) -> list[Sentence]:
        """Return the first step of each lease that is a subject."""
        return [step for lease in self._leases for step in self._steps_of(lease)[:1]]

    def earlier_leases(self) -> list[Sentence]:
        """Return the first and the last step of the lease that each holder had before."""
        found: list[Sentence] = []
        for lease in self._leases:
            if (earlier := self._lease_before(lease)) and (steps := self._steps_of(earlier)):
                found.append(steps[0])
                if earlier.to_ns is not None:
                    found.append(steps[-1])
        return found

    def _lease_before(self, lease: Lease) -> Lease | None:
        """Return the holder's previous lease of the same job or lock, or else, for a fetch, its
        previous fetch of any job."""
        holder = self._ledger.holder
        own = [
            each
            for each in self._ledger.leases.values()
            if each.from_ns < lease.from_ns and holder(each.session) == holder(lease.session)
        ]
        same = [each for each in own if each.subject == lease.subject]
        fetches = [each for each in own if each.kind == lease.kind == "fetch"]
        return next(reversed(same or fetches), None)

    def _steps_of(self, lease: Lease) -> list[Sentence]:
        """Return what the store has done with a lease."""
        return [each for each in self._steps if each.subject and ("token", lease.token) in each.about]

    # ------------------------------------------------------------------ members

    def shared_fates(self, cast: set[str], since_ns: int) -> list[Sentence]:
        """Tell when the workers among these lanes have died or frozen with their members."""
        guests = {home: each for each, home in self._story.facts.homes.items() if each in cast - {home}}
        found: list[Sentence] = []
        for event in self._events:
            if event.kind in (K.CRASH, K.PAUSE) and event.lane in guests and event.at_ns >= since_ns:
                words = "{} {} with {}, in whose process it runs."
                text = fill(words, lane(guests[event.lane]), _fate(event), lane(event.lane))
                found.append(Sentence(event.at_ns, text, "warn", event=event.number))
        return found

    def reign(self) -> list[int]:
        """Return the event in which the blamed member has become the leader, if it still leads."""
        changes = (each for each in reversed(self._events) if each.kind in (K.ROLE, K.CRASH))
        last = next((each for each in changes if each.lane == self._end.lane), None)
        is_leader = last is not None and last.details.get("role") == "leader"
        return [each.number for each in self._wins(self._end.lane)[-1:] if is_leader]

    def with_earlier_terms(self, sentences: Sequence[Sentence]) -> list[Sentence]:
        """Add to the last told election of the blamed member, or else of any member, that its
        winner has led before, unless the story tells that too."""
        told = {each.event for each in sentences}
        changed = [*sentences]
        elections = [each for each in sentences if each.tone == "lead"]
        of_blamed = [each for each in elections if self._story[each.event].lane == self._end.lane]
        for last in (of_blamed or elections)[-1:]:
            wins = [each for each in self._wins(self._story[last.event].lane) if each.number < last.event]
            if wins and wins[-1].number not in told:
                words = "{} It has led before: it won term {} at {}."
                text = fill(words, last.text, wins[-1].details["term"], format_instant(wins[-1].at_ns))
                changed[sentences.index(last)] = last._replace(text=text)
        return changed

    def _wins(self, member: str) -> list[StoryEvent]:
        """Return the events in which a member wins an election. A real member repeats its role."""
        by_term: dict[int, StoryEvent] = {}
        for event in self._events:
            if (event.lane, event.kind, event.details.get("role")) == (member, K.ROLE, "leader"):
                by_term.setdefault(event.number_in("term"), event)
        return [*by_term.values()]


def _fate(event: StoryEvent) -> str:
    if event.kind is K.PAUSE:
        return "is frozen"
    return "stops" if Trait.EXIT in event.traits else "dies"
