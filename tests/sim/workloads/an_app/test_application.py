"""A real App and an operator use a simulated cluster, whose oracles reject wrong behaviour."""

import socket
from dataclasses import replace
from unittest.mock import patch

import pytest

from quorker.task_options import TaskOptions, UsingOptions
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.kernel import leases
from quorker_core.jobs.levels import NEWEST
from quorker_core.member.upgrade import Upgrade
from quorker_sim import NotTested, run
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.knobs import JobsKnobs, MachineKnobs
from quorker_sim.cluster.cases.lease_situations import ROUND
from quorker_sim.cluster.cases.operations import ACTIONS, MemberOp, OpKind, SwapOp, UseOp
from quorker_sim.cluster.generators.on_stack import with_troubled_clients
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.replay_tokens import case_of, token_of
from quorker_sim.scenario_files.scenario import Scenario, dump, parse
from quorker_sim.stack_engine.stack import LEFT_BEHIND
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.verification.mutants.acknowledgements import unfit_signals
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import around, bug, planted
from quorker_sim.workloads.an_app.actions import Actions
from quorker_sim.workloads.an_app.calls import DURABLE_TASKS, PLAIN_TASKS, Features, TaskCall
from quorker_sim.workloads.an_app.cases import with_failed_jobs
from quorker_sim.workloads.an_app.ledger import position_of
from quorker_sim.workloads.an_app.tasks import declarations
from quorker_sim.workloads.an_app.timeline import name_of
from quorker_sim.workloads.an_app.workflows import Workflow
from quorker_sim.workloads.an_app.workload import SLOTS_MAX, AppWorkload, surplus_slots
from quorker_sim.workloads.profiles import HISTORY, LEASES, PRODUCT, expand, expand_plain
from quorker_sim.workloads.trials.clients import ended_sessions, healthy_fetches, lock_lines, short_outage
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS
from tests.support.application_cases import using
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow

GIVEN_BY_ACTIONS = {"after", "on", "batch"}  # They need another job: see `chain` and `batch`.
OF_DJANGO = {"enqueue_on_commit"}  # It acts only inside `atomic`, and this application has no database.


def test_seeds_generate_every_option_of_tasks_and_calls():
    of_tasks, of_calls, pairs = set(), set(), set()
    for seed in range(40):
        features = Features(seed)
        of_tasks.update(*declarations(features).values())
        for number, task in enumerate(10 * (*PLAIN_TASKS, *DURABLE_TASKS)):
            call = features.call(f"call{number}", task)
            of_calls.update(call.using)
            pairs.update((call.is_durable, one, other) for one in call.options for other in call.options)
    assert of_calls | GIVEN_BY_ACTIONS | OF_DJANGO == UsingOptions.__optional_keys__
    assert of_tasks | of_calls | OF_DJANGO >= TaskOptions.__optional_keys__
    assert {(True, "tenant", "ordered"), (True, "debounce", "ordered"), (False, "expires", "rate")} <= pairs


def test_seeds_generate_every_client_action_membership_change_and_upgrade():
    cases = [make(seed, PRODUCT) for seed in range(60) for make in (expand, expand_plain)]
    cases += [expand(seed, LEASES) for seed in range(ROUND)] + [
        lock_lines(0),
        ended_sessions(0),
        healthy_fetches(0),
        short_outage(0),
        with_failed_jobs(0),
        unfit_signals(0),
    ]
    assert {op.action for case in cases for op in case.subject.ops_of(UseOp)} == {*ACTIONS} - {"fill"}
    assert {op.kind for case in cases for op in case.subject.ops} >= {
        OpKind.ADD_MEMBER,
        OpKind.REMOVE,
        OpKind.SWAP,
    }
    assert {fault.kind for case in cases for fault in case.plan} >= {FaultKind.UPGRADE, FaultKind.DISK_STALL}
    assert any(case.subject.machine.snapshot_failure_ppm for case in cases)


def test_run_with_every_action_is_reproducible_without_a_real_connection(monkeypatch):
    monkeypatch.setattr(socket.socket, "connect", None)
    case = using(*(each for each in ACTIONS if each != "fill"), "workflow", "restore", restores=True)
    report = run_case(case)
    assert report.violation is None
    assert report.sometimes["cluster restored again"]
    assert run_case(case_of(token_of(case))[0]) == report


def test_operator_upgrades_and_replaces_members_while_snapshots_fail_and_a_disk_stalls():
    plan = [Fault((900 + 100 * node) * MS, FaultKind.UPGRADE, MS, node=node) for node in (1, 2, 3)]
    case = using(
        "burst", "workflow", "enqueue", voters=3, spares=1, every_ms=400,
        jobs=JobsKnobs(clients=1, colocated=0, supports=NEWEST - 1),
        machine=MachineKnobs(snapshot_every=15, snapshot_failure_ppm=600_000),
        plan=(*plan, Fault(1_500 * MS, FaultKind.DISK_STALL, 300 * MS, node=2)),
        ops=[SwapOp(1_600 * MS, 4, replaces=1)],
    )  # fmt: skip
    report = run_case(case)
    assert report.violation is None
    assert {"member added", "member removed", "snapshot failed"} <= {*report.sometimes}


