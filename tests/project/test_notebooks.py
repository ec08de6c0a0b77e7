"""Notebooks run from top to bottom, and their stored outputs are small and current. Each asks a
question and draws the answer. Those about the simulator contain only calls and plots."""

import ast
import os
import re
import runpy
from base64 import b64decode, b64encode
from copy import deepcopy
from io import BytesIO
from pathlib import Path
from typing import Any

import nbformat
import pytest
from nbclient import NotebookClient
from PIL import Image, ImageChops, ImageDraw

from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.scenario_files.scenario import parse
from tests.project.test_tidy import LEFTOVER
from tests.support.installations import environment_with, requirements_of
from tests.support.postgres import needs_postgres
from tests.support.taught_scenarios import taught_scenarios

pytestmark = pytest.mark.slow

FOLDER = Path(__file__).resolve().parents[2] / "notebooks"
NOTEBOOKS = sorted(FOLDER.glob("*.ipynb"), key=lambda path: int(path.name.partition("_")[0]))
MAKER = runpy.run_path(str(NOTEBOOKS[0].parents[1] / "docs/make_notebook_outputs.py"))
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
    "8_your_own_state_machine",
    "9_plan_a_deployment",
    "10_two_transactions",
    "11_what_can_go_wrong",
    "12_replication",
    "13_deploy_an_app",
    "14_build_raft",
]
HAVE_CODE = [
    NAMES[2],
    *NAMES[5:11],
    *NAMES[12:],
]  # these define hosts, tasks, state machines and sweeps to change
WITHOUT_EXERCISES = NAMES[8:10]
MARKS = {"10_two_transactions": [needs_postgres]}
SHADES = 64  # how far a color of a stored picture may be from the one that is drawn now
STALE = "a stored output is stale: run `make notebook-outputs`, and check the text beside it"
FAILS = "raises-exception"  # the tag with which Jupyter continues after a cell that fails


def read(path: Path) -> Any:
    return nbformat.read(path, as_version=4)  # type: ignore[no-untyped-call]  # nbformat has no types for this function


def code_of(notebook: Any) -> list[Any]:
    return [cell for cell in notebook.cells if cell.cell_type == "code"]


def picture_in(output: Any) -> str:
    return output.get("data", {}).get("image/png", "")


def text_in(output: Any) -> str:
    return output.get("text") or "\n".join(output.get("traceback", [])) or output.data["text/plain"]


def differ(stored: Any, fresh: Any) -> bool:
    """Compare texts exactly, and pictures with room for another machine's antialiasing."""
    if not (picture_in(stored) and picture_in(fresh)):
        return bool(picture_in(stored) or picture_in(fresh)) or text_in(stored) != text_in(fresh)
    old, new = (Image.open(BytesIO(b64decode(picture_in(each)))).convert("RGB") for each in (stored, fresh))
    return old.size != new.size or any(
        high > SHADES for _, high in ImageChops.difference(old, new).getextrema()
    )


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


def test_notebooks_have_no_leftover_markers() -> None:
    cells = [cell for path in NOTEBOOKS for cell in read(path).cells]
    assert [cell.source for cell in cells if LEFTOVER.search(cell.source)] == []


def test_notebooks_import_only_names_of_the_reference() -> None:
    reference = "".join(
        page.read_text() for page in NOTEBOOKS[0].parents[1].glob("docs/reference/python/*.md")
    )
    code = "\n".join(cell.source for path in NOTEBOOKS for cell in code_of(read(path)))
    imports = re.findall(r"from (quorker\S*) import (.*)", code)
    names = {f"{module}.{name}" for module, names in imports for name in names.split(", ")}
    assert "quorker_sim.run" in names
    assert "import quorker" not in code
    assert names - {*re.findall(r"::: (\S+)", reference)} == set()


