"""A function that would replace another under one name is refused, but a reload is not."""

import importlib
import sys

import pytest

from quorker.errors import ConfigurationError

SHARED = """
from functools import wraps

from quorker import App, TaskGroup

app, group = App("shop"), TaskGroup()
app.include(group)

def exporter(region, decorate=app.task):
    @decorate
    async def export():
        return region, export

def either(is_european):
    if is_european:
        async def export(): ...
    else:
        async def export(): ...
    return export

def with_helpers(region):
    def helper():
        return region, helper

    @app.task(name=f"send_{region}")
    async def send(): ...

    @app.step
    def fetch(): ...

    @app.task
    async def export():
        return helper, send, fetch

def logged(function, label=None):
    @wraps(function)
    async def wrapper():
        return label, await function()
    return wrapper

async def plain(): ...

class Unequal:
    def __eq__(self, other):
        raise TypeError
"""
EXPORT = "@app.task\nasync def export(): ...\n"


@pytest.fixture
def write(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    (tmp_path / "names_shared.py").write_text(SHARED)
    yield lambda code: (tmp_path / "names_tasks.py").write_text(f"from names_shared import *\n{code}")
    for name in ("names_shared", "names_tasks"):
        sys.modules.pop(name, None)


@pytest.mark.parametrize(
    ("code", "said"),
    [
        ("exporter('eu'); exporter('us')", "two tasks are called 'export': .* give each its own name"),
        ("exporter('eu', group.task); exporter('us', group.task)", "made twice with different values"),
        ("with_helpers('eu'); with_helpers('us')", "made twice with different values"),
        ("exporter(Unequal()); exporter(Unequal())", "made twice with different values"),
        ("for n in 1, 2:\n @app.task\n async def export(n=n): ...", "made twice with different values"),
        ("for n in 1, 2: app.task(logged(plain, n))", "made twice with different values"),
        ("app.task(either(True)); app.task(either(False))", "export is defined in line 16 and in line 18"),
        (EXPORT * 2, "names_tasks.export is defined in line 2 and in line 4"),
        (
            "for n in 'ab': exporter(n, app.recurring(every=9, id='x', name=n))",
            "two recurring jobs are called 'x'",
        ),
    ],
)
def test_second_function_of_one_name_is_refused(write, code, said):
    write(code)
    with pytest.raises(ConfigurationError, match=said):
        importlib.import_module("names_tasks")


def test_refused_function_leaves_the_first_in_place(write):
    write("")
    module = importlib.import_module("names_tasks")
    module.exporter("eu")
    first = module.app.tasks["export"]
    for _ in range(2):
        with pytest.raises(ConfigurationError):
            module.exporter("us")
    assert module.app.tasks["export"] is first


def test_cell_of_a_notebook_may_run_again(write):
    write("")
    variables = dict(vars(importlib.import_module("names_tasks")))
    for cell in ("exporter('eu')", "exporter('us')", EXPORT.replace("export", "other")) * 2:
        exec(cell, variables)  # noqa: S102
    script = compile("exporter(object())", "script.py", "exec")  # Streamlit compiles a script once.
    for _ in range(2):
        exec(script, dict(variables))  # noqa: S102


@pytest.mark.parametrize(
    "code",
    [
        EXPORT,
        "@app.recurring(every=9)\n@logged\nasync def export(): ...",
        "exporter(object())",
        "exporter(object(), group.task)",
        "exporter(['eu']); exporter(['eu'])",
        "with_helpers('eu'); with_helpers('eu')",
        "app.task(plain); app.task(plain)",
    ],
)
def test_reload_and_second_import_are_accepted(write, caplog, code):
    write(code)
    module = importlib.import_module("names_tasks")
    write(f"\n\n{code}")
    importlib.reload(module)
    del sys.modules["names_tasks"]
    importlib.import_module("names_tasks")
    assert caplog.messages == []


def test_function_may_be_registered_again_after_its_module_was_reloaded(write, caplog):
    write("@logged\nasync def export(): ...")
    module = importlib.import_module("names_tasks")
    module.app.task(module.export)
    module.app.task(importlib.reload(module).export)
    assert caplog.messages == []
