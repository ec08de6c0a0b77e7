"""Imports behave as in plain Python, at the first start and at later ones."""

import re
import runpy
import sys
from functools import partial
from importlib import import_module
from types import ModuleType

import pytest
from prometheus_client import REGISTRY as METRICS

from quorker import App, InvalidInput
from tests.sim.programs.running import run_call, run_script, value_of

pytestmark = pytest.mark.slow

TRACEBACKS = """
import importlib, traceback

def frames(statement):
    try:
        exec(statement)
    except Exception as error:
        return type(error).__name__, [(each.filename, each.name) for each in traceback.extract_tb(error.__traceback__)]

WAYS = ["import {}", "from {} import x", "__import__('{}')", "importlib.import_module(name='{}')"]
NAMES = ["absent", "json.absent", "own_shop.absent", "own_shop.broken", "own_shop.typo", "shared_broken"]
found = {(way, name): frames(way.format(name)) for way in WAYS for name in NAMES}

def result():
    return found
"""
REGISTRY = """
tables = set()

def define(name):
    if name in tables:
        raise RuntimeError(f"{name} is already defined")
    tables.add(name)
"""
DEFINES = "import registry\nregistry.define('item')\n"
VALIDATOR = """
from pydantic.v1 import BaseModel, validator

class Item(BaseModel):
    name: str

    @validator("name")
    def strip(cls, name):
        return name.strip()
"""
PATCHER = """
patched = set()
is_module_patched = is_monkey_patched = patched.__contains__

def {}():
    patched.add("socket")
"""
WAITS = "import time\ntime.sleep(1000)\n"
REMARK = "has worked at an earlier start"


@pytest.fixture(autouse=True)
def write(tmp_path, monkeypatch):
    def write(name, text=""):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)

    write("site-packages/registry.py", REGISTRY)
    for folder in (tmp_path / "site-packages", tmp_path):
        monkeypatch.syspath_prepend(folder)
    monkeypatch.chdir(tmp_path)
    yield write
    for name, module in sys.modules.copy().items():
        if str(getattr(module, "__dict__", {}).get("__file__")).startswith(str(tmp_path)):
            del sys.modules[name]


def crash(cluster, client):
    cluster.inject("crash", "web", ms=100)
    yield cluster.sleep(500)


def test_a_failed_import_has_pythons_own_traceback(write, tmp_path):
    write("tracebacks.py", TRACEBACKS)
    write("own_shop/__init__.py")
    write("own_shop/broken.py", "from . import absent_too\n")
    write("own_shop/typo.py", "import json\njson.laods\n")
    write("site-packages/shared_broken.py", "import absent\n")
    (call,) = run_call("tracebacks:result").check().history
    assert call.value == runpy.run_path(str(tmp_path / "tracebacks.py"))["found"]


@pytest.mark.parametrize("options", [{}, {"app": App("shop"), "workers_on": ["web"]}])
@pytest.mark.parametrize("library", ["sqlmodel", "advanced_alchemy"])
def test_libraries_that_keep_tables_need_no_option(write, monkeypatch, library, options):
    """The installed package with further tables must use the same copy as the program."""
    monkeypatch.delitem(sys.modules, library, raising=False)
    write(f"site-packages/{library}.py", REGISTRY)
    write("site-packages/accounts.py", f"from {library} import define\ndefine('user')\n")
    uses = f"import accounts, {library} as orm\norm.define('item')\nassert orm.tables == {{'user', 'item'}}\n"
    write("web.py", uses + WAITS)
    run_script(crash, {"web": "web.py"}, **options).check()


@pytest.mark.parametrize(
    "statement",
    [
        "logging.config.dictConfig({'version': 1, 'formatters': {'a': {'()': 'audit.logs.Formatter'}}})",
        "logging.config.dictConfig({'version': 1, 'formatters': {'a': {'class': 'audit.logs.Formatter'}}})",
        "logging.config.dictConfig({'version': 1, 'handlers': {'a': {'class': 'audit.logs.Handler'}}})",
        "importlib.metadata.EntryPoint('a', 'audit.logs:Handler', 'b').load()",
        "importlib.__import__('audit.logs')",
        "pkgutil.resolve_name('audit.logs:Handler')",
    ],
)
def test_python_may_be_the_first_to_import_an_own_package(write, statement):
    write("audit/__init__.py", "imports = []")
    write("audit/logs.py", "from logging import *\nfrom . import imports\nimports.append(1)")
    checks = "import audit\nassert audit.imports == [1]\n"
    write("web.py", f"import importlib.metadata, logging.config, pkgutil\n{statement}\n{checks}{WAITS}")
    run_script(crash, {"web": "web.py"}).check()
    assert "audit" not in sys.modules


