"""The job store alone: what its runs send, and what becomes of their failures."""

from dataclasses import replace
from typing import Annotated, Literal, NamedTuple

import pytest

from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds, wire_form
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import decode_entry, decode_group
from quorker_core.jobs.commands.outcome import rejected
from quorker_core.jobs.history import moving
from quorker_core.jobs.levels import LEVELS, NEWEST
from quorker_core.jobs.steps.table import Signal
from quorker_core.jobs.store import JobStore
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.knobs import StoreKnobs
from quorker_sim.cluster.cases.operations import Move
from quorker_sim.cluster.cases.subjects import StoreAlone
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.replay_tokens import case_of, token_of
from quorker_sim.scenario_files.scenario import Scenario, dump, parse
from quorker_sim.search.shrink import shrink
from quorker_sim.stories.diagram import page_of
from quorker_sim.stories.explain import explain
from quorker_sim.stories.story import Story
from quorker_sim.workloads.profiles import STORE, expand
from quorker_sim.workloads.store_alone.caps import OF_QUERIES, OF_RULES, lowered, modules_with
from quorker_sim.workloads.store_alone.commands import DrawnCommands
from quorker_sim.workloads.store_alone.declarations import job_options, options_in
from quorker_sim.world.randomness import Stream
from tests.support.changed_cases import changed
from tests.support.drawn_logs import drawn_log


def case_with(*names, model=False):
    moves = tuple(Move(name, draw) for draw, name in enumerate(names))
    return Case(StoreAlone(store=StoreKnobs(model=model), moves=moves), seed=2)


@pytest.mark.slow
# The last seeds have schedules with headers, and a new state for a failed job in the history.
@pytest.mark.parametrize("seed", [*range(24), 91_007, 91_099, 91_074])
def test_random_traffic_breaks_no_guarantee(seed):
    assert run_case(expand(seed, STORE)).violation is None


@pytest.mark.slow
def test_store_accepts_every_declared_command_and_job_option_in_some_run():
    missing = {*c.COMMANDS.values(), *job_options(NEWEST)}
    for seed in range(200):
        store = JobStore(level=NEWEST)
        for entry in (each for each in drawn_log(seed, store) if isinstance(each, bytes)):
            groups = map(decode_group, decode_entry(entry).groups)
            sent = {(group.session, seq): wire for group in groups for seq, wire in group.commands}
            accepted = [
                sent.get((to, seq)) for to, seq, reply in store.outcome.replies if seq and not reply[0]
            ]
            for command in map(c.decode, filter(None, accepted)):
                missing -= {
                    type(command),
                    *(name for job in getattr(command, "jobs", ()) for name in options_in(job)),
                }
        if not missing:
            break
    assert not missing


class Later(NamedTuple):
    job_id: bounds.JobId
    patience_ms: bounds.Duration = 0
    mood: Annotated[Literal["calm", "angry"], None] = "calm"
    labels: bounds.Headers = ()


def test_record_that_the_fuzzer_has_never_seen_is_drawn_with_all_its_fields():
    drawn = DrawnCommands(JobStore(level=NEWEST), 1, has_model=False)
    records = [drawn.record(Later) for _ in range(100)]
    assert {name for each in records for name in options_in(each)} == {"patience_ms", "mood", "labels"}


def test_every_cap_that_runs_lower_exists():
    assert [name for name in (*OF_RULES, *OF_QUERIES) if not modules_with(name)] == []


def test_cap_that_a_run_lowers_does_not_stay_in_the_decoder(monkeypatch):
    monkeypatch.setattr(wire_form, "_shapes", {})
    command = c.WriteJournal("job", 1, lines=("line",) * 5)
    with lowered(["LINES_MAX"] * 20, Stream(0, "caps")):
        c.decode(c.encode(c.WriteJournal("job", 1)))
    assert c.decode(c.encode(command)) == command


def test_run_is_the_same_with_and_without_a_story():
    case = case_with(*["EnqueueJobs", "CompleteJob", "deadline"] * 5, "read")
    assert run_case(case).digest == run_case(case, story=Story()).digest
    assert (
        run_case(case).digest
        != run_case(case.with_subject(replace(case.subject, moves=case.subject.moves[1:]))).digest
    )


