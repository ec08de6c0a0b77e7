"""Tells a finished run on about one screen: the faults, what the cluster did, and what the
clients experienced.

Of many jobs, it follows the one that fared worst (see `following`), and the summary counts all
jobs. Of a long run, it tells the beginning in full, and after that only the first sentence of each
sort. Each gap is marked. Short logs are shown side by side.

A fault is told with its true duration if the end of the chaos phase, a crash or a restart has cut
it short. The jobs with which the simulator probes the recovery are left out.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from string import ascii_lowercase
from typing import Final, NamedTuple

from quorker_core.timing import TIMINGS
from quorker_sim.cases.case import Case
from quorker_sim.cases.fault_words import network_flaws
from quorker_sim.cases.report import RunReport, breach_words
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.cluster.cases.broken_guarantees import breach_label
from quorker_sim.cluster.cases.long_work import CUT_SHORT
from quorker_sim.cluster.cases.oracle_names import OF_RAFT, ORACLES
from quorker_sim.cluster.cases.sizes import resized
from quorker_sim.cluster.files.doubtful_cases import idle_guarantees
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.job_summary import (
    job_summary,
    latencies,
    slots_without_jobs,
    unknown_calls,
    worst_job,
)
from quorker_sim.cluster.stories.narration.breach import Breach
from quorker_sim.cluster.stories.narration.following import followed
from quorker_sim.cluster.stories.narration.lessons import lesson_lines, lesson_sentences
from quorker_sim.cluster.stories.narration.naming import capitalized
from quorker_sim.cluster.stories.narration.sentences import Narration, Sentence
from quorker_sim.cluster.stories.narration.store_steps import FailureNarration
from quorker_sim.cluster.stories.narration.subject_summary import summary_of
from quorker_sim.scenario_files.scenario import Scenario, unreached
from quorker_sim.scenario_files.untested import misses, mistakes_in
from quorker_sim.stories.calls import FAILED, KINDS_TOLD, UNKNOWN, CallRecord, experience
from quorker_sim.stories.events import EventKind, StoryEvent
from quorker_sim.stories.explain import OUTLINE_MAX, PROBE, outlined
from quorker_sim.stories.foreign_text import clause_of
from quorker_sim.stories.outline import full_outline, outline
from quorker_sim.stories.story import Story
from quorker_sim.world.phrases import LONG_RUN_NS, counted, format_duration, format_instant, left_out, listed
from quorker_sim.world.stuck import Hang
from quorker_sim.world.text import Tag, Text, clipped, fill, lane, rewritten
from quorker_sim.world.units import MS
from quorker_sim.world.violation import plain_name

SENTENCES_MAX: Final = 26
WAITS_MAX: Final = 8  # Up to so many sentences about waits push out no others.
SHORT_LOG: Final = 6  # entries
PANELS_MAX: Final = 6
REPEATS_MAX: Final = 4  # of one sort of sentence, in a run that is too long to tell in full
SITUATIONS: Final = {
    CUT_SHORT: "A job starts after the end of `chaos`, so the simulator skips its work.",
    "answer lost with its line": "A connection breaks, and a client never gets the answer to its command.",
    "batch succeeded after it had failed": "A failed job of a batch is retried, and the batch succeeds.",
    "callback of a batch granted": "All jobs of a batch have ended, so its callback starts.",
    "crashed while joint": "That crash happens between the old and the new configuration.",
    "crashed while saving a snapshot": "A member dies while it writes its snapshot.",
    "duplicate of AppendEntries": "The network delivers an append twice.",
    "duplicate of VoteResponse": "The network delivers a vote twice.",
    "grant learned too late": "A worker learns of a job when its lease may be over, and does not start it.",
    "job granted to one who had given up": "A worker gets a job after it has stopped waiting, and gives it back.",
    "lease not renewed in time": "A worker cannot renew its lease in time, so it stops its work.",
    "lock granted to one who had given up": "A client gets a lock after it has stopped waiting, and releases it.",
    "missed slots made up for": "A recurring job makes up for the slots that it has missed.",
    "pre-vote rejected": "A member asks who would vote for it, and is refused.",
    "slot fired by the next leader": "The new leader fires the next slot of a recurring job.",
    "snapshot saved": "A member saves a snapshot, and deletes the entries that it covers.",
    "strange command refused": "All members refuse a malformed command, with the same reason.",
    "vote split": "The votes of a term were split, so it has no leader.",
}
"""Tells the situations that a scenario can be about, unless other sentences tell them."""


def narrate(case: Case, story: Story, report: RunReport) -> Narration | None:
    """Add names and sentences to the `story` of a finished run. A run of a simulation has no
    narration, and neither has a passing run of a store alone."""
    if isinstance(case.subject, UsersSimulation):
        return None
    subject = summary_of(case)
    if not (subject.has_members or report.violation):
        return None
    if isinstance(report.violation, Hang):  # The ledger's store could hang too.
        facts_of(story).stores.clear()
    kind = FailureNarration if report.violation and not subject.keep_going else Narration
    narration = kind(case, story)
    narration.board.is_finished = True
    facts_of(story).sizes = subject.sizes
    has_breach = (report.violation and subject.keep_going) or report.lessons
    errors = [Exception] if has_breach else []  # A store with a bug may raise.
    with resized(subject.sizes), suppress(*errors):
        narration.follow(None if subject.is_deployment else _last_event(story))
    story.names = narration.board.names
    story.ledger = narration.ledger
    clause = clause_of(report.violation, story.chosen_names()) if report.violation else ""
    if report.violation and isinstance(narration, FailureNarration):
        shown = narration.sentences = Breach(story, narration, report.violation).sentences
        story.left_out = "The story has only the events that concern the violation."
    else:
        chosen = followed(narration.sentences, narration.accounts, OUTLINE_MAX)
        lines = _without_quiet_start(chosen)
        shown = [each for each in lines if len(lines) <= OUTLINE_MAX or not each.is_minor]
        story.left_out = _left_out(narration.sentences, chosen, len(shown), len(lines))
        if report.violation:
            shown.append(Sentence(0, Text(clause, "."), "bad", event=len(story.events)))
    story.sentences = [
        (number, narration.written(each.text))
        for number, each in zip(_events_of(story, shown), shown, strict=True)
    ]
    story.breach = narration.in_story_names(clause) or (breach_words(report) if report.lessons else "")
    story.sentences.insert(0, (1, _what_ran(narration)))
    return narration


def _events_of(story: Story, sentences: Sequence[Sentence]) -> Iterator[int]:
    """Yield the event of each sentence. That of a step of a job or lock is the store's decision."""
    decisions = defaultdict[int, list[StoryEvent]](list)
    for event in story.events:
        if event.kind is EventKind.DECISION:
            decisions[event.at_ns].append(event)
    for each in sentences:
        is_of_store = each.event and story[each.event].kind is EventKind.COMMIT
        shared = {one.number: len(one.about & each.about) for one in decisions[each.at_ns] if is_of_store}
        yield max(shared, key=shared.__getitem__) if any(shared.values()) else each.event