@pytest.mark.parametrize("own_packages", [[], ["prometheus_client", "exporter"]])
@pytest.mark.parametrize("is_imported", [False, True])
def test_each_process_may_define_a_prometheus_metric_once(write, request, is_imported, own_packages):
    write("site-packages/exporter.py", "from prometheus_client import Counter")
    write("metrics.py", "import exporter\nlikes = exporter.Counter('likes', '')\nlikes.inc()")
    write(
        "web.py",
        "from prometheus_client import GC_COLLECTOR, REGISTRY\nREGISTRY.unregister(GC_COLLECTOR)\n"
        f"import metrics\nmetrics.likes.inc()\nassert REGISTRY.get_sample_value('likes_total') == 2\n{WAITS}",
    )
    write("twice.py", "import exporter, metrics\nexporter.Counter('likes', '')")
    if is_imported:
        request.addfinalizer(partial(METRICS.unregister, import_module("metrics").likes))
    before = [each.name for each in METRICS.collect()]
    run_script(crash, {"web": "web.py", "other": "web.py"}, own_packages=own_packages).repeated().check()
    assert "Duplicated timeseries" in run_call(int, {"web": "twice.py"}).violation.detail
    assert [each.name for each in METRICS.collect()] == before


@pytest.mark.parametrize("folder", ["", "site-packages/"])
@pytest.mark.parametrize("function", ["gevent.monkey.patch_all", "eventlet.patcher.monkey_patch"])
def test_a_monkey_patch_is_refused_before_it_changes_anything(write, function, folder):
    library, module, name = function.split(".")
    write(f"site-packages/{library}/__init__.py", f"from . import {module}")
    write(f"site-packages/{library}/{module}.py", PATCHER.format(name))
    write(f"{folder}green.py", f"import {library}\n{function}()")
    write("web.py", "import green")
    for _ in range(2):
        detail = run_call(int, {"web": "web.py"}).violation.detail
        assert re.search(f"monkey patch of {library} .*green.py:2.* skip the patch", detail)
    patcher = sys.modules[f"{library}.{module}"]
    assert not patcher.patched
    getattr(patcher, name)()
    with pytest.raises(InvalidInput, match=f"{library} has patched"):
        run_call(int)


def test_each_process_may_define_a_validator_of_pydantic_1_once(write):
    write("web.py", VALIDATOR + WAITS)
    write("twice.py", VALIDATOR * 2)
    run_script(crash, {"web": "web.py", "other": "web.py"}).repeated().check()
    assert "duplicate validator" in run_call(int, {"web": "twice.py"}).violation.detail


@pytest.mark.parametrize("web", ["web.py", ["web.py &", "time:time"]])
@pytest.mark.parametrize("main", [DEFINES, "import models\n"])
def test_a_failure_of_a_restart_names_the_candidates(write, main, web):
    write("models.py", DEFINES)
    write("web.py", main + WAITS)
    detail = run_script(crash, {"web": web}).violation.detail
    assert REMARK in detail
    assert detail.endswith("`own_packages` of Programs: registry)")
    run_script(crash, {"web": web}, own_packages=["registry"]).check()


@pytest.mark.parametrize("first", ["same program", "other program", "test"])
def test_the_first_import_may_precede_the_run(write, first):
    write("models.py", DEFINES)
    write("migrate.py", "import models\n")
    write("web.py", (DEFINES if first == "same program" else "import models\n") + WAITS)
    if first == "test":
        import_module("models")
    else:
        run_call(int, {"web": "web.py" if first == "same program" else "migrate.py"}).check()
    assert REMARK in run_call(int, {"web": "web.py"}).violation.detail


def test_a_library_that_is_not_in_the_traceback_is_a_candidate(write):
    write("site-packages/bases.py", "from registry import define")
    write("web.py", f"import bases\nbases.define('item')\n{WAITS}")
    assert run_script(crash, {"web": "web.py"}).violation.detail.endswith(": registry, bases)")


