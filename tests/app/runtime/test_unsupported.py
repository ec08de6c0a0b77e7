"""What cannot work says so, with the remedy, when the app is opened."""

import subprocess
import sys
from types import SimpleNamespace

import pytest

from quorker import App
from quorker_core.errors import ConfigurationError


@pytest.mark.slow
def test_sync_tasks_defined_in_a_script_on_standard_input_are_refused(tmp_path) -> None:
    script = """
from quorker import App

app = App("typed")


@app.task
def plain() -> None: ...


app.node("data", workers=1).__enter__()
"""
    ran = subprocess.run(
        [sys.executable], input=script, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=60
    )
    assert "tasks from a prompt or from standard input have none: put them in a file" in ran.stderr


@pytest.mark.slow
def test_error_explains_that_the_module_was_both_run_as_a_script_and_imported(tmp_path) -> None:
    (tmp_path / "site_app.py").write_text("""
from quorker import App, NotConnected

app = App("site")

if __name__ == "__main__":
    import site_app

    with app.node("data", workers=0):
        try:
            site_app.app.job("a").state()
        except NotConnected as error:
            print(error)
""")
    command = [sys.executable, "site_app.py"]
    said = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, check=True).stdout
    assert "its module was started as a script and imported too" in said


@pytest.mark.parametrize(
    ("library", "patcher", "question"),
    [("gevent", "gevent.monkey", "is_module_patched"), ("eventlet", "eventlet.patcher", "is_monkey_patched")],
)
def test_green_threads_are_refused(app: App, monkeypatch, library, patcher, question) -> None:
    patched = SimpleNamespace(**{question: lambda name: name == "socket"})
    monkeypatch.setitem(sys.modules, patcher, patched)
    for opening in (app.node(), app.connect("127.0.0.1:1")):
        with pytest.raises(ConfigurationError, match=f"{library} has patched .* gthread"):
            opening.__enter__()


def test_under_gevent_only_flask_pages_that_use_the_cluster_fail(app: App, monkeypatch, caplog) -> None:
    from flask import Flask

    from quorker.contrib.flask import init_flask

    web = Flask("site")
    web.testing = True
    init_flask(web, app, app.connect("127.0.0.1:1"))
    web.add_url_rule("/", "home", lambda: "home")
    web.add_url_rule("/job", "job", lambda: app.job("a").state())
    monkeypatch.setitem(sys.modules, "gevent.monkey", SimpleNamespace(is_module_patched=lambda _: True))
    assert web.test_client().get("/").text == "home"
    with pytest.raises(ConfigurationError, match=r"gevent has patched .* gthread"):
        web.test_client().get("/job")
    assert web.test_client().get("/").text == "home"
    assert caplog.text.count("requests that use quorker will fail, because gevent has patched") == 1
