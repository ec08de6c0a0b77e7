"""Lazy imports save what they should, load nothing on a member's loop, and may be used for all."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

FIRST_EXAMPLE = """
from quorker import App

app = App("shop")

@app.task
def send_welcome(user_id: int) -> str:
    return f"welcome, user {user_id}"

if __name__ == "__main__":
    with app.node("data"):
        print(send_welcome.enqueue(42).result(timeout=60))
"""
RESOLVE = """
import sys, types
import {loaded}

before = set(sys.modules)
for name in before:
    if name.startswith({searched}):
        for value in [*vars(sys.modules[name]).values()]:
            if type(value) is types.LazyImportType:
                value.resolve()
print(*[name for name in sys.modules.keys() - before if name.startswith("quorker")])
"""


def printed(*words, **options):
    return subprocess.check_output([sys.executable, *words], text=True, timeout=120, **options)


def test_first_example_runs_if_python_makes_all_imports_lazy(tmp_path):
    (tmp_path / "tasks.py").write_text(FIRST_EXAMPLE)
    variables = os.environ | {"PYTHON_LAZY_IMPORTS": "all"}
    assert printed("tasks.py", cwd=tmp_path, env=variables) == "welcome, user 42\n"


def test_all_handlers_and_queries_are_registered_if_python_makes_all_imports_lazy():
    code = """
from quorker_core.jobs.levels import LEVELS
from quorker_core.jobs.queries.catalogue import QUERIES
print([sorted(level.handlers) for level in LEVELS.values()], sorted(QUERIES))
"""
    assert printed("-X", "lazy_imports=all", "-c", code) == printed("-c", code)


@pytest.mark.parametrize(
    ("loaded", "searched"),
    [
        ("quorker_transport.member.start", ("quorker_core", "quorker_transport")),
        ("quorker.cli.node, quorker.dashboard.serving", ("quorker.admin",)),
    ],
    ids=["member", "its dashboard"],
)
def test_member_has_loaded_what_the_lazy_imports_on_its_loop_name(loaded, searched):
    assert printed("-c", RESOLVE.format(loaded=loaded, searched=searched)).split() == []


def test_status_command_loads_neither_the_job_store_nor_the_app(tmp_path):
    code = """
import subprocess, sys
from quorker import App
from quorker.members.loopback_addresses import free_addresses

(address,) = free_addresses(1)
status = "import sys; from quorker.cli import main; assert main() == 0; print(*sys.modules)"
with App("shop").node("data", workers=0, listen=address, profile="fast"):
    subprocess.run([sys.executable, "-c", status, "status", "--address", address], check=True)
"""
    loaded = printed("-c", code, cwd=tmp_path).splitlines()[-1].split()
    not_needed = (
        "quorker_core.jobs.kernel",
        "quorker_core.raft.core",
        "quorker.application",
        "quorker.tasks",
    )
    assert "quorker.cli.status" in loaded
    assert [name for name in loaded if name.startswith(not_needed)] == []