def plant(monkeypatch, kind, handler):
    monkeypatch.setitem(LEVELS[NEWEST].handlers, kind.OP, handler)


@pytest.mark.slow
def test_failure_shrinks_to_a_few_moves_that_replay_and_are_explained(monkeypatch):
    plant(
        monkeypatch,
        c.DeleteJob,
        lambda store, command: (0, True) if command.job_id in store.jobs else rejected("not_found"),
    )
    case = case_with(*["EnqueueJobs", "wait", "SetRule", "FailJob", "DeleteJob"] * 8, model=True)
    found = shrink(case, run_case)
    assert [move.name for move in found.case.subject.moves] == ["EnqueueJobs", "DeleteJob"]
    saved = parse(dump(Scenario("saved", found.case))).case
    assert saved == case_of(token_of(found.case))[0] == found.case

    story = Story()
    assert run_case(saved, story=story).digest == found.report.digest
    told = "\n".join(explain(story))
    assert told.index("EnqueueJobs with jobs") < told.index("DeleteJob with job_id")
    assert "DeleteJob" in page_of(story, "title")


def test_refusal_that_changes_the_store_is_noticed(monkeypatch):
    def refuse_late(store, _):
        store.next_order()
        return rejected("not_found")

    plant(monkeypatch, c.RestoreJob, refuse_late)
    assert run_case(case_with(*["RestoreJob"] * 12)).violation.oracle == "honest refusal [C3]"


def test_change_of_an_outdated_copy_of_a_job_is_noticed(monkeypatch):
    def edit(store, command):
        for job in [*store.jobs.values()]:
            store.jobs.change(replace(job, lost=9), job)
        return 0, None

    plant(monkeypatch, c.EditJob, edit)
    assert "outdated copy" in run_case(case_with(*["EnqueueJobs", "EditJob"] * 3)).violation.detail


def first_violation(focus, *names):
    """Return the first violation in a few runs that repeat these moves."""
    knobs = StoreKnobs(focus=focus)
    cases = (changed(case_with(*names * 8), seed=seed, store=knobs) for seed in range(20))
    return next(filter(None, (run_case(case).violation for case in cases)))


@pytest.mark.slow
def test_signal_that_is_accepted_too_late_is_noticed(monkeypatch):
    def accept(store, command):
        reply = signal(store, command)
        if reply == (0, False):
            store.steps.add_signal(command.job_id, Signal(command.name, command.value, store.wt))
            store.steps.follow_state(command.job_id, store.jobs.state_of(command.job_id))
        return reply if reply[0] else (0, True)

    signal = LEVELS[NEWEST].handlers[c.SignalJob.OP]
    plant(monkeypatch, c.SignalJob, accept)
    assert "can never receive" in first_violation("steps", "work", "CancelJob", "SignalJob").detail


@pytest.mark.slow
def test_job_that_moves_to_the_history_while_it_is_needed_is_noticed(monkeypatch):
    def is_needed(tables, job):
        return not tables.index.is_pinned(job) and original(tables, job)

    original = moving._is_needed
    monkeypatch.setattr(moving, "_is_needed", is_needed)
    assert "may read it" in first_violation("history", "EnqueueJobs", "work").detail


def test_maintenance_that_never_comes_is_noticed_at_once(monkeypatch):
    monkeypatch.setattr(JobStore, "due", lambda *_, **__: [])
    case = case_with(*["OpenSession", "wait", "wait", "wait", "deadline"] * 10, model=True)
    assert "no maintenance is due for session" in run_case(case).violation.detail


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('[[moves]]\nname = "wait"', r"add \[store\]"),
        ('[store]\n[[moves]]\nname = "Enqueue"', "'Enqueue' must be a command"),
        ("[store]\n[jobs]", "has no cluster"),
        ("[store]\nlevel = 2", "store.level: 2 must be from 3"),
        ("[store]\nmodel = true\nsmall_caps = true", "does not know the caps"),
    ],
)
def test_scenario_that_makes_no_sense_is_refused(text, message):
    with pytest.raises(InvalidInput, match=message):
        parse(text)