class Told(NamedTuple):
    """Holds a run's report and the lines of its story. If quorker's own cluster has failed,
    `breach` is the violation's `detail` in the story's names."""

    report: RunReport
    breach: str
    lines: list[str]


class Narrated(NamedTuple):
    """Holds a finished run with all that its text, its tables and its pictures need."""

    story: Story
    report: RunReport
    narration: Narration | None


def tell(scenario: Scenario, run: Narrated, remedy: str = "", *, full: bool = False) -> Told:
    """Tell a finished run of a scenario. See `outline` for `remedy`."""
    story, report, narration = run
    case = report.case
    if narration and (lines := failure_lines(story, report, narration, full=full)):
        return Told(
            report,
            story.breach,
            [_what_ran(narration), *facts_of(story).about_app, *_network(case), *lines],
        )
    return Told(report, "", _lines(scenario, story, report, narration, remedy, full=full))


def failure_lines(
    story: Story, report: RunReport, narration: Narration | None, *, full: bool = False
) -> list[str]:
    if report.violation is None or narration is None:
        return []
    if full:
        return [*full_outline(story)]
    if narration.subject.keep_going:  # Such a run shows the harm that follows its breach.
        return [*_timeline(narration.sentences, (), narration), *experience(story.calls)]
    *lines, last = (
        f"{format_instant(each.at_ns):>11}  {narration.written(each.text)}" for each in narration.sentences
    )
    return [*lines, f"{last}   <- {breach_label(report.violation.oracle)}"]


