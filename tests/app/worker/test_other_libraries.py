"""A worker runs the registered function, and gets along with the libraries of the app."""

import signal
import subprocess
from contextlib import AsyncExitStack
from contextvars import ContextVar

import anyio
import pytest

from quorker_jepsen_like.commands import COMMAND
from tests.app.worker.test_app_loading import run_project


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_start_and_stop_hooks_run_in_one_async_task_and_jobs_see_their_context_variables(
    app, tmp_path, loop, caplog
):
    database, cache, stack, kept = ContextVar("database"), ContextVar("cache"), AsyncExitStack(), {}

    @app.on_worker_start
    def open_cache():
        kept["cache"] = cache.set("warm")

    @app.on_worker_start(runs_in=loop)
    async def open_database():
        kept["database"] = database.set(f"open and {cache.get()}")
        group = await stack.enter_async_context(anyio.create_task_group())
        group.start_soon(anyio.sleep_forever)
        stack.callback(group.cancel_scope.cancel)

    @app.on_worker_stop(runs_in=loop)
    async def close_database():
        await stack.aclose()
        database.reset(kept.pop("database"))

    @app.on_worker_stop
    def close_cache():
        cache.reset(kept.pop("cache"))

    @app.task(runs_in=loop)
    async def query():
        return database.get()

    @app.task(runs_in="thread")
    def query_in_thread():
        return database.get()

    with app.node(tmp_path, profile="fast"):
        assert query.enqueue().result(30) == query_in_thread.enqueue().result(30) == "open and warm"
    assert not kept
    assert not [each for each in caplog.records if each.levelname == "ERROR"]
    assert database.get(None) is None


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_failed_background_task_of_a_hook_is_logged_by_the_stop_hook(app, tmp_path, loop, caplog):
    stack = AsyncExitStack()

    async def listen():
        raise OSError("the listener is gone")

    @app.on_worker_start(runs_in=loop)
    async def start_listening():
        (await stack.enter_async_context(anyio.create_task_group())).start_soon(listen)

    @app.task(runs_in=loop)
    async def ping():
        return "pong"

    app.on_worker_stop(runs_in=loop)(stack.aclose)
    with app.node(tmp_path, profile="fast"):
        assert ping.enqueue().result(30) == "pong"
    assert "the listener is gone" in caplog.text


LEAVES_THREADS = """
import asyncio, atexit, threading
import quorker.cli
from quorker import App
quorker.cli.THREADS_SECONDS = 0.1
app = App("test")
atexit.register(print, "handlers ran", flush=True)

@app.task
async def stuck():
    threading.Thread(target=threading.Event().wait, daemon=False).start()
    await asyncio.to_thread(lambda: print("started", flush=True) or threading.Event().wait())
"""


@pytest.mark.slow
def test_sigterm_ends_a_worker_whose_task_has_left_threads(app, tmp_path):
    (tmp_path / "shop.py").write_text(LEAVES_THREADS)
    with app.node(tmp_path / "data", workers=0) as node:
        command = [*COMMAND, "worker", "shop:app", "--address", node.address, "--shutdown-timeout", "0.1"]
        with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as worker:
            try:
                assert "is up" in worker.stdout.readline()  # An earlier job could print into this line.
                app.task(name="stuck")(lambda: None).enqueue()
                assert "started\n" in worker.stdout
                worker.send_signal(signal.SIGTERM)
                assert worker.wait(60) == 0
            finally:
                worker.kill()
            assert "handlers ran" in worker.stdout.read()


@pytest.mark.slow
@pytest.mark.parametrize("preload", [False, True])
def test_worker_process_runs_the_registered_function_even_if_another_one_has_the_same_name(tmp_path, preload):
    files = {
        "library.py": """
            import functools

            def tagged(tag, function):
                return functools.wraps(function)(lambda: f"{tag}({function()})")

            def charge():
                return "charge"
        """,
        "base.py": "import quorker\napp = quorker.App('shop')",
        "tasks.py": """
            from quorker import TaskGroup
            from base import app
            from library import charge, tagged

            group = TaskGroup("group")
            group.task(tagged("grouped", charge))
            for region in ("eu", "us"):
                app.task(name=region)(tagged(region, charge))

            @app.task(name="welcome")
            def handle():
                return "welcome"

            @app.task(name="delete")
            def handle():
                return "delete"
        """,
        "main.py": f"""
            import json
            from quorker import NO_RETRY
            from tasks import *

            def make_task():
                return app.task(name="late", retry=NO_RETRY)(tagged("late", charge))

            if __name__ == "__main__":
                app.include(group)
                make_task()
                with app.node("data", workers=1, preload={preload}):
                    jobs = [task.enqueue() for task in app.tasks.values()]
                    print(json.dumps([*map(str, app.results(jobs, return_exceptions=True))]))
        """,
    }
    (*results, late), _ = run_project(tmp_path, files)
    assert results == ["eu(charge)", "us(charge)", "welcome", "delete", "grouped(charge)"]
    assert "task late does not exist in this worker process" in late


