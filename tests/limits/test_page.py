"""Each row of docs/reference/limits.md has a test that reaches it, and states the numbers of the
code."""

import importlib
import re
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
NUMBER = re.compile(r"(-?)(?:2\^(\d+)( - 1)?|(\d[\d,]*\d|\d)(\.\d+)?( [KM]iB)?)")
UNITS = {"": 1, " KiB": 1 << 10, " MiB": 1 << 20}


def numbers_in(text):
    def value(sign, power, less, whole, fraction, unit):
        size = (
            2 ** int(power) - bool(less) if power else float(whole.replace(",", "") + fraction) * UNITS[unit]
        )
        return -size if sign else size

    return tuple(value(*parts) for parts in NUMBER.findall(text))


def rows_of(page):
    """Return the first two cells of all table rows, without the heads and without link markup."""
    text = re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", page)
    bodies = re.findall(r"^\|[-|]+\|\n((?:\|.*\n)+)", text, re.MULTILINE)
    return [tuple(map(str.strip, line.split("|")[1:3])) for body in bodies for line in body.splitlines()]


@cache
def declared():
    """Return the (row, numbers) of each `@reaches` in the tests."""
    paths = [path for path in ROOT.glob("tests/**/test_*.py") if "\n@reaches(" in path.read_text()]
    modules = [
        importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts)) for path in paths
    ]
    tests = [test for module in modules for name, test in vars(module).items() if name.startswith("test_")]
    return [each for test in tests for each in getattr(test, "limits", ())]


ROWS = rows_of((ROOT / "docs/reference/limits.md").read_text())


@pytest.mark.parametrize(("row", "limit"), ROWS, ids=[row for row, _ in ROWS])
def test_row_has_a_test_and_states_the_numbers_of_the_code(row, limit):
    of_code = {numbers for name, numbers in declared() if name == row}
    assert of_code, f'write a test at this limit and past it, and mark it with @reaches("{row}", ...)'
    assert of_code == {numbers_in(limit)}


def test_each_tested_limit_has_exactly_one_row():
    assert sorted({row for row, _ in declared()}) == sorted(row for row, _ in ROWS)


def test_numbers_are_read_with_their_signs_and_units():
    found = numbers_in("-2^63 to 2^64 - 1; 1,000, with 4 MiB, or 0.01 and -100")
    assert found == (-(2**63), 2**64 - 1, 1000, 4 << 20, 0.01, -100)
