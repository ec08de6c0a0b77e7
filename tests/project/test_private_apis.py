"""`tests/project/private-apis.md` lists every use of a private API, and each use checks its
assumption."""

import ast
import json
import re
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests.support.inherited_names import inherited_names

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "tests/project/private-apis.md").read_text()
ROWS = re.findall(r"^\| `([\w/]+\.py)` \|(.*)\| *(.*?) \|$", PAGE, re.MULTILINE)
SOURCES = [
    path
    for folder in ("core", "transport", "sim", "app", "jepsen_like")
    for path in sorted((ROOT / folder).rglob("*.py"))
    if {"mutants", "oracles"}.isdisjoint(path.parts)  # They reach into quorker itself.
]
DOCUMENTED = {"_exit", "_getframe", "_current_frames", "_asdict", "_field_defaults", "_fields", "_make", "_replace"}  # fmt: skip
# Another file of quorker defines these.
OWN = {"_made_by", "_number", "_quorker", "_requires_determinism", "_runs_in"}
PRIVATE = re.compile(r"_[A-Za-z]\w*")
PATCHES = re.compile(
    r"\b(settrace|setprofile|get_referents|get_referrers|opname|setLogRecordFactory|meta_path"
    r"|set_task_factory|__class__(?= = )|coro(?= = ))\b"
)
PATCHED_BY_NAME = re.compile(r"""["']((?:asyncio|concurrent|os|socket|threading|time|trio)\.[\w.]+)["']: """)


def private_apis(source):
    """Return the private names that the code uses but does not define, and the signs of patches."""
    defined, used = set(), set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
                defined.add(name)
            case ast.Attribute(value=ast.Name(id="self" | "cls"), attr=name):
                defined.add(name)
            case ast.Attribute(value=ast.Call(func=ast.Name(id="super"))):
                pass
            case ast.Attribute(attr=name) | ast.keyword(arg=str(name)):
                used.add(name)
            case ast.Call(
                func=ast.Name(id="getattr" | "hasattr" | "setattr"), args=[_, ast.Constant(name), *_]
            ):
                used.add(name)
            case ast.Call(func=ast.Name(id="import_module"), args=[ast.Constant(name)]):
                used.update(name.split("."))
            case ast.Subscript(value=ast.Attribute(attr="modules"), slice=ast.Constant(name)):
                used.update(name.split("."))
            case ast.Import(names=names):
                used.update(part for each in names for part in each.name.split("."))
            case ast.ImportFrom(module=module, names=names) if module != "_typeshed":
                used.update(module.split("."), [each.name for each in names])
    private = set(filter(PRIVATE.fullmatch, used - defined - DOCUMENTED - OWN))
    replaced = re.findall(r"(\w+) = .*# type: ignore\[method-assign", source)
    return {*private, *replaced, *PATCHES.findall(source), *PATCHED_BY_NAME.findall(source)}


def checks_in(path):
    return re.findall(r"^@assumption\(.*?^def (\w+)", path.read_text(), re.MULTILINE | re.DOTALL)


def test_search_finds_private_apis_and_patches():
    source = """
import celery._state
from asyncio import _enter_task
class Own:
    def _method(self, other):
        other._method(), self._field, os._exit(1), task._fut_waiter, getattr(future, "_children")
        sys.modules["_signal"], sys.settrace(None), change(result, _value=1)
"""
    assert private_apis(source) == {
        "_state",
        "_enter_task",
        "_fut_waiter",
        "_children",
        "_signal",
        "_value",
        "settrace",
    }


def test_search_finds_what_a_class_inherits_from_a_library():
    source = """
class Own(threading.Thread):
    def _bootstrap(self):
        self._target, self._field, self._method(), super()._delete()
        self._daemonic = True
    def _method(self): ...
"""
    found = inherited_names(source, lambda: {"threading": threading})
    assert found == {"_bootstrap", "_target", "_delete", "_daemonic"}


def test_page_names_every_private_api_beside_its_file():
    command = [sys.executable, "-m", "tests.support.inherited_names", *SOURCES]
    missing, inherited = [], json.loads(subprocess.check_output(command, cwd=ROOT))
    for path in SOURCES:
        file = path.relative_to(ROOT).as_posix()
        text = " ".join(what + check for listed, what, check in ROWS if listed == file)
        parts = {*private_apis(path.read_text()), *checks_in(path), *inherited[str(path)]} - DOCUMENTED
        missing += [
            f"{file}: {part}" for part in sorted(parts) if not re.search(rf"\b{part}\b", text, re.IGNORECASE)
        ]
    assert not missing, "\n".join(missing)


def test_each_listed_check_exists_and_is_called():
    listed = [(file, check) for file, _, checks in ROWS for check in re.findall(r"`(_\w+)`", checks)]
    assert [file for file, _, _ in ROWS if not (ROOT / file).exists()] == []
    assert [each for each in listed if each[1] not in checks_in(ROOT / each[0])] == []
    assert [each for each in listed if (ROOT / each[0]).read_text().count(f"{each[1]}()") < 2] == []


ALL_CHECKS = """
import importlib, sys, trio, django.conf
import django.utils.autoreload, sqlalchemy.orm, uvicorn.supervisors.basereload, werkzeug._reloader
django.conf.settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3"}})
django.setup()

async def in_a_task(check):
    return check()

for module, name in (each.split(":") for each in sys.argv[1:]):
    check = getattr(importlib.import_module(module), name)
    print(name, check() if name == "_trio_asks_the_generator" else trio.run(in_a_task, check))
"""


def test_every_assumption_holds_on_this_python_and_these_libraries():
    checks = {
        name: ".".join(path.relative_to(ROOT).with_suffix("").parts[1:])
        for path in SOURCES
        for name in checks_in(path)
    }
    command = [
        sys.executable,
        "-W",
        "error",
        "-c",
        ALL_CHECKS,
        *(f"{checks[name]}:{name}" for name in checks),
    ]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.stdout.splitlines(), done.stderr) == ([f"{name} True" for name in checks], "")
    assert len(checks) > 10