def _lines(
    scenario: Scenario,
    story: Story,
    report: RunReport,
    narration: Narration | None,
    remedy: str,
    *,
    full: bool,
) -> list[str]:
    what_ran = [_what_ran(narration), *facts_of(story).about_app] if narration else []
    if full or narration is None:
        lines = full_outline(story) if full else outline(story, remedy)
        return [*what_ran, *lines, *experience(story.calls), *_guarantees(scenario, report, story, narration)]
    said = [
        *(() if narration.subject.is_deployment else _connections(story, narration)),
        *narration.sentences,
        *lesson_sentences(report, story),
        *_situations(scenario, story),
        *_first_failures(story),
        *_failed_elections(story),
    ]
    sentences = sorted(said, key=lambda each: each.at_ns)
    panels = _panels(story)
    return [
        *what_ran,
        *_timeline(sentences, list(panels), narration),
        *_logs(list(panels.values())),
        "",
        *experience(story.calls),
        *_stale_reads(narration.clients.stale_ns),
        *_outcome(story, narration, report),
        *_guarantees(scenario, report, story, narration),
    ]


def _what_ran(narration: Narration) -> str:
    """Return the first line of a story: its engine, and the timeouts on which its times depend."""
    subject = narration.subject
    if not subject.has_members:
        return "This run uses a job store alone, with drawn commands."
    ledger = narration.ledger
    usual = TIMINGS["default"]
    engine = (
        "production code in simulated time" if subject.has_production_code else "the simulator's stand-ins"
    )
    times = [f"an election timeout of {format_duration(narration.election_ms * MS)}"]
    defaults = [usual.election_ms]
    if subject.lease_ms:
        clients = range(1, subject.workers + 1)
        ttls = {opened.ttl_ms for each, opened in ledger.sessions.items() if ledger.worker(each) in clients}
        times.append(
            f"a lease of {' or '.join(format_duration(ms * MS) for ms in sorted(ttls or [subject.lease_ms]))}"
        )
        defaults.append(usual.session_ttl_ms)
    in_production = (
        ""
        if subject.has_timing
        else f" (production: {listed([format_duration(ms * MS) for ms in defaults])})"
    )
    without = subject.without
    removal = f" The file removes {listed(without)} from that code." if without else ""
    return f"This run uses {engine}, with {listed(times)}{in_production}.{removal}"


def _network(case: Case) -> Iterator[str]:
    """Tell what the network does besides the planned faults, because a failure may need that."""
    if flaws := network_flaws(case.network):
        yield f"Until all faults end, the network has {listed(flaws)}."


def _connections(story: Story, narration: Narration) -> Iterator[Sentence]:
    """Tell which member each remote client uses first."""
    firsts = narration.clients.first_members
    homes = story.facts.homes.values()
    if pairs := [fill("{} uses {}", lane(each), lane(firsts[each])) for each in homes if each in firsts]:
        yield Sentence(0, fill("At first, {}.", listed(pairs)), "")


