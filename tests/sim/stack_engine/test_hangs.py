"""A run of the stack engine that cannot end becomes a violation, and Ctrl-C ends any run."""

import signal
import subprocess
import sys

import pytest
import trio

from quorker_core.errors import NotApplied, OperationError, Unknown
from quorker_core.jobs.commands.catalogue import KeepAlive
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.subjects import JobsOnStack
from quorker_sim.runner.any_case import run_case
from quorker_sim.stack_engine import hangs
from quorker_sim.stack_engine.loop import JumpingClock, run_loop
from quorker_sim.stack_engine.phases import PhasedRun
from quorker_sim.stack_engine.plain_commands import CommandWorkload
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.stories.trace import Trace
from quorker_sim.verification.guarantees import seed_campaign
from quorker_sim.world.units import MS, SECOND
from quorker_transport.machine import this_machine
from quorker_transport.member.request_handler import RequestHandler
from quorker_transport.side_work import SideWork
from tests.support.changed_cases import changed

pytestmark = pytest.mark.slow

CASE = Case(
    JobsOnStack(voters=1, jobs=JobsKnobs(clients=1, colocated=0)), chaos_ns=100 * MS, calm_ns=2 * SECOND
)


async def wait_shielded():
    with trio.CancelScope(shield=True):
        await trio.sleep_forever()


async def poll_shielded():
    with trio.CancelScope(shield=True):
        while True:  # noqa: ASYNC110
            await trio.sleep(0.1)


async def spin():
    while True:
        await trio.lowlevel.checkpoint()


def run_beside(monkeypatch, task):
    """Return the report of a run in which the client's process also has this task."""

    async def prepare(cluster):
        cluster.stack.processes["c1"].spawn(task)
        await chaos(cluster)

    chaos = PhasedRun._chaos

    with monkeypatch.context() as patch:
        patch.setattr(PhasedRun, "_chaos", prepare)
        return run_case(CASE)


@pytest.mark.parametrize(
    ("task", "problem"),
    [
        (wait_shielded, "the run has not ended after 80 s; tasks wait in wait_shielded"),
        (poll_shielded, "the run has not ended after 80 s; tasks wait in poll_shielded"),
        (spin, "time does not pass at 0.000 s"),
    ],
)
def test_task_that_never_ends_is_a_violation_and_does_not_affect_later_runs(monkeypatch, task, problem):
    monkeypatch.setattr(hangs, "TURNS_MAX", 5_000)
    clean, hung = run_case(CASE), run_beside(monkeypatch, task)
    assert clean.violation is None
    assert hung.violation.oracle == "liveness"
    assert problem in hung.violation.detail
    assert run_case(CASE) == clean


@pytest.mark.parametrize("is_silenced", [False, True])
def test_error_of_side_work_is_a_violation_although_the_process_goes_on(monkeypatch, is_silenced):
    monkeypatch.setattr("quorker_transport.side_work.log.disabled", is_silenced)  # as `dictConfig` does

    async def report():
        with SideWork("a report"):
            raise KeyError("a bug in the report")

    assert "a bug in the report" in run_beside(monkeypatch, report).violation.detail


@pytest.mark.parametrize("method", ["on_peer_messages", "on_peer_up", "on_client_requests"])
def test_single_error_in_a_connection_is_a_violation_although_it_reconnects(monkeypatch, method):
    def fail_once(*_):
        monkeypatch.undo()
        raise KeyError("a rare bug")

    monkeypatch.setattr(RequestHandler, method, fail_once)
    violation = run_case(changed(CASE, voters=3)).violation
    assert violation.oracle == "exception"
    assert "a rare bug" in violation.detail


IGNORES_CANCELLATION = """
import trio
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.subjects import JobsOnStack
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.stack_engine.loop import JumpingClock, run_loop
from quorker_sim.stories.trace import Trace

async def stubborn():
    while True:
        try:
            await trio.sleep_forever()
        except trio.Cancelled:
            pass

run_loop(world := StackWorld(Case(JobsOnStack()), Trace(), JumpingClock()), stubborn)
print(world.violation)
"""


def test_task_that_ignores_its_cancellation_is_abandoned():
    """Abandoned tasks complain when they are collected, so this run has its own process."""
    ran = subprocess.run(
        [sys.executable, "-c", IGNORES_CANCELLATION], capture_output=True, text=True, check=True
    )
    assert "the run has not ended" in ran.stdout
    assert "tasks wait in stubborn" in ran.stdout


def test_hang_after_a_violation_does_not_hide_it(monkeypatch):
    async def fail_and_hang():
        this_machine().devices.world.fail(ZeroDivisionError("first"))
        await wait_shielded()

    assert run_beside(monkeypatch, fail_and_hang).violation.detail == "ZeroDivisionError: first"


def test_ctrl_c_ends_a_campaign_whose_run_hangs_and_records_the_seed_as_a_failure(monkeypatch):
    async def interrupt_and_hang():
        signal.raise_signal(signal.SIGINT)
        await wait_shielded()

    monkeypatch.setattr(seed_campaign, "run_case", lambda _: run_beside(monkeypatch, interrupt_and_hang))
    campaign = seed_campaign.FuzzCampaign(
        seed_campaign.FuzzPlan(("real",), 5, start=7, keep_going=True), seed_campaign.Totals(), print
    )
    with pytest.raises(KeyboardInterrupt):
        campaign.run()
    assert [(each.seed, each.oracle) for each in campaign.totals.failures] == [(7, "liveness")]


def test_ctrl_c_inside_trio_raises_keyboard_interrupt_instead_of_an_internal_error():
    """A campaign has its own handler, so trio cannot protect itself from the second Ctrl-C."""

    async def main():
        raise trio.TrioInternalError from KeyboardInterrupt()

    with pytest.raises(KeyboardInterrupt):
        run_loop(StackWorld(CASE, Trace(), JumpingClock()), main)


@pytest.mark.parametrize("colocated", [0, 1], ids=["client", "member"])
@pytest.mark.parametrize("ends_ms", [0, 1], ids=["before the command", "during the command"])
def test_command_that_is_shielded_from_cancellation_fails_when_its_process_is_killed(
    monkeypatch, colocated, ends_ms
):
    """The storage API releases locks in this way."""
    outcomes = []

    async def serve(workload, number, process, cluster):
        await cluster.submit(KeepAlive())
        process.world.nursery.start_soon(kill_soon, process)
        with trio.CancelScope(shield=True), pytest.raises(OperationError) as raised:
            await keep_submitting(cluster)
        outcomes.append(raised.type)

    async def keep_submitting(cluster):
        while True:
            await trio.sleep(0 if ends_ms else 1)
            await cluster.submit(KeepAlive())

    async def kill_soon(process):
        await trio.sleep(ends_ms / 1000)
        process.kill()

    async def phases(cluster):
        cluster.stack.start_all()
        cluster._operator.start()
        await trio.sleep(3)

    monkeypatch.setattr(CommandWorkload, "serve", serve)
    monkeypatch.setattr(PhasedRun, "_phases", phases)
    case = changed(CASE, voters=3, jobs=JobsKnobs(clients=1, colocated=colocated))
    assert run_case(case).violation is None
    assert outcomes == [Unknown if ends_ms else NotApplied]
