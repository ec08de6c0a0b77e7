"""Worker processes load the app like their worker does, and hooks wrap each job."""

import json
import os
import subprocess
import sys
import textwrap
from contextlib import contextmanager
from contextvars import ContextVar

import flask
import pytest

from quorker import NO_RETRY, App, JobFailed, current_job
from quorker_core.errors import ConfigurationError


def run_project(folder, files, **environment):
    """Run main.py, and return what it prints as JSON together with its log."""
    for name, text in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(textwrap.dedent(text))
    done = subprocess.run(
        [sys.executable, "main.py"],
        cwd=folder,
        env={**os.environ, **environment},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout), done.stderr


@pytest.mark.slow
def test_worker_process_loads_everything_that_built_the_app(tmp_path):
    """The module of the task imports none of the app's parts, and the script has no `__main__`
    guard."""
    files = {
        "steps.py": """
            import logging

            steps = []

            def report():
                logging.getLogger("shop").info("reporting")
                return steps
        """,
        "jobs.py": """
            import logging
            from quorker import App
            from steps import report, steps

            logging.basicConfig(level=logging.INFO, format="own format: %(message)s")
            steps.append("app")
            app = App("shop", imports=["imported"])
            app.task(report)
        """,
        "imported.py": "from steps import steps; steps.append('imports')",
        "hooks.py": """
            from jobs import app
            from steps import steps

            app.on_process_start(lambda: steps.append("start"))

            @app.around_job
            def wrap():
                steps.append("before")
                yield
                steps.append("after")
        """,
        "target.py": "from jobs import app; from steps import steps; steps.append('target')",
        "main.py": """
            import json, hooks
            from quorker.application import load_app

            app = load_app("target:app")
            with app.node("data", workers=1):
                print(json.dumps([app.tasks["report"].enqueue().result(60) for _ in range(2)]))
        """,
    }
    (first, second), log = run_project(tmp_path, files)
    assert first == ["app", "target", "imports", "start", "before", "after"]
    assert second == [*first, "before", "after"]
    assert log.count("own format: reporting") == 2


@pytest.mark.slow
def test_log_records_of_a_worker_process_reach_handlers_configured_only_in_the_worker(tmp_path):
    files = {
        "main.py": """
            import json, logging
            from quorker import App

            app = App("shop")
            audit = logging.getLogger("audit")
            audit.addHandler(logging.FileHandler("audit.log"))
            audit.propagate = False

            @app.task
            def work():
                audit.warning("once")
                logging.getLogger("noisy").info("hidden")
                try:
                    raise KeyError("x")
                except KeyError:
                    logging.getLogger("shop").info("order %d", 7, exc_info=True, extra={"user": app})

            if __name__ == "__main__":
                handler = logging.FileHandler("shop.log")
                handler.setFormatter(logging.Formatter("%(name)s %(user)s: %(message)s", defaults={"user": ""}))
                logging.basicConfig(level=logging.INFO, handlers=[handler])
                logging.getLogger("noisy").setLevel(logging.ERROR)
                with app.node("data", workers=1):
                    print(json.dumps(work.enqueue().result(60)))
        """
    }
    assert run_project(tmp_path, files) == (None, "")
    log = (tmp_path / "shop.log").read_text()
    assert log.count("shop App('shop', 1 tasks): order 7\nTraceback") == 1
    assert "KeyError: 'x'" in log
    assert "hidden" not in log
    assert (tmp_path / "audit.log").read_text() == "once\n"


DJANGO = {
    "shop/__init__.py": "",
    "shop/settings.py": """
        import prepared
        assert prepared.is_ready
        INSTALLED_APPS = ["shop"]
        DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}
    """,
    "shop/models.py": """
        from django.db import models

        class Order(models.Model):
            id = models.AutoField(primary_key=True)
    """,
    "shop/tasks.py": """
        from quorker import NO_RETRY
        from shop.jobs import app
        from shop.models import Order

        @app.task(retry=NO_RETRY)
        def table():
            return Order._meta.db_table
    """,
}
RUN_TABLE = """
import json
from shop.tasks import app, table
with app.node("data", workers=1):
    print(json.dumps(table.enqueue().result(60)))
"""


@pytest.mark.slow
def test_django_is_set_up_before_an_app_whose_module_imports_models(tmp_path):
    files = {
        "prepared.py": "is_ready = True",
        "shop/jobs.py": "import shop.models, quorker; app = quorker.App('shop')",
        "main.py": f"import django; django.setup(){RUN_TABLE}",
    }
    assert run_project(tmp_path, DJANGO | files, DJANGO_SETTINGS_MODULE="shop.settings")[0] == "shop_order"


@pytest.mark.slow
def test_django_is_set_up_after_importing_an_app_module_that_its_setup_depends_on(tmp_path):
    files = {
        "prepared.py": "is_ready = False",
        "shop/jobs.py": "import prepared, quorker; prepared.is_ready = True; app = quorker.App('shop')",
        "main.py": f"import django, shop.jobs; django.setup(){RUN_TABLE}",
    }
    assert run_project(tmp_path, DJANGO | files, DJANGO_SETTINGS_MODULE="shop.settings")[0] == "shop_order"


