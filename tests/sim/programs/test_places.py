"""Messages name the library that has made a call, and the nearest line of the application."""

import os
import subprocess
from functools import partial

import pytest

from quorker_sim import Simulation
from tests.sim.programs.running import run_call
from tests.support.function_hosts import with_functions

MANAGE = ("__main__ /shop/manage.py", "django.core.management django/core/management/__init__.py")
SCRIPT = "__main__ /venv/bin/celery"
OWN = "shop.search /shop/shop/search/__init__.py"
ORM, APP = "django.db.query django/db/query.py", "oscar.views oscar/views.py"
LIBRARY, DRIVER = "whoosh.index whoosh/index.py", "psycopg.cursor psycopg/cursor.py"


def through(modules, last):
    """Return a program that calls `last` through line 1 of each module, the outermost first."""
    for name, file in map(str.split, reversed(modules)):
        package = name if file.endswith("__init__.py") else name.rpartition(".")[0]
        function = "execute_from_command_line" if name == "django.core.management" else "call"
        names = {"__name__": name, "__package__": package, "inner": last}
        path = file if file.startswith("/") else f"/site-packages/{file}"
        exec(compile(f"def {function}(): inner()", path, "exec"), names)  # noqa: S102
        last = names[function]
    return last


@pytest.mark.parametrize(
    ("modules", "place"),
    [
        ([OWN], "at shop/search/__init__.py:1"),
        ([OWN, APP, LIBRARY], "in whoosh/index.py:1, called at shop/search/__init__.py:1"),
        ([*MANAGE, APP, ORM, LIBRARY], "in whoosh/index.py:1, called at oscar/views.py:1"),
        ([*MANAGE, APP, ORM], "in django/db/query.py:1, called at oscar/views.py:1"),
        ([*MANAGE, ORM], "at django/db/query.py:1"),
        ([SCRIPT, LIBRARY], "at whoosh/index.py:1"),
        ([MANAGE[0]], "at manage.py:1"),
    ],
)
def test_refusal(modules, place):
    program = through(modules, partial(subprocess.run, ["true"]))
    assert f"a real process {place}: " in str(run_call(int, {"web": program}).violation)


@pytest.mark.parametrize(
    ("modules", "line"),
    [
        ([*MANAGE, APP, ORM, DRIVER], "oscar/views.py:1"),
        ([*MANAGE, OWN, APP, ORM], "shop/search/__init__.py:1"),
        ([*MANAGE, ORM], "django/db/query.py:1"),
    ],
)
def test_error(modules, line):
    program = through(modules, {}.popitem)
    assert f"KeyError in web at {line}: " in str(run_call(int, {"web": program}).violation)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("modules", "line"),
    [
        ([OWN, APP], "__init__.py:1"),
        ([APP], "oscar/views.py:1"),
        (["http.client http/client.py"], "client.py:1"),
    ],
)
def test_counts_of_a_search_name_the_error_and_its_line(modules, line):
    program = through(modules, partial(os.stat, "/data/missing"))

    def script(cluster):
        yield cluster.clients[0].call(program)

    search = Simulation(with_functions({"web": program}, expected_errors=OSError), script)._search(1)
    assert [*search.errors] == [*search.unknown] == [f"FileNotFoundError at {line}"]
