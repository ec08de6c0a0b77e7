"""Checks the README and docs/: tests, links, extras and commands that they name exist."""

import re
import runpy
import subprocess
import tomllib
from pathlib import Path

import pytest

import quorker
import quorker_sim
from quorker_core.version import VERSION
from tests.support import manual

ROOT = Path(__file__).resolve().parents[2]
DOCUMENTS = [ROOT / "README.md", *manual.PAGES_AND_DECISIONS]
LISTS = [
    *sorted((ROOT / "tests").glob("*.toml")),
    ROOT / "sim/quorker_sim/verification/guarantees/table.toml",
]
NAMED_TEST = re.compile(r"[`\"](tests/(?:\w+/)*test_\w+\.py)(?:::(\w+))?[`\"]")
LINK = re.compile(r"\]\(([\w./-]+?)(?:#[\w-]+)?\)")
ARCHITECTURE = ROOT / "docs/internals/architecture.md"
FOR_CONTRIBUTORS = [
    *(ROOT / f"docs/internals/{name}.md" for name in ("architecture", "testing")),
    ROOT / "CONTRIBUTING.md",
    ROOT / "docs/internals/change-the-store.md",
    ROOT / "docs/internals/extend-the-simulator.md",
    ROOT / "bench/README.md",
    ROOT / "docs/reference/performance.md",
    *sorted((ROOT / "docs/decisions").glob("*.md")),
]
NAMED_FILE = re.compile(r"`((?:[\w.-]+/)*[\w-]+\.(?:py|toml|txt)|(?:[\w.-]+/)+)`")


@pytest.mark.parametrize("page", [*DOCUMENTS, *LISTS], ids=lambda path: str(path.relative_to(ROOT)))
def test_tests_that_the_docs_name_exist(page: Path) -> None:
    for file, name in set(NAMED_TEST.findall(page.read_text())):
        text = (ROOT / file).read_text()
        assert f"def {name}(" in text if name else "def test_" in text or "TestCase" in text, (file, name)


def test_no_page_is_empty():
    assert [page.name for page in DOCUMENTS if not page.read_text().startswith("# ")] == []


def test_make_help_describes_every_target():
    helpers = {"mypy-cache", "pytest-cache", "python", "slow-checks", "slow-pytest", "test-tools"}
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE)) - helpers
    shown = subprocess.run(["make", "help"], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert set(re.findall(r"^  ([a-z-]+) +[A-Z]", shown, re.MULTILINE)) == targets


def source_files():
    folders = ("core", "transport", "sim", "app", "jepsen_like", "bench", "tests", "docs")
    files = [path for folder in folders for path in (ROOT / folder).rglob("*.*")]
    return [f"/{path.relative_to(ROOT)}" for path in [*files, *ROOT.glob("*.*")]]


def test_files_that_the_contributor_docs_mention_exist():
    files = source_files()
    assert [
        (page.name, name)
        for page in FOR_CONTRIBUTORS
        for name in NAMED_FILE.findall(page.read_text())
        if not any(f"/{name}" in file if name.endswith("/") else file.endswith(f"/{name}") for file in files)
    ] == []


def test_architecture_names_functions_that_exist():
    rows = re.findall(r"^\| `([\w/]+\.py)` \| (`.+?`) \|", ARCHITECTURE.read_text(), re.MULTILINE)
    named = [(file, name) for file, names in rows for name in re.findall(r"\w+", names)]
    assert len(named) > 10
    assert [
        (file, name)
        for file, name in named
        if not re.search(rf"(def|class) {name}\b", (ROOT / file).read_text())
    ] == []


def test_each_mistake_of_users_has_tests() -> None:
    assert all(tomllib.loads((ROOT / "tests/mistakes.toml").read_text())["mistakes"].values())


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_relative_links_in_the_docs_point_to_existing_files(document: Path) -> None:
    targets = [target for target in LINK.findall(document.read_text()) if not target.startswith("http")]
    assert [target for target in targets if not (document.parent / target).exists()] == []


def test_code_and_changelog_name_the_next_release() -> None:
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert version == VERSION
    assert f"\n## {version.partition('.dev')[0]}\n" in (ROOT / "CHANGELOG.md").read_text()


EXTRAS: dict[str, list[str]] = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"][
    "optional-dependencies"
]


