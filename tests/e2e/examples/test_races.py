"""Races finds the bugs of the example's shop, and passes its corrected twin."""

from pathlib import Path

import pytest

from quorker_sim.scenario_files.simulation_files import import_variable
from tests.support.postgres import needs_postgres

pytestmark = [pytest.mark.slow, needs_postgres]

EXAMPLE = Path(__file__).parents[3] / "examples/races"


@pytest.fixture(autouse=True)
def _in_example(monkeypatch):
    monkeypatch.chdir(EXAMPLE)


def test_all_ten_bugs_of_the_shop_are_found():
    reports = import_variable("shop_races.py:races").search().reports
    assert [report.accept for report in reports] == [
        ["like & like: item.likes"],
        ["redeem & redeem: status 200", "redeem & redeem: credit.<too many>"],
        ["tag & tag: tag.<too many>"],
        ["seat & seat: status 200", "seat & seat: seat.<too many>"],
        ["signup & signup: status 500"],
        ["like & rename: item.likes", "buy & rename: item.stock"],
        ["resign/1 & resign/2: status 200", "resign/1 & resign/2: customer.is_admin"],
        ["give/1/2 & give/2/1: status 500"],
        ["buy interrupted: purchase.<too many>"],
        ["pay/k1 interrupted: payment.<too many>"],
    ]
    lines = [each["line"] for report in reports for each in report.as_dict()["story"] if each["line"]]
    assert {line.partition(":")[0] for line in lines} == {"racy_shop.py"}


def test_corrected_twin_passes_with_one_accept():
    fixed = import_variable("shop_races.py:fixed")
    search = fixed.check()
    assert fixed.plan.accept == ("customer.last_device",)
    assert {"like & rename", "seat & seat", "buy interrupted"} <= {*search.tried}
    assert not search.warnings
