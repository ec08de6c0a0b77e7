"""Notebooks run from top to bottom and store small outputs. Those about the simulator contain only
calls and plots."""

from __future__ import annotations

import ast
import os
import re
from pathlib import Path
from typing import Any

import nbformat
import pytest
from nbclient import NotebookClient

pytestmark = pytest.mark.slow

NOTEBOOKS = sorted((Path(__file__).resolve().parents[2] / "notebooks").glob("*.ipynb"))
LOGIC = (
    ast.FunctionDef,
    ast.AsyncFunctionDef,
    ast.Lambda,
    ast.ClassDef,
    ast.While,
    ast.Try,
    ast.If,
    ast.IfExp,
    ast.BoolOp,
)
CELL_SECONDS = 600
NAMES = [
    "1_an_election",
    "2_a_partition",
    "3_leases_and_clocks",
    "4_a_disk_that_lies",
    "5_searching_for_bugs",
    "6_another_protocol",
    "7_break_your_own_job",
]
HAS_JOBS = "7_break_your_own_job"  # this notebook defines jobs that the reader changes
FAILS = "raises-exception"  # the tag with which Jupyter continues after a cell that fails


def read(path: Path) -> Any:
    return nbformat.read(path, as_version=4)  # type: ignore[no-untyped-call]  # nbformat has no types for this function


def code_of(notebook: Any) -> list[Any]:
    return [cell for cell in notebook.cells if cell.cell_type == "code"]


def logic_in(source: str) -> list[str]:
    """Kinds of statements with logic. Comprehensions count if they have a condition."""
    nodes = list(ast.walk(ast.parse(source)))
    filters = ["filter" for node in nodes if isinstance(node, ast.comprehension) and node.ifs]
    return filters + [type(node).__name__ for node in nodes if isinstance(node, LOGIC)]


def test_all_notebooks_exist() -> None:
    assert [path.stem for path in NOTEBOOKS] == NAMES


@pytest.mark.parametrize("path", NOTEBOOKS, ids=lambda path: path.stem)
def test_stored_outputs_are_small_and_name_no_local_path(path: Path) -> None:
    cells = code_of(read(path))
    assert [cell.execution_count for cell in cells] == list(range(1, len(cells) + 1)), "make notebook-outputs"
    assert any(cell.outputs for cell in cells)
    assert path.stat().st_size < 100_000
    assert re.findall(r"""[\s"'(~]/\w+/\S*|site-packages|ipykernel_""", path.read_text()) == []


def test_index_links_every_notebook() -> None:
    assert re.findall(r"\((\w+)\.ipynb\)", NOTEBOOKS[0].with_name("README.md").read_text()) == NAMES


@pytest.mark.parametrize(
    "path", [path for path in NOTEBOOKS if path.stem != HAS_JOBS], ids=lambda path: path.stem
)
def test_notebook_contains_only_calls_and_plots(path: Path) -> None:
    for cell in code_of(read(path)):
        found = logic_in(cell.source)
        assert not found, f"{found} belongs in sim/: {cell.source}"


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("[row.index for row in log]", []),
        ("[row.index for row in log if row.term]", ["filter"]),
        ("print(a or b)", ["BoolOp"]),
        ("print(1 if a else 2)", ["IfExp"]),
    ],
)
def test_logic_in_a_notebook_cell_is_detected(source: str, found: list[str]) -> None:
    assert logic_in(source) == found


@pytest.mark.parametrize("path", NOTEBOOKS, ids=lambda path: path.stem)
def test_notebook_has_a_heading_and_enough_text(path: Path) -> None:
    """It starts with a heading and has text before at least every second code cell."""
    cells = read(path).cells
    assert cells[0].source.startswith("# ")
    kinds = "".join("c" if cell.cell_type == "code" else "m" for cell in cells)
    assert "ccc" not in kinds


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    """All notebooks share one kernel, because its start and the imports take most of the time."""
    settings = {"MPLBACKEND": "agg", "IPYTHONDIR": str(tmp_path_factory.mktemp("ipython"))}
    client = NotebookClient(nbformat.v4.new_notebook(), timeout=CELL_SECONDS, kernel_name="python3")
    with client.setup_kernel(env=os.environ | settings):
        yield client


@pytest.mark.parametrize("path", NOTEBOOKS, ids=lambda path: path.stem)
def test_notebook_runs(path: Path, client: NotebookClient) -> None:
    client.nb = notebook = read(path)
    notebook.cells.insert(0, nbformat.v4.new_code_cell("%reset -f"))
    for position, cell in enumerate(notebook.cells):
        client.execute_cell(cell, position)
    for cell in code_of(notebook):
        failed = [output.ename for output in cell.outputs if output.output_type == "error"]
        assert failed == (["AssertionError"] if FAILS in cell.metadata.get("tags", []) else [])
        assert not [output.text for output in cell.outputs if output.get("name") == "stderr"]
