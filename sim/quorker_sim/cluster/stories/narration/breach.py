"""Chooses the lines that tell how a run has broken a guarantee. One rule serves all oracles.

The beginning of the failed operation and the steps of the violation's subjects come first, and then
the faults. A run with few faults, such as a shrunk one, tells all of them, and any other run those
that have touched the subjects. If the cluster is stuck, the story tells what it keeps trying. The
remaining lines show the `origins` of the breach, the last steps of the blamed process, changes of
the leader in that time, and what belongs to the subjects, such as the job and the session of a
token.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

from quorker_sim.cases.fault_rules import DAMAGE_OF_FILES, DAMAGE_OF_LOGS
from quorker_sim.cluster.stories.narration.attempts import attempts, is_news
from quorker_sim.cluster.stories.narration.origins import Origins
from quorker_sim.cluster.stories.narration.process_steps import step_of, steps_of_clients
from quorker_sim.cluster.stories.narration.sentences import Sentence
from quorker_sim.cluster.stories.narration.store_steps import FailureNarration
from quorker_sim.stories.events import LOG, NEMESIS, EventKind, StoryEvent, Trait, is_process, things_in
from quorker_sim.stories.explain import is_fault, violation_of
from quorker_sim.stories.foreign_text import clause_of
from quorker_sim.stories.story import Story
from quorker_sim.stories.violation_subjects import OF_STORE, events_of_members, only
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.text import Tag, Text, values_in, without
from quorker_sim.world.violation import Reference, Violation, subjects_of

K = EventKind
LINES_MAX: Final = 20
LINES_FEW: Final = 4
FAULTS_TOLD: Final = 10
_NO_STEPS: Final = (K.TIMER, K.APPLY, K.TERM, K.DECISION, K.PAUSE, K.CRASH, K.VIOLATION)


class Breach:
    """Holds the `sentences` of a failed run, of which the last is the breach. It also sets
    the story's `key_events`."""

    def __init__(self, story: Story, narration: FailureNarration, violation: Violation) -> None:
        self._story = story
        self._narration = narration
        self._end = violation_of(story)
        self._is_stuck = violation.oracle == "liveness"
        self._subjects = violation.subjects
        detail = clause_of(violation, story.chosen_names())
        if not only(self._subjects, *OF_STORE):  # The detail may still show a lease.
            self._subjects |= narration.leases_among(things_in(detail))
        self._usual = {each.event: each for each in narration.sentences if not each.about}
        of_store = [each for each in narration.sentences if each.about]
        self._steps = _in_order([*of_store, *steps_of_clients(story, narration), *narration.last_renewals()])
        self._origins = Origins(story, narration.ledger, self._steps, self._subjects)
        last = Sentence(
            max(self._end.at_ns, violation.at_ns), Text(detail, "."), "bad", event=self._end.number
        )
        self.sentences = [*map(self._with_entries, (*self._origins.with_earlier_terms(self._chosen()), last))]

    def _chosen(self) -> list[Sentence]:
        """Let each group in turn add its latest sentences, until the story is full."""
        own = self._own_steps()
        blamed = self._end.lane
        operations = self._origins.operations()
        related = self._related_steps(own)
        since_ns = own[0].at_ns if own else 0
        faults = self._faults(self._lanes_in([*operations, *own, *related]), since_ns)
        leaders = [each for each in self._usual.values() if each.tone == "lead" and each.at_ns > since_ns]
        struck = [each for each in self._usual.values() if has_struck(self._story[each.event])]
        fates = self._origins.shared_fates(self._lanes_in(own), since_ns)
        kept: dict[tuple[int, str], Sentence] = {}
        for group, count in (
            (operations, 2),
            (own[:2], 2),  # the promise
            (struck if len(struck) <= FAULTS_TOLD else [], FAULTS_TOLD),
            (own, 6),  # the steps before the breach
            (self._origins.grants(), 2),
            (attempts(self._story, self._lanes_in([])) if self._is_stuck else [], 4),
            (fates, 2),
            ([self._usual[each] for each in self._origins.reign() if each in self._usual], 1),
            (self._origins.earlier_leases(), 2),
            ([each for each in own if _actor_of(each.text) == blamed], 2),
            ([each for each in faults if _is_damage(self._story[each.event])], 2),
            (self._faults({blamed}, since_ns), 2),
            (faults, 2),
            (related, 4),
            (self._last_steps(since_ns, is_alone=len(own) < LINES_FEW), 6 if len(own) < LINES_FEW else 2),
            (leaders, 2),
            (own[:8], 8),  # From here on, the groups fill spare lines.
            (own, LINES_MAX),
            (faults, 2),
            (related, 7),
        ):
            latest = [each for each in reversed(group) if _identity(each) not in kept]
            kept |= {_identity(each): each for each in latest[: min(count, LINES_MAX - 1 - len(kept))]}
        keys = {each.event for each in (*operations, *own, *related) if _identity(each) in kept}
        self._story.key_events = sorted(keys - {self._end.number})
        positions = {_identity(each): position for position, each in enumerate([*self._steps, *fates])}
        return _in_order(kept[each] for each in sorted(kept, key=lambda each: positions.get(each, -1)))

    def _own_steps(self) -> list[Sentence]:
        """Return the steps of the subjects. An entry stands for its commands only if the store is
        blamed. A minor step counts if its call or its entry is a subject, or its session alone."""
        wanted = only(self._subjects, *OF_STORE, "entry" if self._end.lane == LOG else "")
        for lease in self._narration.ledger.leases.values():
            if ("token", lease.token) in wanted:  # Other leases of its job or lock are only related.
                wanted -= only(lease.about, "job", "lock")
        closely = only(wanted, "call", "entry", "" if only(wanted, "job", "token", "lock") else "session")
        steps = [each for each in self._steps if each.about & (closely if each.is_minor else wanted)]
        events = [
            self._story[each] for each in events_of_members(self._story, self._end.number, self._subjects)
        ]
        # A crash has no sentence of its own if its fault tells it.
        steps += (
            self._sentence(each) for each in events if each.number in self._usual or each.kind is not K.CRASH
        )
        return _without_repeats(_in_order(steps))

    def _related_steps(self, own: Sequence[Sentence]) -> list[Sentence]:
        wanted = self._related_things(own)
        told = {*map(_sort_of, own)}
        steps = (each for each in self._steps if each.about & wanted and not each.is_minor)
        return _without_repeats([each for each in steps if _sort_of(each) not in told])

    def _related_things(self, own: Sequence[Sentence]) -> set[Reference]:
        """Return the jobs, locks and sessions in the last steps of the subjects, the leases of a
        session, and the running jobs that share a key."""
        things = self._subjects.union(*(each.about for each in own[-LINES_FEW:]))
        keys = subjects_of(key=(str(key) for each in own for key in values_in(each.text, Tag.KEY)))
        rivals = {thing for each in self._steps if each.subject and each.about & keys for thing in each.about}
        related = only(things, "job", "lock")
        for lease in self._narration.ledger.leases.values():
            if ("token", lease.token) in things:
                related |= lease.about | subjects_of(session=lease.session)
            elif lease.to_ns is None and lease.about & rivals:
                related |= lease.about
            elif ("session", lease.session) in self._subjects and (lease.to_ns is None or lease.ending):
                related.add(("token", lease.token))
        return related or only(things, "key")

    def _lanes_in(self, steps: Sequence[Sentence]) -> set[str]:
        """Return the processes that have a part in these steps or in the violation."""
        named = [value for _, value in only(self._subjects, "who", "file", "read")]
        for event, text in (
            (self._end, self._end.tagged_text),
            *((self._story[each.event], each.text) for each in steps),
        ):
            named += [event.lane, *values_in(text, Tag.LANE)]
        return {*filter(is_process, map(str, named))}

    def _faults(self, cast: set[str], since_ns: int) -> list[Sentence]:
        """Return the faults that have touched these lanes since an instant, or all of a few."""
        story = self._story
        events = [
            story[each]
            for each in self._usual
            if is_fault(story[each]) and story[each].kind not in (K.PHASE, K.FAULT_END)
        ]
        cast = cast | {story.facts.homes.get(lane, lane) for lane in cast}

        def touches(event: StoryEvent) -> bool:
            lanes = [*filter(is_process, [event.lane]), *event.values(Tag.LANE)]
            ends_ns = event.at_ns + event.number_in("for_ns")
            is_over = ends_ns < since_ns and not _is_damage(event)
            return not is_over and not (lanes and since_ns and cast.isdisjoint(lanes))

        return _without_repeats(
            [self._sentence(each) for each in events if len(events) <= LINES_FEW or touches(each)]
        )

    def _last_steps(self, since_ns: int, *, is_alone: bool) -> list[Sentence]:
        """Return what the blamed process has last done or heard: a program's own operations, or
        else the direct cause. If these steps stand alone, they include messages and writes."""
        story = self._story
        end = self._end
        named = {str(lane) for _, lane in only(self._subjects, "who")}
        clients = (lane for lane in named if ProcessId(lane).is_client)
        lanes = {*clients, *filter(is_process, [end.lane])} or named
        if not lanes:
            return [each for each in self._steps if not each.is_minor and not since_ns]
        lanes |= {story.facts.homes.get(lane, lane.replace("n", "d")) for lane in lanes}  # process or disk
        events = [each for each in story.events if each.lane in lanes and each.kind not in _NO_STEPS]
        is_of_member = end.process.is_member or end.lane == NEMESIS
        operations = [] if is_of_member else [each for each in events if _is_of_program(each, since_ns)]
        if not is_of_member and only(self._subjects, *OF_STORE):  # Other jobs and locks would distract.
            of_things = {each.event for each in self._steps}
            events = [
                each
                for each in operations
                if each.number not in of_things and Trait.ENQUEUE not in each.traits
            ]
        else:
            events = operations or [
                each for each in events if each.number in end.causes[:1] or (is_alone and is_news(each))
            ]
        return _without_repeats([*map(self._sentence, events[-LINES_MAX:])])

    def _sentence(self, event: StoryEvent) -> Sentence:
        """Return the usual sentence of an event, unless that leaves out its term or its entries."""
        is_vague = event.kind in (K.SEND, K.COMMIT, K.PERSIST) or (
            event.kind is K.START and event.details.get("term")
        )
        return (
            step_of(self._story, event)
            if is_vague or event.number not in self._usual
            else self._usual[event.number]
        )

    def _with_entries(self, sentence: Sentence) -> Sentence:
        """Add the entry of a sentence, if that is a subject."""
        entries = only(sentence.about & self._subjects, "entry") - things_in(sentence.text)
        return sentence._replace(text=Text(sentence.text, *(f" (entry {index})" for _, index in entries)))