def test_every_exercise_has_a_solution_that_runs_and_is_explained() -> None:
    for path in NOTEBOOKS:
        cells = read(path).cells
        text = "\n".join(cell.source for cell in cells if cell.cell_type == "markdown")
        headings = re.findall(r"(?m)^#+ (\w+)", text)
        exercises = ["Exercise", "Solution"] * headings.count("Exercise")
        assert bool(exercises) == (path.stem not in WITHOUT_EXERCISES), path.name
        assert headings[len(headings) - len(exercises) :] == exercises, path.name
        solved = [at for at, cell in enumerate(cells) if cell.source.endswith("### Solution")]
        assert len(solved) == headings.count("Exercise"), path.name
        for at in solved:
            solution, explanation = cells[at + 1 : at + 3]
            assert solution.outputs, solution.source
            assert FAILS not in solution.metadata.get("tags", []), solution.source
            assert explanation.cell_type == "markdown", solution.source


def test_every_scenario_that_a_notebook_writes_has_a_cluster() -> None:
    written = [each for file, each in taught_scenarios() if file.endswith(".ipynb") and "ops" in each]
    assert written
    assert [each for each in written if not isinstance(parse(each).case.subject, Deployment)] == []


def test_index_links_every_notebook_once_in_the_order_of_the_site() -> None:
    linked = re.findall(r"\((\w+)\.ipynb\)", (FOLDER / "README.md").read_text())
    assert sorted(linked) == sorted(NAMES)
    assert linked == re.findall(r"(\w+)\.ipynb", (FOLDER.parent / "mkdocs.yml").read_text())