def _stale_reads(ages_ns: Sequence[int]) -> Iterator[str]:
    if len(ages_ns) > 1:
        yield f"{len(ages_ns)} reads were stale, by up to {format_duration(max(ages_ns))}."


def _last_event(story: Story) -> int:
    """Return the last event before the power cut with which every run checks the disks."""
    last = len(story.events)
    for event in reversed(story.events):
        if event.at_ns != story.events[-1].at_ns or story.events[-1].kind is EventKind.VIOLATION:
            break
        last = event.number - 1 if event.kind is EventKind.CRASH else last
    return last


def _situations(scenario: Scenario, story: Story) -> Iterator[Sentence]:
    """Tell the first time that the run reaches each situation which the scenario is about, and
    the first job that is cut short."""
    firsts = {mark.text: mark.at_ns for mark in reversed(story.marks)}
    for name in (*scenario.sometimes, CUT_SHORT):
        if name in firsts and name in SITUATIONS:
            yield Sentence(firsts[name], SITUATIONS[name], "warn")


def _first_failures(story: Story) -> Iterator[Sentence]:
    """Tell the first call that fails after a fault, and the first that gets no answer. If the run
    has few kinds of calls, tell those of each kind. Later ones are only counted."""
    faults = [each.at_ns for each in story.events if each.kind is EventKind.FAULT]
    if not faults:
        return
    is_by_kind = len({call.kind for call in story.calls}) <= KINDS_TOLD
    sorts = defaultdict[tuple[str, str], list[CallRecord]](list)
    for call in sorted(story.calls, key=_told_at):
        if call.outcome in (FAILED, UNKNOWN) and _told_at(call) >= faults[0]:
            sorts[call.kind if is_by_kind else "", call.outcome].append(call)
    for first, *later in sorts.values():
        outcome = "fail" if first.outcome == FAILED else "have an unknown outcome"
        count = fill(" In all, {} calls {}.", len(later) + 1, outcome) if later else ""
        words = _format_failure(first, "a first" if later else "one")
        yield Sentence(_told_at(first), fill("{}{}.{}", words, _reason_of(first), count), "warn")


def _told_at(call: CallRecord) -> int:
    return call.returned_ns or call.called_ns


def _reason_of(call: CallRecord) -> str:
    """Return the start of the error of a call, without its remedy."""
    if call.lane == "n0" or call.returned_ns is None:
        return ""
    return fill(" (“{}”)", clipped(re.split(r"[:;.] ", call.result)[0]))


def _format_failure(call: CallRecord, one: str) -> str:
    if call.lane == "n0":  # It stands for the leader while there is none.
        return f"{one} `{call.kind}` call fails, because there is no leader"
    name = fill(
        "{} `{}` call {} {}", one, call.kind, "of" if call.lane.is_client else "through", lane(call.lane)
    )
    if call.wait_ns is None:
        return fill("{} begins, and is never answered", name)
    when = fill("after {}", format_duration(call.wait_ns)) if call.wait_ns else "at once"
    return fill("{} {} {}", name, "fails" if call.outcome == FAILED else "ends with an unknown outcome", when)


def _failed_elections(story: Story) -> Iterator[Sentence]:
    """Tell each series of terms that have had no leader, because the sentences about
    single votes are the first to be left out."""
    roles = [each for each in story.events if each.kind is EventKind.ROLE]
    won = {each.number_in("term") for each in roles if each.details["role"] == "leader"}
    began = {each.number_in("term"): each for each in reversed(roles)}
    terms = sorted(term for term, role in began.items() if term > 1 and role.number > story.start_events)
    for is_won, group in groupby(terms, won.__contains__):
        first, *later = group
        if later and not is_won:
            words = "{} elections in a row fail from here on: the terms {} to {} get no leader."
            yield Sentence(began[first].at_ns, fill(words, later[-1] - first + 1, first, later[-1]), "warn")