def test_sqlalchemy_is_a_candidate_with_its_plugins(write):
    """SQLAlchemy-Continuum listens to all mappers, so a copy of that plugin alone is not enough."""
    write(
        "site-packages/plugin.py", "from sqlalchemy import Column, MetaData, Table\nmetadata = MetaData()\n"
    )
    write("site-packages/migrator.py", "import sqlalchemy\n")
    write("models.py", "import plugin\nplugin.Table('item', plugin.metadata, plugin.Column('id'))\n")
    write("web.py", "import migrator, models\n" + WAITS)
    names = run_script(crash, {"web": "web.py"}).violation.detail.rpartition(": ")[2].rstrip(")").split(", ")
    assert names[:2] == ["plugin", "sqlalchemy"]
    assert "migrator" in names
    run_script(crash, {"web": "web.py"}, own_packages=["plugin", "sqlalchemy", "migrator"]).check()


def test_a_module_without_a_file_is_no_candidate(write, monkeypatch):
    """Cython makes such a module for the type of its functions."""
    monkeypatch.setitem(sys.modules, "_cython_3", ModuleType("_cython_3"))
    write("web.py", f"import _cython_3\n{DEFINES}{WAITS}")
    assert run_script(crash, {"web": "web.py"}).violation.detail.endswith(": registry)")


def test_code_that_has_never_worked_gets_no_remark(write):
    write("models.py", f"{DEFINES}registry.define('item')\n")
    write("web.py", "import models\n")
    for _ in range(2):
        assert REMARK not in run_call(int, {"web": "web.py"}).violation.detail


def test_an_error_long_after_a_restart_gets_no_remark(write):
    write("web.py", f"import time\ntime.sleep(0.3)\n{DEFINES}registry.define('item')\n")
    assert REMARK not in run_script(crash, {"web": "web.py"}).violation.detail


def test_a_bug_of_a_restart_without_a_library_gets_no_remark(write):
    saves = "import os, registry\nassert not os.listdir('/data')\nos.fsync(os.open('/data/a', os.O_CREAT))\n"
    write("web.py", saves + WAITS)
    assert REMARK not in run_script(crash, {"web": "web.py"}).violation.detail


def test_the_remark_first_names_the_files_that_a_crash_has_damaged(write):
    """The program saves its settings without `fsync`, and a library parses them."""
    write("site-packages/settings.py", "def load(path):\n    assert open(path).read() == 'x' * 9000\n")
    write(
        "web.py",
        "import os, settings\n"
        "if os.listdir('/data'):\n    settings.load('/data/config')\n"
        "with open('/data/config', 'w') as file:\n"
        "    os.fsync(file.fileno())\n    file.write('x' * 9000)\n" + WAITS,
    )

    def crashes(cluster, client):
        for _ in range(20):  # One crash may keep all data.
            yield from crash(cluster, client)

    detail = run_script(crashes, {"web": "web.py"}).violation.detail
    assert detail.index("lost unsynced data of config") < detail.index("`own_packages`")


def test_lazy_import_gets_an_own_django_although_the_test_has_one(write):
    settings = import_module("django.conf").settings
    was_configured = settings.configured
    write("web.py", "lazy from django.conf import settings\nsettings.configure()\n" + WAITS)
    for _ in range(2):
        run_call(int, {"web": "web.py"}).check()
    assert settings.configured == was_configured


def test_function_that_a_shared_module_imports_lazily_is_simulated(monkeypatch):
    helper = ModuleType("lazy_helper")
    monkeypatch.setitem(sys.modules, helper.__name__, helper)
    with monkeypatch.context() as patch:  # A loaded module would be bound at once.
        patch.delitem(sys.modules, "uuid")
        exec("lazy from uuid import uuid7\ndef new_id(): return str(uuid7())", vars(helper))  # noqa: S102
    run_call(int).check()
    helper.new_id()
    assert value_of(helper.new_id) == value_of(helper.new_id)


def test_reloading_the_environment_keeps_the_variables_of_a_program(write):
    write("web.py", "import os\nos.environ['OWN'] = '1'\nos.reload_environ()\nos.environ['OWN']\n" + WAITS)
    run_call(int, {"web": "web.py"}).check()