def run_job(tmp_path, tasks, options=""):
    """Return the results of two jobs of the task `work`, and the log."""
    main = f"""
        import json
        from tasks import app, work
        with app.node("data", workers=1, {options}):
            print(json.dumps([work.enqueue().result(), work.enqueue().result()]))
    """
    return run_project(tmp_path, {"tasks.py": tasks, "main.py": main})


@pytest.mark.slow
def test_cleanup_after_a_job_ends_only_the_transactions_of_that_job(tmp_path):
    tasks = """
        import threading
        from concurrent.futures import ThreadPoolExecutor
        from sqlalchemy import create_engine, text
        from sqlalchemy.orm import Session
        from quorker import App

        app, engine, background = App("shop"), create_engine("sqlite:///db"), ThreadPoolExecutor(1)
        used = {name: Session(engine) for name in ("job", "ended thread", "hook's thread", "handed over")}
        used["connection"] = engine.connect()

        def use(name):
            used[name].execute(text("select 1"))

        @app.on_process_start
        def start():
            background.submit(use, "hook's thread").result()

        @app.task
        def work():
            still_open = [name for name, each in used.items() if each.in_transaction()]
            use("job")
            use("handed over")
            background.submit(use, "handed over").result()
            background.submit(use, "connection").result()
            thread = threading.Thread(target=use, args=["ended thread"])
            thread.start()
            thread.join()
            return still_open
    """
    assert run_job(tmp_path, tasks)[0][1] == ["hook's thread", "handed over", "connection"]


@pytest.mark.slow
def test_pools_of_sqlalchemy_and_django_are_closed_before_the_fork(tmp_path):
    tasks = """
        import os
        from django.conf import settings
        from django.db import connection
        from sqlalchemy import create_engine, event, text
        from sqlalchemy.orm import Session
        from quorker import App

        app, imported_in, closed = App("shop"), os.getpid(), []
        engine = create_engine("sqlite:///db")
        event.listen(engine, "connect", lambda raw, _: raw.create_function("pid", 0, os.getpid().__int__))
        session, own, pid = Session(engine), engine.connect(), text("select pid()")
        session.execute(pid), own.execute(pid), engine.connect().close()
        in_memory = create_engine("sqlite://")
        with in_memory.begin() as setup:
            setup.execute(text("create table prices as select 7"))
        settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "django"}})
        connection.ensure_connection()
        connection.settings_dict["OPTIONS"]["pool"], connection.close_pool = True, lambda: closed.append("pool")

        @app.task
        def work():
            pids = {each.scalar(pid) for each in (session, own, engine.connect())}
            price = in_memory.connect().scalar(text("select * from prices"))
            return [pids == {os.getpid()} != {imported_in}, price, closed]
    """
    assert run_job(tmp_path, tasks, "preload=True")[0] == [[True, 7, ["pool"]]] * 2


@pytest.mark.slow
def test_app_that_keeps_a_connection_open_is_not_forked(tmp_path):
    tasks = """
        import os, socket
        from quorker import App

        app, imported_in = App("shop"), os.getpid()
        server = socket.create_server(("127.0.0.1", 0))
        client = socket.create_connection(server.getsockname())

        @app.task
        def work():
            return imported_in == os.getpid()
    """
    results, log = run_job(tmp_path, tasks, "preload=True")
    assert results == [True, True]
    assert log.count("would share a connection to 127.0.0.1:") == 1


@pytest.mark.slow
@pytest.mark.parametrize("preload", [False, True])
def test_task_of_a_script_uses_a_process_pool_with_each_start_method(tmp_path, preload):
    script = f"""
        import json, multiprocessing
        from concurrent.futures import ProcessPoolExecutor
        from quorker import NO_RETRY, App

        app = App("shop")

        class Parcel:
            grams = 0

        def pack(parcel):
            parcel.grams += 20
            return parcel

        @app.task(retry=NO_RETRY)
        def weigh(method):
            with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:
                parcel = pool.submit(pack, Parcel()).result()
            return isinstance(parcel, Parcel) and parcel.grams

        if __name__ == "__main__":
            with app.node("data", workers=1, preload={preload}):
                print(json.dumps([weigh.enqueue(each).result(60) for each in ("spawn", "forkserver", "fork")]))
    """
    assert run_project(tmp_path, {"main.py": script})[0] == [20, 20, 20]


@pytest.mark.slow
def test_process_pool_that_needs_nothing_from_the_script_does_not_run_it(tmp_path):
    script = """
        import multiprocessing
        from concurrent.futures import ProcessPoolExecutor
        from quorker import NO_RETRY, App

        multiprocessing.set_start_method("spawn")  # This raises in a process of the pool.
        app = App("shop")

        @app.task(retry=NO_RETRY)
        def distance():
            with ProcessPoolExecutor(1) as pool:
                return pool.submit(abs, -3).result()

        if __name__ == "__main__":
            with app.node("data", workers=1):
                print(distance.enqueue().result(60))
    """
    assert run_project(tmp_path, {"main.py": script})[0] == 3