def _sort_of(sentence: Sentence) -> str:
    """Return what a sentence has in common with those about other processes, jobs and times."""

    def name(part: Text) -> str | None:
        if part.tag is Tag.LANE:
            return "probe" if PROBE.fullmatch(part) else part[0]
        return None if part.tag in (Tag.KEY, Tag.NAME) else ""

    return rewritten(sentence.text, name)


def _timeline(said: Sequence[Sentence], panels: Sequence[int], narration: Narration) -> Iterator[str]:
    """Yield the sentences that fit, with a mark after each gap."""
    chosen = followed(said, narration.accounts, SENTENCES_MAX)
    waits = len(chosen) + _omitted(said, chosen) - len(said)
    count_max = SENTENCES_MAX + min(max(waits, 0), WAITS_MAX)
    sentences = _without_quiet_start(chosen)
    sentences = [_once([*same]) for _, same in groupby(sentences, lambda each: narration.written(each.text))]
    if len(sentences) > count_max:
        sentences = [each for each in sentences if not each.is_minor]
    labels = dict(zip(panels, ascii_lowercase, strict=False))
    positions = range(len(sentences)) if panels or len(sentences) <= count_max else _fitting(sentences)
    for before, position in zip([-1, *positions], positions, strict=False):
        at_ns, text = sentences[position][:2]
        when = f"{at_ns / 1e9:8.3f} s" if sentences[-1].at_ns >= LONG_RUN_NS else f"{at_ns / 1e6:7.0f} ms"
        label = f" See ({labels.pop(at_ns)})." if at_ns in labels else ""
        omitted_earlier = sentences[before].omitted_before if before >= 0 else 0
        is_after_gap = position > before + 1 or sentences[position].omitted_before > omitted_earlier
        yield f"{'…' if is_after_gap else ' '}{when}  {narration.written(text)}{label}"
    if note := _left_out(said, chosen, len(positions), len(sentences)):
        yield f"{'':13}(Each … marks a gap: {note})"


def _without_quiet_start(sentences: Sequence[Sentence]) -> list[Sentence]:
    """Leave out the steps of the first election, if it met no fault."""
    first = next((each for each in sentences if each.tone in ("lead", "action")), None)
    if first is None or first.tone != "lead":
        return [*sentences]
    return [each for each in sentences if not each.is_minor or each.at_ns > first.at_ns]


def _omitted(said: Sequence[Sentence], chosen: Sequence[Sentence]) -> int:
    """Count the sentences about the jobs and locks that the story does not follow."""
    told = {each.subject for each in chosen}
    return sum(each.subject not in told for each in said)


def _left_out(said: Sequence[Sentence], chosen: Sequence[Sentence], shown: int, lines: int) -> str:
    """Return a note on what a story lacks, or "". It has room for `shown` of the `lines` of the
    sentences that `followed` has chosen."""
    omitted = _omitted(said, chosen)
    names = sorted({each.subject for each in chosen if each.subject})
    subjects = f"only {listed(names)}" if names else "no single job or lock"
    follows = f" The story follows {subjects}." if omitted else ""
    return left_out(shown, lines + omitted) + follows


def _once(same: Sequence[Sentence]) -> Sentence:
    """Return one sentence for equal ones that follow each other."""
    times = len(same) if same[0].is_write else len({each.at_ns for each in same})
    count = Text(f" ({times} times)", tag=Tag.COUNT) if times > 1 else ""
    return same[0]._replace(text=Text(same[0].text, count))


def _fitting(sentences: Sequence[Sentence]) -> Sequence[int]:
    """Return the positions of the sentences to show."""
    kept = {*{(_sort_of(each), each.subject): at for at, each in reversed([*enumerate(sentences)])}.values()}
    sorts = Counter[str]()
    for position, sentence in enumerate(sentences):
        sorts[_sort_of(sentence)] += 1
        if len(kept) >= SENTENCES_MAX or sorts[_sort_of(sentence)] > REPEATS_MAX:
            break
        kept.add(position)
    return sorted(kept)