def upgrade_without_member_1(serves_from):
    plan = [Fault((900 + 100 * node) * MS, FaultKind.UPGRADE, MS, node=node) for node in (2, 3)]
    return using(
        "enqueue", voters=3, chaos_ns=5_000 * MS,
        jobs=JobsKnobs(clients=1, colocated=0, supports=NEWEST - 1, serves_from=serves_from),
        plan=(Fault(1_000 * MS, FaultKind.CRASH, 3_000 * MS, node=1), *plan),
    )  # fmt: skip


def test_operator_upgrades_a_member_that_stops_because_the_level_was_raised_at_once():
    with patch.object(StackWorld, "tell", autospec=True, side_effect=StackWorld.tell) as tell:
        assert run_case(upgrade_without_member_1(serves_from=NEWEST)).violation is None
    assert [str(call.args[1]) for call in tell.call_args_list if LEFT_BEHIND in call.args] == ["n1"]


def test_member_that_is_left_behind_by_an_upgrade_that_must_wait_is_a_failure(monkeypatch):
    case = upgrade_without_member_1(serves_from=NEWEST - 1)
    assert run_case(case).violation is None
    monkeypatch.setattr(Upgrade, "_known", property(lambda upgrade: {0: upgrade.supports}))
    assert "node 1 supports level" in str(run_case(case).violation)


def test_stack_engine_runs_thorough_checks_and_calls_promptness_not_tested(monkeypatch):
    checked = []
    monkeypatch.setattr(
        "quorker_sim.stack_engine.oracles.log.require_invariants", lambda name, _: checked.append(name)
    )
    case = using("enqueue", thorough=True, prompt=True)
    assert run_case(case).violation is None
    assert set(checked) == {"n1"}
    with pytest.raises(NotTested, match="prompt: the checks of promptness cannot watch the stack engine"):
        run(parse(dump(Scenario("prompt", case)))).check()


def first_violation(bug, case, seeds=30):
    """Return the oracle that first rejects a seed of the case with this bug."""
    with planted(MUTANTS[bug]):
        reports = (run_case(replace(case, seed=seed)) for seed in range(seeds))
        return next(report.violation.oracle for report in reports if report.violation)


@pytest.mark.parametrize(
    ("bug", "actions", "oracle"),
    [
        ("app-child-forgets-its-tenant", 8 * ["workflow"], "tasks get what was sent"),
        ("app-retries-once-more", 8 * ["enqueue"], "tasks get what was sent"),
        ("worker-ignores-timeouts", 12 * ["enqueue"], "workers keep their bounds"),
        ("busy-parent-lends-its-place", 12 * ["enqueue"], "within its limit"),
        ("parent-leaves-its-place-lent", 12 * ["enqueue"], "within its limit"),
        ("app-result-loses-its-type", ["burst"], "readers get what was stored"),
        ("commands-ignore-the-history", ["burst", *5 * ["read"], "recall"], "finished jobs are kept [D6]"),
        ("backup-loses-a-recalled-job", ["burst", *5 * ["read"], "back-up"], "acknowledged is not lost"),
        ("enqueue-and-record-are-separate", 8 * ["workflow"], "commands of a body apply once [W2]"),
        ("step-arguments-are-not-compared", 8 * ["workflow"], "no step after a mismatch [W7]"),
        ("sweep-ignores-step-records", 8 * ["workflow"], "recorded steps stay [W1]"),
        ("body-skips-its-undos", 8 * ["workflow"], "undone before the end [W6]"),
        ("body-undoes-before-its-children-end", 8 * ["workflow"], "undone before the end [W6]"),
        ("body-always-cancels-its-children", 8 * ["workflow"], "undone before the end [W6]"),
        ("body-ignores-its-deadline", 8 * ["workflow"], "undone before the end [W6]"),
        ("undo-gets-no-result", 8 * ["workflow"], "undone before the end [W6]"),
        ("step-misses-its-cancel", 8 * ["workflow"], "cancelled jobs stop [W5]"),
        ("readers-get-the-oldest-value", 8 * ["workflow"], "recorded steps stay [W1]"),
        ("replay-changes-the-winner", 8 * ["workflow"], "recorded steps stay [W1]"),
    ],
)
def test_run_with_a_planted_bug_is_rejected(bug, actions, oracle):
    assert first_violation(bug, using(*actions)) == oracle


def test_some_seeds_fill_disks_beside_failed_jobs():
    assert any(expand(seed, HISTORY) == with_failed_jobs(seed) for seed in range(30))


def test_oracle_notices_a_job_that_is_not_retried():
    def fail_for_good(fail, kernel, job, failure, message, final, delay_ms=None):
        return fail(kernel, job, failure, message, True, delay_ms)

    with planted(bug("every-failure-is-final", "", around(leases, "fail", fail_for_good))):
        reports = (run_case(using(*8 * ["enqueue"], seed=seed)) for seed in range(30))
        assert next(each.violation.oracle for each in reports if each.violation) == "jobs end as declared"


