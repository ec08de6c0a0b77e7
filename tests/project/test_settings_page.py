"""docs/reference/settings.md has a table row for every setting."""

import inspect
import re
from functools import reduce
from operator import getitem
from pathlib import Path

import pytest

from quorker import App
from quorker.cli.program import program

PAGE = Path(__file__).resolve().parents[2] / "docs/reference/settings.md"


def documented_names():
    rows = [line.split("|") for line in PAGE.read_text().splitlines() if line.startswith("|")]
    return {name for cells in rows for name in re.findall(r"`([\w-]+)`", cells[1] + cells[2])}


@pytest.mark.parametrize("command", ["node", "worker", "dashboard", "store set"])
def test_every_option_is_documented(command):
    arguments = reduce(getitem, command.split(), program).assemble_argument_collection()
    options = {argument.name for argument in arguments if argument.show and argument.name.startswith("--")}
    assert options
    assert options - documented_names() == set()


@pytest.mark.parametrize("function", [App, App.node, App.connect])
def test_every_argument_is_documented(function):
    assert inspect.signature(function).parameters.keys() - documented_names() - {"self"} == set()
