"""`make test-changed` chooses the slow tests that belong to a change, and runs them."""

import subprocess
from fnmatch import fnmatch
from pathlib import Path

import pytest

from tests.changed import ALSO, ROOT, SOURCE_ROOTS, choose, main, matching_folder, slow_files
from tests.costs import file_of, read_costs

SLOW = "import pytest\n@pytest.mark.slow\ndef test_slow(): {}\n"
FILES = {
    "core/quorker_core/raft/log.py": "",
    "docs/cli.md": "",
    "tests/core/test_session.py": SLOW.format("assert False"),
    "tests/core/raft/test_log.py": SLOW.format("pass") + "def test_quick(): assert False",
    "tests/core/raft/test_quick.py": "",
    "tests/sim/test_bugs.py": "# mark.slow\nfrom quorker_core.raft import (\n    log,\n)",
    "tests/sim/test_logs.py": "# mark.slow\nfrom quorker_core.raft.logs import Log",
    "tests/app/test_member.py": "# mark.slow\nfrom quorker_core.raft.log import Log",
    "tests/project/test_guide.py": '# mark.slow\nPAGE = ROOT / "docs/cli.md"',
    "tests/deploy/test_files.py": "# mark.slow",
}


def git(root, *words):
    settings = ("-c", "user.name=a", "-c", "user.email=a@example.org", "-c", "commit.gpgsign=false")
    subprocess.run(["git", *settings, *words], cwd=root, check=True, capture_output=True)


def change(root, name, text="\n"):
    (root / name).parent.mkdir(parents=True, exist_ok=True)
    with (root / name).open("a") as file:
        file.write(text)


@pytest.fixture
def root(tmp_path, monkeypatch):
    for name in ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"):  # A Git hook sets these.
        monkeypatch.delenv(name, raising=False)
    for name, text in FILES.items():
        change(tmp_path, name, text)
    for command in ("init -b main", "add .", "commit -m first", "checkout -b work"):
        git(tmp_path, *command.split())
    return tmp_path


@pytest.mark.parametrize(
    ("changed", "reasons"),
    [
        (
            "core/quorker_core/raft/log.py",
            {"core/raft/test_log": "is in the folder", "sim/test_bugs": "names", "app/test_member": "names"},
        ),
        ("core/quorker_core/new folder/café.py", {"core/test_session": "is in the folder"}),
        ("tests/core/raft/conftest.py", {"core/raft/test_log": "is in the folder"}),
        ("tests/sim/test_bugs.py", {"sim/test_bugs": "has changed"}),
        ("docs/cli.md", {"project/test_guide": "names"}),
        ("deploy/systemd/new.service", {"deploy/test_files": "is listed"}),
        ("LICENSE", {}),
    ],
)
def test_tests_that_belong_to_a_file_are_chosen(root, changed, reasons):
    change(root, changed)
    chosen = choose(root, "main")
    assert chosen.keys() == {f"tests/{name}.py" for name in reasons}
    assert all(chosen[f"tests/{name}.py"][0].startswith(reason) for name, reason in reasons.items())


def test_commits_of_the_branch_and_deletions_count_but_later_commits_of_the_base_do_not(root):
    git(root, "checkout", "main")
    change(root, "tests/sim/test_logs.py")
    git(root, "commit", "-am", "theirs")
    git(root, "checkout", "work")
    git(root, "rm", "docs/cli.md", "tests/sim/test_bugs.py")
    git(root, "commit", "-m", "ours")
    assert [*choose(root, "main")] == ["tests/project/test_guide.py"]
    assert choose(root, "HEAD") == {}


def test_unknown_base_is_refused(root):
    with pytest.raises(SystemExit, match="cannot compare with 'mian'; set BASE"):
        choose(root, "mian")


@pytest.mark.slow
def test_only_the_chosen_slow_tests_run_and_decide_the_exit_code(root, capfd, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    assert main(root=root) == 0
    assert "No slow test belongs" in capfd.readouterr().out
    change(root, "tests/core/raft/test_log.py")
    assert main(root=root) == 0
    assert capfd.readouterr().out.startswith("tests/core/raft/test_log.py has changed\n")
    change(root, "tests/core/test_session.py")
    assert main(root=root) == 1


@pytest.mark.slow
def test_each_costly_test_belongs_to_some_source():
    """Otherwise only the full run would notice that it fails. An import alone is too weak a link,
    because these tests run far more code than they import."""
    sources = [path.relative_to(ROOT) for top in SOURCE_ROOTS for path in (ROOT / top).rglob("*.py")]
    mirrored = {matching_folder(ROOT, each) for each in sources}
    patterns = [f"tests/{each}" for tests in ALSO.values() for each in tests]
    files = {file for file in map(file_of, read_costs(ROOT)) if Path(file).parent not in mirrored}
    assert {file for file in files if not any(fnmatch(file, each) for each in patterns)} == set(), (
        "extend ALSO"
    )


def test_listed_sources_exist():
    assert [each for each in ALSO if not any(ROOT.glob(each.partition("*")[0] + "*"))] == []


def test_listed_patterns_match_slow_tests():
    slow = slow_files(ROOT)
    patterns = [each for tests in ALSO.values() for each in tests]
    assert [each for each in patterns if not any(fnmatch(test, f"tests/{each}") for test in slow)] == []
