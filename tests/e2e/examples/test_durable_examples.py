"""The examples of durable steps run as programs, and survive every single fault."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from quorker.testing import try_faults

pytestmark = pytest.mark.slow

EXAMPLES = Path(__file__).parents[3] / "examples/durable_steps"
RECIPE = "green tea, leaves: 3 g, water: 80 degrees, time: 2 minutes"


@pytest.fixture(autouse=True)
def importable(monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLES)


@pytest.mark.parametrize(
    ("name", "ending"),
    [
        ("order_saga", "reserved: tea\ncharged: 500\nshipped: tea"),
        ("approval", "expense 8 approved: False\nexpense 7 approved: True\nmails sent: 4"),
        ("agent_loop", RECIPE),
    ],
)
def test_example_runs(name, ending):
    command = [sys.executable, "-W", "error", EXAMPLES / f"{name}.py"]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert ran.stdout.endswith(f"{ending}\n"), ran.stderr


@pytest.mark.parametrize(("cents", "end"), [(500, "Succeeded"), (25_000, "Failed")])
def test_order_saga_example_either_ships_an_order_or_undoes_all_its_steps(cents, end):
    saga, ends = import_module("order_saga"), set()

    def scenario(world):
        services = [world.outside(saga, name, saga.Bank) for name in ("stock", "bank", "post")]
        job = saga.fulfil.enqueue(saga.Order(1, "tea", cents))
        cancel = world.at_any_time(job.cancel)
        world.run()
        ends.add(state := job.state())
        assert state in ({"Deleted", "Failed"} if cancel.answer else {end})
        assert [len(each.entries) for each in services] == [state == "Succeeded"] * 3

    try_faults(saga.app, scenario, runs=1, expected_errors=[saga.Declined])
    assert ends == {end, "Deleted"}


def test_approval_example_sends_one_reminder():
    approval = import_module("approval")

    def scenario(world):
        mail = world.outside(approval, "mail", approval.Mail)
        job = approval.approve.enqueue(7)
        world.run(hours=49)
        job.signal("decision", True)
        assert (job.result(), len(mail.sent)) == (True, 2)

    try_faults(approval.app, scenario, runs=1)


def test_agent_example_enqueues_one_search_for_each_question_despite_faults(monkeypatch):
    example = import_module("agent_loop")
    monkeypatch.setattr(example, "ROUNDS_BEFORE_RESTART", 1)

    def scenario(world):
        world.outside(example, "model", example.Model)
        assert example.agent.enqueue(["green tea", "leaves: 3 g"]).result() == RECIPE
        assert len(world.jobs(task="search")) == 2

    try_faults(example.app, scenario, runs=1)
