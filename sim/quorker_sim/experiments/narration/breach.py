"""Chooses the lines that tell how a run has broken a guarantee. One rule serves all oracles.

The steps of the violation's subjects come first, and then the faults that have touched them. The
remaining lines show the last steps of the blamed process, changes of the leader in that time, and
what belongs to the subjects, such as the job and the session of a token.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

from quorker_sim.experiments.narration.process_steps import step_of, steps_of_clients
from quorker_sim.experiments.narration.sentences import Sentence, in_full_names
from quorker_sim.experiments.narration.store_steps import FailureNarration
from quorker_sim.stories.explain import HEARTBEATS, is_fault, violation_of
from quorker_sim.stories.story import LOG, EventKind, Story, StoryEvent
from quorker_sim.stories.subjects import JOB, KEY, OF_STORE, events_of_members
from quorker_sim.stories.words import lanes_named
from quorker_sim.world.violation import Violation, subjects_of

K = EventKind
LINES_MAX: Final = 20
LINES_FEW: Final = 4
_CALL: Final = re.compile(r"\bcall \d+ of session (\d+)")
_SESSION: Final = re.compile(r"\b(its |the )?session(?:_ids)? (\d+)")
_TOKEN: Final = re.compile(r"(\btoken )?(?<![\w.])(\d{5,})\b(?![.]\d| (?:ms|bytes)\b)")
_JOB: Final = re.compile(rf"(?:\bjob(?:_id)? )?({JOB.pattern})|\bjob(?:_id)? ([\w-]+)")
_LONG: Final = re.compile(r"\b\d{11,}(\d{4})\b")  # such as the random number that opens a session
_TIME: Final = re.compile(r"[\d.]+ m?s\b")
_NO_STEPS: Final = (K.TIMER, K.APPLY, K.TERM, K.DECISION, K.PAUSE, K.CRASH, K.VIOLATION)


class Breach:
    """Holds the `sentences` of a failed run, of which the last is the breach, and the violation's
    `detail` as a `clause` in their names. It also sets the story's `key_events`."""

    def __init__(self, story: Story, narration: FailureNarration, violation: Violation) -> None:
        detail = violation.detail
        self._story, self._narration, self._end = story, narration, violation_of(story)
        self._subjects = violation.subjects
        usual = [each for each in narration.sentences if not each.about]
        self._usual = {each.event: each for each in usual}
        steps = [each for each in narration.sentences if each.about]
        told = {each.event for each in steps}
        steps += (
            each
            for each in steps_of_clients(story, narration)
            if each.event not in told or story[each.event].kind is not K.LET_GO
        )
        self._steps = _in_order([*steps, *narration.last_renewals()])
        chosen = [
            *self._choose(detail),
            Sentence(
                max(self._end.at_ns, violation.at_ns),
                f"{detail.removesuffix('.')}.",
                "bad",
                event=self._end.number,
            ),
        ]
        chosen = [*{(each.event, each.text): each for each in chosen}.values()]
        texts = [self._named(self._with_entry(each)) for each in chosen]
        self.sentences = [
            each._replace(text=text[0].upper() + text[1:]) for each, text in zip(chosen, texts, strict=True)
        ]
        self.clause = self._named(detail)

    def _choose(self, detail: str) -> list[Sentence]:
        own = self._own_steps()
        related = self._related_steps(own)
        since_ns = own[0].at_ns if own else 0
        cast = {self._end.lane, *lanes_named(detail), *(str(value) for _, value in self._subjects)}
        cast.update(self._story[each.event].lane for each in own)
        cast.update(lane for each in (*own, *related) for lane in lanes_named(each.text))
        faults = self._faults(cast, since_ns)
        leaders = [each for each in self._usual.values() if each.tone == "lead"]
        kept: dict[Sentence, None] = {}
        for group, count in (
            (own[:2], 2),
            (own, 6),
            ([each for each in own if each.text.startswith(f"{self._end.lane} ")], 2),
            (self._faults({self._end.lane}, since_ns), 2),
            (faults, 2),
            (related, 4),
            (self._last_steps(own), 6 if len(own) < LINES_FEW else 2),
            ([each for each in leaders if each.at_ns > since_ns], 2),
            (own[:8], 8),
            (own, LINES_MAX),
            (faults, 2),
            (related, 7),
        ):
            latest = [each for each in reversed(group) if each not in kept]
            kept.update(dict.fromkeys(latest[: min(count, LINES_MAX - 1 - len(kept))]))
        self._story.key_events = sorted(
            {each.event for each in (*own, *related) if each in kept} - {self._end.number}
        )
        positions = {each: position for position, each in enumerate(self._steps)}
        return sorted(kept, key=lambda each: (each.at_ns, each.event, positions.get(each, len(positions))))

    def _own_steps(self) -> list[Sentence]:
        """Return the steps of the subjects. An entry stands for its commands only if the store is
        blamed. A minor step counts if its call or its entry is a subject, or its session alone."""
        kinds = {*OF_STORE, "entry"} if self._end.lane == LOG else OF_STORE
        wanted = {each for each in self._subjects if each[0] in kinds}
        if any(kind == "token" for kind, _ in wanted):  # Other leases of the job or lock are only related.
            wanted -= {
                each
                for lease in self._narration.ledger.leases.values()
                if ("token", lease.token) in wanted
                for each in lease.about
                if each[0] != "token"
            }
        closely = {each for each in wanted if each[0] in ("call", "entry")}
        if not any(kind in ("job", "token", "lock") for kind, _ in wanted):
            closely |= {each for each in wanted if each[0] == "session"}
        steps = [each for each in self._steps if each.about & (closely if each.is_minor else wanted)]
        events = events_of_members(self._story, self._end.number, self._subjects)
        events = [each for each in events if each in self._usual or self._story[each].kind is not K.CRASH]
        return _without_repeats(_in_order([*steps, *(self._sentence(self._story[each]) for each in events)]))

    def _related_steps(self, own: Sequence[Sentence]) -> list[Sentence]:
        """Return the steps of the jobs, locks and sessions of the last steps of the subjects,
        and of the running jobs that share a key with them."""
        things, ledger = {thing for each in own[-LINES_FEW:] for thing in each.about}, self._narration.ledger
        wanted = {each for each in things if each[0] in ("job", "lock")}
        keys = {("key", key.split()[1]) for each in own for key in KEY.findall(each.text)}
        rivals = {thing for each in self._steps if each.subject and each.about & keys for thing in each.about}
        for lease in ledger.leases.values():
            if lease.to_ns is None and lease.about & rivals:
                wanted |= lease.about
            if ("token", lease.token) in things | self._subjects:
                wanted |= lease.about | subjects_of(session=lease.session)
            elif ("session", lease.session) in self._subjects and (lease.to_ns is None or lease.ending):
                wanted.add(("token", lease.token))
        wanted = wanted or {each for each in things if each[0] == "key"}
        told = {_sort_of(each) for each in own}
        return _without_repeats(
            [
                each
                for each in self._steps
                if each.about & wanted and not each.is_minor and _sort_of(each) not in told
            ]
        )

    def _faults(self, cast: set[str], since_ns: int) -> list[Sentence]:
        """Return the faults that have touched these lanes since an instant, or all of a few."""
        story = self._story
        events = [
            story[each]
            for each in self._usual
            if is_fault(story[each]) and story[each].kind not in (K.PHASE, K.FAULT_END)
        ]
        cast = cast | {story.facts.hosts.get(lane, lane) for lane in cast}

        def touches(event: StoryEvent) -> bool:
            lanes = lanes_named(f"{event.lane} {event.text}")
            is_over = event.at_ns + int(str(event.details.get("for_ns", 0))) < since_ns
            return not is_over and not (lanes and since_ns and cast.isdisjoint(lanes))

        return _without_repeats(
            [self._sentence(each) for each in events if len(events) <= LINES_FEW or touches(each)]
        )

    def _last_steps(self, own: Sequence[Sentence]) -> list[Sentence]:
        """Return what the blamed process has last done or heard. Unless these steps stand alone,
        only its own operations and the direct cause count."""
        story, end, is_alone = self._story, self._end, len(own) < LINES_FEW
        clients = [str(lane) for kind, lane in self._subjects if kind == "who" and str(lane)[0] == "c"]
        lanes = {*clients, *lanes_named(end.lane)}
        if not lanes:
            return [each for each in self._steps if is_alone and not self._subjects and not each.is_minor]
        lanes |= {story.facts.hosts.get(lane, lane.replace("n", "d")) for lane in lanes}
        events = [
            each for each in story.events if each.lane in lanes and each.kind not in _NO_STEPS and each.at_ns
        ]
        acts = [each for each in events if each.kind is K.OPERATION or each.text.startswith("logs:")]
        acts = [each for each in acts if not each.text.startswith("is asked to")]
        if end.lane[0] != "n" and any(kind in OF_STORE for kind, _ in self._subjects):
            of_things = {each.event for each in self._steps}
            events = [
                each for each in acts if each.number not in of_things and not each.text.startswith("enqueues")
            ]
        elif end.lane[0] != "n" and acts:
            events = acts
        else:
            news = {
                each.number for each in events if is_alone and each.details.get("message") not in HEARTBEATS
            }
            events = [each for each in events if each.number in news or each.number in end.causes[:1]]
        told = {each.event for each in own}
        events = [each for each in events if each.number not in told]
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

    def _with_entry(self, sentence: Sentence) -> str:
        entries = [f"entry {value}" for kind, value in sentence.about & self._subjects if kind == "entry"]
        return " ".join([sentence.text, *(f"({each})" for each in entries if each not in sentence.text)])

    def _named(self, text: str) -> str:
        """Replace the ids in a text of the trace by the story's names."""
        narration = self._narration
        board, ledger = narration.board, narration.ledger

        def call(found: re.Match[str]) -> str:
            name = f"the `{narration.calls[found[0]][0]}`" if found[0] in narration.calls else "a"
            return f"{name} call of {narration.who(int(found[1]))}"

        def session(found: re.Match[str]) -> str:
            return "its session" if found[1] == "its " else narration.session_words(int(found[2]))

        def token(found: re.Match[str]) -> str:
            number = int(found[2])
            if found[1] or number in ledger.leases or number in ledger.tickets:
                return f"token {board.token(number)}"
            return f"session {number}" if number in ledger.sessions else found[0]

        def job(found: re.Match[str]) -> str:
            is_job = found[1] or found[2] in board.names.jobs
            return f"job {board.name(found[1] or found[2])}" if is_job else found[0]

        for pattern, name in (
            (_CALL, call),
            (_JOB, job),
            (_SESSION, session),
            (_TOKEN, token),
            (_SESSION, session),
        ):
            text = pattern.sub(name, text)
        text = _LONG.sub(r"…\1", text)
        return in_full_names(re.sub(r"\bbatch(?:_id)? job\b", "batch", text))


def _in_order(sentences: Iterable[Sentence]) -> list[Sentence]:
    return sorted(sentences, key=lambda each: (each.at_ns, each.event))


def _sort_of(sentence: Sentence) -> str:
    return _TIME.sub("", re.sub(r" \(\d+ times in all\)$", "", sentence.text))


def _without_repeats(sentences: Sequence[Sentence]) -> list[Sentence]:
    """Keep the first and the last of the sentences that differ only in their times."""
    alike = defaultdict[str, list[int]](list)
    for position, each in enumerate(sentences):
        alike[_sort_of(each)].append(position)
    kept: dict[int, Sentence] = {}
    for positions in alike.values():
        first, last = sentences[positions[0]], sentences[positions[-1]]
        times = f" ({len(positions)} times in all)" if positions[1:-1] else ""
        kept |= {positions[0]: first, positions[-1]: last._replace(text=last.text + times)}
    return [kept[position] for position in sorted(kept)]