def test_oracle_notices_a_snapshot_that_does_not_sync_the_job_history():
    plan = (
        Fault(1_700 * MS, FaultKind.SNAPSHOT, MS, node=1),
        Fault(1_900 * MS, FaultKind.CRASH, 50 * MS, node=1),
    )
    case = using("burst", "read", every_ms=900, plan=plan)
    assert first_violation("history-is-not-synced", case) == "finished jobs are kept [D6]"


def test_oracle_rejects_removing_a_member_if_no_majority_remains():
    case = using(*3 * ["hand-over"], voters=3)
    assert first_violation("removal-leaves-no-majority", case) == "members change as asked"


def test_oracle_rejects_prefetched_jobs_that_return_to_their_queue_in_the_wrong_order():
    case = using("burst", "burst", jobs=JobsKnobs(clients=1, colocated=0, slots=1))
    assert run_case(case).violation is None
    assert first_violation("prefetched-jobs-return-reversed", case) == "workers keep their bounds"


def test_overwritten_membership_change_is_not_acknowledged_after_a_snapshot_replaced_it(monkeypatch):
    monkeypatch.setattr("quorker_sim.stack_engine.trial_operator.is_cut_off", lambda _: True)
    case = using(
        "read", *6 * ["enqueue"], voters=3, spares=1, every_ms=200, machine=MachineKnobs(snapshot_every=5, keep_entries=0),
        ops=[MemberOp(1_100 * MS, OpKind.ADD_MEMBER, 4)],
    )  # fmt: skip
    assert [run_case(replace(case, seed=seed)).violation for seed in range(2)] == [None, None]


def test_membership_change_that_is_acknowledged_but_not_made_is_rejected():
    case = using("read", voters=3, spares=1, ops=[MemberOp(1_100 * MS, OpKind.ADD_MEMBER, 4)])
    assert first_violation("follower-drops-a-change-of-members", case) == "members change as asked"


def test_wait_for_a_batch_ends_exactly_at_its_deadline():
    """In a member's process, such a wait would otherwise loop while simulated time stands still."""
    case = using(*6 * ["batch"], jobs=JobsKnobs(clients=1, colocated=1, slots=1))
    assert run_case(case).violation is None


@pytest.mark.parametrize("seed", range(4))
def test_oracle_predicts_the_states_of_delayed_jobs_across_an_upgrade_from_level_3(seed, monkeypatch):
    """The raise adds `due_lt` to their current state, which a backup has only from then on."""
    on_entry, seen = AppWorkload.on_entry, []

    def remember(workload, *arguments):
        on_entry(workload, *arguments)
        store = workload._stack.log.store
        delayed = [store.jobs[job_id] for _, _, job_id in store.index.schedule]
        seen.extend((workload._ledger, position_of(store), job) for job in delayed if name_of(job))

    async def enqueue_for_after_the_upgrade(actions):
        await actions._enqueue(TaskCall(actions._name, "plain", using={"delay": 5}, options={"delay": 5}))

    monkeypatch.setattr(AppWorkload, "on_entry", remember)
    monkeypatch.setattr(Actions, "enqueue", enqueue_for_after_the_upgrade)
    case = using(
        "enqueue", "workflow", "workflow", seed=seed, every_ms=10,
        chaos_ns=4_000 * MS,  # The recovery sets the clocks ahead, so it must begin after the raise.
        jobs=JobsKnobs(clients=1, colocated=0, slots=4, supports=3),
        plan=(Fault(1_150 * MS, FaultKind.UPGRADE, MS, node=1),),
    )  # fmt: skip
    assert run_case(case).violation is None
    before = {(job.id, job.order) for _, _, job in seen if not job.due_lt}
    assert any(job.due_lt and (job.id, job.order) in before for _, _, job in seen)
    for ledger, position, job in seen:
        assert ledger.timeline_of(ledger.facts_until(position)).jobs[job.id].states == job.states


def test_workflow_that_only_gathers_branches_without_steps_needs_no_step_records(monkeypatch):
    on_outcome, outcomes = Workflow.on_outcome, {}

    def remember(workflow, path, outcome):
        outcomes[path] = outcome
        on_outcome(workflow, path, outcome)

    monkeypatch.setattr(Workflow, "on_outcome", remember)
    assert run_case(using("workflow", seed=44719)).violation is None
    assert outcomes == {"0.0": "a branch gave up"}


def test_debounced_job_need_not_have_the_mutex_of_a_later_call():
    draw = Stream(20016, "focus", HISTORY.name)
    draw.chance(0)  # The seed made these two draws when it found the mistake.
    draw.below(5)
    assert run_case(with_troubled_clients(draw, expand_plain(20016, HISTORY))).violation is None


def test_recovery_deletes_only_the_surplus_jobs_of_a_schedule():
    lone = LoneStore(careful=False)
    lone.enqueue(*[c.NewJob("other")] * 2 * SLOTS_MAX)
    lone.do(c.SetRecurring("tick", c.NewJob("task"), every_ms=1000))
    slots = [lone.do(c.TriggerRecurring("tick")) for _ in range(SLOTS_MAX + 2)]
    assert surplus_slots(lone.store.jobs.values()) == slots[-2:]