@pytest.mark.slow
def test_hook_registered_only_under_main_is_reported_as_missing_in_the_worker_process(tmp_path):
    files = {
        "main.py": """
            import json
            from quorker import NO_RETRY, App, JobFailed

            app = App("shop")

            @app.task(retry=NO_RETRY)
            def work(): ...

            def open_pool(): ...

            def wrap():
                yield

            if __name__ == "__main__":
                app.on_process_start(open_pool)
                app.around_job(wrap)
                with app.node("data", workers=1):
                    try:
                        work.enqueue().result(60)
                    except JobFailed as error:
                        print(json.dumps(str(error)))
        """
    }
    error, log = run_project(tmp_path, files)
    assert "the hook wrap does not exist in this worker process" in error
    assert "the hook open_pool does not exist in this worker process" in log


@pytest.mark.slow
def test_worker_process_skips_a_module_that_opens_a_node_on_import_and_still_runs_tasks(tmp_path):
    files = {
        "work.py": "def add(a, b): return a + b",
        "wsgi.py": """
            import quorker, work
            app = quorker.App("shop")
            add = app.task(work.add)
            with app.node("data", workers=1):
                print(add.enqueue(1, 2).result(60))
        """,
        "main.py": "import wsgi",
    }
    result, log = run_project(tmp_path, files)
    assert result == 3
    assert "this worker process runs without wsgi" in log


@pytest.mark.slow
def test_worker_process_skips_a_module_that_is_not_on_sys_path_and_still_runs_tasks(tmp_path):
    files = {
        "work.py": "def add(a, b): return a + b",
        "plugins/jobs.py": "import quorker, work; app = quorker.App('shop'); add = app.task(work.add)",
        "main.py": """
            from quorker.runtime.importing import ModuleLocation, import_located
            jobs = import_located(ModuleLocation("jobs", "plugins/jobs.py"))
            with jobs.app.node(__file__ + ".data", workers=1):
                print(jobs.add.enqueue(1, 2).result(60))
        """,
    }
    result, log = run_project(tmp_path, files)
    assert result == 3
    assert "this worker process runs without jobs: No module named 'jobs'" in log


@pytest.mark.slow
def test_tasks_of_a_wsgi_file_run_under_uwsgi(tmp_path):
    """The script does what uWSGI does for its option wsgi-file, without its option
    enable-threads."""
    files = {
        "shop.wsgi": """
            import quorker
            app = quorker.App("shop")

            @app.task(retry=quorker.NO_RETRY)
            def add(a, b):
                return a + b
        """,
        "main.py": """
            import sys, types
            sys.executable = "/usr/bin/uwsgi"
            sys.modules["uwsgi"] = types.SimpleNamespace(has_threads=0)
            web = sys.modules["uwsgi_file_shop"] = types.ModuleType("uwsgi_file_shop")
            web.__file__ = "shop.wsgi"
            exec(compile(open("shop.wsgi").read(), "shop.wsgi", "exec"), vars(web))
            with web.app.node("data", workers=1):
                print(web.add.enqueue(1, 2).result(60))
        """,
    }
    result, log = run_project(tmp_path, files)
    assert result == 3
    assert "start uWSGI with its option enable-threads" in log
    assert "runs without uwsgi_file_shop" not in log


# ---------------------------------------- around_job

job_of_hook = ContextVar("job_of_hook")


def add_task_that_reads_the_hook(app, runs_in):
    def read():
        return job_of_hook.get()

    async def aread():
        return job_of_hook.get()

    @app.around_job
    def remember():
        job_of_hook.set(current_job.id)
        yield

    return app.task(runs_in=runs_in, retry=NO_RETRY)(aread if runs_in in ("trio", "asyncio") else read)


@pytest.mark.parametrize("runs_in", ["process", "thread", "trio", "asyncio"])
def test_around_job_hook_wraps_every_kind_of_task_in_app_testing(app, quorker, runs_in):
    job = add_task_that_reads_the_hook(app, runs_in).enqueue()
    assert job.result() == job.id


@pytest.mark.trio
@pytest.mark.parametrize("runs_in", ["thread", "trio", "asyncio"])
async def test_around_job_hook_wraps_the_tasks_that_run_inside_a_worker(app, serve, runs_in):
    task = add_task_that_reads_the_hook(app, runs_in)
    async with serve(app):
        job = await task.aenqueue()
        assert await job.aresult() == job.id


def test_each_job_gets_its_own_flask_context(app, quorker):
    app.around_job(flask.Flask("web").app_context)

    @app.task
    def count():
        flask.g.count = flask.g.get("count", 0) + 1
        return flask.g.count

    assert [count.enqueue().result() for _ in range(2)] == [1, 1]


def test_around_job_hooks_nest_and_see_an_exception_but_cannot_suppress_it(app, quorker):
    steps = []

    def hook(name):
        steps.append(name)
        try:
            yield
        except KeyError as error:
            steps.append(f"{name} saw {error}")

    app.around_job(lambda: hook("outer"))
    app.around_job(contextmanager(lambda: hook("inner")))

    @app.task(retry=NO_RETRY)
    def fail():
        raise KeyError("x")

    with pytest.raises(JobFailed, match="KeyError"):
        fail.enqueue().result()
    assert steps == ["outer", "inner", "inner saw 'x'", "outer saw 'x'"]
    with pytest.raises(KeyError):
        fail()
    assert len(steps) == 4, "a direct call is no job"


def test_function_that_cannot_wrap_a_job_is_refused():
    app = App("shop")

    async def async_hook():
        yield

    for wrong in (async_hook, "text"):
        with pytest.raises(ConfigurationError, match="give it a sync generator function"):
            app.around_job(wrong)
    app.around_job(lambda: None)
    work = app.task(name="work", retry=NO_RETRY)(lambda: None)
    with app.testing(), pytest.raises(JobFailed, match="returned None: write `yield`"):
        work.enqueue().result()