def test_pip_extras_that_the_docs_mention_exist() -> None:
    install = re.compile(r"pip install [^`\n]*(?<!psycopg)\[([\w,]+)\]")
    pages = {page: install.findall(page.read_text()) for page in DOCUMENTS}
    assert pages[ROOT / "README.md"]
    named = {name for found in pages.values() for each in found for name in each.split(",")}
    assert named - EXTRAS.keys() == set()


@pytest.mark.parametrize(
    "extra", sorted(EXTRAS.keys() - {"all", "bench", "docs", "lint", "notebooks", "test"})
)
def test_every_extra_is_used_by_the_source(extra: str) -> None:
    text = "\n".join(path.read_text() for part in ("app", "sim") for path in (ROOT / part).rglob("*.py"))
    needs = {re.split(r"[<>=;\[ ]", need)[0].replace("-", "_") for need in EXTRAS[extra]} - {"quorker"}
    needs = {name.removesuffix("_api") for name in needs}  # opentelemetry-api
    needs -= {"python_multipart"}  # Starlette imports it to read forms.
    assert {name for name in needs if not re.search(rf"\b{name}\b", text)} == set()


def reference_entries(pages="*"):
    text = "".join(page.read_text() for page in ROOT.glob(f"docs/reference/python/{pages}.md"))
    return set(re.findall(r"^::: (\S+)", text, re.MULTILINE))


def test_reference_lists_every_public_name_and_error():
    assert {f"quorker.{name}" for name in quorker.__all__} - reference_entries() == set()
    assert {f"quorker_sim.{name}" for name in quorker_sim.__all__} - reference_entries() == set()
    source = (ROOT / "core/quorker_core/errors.py").read_text() + (ROOT / "app/quorker/errors.py").read_text()
    listed = {name.rpartition(".")[2] for name in reference_entries("errors")}
    assert set(re.findall(r"^class (\w+)", source, re.MULTILINE)) - listed == set()


@pytest.mark.slow
def test_reference_describes_every_name_and_long_parameter_list():
    import griffe

    extensions = griffe.load_extensions(str(ROOT / "docs/site/public_api.py"))
    loader = griffe.GriffeLoader(extensions=extensions, docstring_parser="google")
    for package in ("quorker_core", "quorker_transport", "quorker", "quorker_sim"):
        loader.load(package)
    entries = [loader.modules_collection[name] for name in reference_entries() - reference_entries("types")]
    assert [entry.path for entry in entries if not entry.docstring] == []
    shown = loader.modules_collection["quorker.application.App"].all_members
    assert "is_connected" in shown
    assert [
        name for name in shown if re.fullmatch("(?!_).*gateways?|filters_for|default_loop|read_result", name)
    ] == []

    members = [member for entry in entries for name, member in entry.members.items() if name[0] != "_"]
    missing = []
    for function in (each for each in entries + members if each.is_function and each.docstring):
        names = {each.name for each in function.parameters if "variadic" not in each.kind.value} - {"self"}
        tables = [section.value for section in function.docstring.parsed if section.kind == "parameters"]
        if len(names) > 2:
            missing += [
                (function.path, name) for name in names - {row.name for rows in tables for row in rows}
            ]
    assert missing == []


@pytest.mark.slow
def test_site_rewrites_only_links_to_existing_files_outside_docs(monkeypatch):
    with_site_links = runpy.run_path(str(ROOT / "docs/site/pages.py"))["with_site_links"]
    kept = "[a](../jobs/tasks.md#retries) [b](../../missing.py) [c](https://example.com)\n```\n[d](../../LICENSE)\n```\n"
    monkeypatch.setattr(
        Path, "read_text", lambda *_, **__: kept + "[e](../../Makefile) [f](../../notebooks/#top)"
    )
    text, targets = with_site_links(ROOT / "docs/start/page.md")
    assert text == kept + "[e](../project/Makefile.md) [f](../project/notebooks/README.md#top)"
    assert targets == {ROOT / "docs/jobs/tasks.md", ROOT / "Makefile", ROOT / "notebooks/README.md"}


def test_no_figure_on_the_page_of_performance_exceeds_its_limit_of_noise():
    page = (ROOT / "docs/reference/performance.md").read_text().replace(",", "")
    (limit,) = re.findall(r"differ by more than ([\d.]+) times", page)
    ranges = re.findall(r"\(([\d.]+)\N{EN DASH}([\d.]+)\)", page)
    assert ranges
    assert [(low, high) for low, high in ranges if float(high) > float(limit) * float(low)] == []
