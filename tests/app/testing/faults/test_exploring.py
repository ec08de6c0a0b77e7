"""`try_faults` strikes at every step of a loop, or says how many faults it skipped."""

import subprocess
import sys
from types import SimpleNamespace

import pytest

from quorker import App, Retry
from quorker.testing import try_faults


class Bank:
    def __init__(self):
        self.paid = []

    def pay(self, row, has_key):
        if not (has_key and row in self.paid):
            self.paid.append(row)


def payroll(pay_row):
    """Return an app and a scenario in which only a crash right after a payment repeats it."""
    app, outside = App("test"), SimpleNamespace(bank=None, done=set())

    @app.task(retry=Retry(max=6, delays=[1]))
    def pay_all():
        for row in sorted({*range(6)} - outside.done):
            pay_row(outside.bank, row)
            outside.done.add(row)

    def scenario(world):
        outside.done.clear()
        bank = world.outside(outside, "bank", Bank)
        pay_all.enqueue()
        world.run()
        assert sorted(bank.paid) == [*range(6)]

    return app, scenario


def test_faults_are_injected_at_each_line_of_a_loop_even_with_a_limit_of_zero_runs():
    def pay_row(bank, row):
        if row == 2:
            bank.pay(row, False)
        else:
            bank.pay(row, True)

    with pytest.raises(AssertionError, match="One fault is enough"):
        try_faults(*payroll(pay_row), runs=0)


@pytest.mark.slow
def test_single_faults_in_other_loop_iterations_are_tried_before_pairs_of_faults():
    with pytest.raises(AssertionError, match="One fault is enough"):
        try_faults(*payroll(lambda bank, row: bank.pay(row, row != 2)))


@pytest.mark.slow
def test_skipped_faults_are_counted():
    assert try_faults(*payroll(lambda bank, row: bank.pay(row, True)), runs=0).skipped > 0


@pytest.mark.slow
def test_pytest_lists_the_tests_that_skipped_faults():
    command = [sys.executable, "-m", "pytest", f"{__file__}::test_skipped_faults_are_counted"]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert "test_skipped_faults_are_counted: single faults were skipped: " in output
