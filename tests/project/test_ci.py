"""The full CI runs every test, as a whole and in its parts, and the short one the cheaper tests."""

import os
import re
import subprocess
from pathlib import Path

import pytest
import yaml

ROOT = Path(__file__).resolve().parents[2]
LINUX = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())["jobs"]["linux"]


@pytest.fixture
def ci(tmp_path):
    """Run `.ci/run` with a `make` that only prints its arguments, and with nothing to install."""
    for name in ("make", "chromium", "nginx", "initdb"):
        (tmp_path / name).write_text(f'#!/bin/sh\necho {name} "$@"\n')
        (tmp_path / name).chmod(0o700)
    environment = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}", "PY": "python3"}
    return lambda *part, script=ROOT / ".ci/run": subprocess.run(
        ["bash", script, *part], env=environment, capture_output=True, text=True, check=False
    )


def test_short_run_has_the_quick_tests_the_types_and_the_cheaper_slow_tests(ci):
    steps = "make test\nmake verify ARGS=--time 1m\nmake test-slow SLOW=slow and not costly CHECKS=types\n"
    assert steps in ci().stdout


@pytest.mark.parametrize("has_failed", [False, True])
def test_minute_that_leaves_a_guarantee_untested_is_continued_but_a_failure_is_not(ci, tmp_path, has_failed):
    (tmp_path / "make").write_text('#!/bin/sh\necho make "$@"\n[ "$2" != "ARGS=--time 1m" ]\n')
    (script := tmp_path / "project/.ci/run").parent.mkdir(parents=True)
    script.write_text((ROOT / ".ci/run").read_text())
    if has_failed:
        (tmp_path / "project/failures/case.toml").mkdir(parents=True)
    ran = ci(script=script)
    assert (ran.returncode, "\nmake verify\n" in ran.stdout) == (int(has_failed), not has_failed)


def test_full_run_has_the_quick_and_all_slow_tests(ci):
    output = ci("full").stdout
    assert "\nmake test\nmake verify\nmake test-slow\n" in output


def test_parts_of_the_workflow_together_run_everything_once(ci):
    output = "".join(ci(part).stdout for part in LINUX["strategy"]["matrix"]["part"])
    assert output.count("\nmake test\nmake verify\nmake slow-checks\n") == 1
    *named, rest = [each.split() for each in re.findall(r"make slow-pytest SELECT=(.*)", output)]
    assert [f"--ignore={folder}" for folders in named for folder in folders] == rest
    assert all((ROOT / folder).is_dir() for folders in named for folder in folders)


def test_unknown_part_is_refused(ci):
    ran = ci("slow")
    assert (ran.returncode, ran.stdout) == (2, "")
    assert "no part 'slow'" in ran.stderr