def _actor_of(text: str) -> str:
    """Return the lane with which a sentence begins, or ""."""
    while isinstance(text, Text) and text.tag is not Tag.LANE:
        text = next(filter(None, text.parts), "")
    return text if isinstance(text, Text) else ""


def has_struck(event: StoryEvent) -> bool:
    """Return whether an event is the beginning of a fault that has an effect."""
    return event.lane == NEMESIS and event.kind in (K.FAULT, K.PHASE) and "missed" not in event.details


def _is_of_program(event: StoryEvent, since_ns: int) -> bool:
    is_logged = Trait.LOGGED in event.traits and event.at_ns > since_ns
    return is_logged or (event.kind is K.OPERATION and Trait.PLANNED not in event.traits)


def _is_damage(event: StoryEvent) -> bool:
    """Return whether a fault has destroyed data, which outlasts the fault."""
    return event.details.get("fault") in (*DAMAGE_OF_FILES, *DAMAGE_OF_LOGS)


def _identity(sentence: Sentence) -> tuple[int, str]:
    return sentence.event, _sort_of(sentence)


def _in_order(sentences: Iterable[Sentence]) -> list[Sentence]:
    return sorted(sentences, key=lambda each: (each.at_ns, each.event))


def _sort_of(sentence: Sentence) -> str:
    return without(sentence.text, Tag.TIME, Tag.LENGTH, Tag.COUNT)


def _without_repeats(sentences: Sequence[Sentence]) -> list[Sentence]:
    """Keep the first and the last of the sentences that differ only in their times."""
    alike = defaultdict[str, list[int]](list)
    for position, each in enumerate(sentences):
        alike[_sort_of(each)].append(position)
    kept: dict[int, Sentence] = {}
    for positions in alike.values():
        first = sentences[positions[0]]
        last = sentences[positions[-1]]
        times = Text(f" ({len(positions)} times in all)", tag=Tag.COUNT) if positions[1:-1] else ""
        kept |= {positions[0]: first, positions[-1]: last._replace(text=Text(last.text, times))}
    return [kept[position] for position in sorted(kept)]