@pytest.mark.parametrize(
    "path", [path for path in NOTEBOOKS if path.stem not in HAVE_CODE], ids=lambda path: path.stem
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


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    """All notebooks share one kernel, because its start and the imports take most of the time.
    The kernel has only the packages that `make notebooks` installs."""
    home = environment_with(requirements_of("notebooks"), tmp_path_factory)
    settings = {
        "MPLBACKEND": "module://matplotlib_inline.backend_inline",
        "IPYTHONDIR": str(tmp_path_factory.mktemp("ipython")),
    }
    client = NotebookClient(
        nbformat.v4.new_notebook(), timeout=CELL_SECONDS, kernel_name="python3", coalesce_streams=True
    )
    client.km = client.create_kernel_manager()
    client.km.kernel_spec.argv[0] = str(home / "bin/python")
    with client.setup_kernel(env=os.environ | settings, cwd=FOLDER):
        yield client


@pytest.mark.parametrize(
    "path",
    [pytest.param(path, marks=MARKS.get(path.stem, ())) for path in NOTEBOOKS],
    ids=lambda path: path.stem,
)
def test_notebook_runs_and_gives_its_stored_outputs(path: Path, client: NotebookClient) -> None:
    client.nb = notebook = read(path)
    stored = deepcopy(code_of(notebook))
    notebook.cells.insert(0, nbformat.v4.new_code_cell("%reset -f"))
    for position, cell in enumerate(notebook.cells):
        client.execute_cell(cell, position)
    for old, cell in zip(stored, code_of(notebook)[1:], strict=True):
        failed = [output.ename for output in cell.outputs if output.output_type == "error"]
        assert failed == (["AssertionError"] if FAILS in cell.metadata.get("tags", []) else [])
        cell.outputs = MAKER["without_progress"](client, cell.outputs)
        assert not [output.text for output in cell.outputs if output.get("name") == "stderr"]
        assert len(cell.outputs) == len(old.outputs), f"{STALE}: {cell.source}"
        for before, output in zip(old.outputs, cell.outputs, strict=True):
            if "text/html" not in output.get("data", {}):  # A screenshot would need Chromium.
                MAKER["reduce_output"](client, output)
                assert not differ(before, output), f"{STALE}: {cell.source}"


HASTY = """
class Hasty(Raft):
    def on_request(self, value, reply):
        super().on_request(value, reply=lambda answer: None)
        reply("ok" if self.role == "leader" else "not the leader")

print(simulate(Hasty, CommitsStay, WritesAndRecovers).search(seeds=30).failure.violation.detail)
"""


def test_raft_notebook_finds_a_write_that_is_acknowledged_too_early(client: NotebookClient) -> None:
    """The checks of the logs cannot see this bug, because the host commits correctly."""
    code = "\n".join(cell.source for cell in code_of(read(FOLDER / "14_build_raft.ipynb")))
    kept = (ast.Import, ast.ImportFrom, ast.ClassDef, ast.FunctionDef)
    definitions = ast.Module([node for node in ast.parse(code).body if isinstance(node, kept)])
    source = f"{ast.unparse(definitions)}\nlogger = logging.getLogger('raft')\n{HASTY}"
    client.nb = nbformat.v4.new_notebook(cells=[cell := nbformat.v4.new_code_cell(source)])
    client.execute_cell(cell, 0)
    assert cell.outputs[-1].text.endswith("was acknowledged, but is lost\n")


def test_progress_of_a_slow_search_is_not_stored_but_other_errors_are() -> None:
    progress = "no failure up to seed 9: 10 runs, 55 faults\n3 of 6 pairs and calls in 40 trials\n"
    only, mixed = (
        nbformat.v4.new_output("stream", name="stderr", text=text)
        for text in (progress, f"{progress}Warning\n")
    )
    assert MAKER["without_progress"](None, [only, mixed]) == [mixed]


def test_sweep_shows_a_progress_bar_in_a_notebook(client: NotebookClient) -> None:
    source = "import quorker_sim\nrows = quorker_sim.sweep('figure-8', {}, lambda _: {}, seeds=2, jobs=1)"
    client.nb = nbformat.v4.new_notebook(cells=[cell := nbformat.v4.new_code_cell(source)])
    client.execute_cell(cell, 0)
    (bar,) = cell.outputs
    assert "0/2" in bar.data["text/plain"]
    assert MAKER["without_progress"](client, cell.outputs) == []


PRINTING = """
import logging
from quorker_sim import Host, Hosts, Programs, Simulation, Workload

def say(text):
    print(text, flush=True)
    logging.getLogger("own").warning(text)

class Talker(Host):
    def boot(self): say("of a host")
    def on_request(self, request, reply): reply(request)
    def on_message(self, source, message): pass

class Asks(Workload):
    def request(self, client, draw): yield client.ask(1, "hi")

class Calls(Workload):
    def request(self, client, draw): yield client.call(say, "of a client")

Simulation(Hosts(Talker), Asks, faults=[]).run(0).check()
Simulation(Programs({"web": lambda: say("of a program")}, spared=["web"]), Calls, faults=[]).run(0).check();
"""


def test_guard_lets_simulated_code_print_and_log_in_a_notebook(client: NotebookClient) -> None:
    client.nb = nbformat.v4.new_notebook(cells=[cell := nbformat.v4.new_code_cell(PRINTING)])
    client.execute_cell(cell, 0)
    assert {output.output_type for output in cell.outputs} == {"stream"}
    printed = "".join(output.text for output in cell.outputs if output.name == "stdout")
    assert {*printed.splitlines()} == {"of a host", "of a client", "of a program"}


def test_one_changed_digit_makes_an_output_stale() -> None:
    def drawn(text: str) -> Any:
        picture, file = Image.new("RGB", (900, 300), "white"), BytesIO()
        ImageDraw.Draw(picture).text((10, 10), text, "black")
        picture.save(file, "png")
        return nbformat.v4.new_output("display_data", {"image/png": b64encode(file.getvalue()).decode()})

    def printed(text: str) -> Any:
        return nbformat.v4.new_output("stream", text=text)

    for output in (drawn, printed):
        assert not differ(output("term 2"), output("term 2"))
        assert differ(output("term 2"), output("term 3"))
    assert differ(drawn("term 2"), printed("term 2"))
