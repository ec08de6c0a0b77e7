"""Each target under "Try quorker" in the Makefile is used with only the packages that it installs.

A new target fails here until it has a function `use_NAME`. That function gets the target's commands
after the installation, and adds options that shorten the run or choose a free port.
"""

import re
import shutil
from pathlib import Path
from zipfile import ZipFile

import httpx2
import nbformat
import pytest

from tests.support.dashboard_login import ANNOUNCEMENT, read_page
from tests.support.dask_cluster import wait_for as wait_until
from tests.support.installations import (
    FILE,
    ROOT,
    TARGETS,
    build_small_site,
    commands_of,
    requirements_of,
)
from tests.support.postgres import why_missing

pytestmark = pytest.mark.slow

TOO_COSTLY = ("demo", "dashboard-demo", "demo-celery")
"""These start three members, so the short CI may leave them out. It still tests their extras."""
INSTALLS = re.compile(r"pip install|^touch |npm install")
AS_IN_A_KERNEL = "import os, sys; os.chdir('notebooks'); sys.path.insert(0, '')"
LEFTOVERS = shutil.ignore_patterns(".*", "__pycache__", "*.db", "*.sqlite3")


def case_of(target):
    return pytest.param(target, marks=() if target in TOO_COSTLY else pytest.mark.essential)


@pytest.mark.parametrize("target", [case_of(target) for target in TARGETS])
def test_target_works_with_what_it_installs(target, install):
    name = f"use_{target.replace('-', '_')}"
    assert name in globals(), f"add {name} to {Path(__file__).name}"
    shell = install(*requirements_of(target))
    shutil.copytree(ROOT / "examples", shell.folder / "examples", ignore=LEFTOVERS)
    for place in (".venv", "examples/shop/.venv"):
        (shell.folder / place).symlink_to(shell.home)
    commands = commands_of(target)
    last_install = max(place for place, command in enumerate(commands) if INSTALLS.search(command))
    globals()[name](shell, *commands[last_install + 1 :])


def test_targets_and_their_packages_are_read_from_the_makefile():
    assert {"cluster", "docs"} <= set(TARGETS)
    assert "test" not in TARGETS
    assert requirements_of("demo-postgres") == ["quorker[django,sim]", "psycopg[binary]"]
    assert "uvicorn" in requirements_of("shop")


def skip_without_postgres():
    if why := why_missing():
        pytest.skip(why)


def get(address):
    return httpx2.get(address, timeout=120, trust_env=False).raise_for_status()


def use_cluster(shell, command):
    assert "Member" in shell.run(command)


def use_replay(shell, command):
    assert "frozen-worker" in shell.run(command)


def use_verify(shell, command):
    """A planted bug ends the run early."""
    assert "breaks" in shell.run(
        f"{command} T2 --mutant real-fetch-is-renewed-too-late --jobs 1 --shrink-time 0", code=1
    )


def use_notebooks(shell, command):
    """`make release` runs all notebooks, and so does test_notebooks.py in this environment. The
    short CI has time only for their imports, and for notebook 10's last shop."""
    assert re.match(r"\d+\.\d+", shell.run(f"{command} --version"))
    shutil.copytree(ROOT / "notebooks", shell.folder / "notebooks", ignore=LEFTOVERS)
    skip_without_postgres()
    if FILE:
        shell.run("jupyter execute notebooks/*.ipynb")
        return
    (notebook,) = ROOT.glob("notebooks/10_*.ipynb")
    cells = [cell for path in ROOT.glob("notebooks/*.ipynb") for cell in nbformat.read(path, 4).cells]
    code = "\n".join(cell.source for cell in cells if cell.cell_type == "code")
    imports = re.findall(r"(?m)^(?:import|from) .*", code)
    tenth = [cell.source for cell in nbformat.read(notebook, 4).cells if cell.cell_type == "code"]
    shell.python("\n".join([*imports, AS_IN_A_KERNEL, tenth[-1]]))


def use_demo(shell, command):
    assert "no job was lost" in shell.run(f"{command} --jobs 20 --kills 0")


def use_dashboard_demo(shell, command):
    with shell.start(f"{command} --listen 127.0.0.1:0") as wait_for:
        printed = wait_for(rf"{ANNOUNCEMENT} ")
        assert "members up" in read_page(printed, "/").text
        read_page(printed, "/timeline")


def use_demo_celery(shell, command):
    assert re.search(r"results missing +0", shell.run(f"{command} --orders 1 --kills 0"))


def use_demo_postgres(shell, command):
    skip_without_postgres()
    if FILE:
        assert shell.run(command).count("That seed passes") == 2
    else:
        program = "import demo; demo.with_outbox.run(0).check()"
        shell.run(command.replace("demo.py", f"-c '{program}'"))


def use_shop(shell, command):
    """The member is a process of its own, because the shop's would take the port 7701."""
    member = (
        "cd examples/shop && PYTHONPATH=. .venv/bin/quorker node --app shop.tasks:app --listen 127.0.0.1:0"
    )
    with shell.start(f"{member} --data data --workers 1") as member_prints:
        shell.variables["QUORKER_ADDRESS"] = member_prints(r"127\.0\.0\.1:[1-9]\d*")
        with shell.start(f"{command} --port 0") as web_prints:
            orders = web_prints(r"http://[\d.:]+") + "/orders"
            order = {"customer": "Ann", "items": ["tea"]}
            httpx2.post(orders, json=order, timeout=120, trust_env=False).raise_for_status()
            wait_until(lambda: get(orders).json()["orders"][0]["items"][0]["is_packed"])


def use_playground(shell, build, _serve):
    if not (shell.home / "node_modules/pyodide").exists():
        pytest.skip("npm could not install Pyodide")
    shell.write("docs/make_playground.py", (ROOT / "docs/make_playground.py").read_text())
    shell.run(build)
    with ZipFile(shell.folder / "docs/playground/runtime/packages.zip") as archive:
        assert "simpy/core.py" in archive.namelist()


def use_docs(shell, _command):
    build_small_site(shell)