def _panels(story: Story) -> dict[int, dict[int, list[int]]]:
    """Return the logs at each crash and at the end of the faults, by time, if they are few and
    short."""
    moments = [each.at_ns for each in outlined(story) if each.kind in (EventKind.CRASH, EventKind.PHASE)]
    panels = {at_ns: facts_of(story).logs_at(at_ns) for at_ns in moments[: PANELS_MAX + 1]}
    lengths = [len(terms) for logs in panels.values() for terms in logs.values()]
    return panels if 1 < len(panels) <= PANELS_MAX and 1 < max(lengths, default=0) <= SHORT_LOG else {}


def _logs(panels: Sequence[dict[int, list[int]]]) -> Iterator[str]:
    if not panels:
        return
    yield from ("", "The logs, with the term of each entry:")
    rows = {"": [f"({letter})" for letter in ascii_lowercase[: len(panels)]]}
    for member in panels[0]:  # Every log begins with an entry of term 1, in a snapshot.
        rows[f"member {member}"] = [" ".join(str(term or 1) for term in logs[member]) for logs in panels]
    width = 4 + max(len(cell) for cells in rows.values() for cell in cells)
    for name, cells in rows.items():
        yield f"   {name:<10}{''.join(cell.ljust(width) for cell in cells)}".rstrip()


def _outcome(story: Story, narration: Narration, report: RunReport) -> Iterator[str]:
    if not narration.subject.is_deployment:
        entries = counted(report.committed, "committed entry", "committed entries")
        yield f"The cluster has recovered, and its members agree on {entries}."
    if "cluster restored" not in report.sometimes:  # A backup lacks the newer jobs.
        accounts = narration.accounts
        yield from unknown_calls(story.calls, accounts.jobs)
        yield from narration.board.tasks.calls_without_jobs()
        yield from map(narration.written, job_summary(accounts))
        if narration.subject.is_deployment:  # The jobs of a test case take a random time.
            yield from latencies(accounts.jobs)
            yield from map(narration.written, (*slots_without_jobs(accounts), *worst_job(accounts)))


def _guarantees(
    scenario: Scenario, report: RunReport, story: Story, narration: Narration | None
) -> Iterator[str]:
    if report.violation is not None:
        return
    if narration:
        yield from lesson_lines(report, story, narration)
    has_jobs = report.case.subject.clients > 0
    idle = idle_guarantees(scenario.guarantees, report.case)
    names = [name for name in scenario.guarantees if name not in idle]
    promises = [each for name in names for each in _promises_of(name, has_jobs=has_jobs)]
    if mistakes_in(scenario) or misses(scenario, [report]):
        other = " other" if report.lessons else ""
        yield f"No{other} guarantee broke, but this run has not tested all that the scenario asks for."
    elif report.lessons:
        yield "The simulator has found no other breach."
    else:
        held = (
            "Every guarantee held that this run could check" if report.unchecked else "Every guarantee held"
        )
        yield f"{held}, above all:" if promises else f"{held}."
        yield from (f"  {capitalized(promise)}." for promise in promises)
    if report.unchecked:
        yield "Not checked:"
    for what, because in report.unchecked.items():
        text = fill("{}, because {}.", what, because)
        yield f"  {narration.written(text) if narration else text}"
    if idle:
        yield f"This run cannot test: {listed(idle)}."
    if missed := unreached(scenario, [report]):
        yield f"This seed does not reach all that the scenario is about: {listed(missed)}."


def _promises_of(name: str, *, has_jobs: bool) -> list[str]:
    """Return what the oracles of this name promise. Some names stand for an oracle of bare Raft and
    for one of the job store."""
    oracles = [oracle for oracle in ORACLES if plain_name(oracle) == name]
    suitable = [oracle for oracle in oracles if (oracle not in OF_RAFT) == has_jobs]
    return [ORACLES[oracle] for oracle in suitable or oracles]
