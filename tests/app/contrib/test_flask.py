"""A Flask project with an application factory, and the mistakes that its author makes first."""

import sys
from types import ModuleType

import pytest
from flask import Flask

from quorker import App, NotConnected
from quorker.application import load_app
from quorker.contrib.flask import init_flask
from quorker_core.errors import ConfigurationError


def test_flask_command_opens_the_connection_when_it_needs_it(app, tmp_path):
    web = Flask("test")
    opener = init_flask(web, app, app.node(tmp_path / "data", profile="fast", workers=0))

    @app.task
    async def noop() -> None: ...

    @web.cli.command("migrate")
    def migrate():
        print(app.is_connected)

    @web.cli.command("send")
    def send():
        print(noop.enqueue().state())

    assert web.test_cli_runner().invoke(args=["migrate"]).output == "False\n"
    with pytest.raises(NotConnected):
        noop.enqueue()
    with web.app_context(), pytest.raises(NotConnected):
        App("other").gateway()
    with Flask("other").app_context(), pytest.raises(NotConnected):
        noop.enqueue()
    assert not app.is_connected
    try:
        assert web.test_cli_runner().invoke(args=["send"], catch_exceptions=False).stdout == "Enqueued\n"
    finally:
        opener.close()


@pytest.fixture
def wsgi(monkeypatch):
    module = ModuleType("some_wsgi")
    vars(module).update(__file__="some_wsgi.py", app=Flask("test"), create_app=lambda: None)
    monkeypatch.setitem(sys.modules, "some_wsgi", module)
    monkeypatch.setattr(sys, "path", [*sys.path])
    return module


@pytest.mark.parametrize("attribute", ["app", "create_app"])
def test_loading_the_wrong_attribute_suggests_the_quorker_app_of_the_module(wsgi, attribute):
    wsgi.jobs = App("shop")
    with pytest.raises(ConfigurationError, match=r"not an App: write some_wsgi:jobs$"):
        load_app(f"some_wsgi:{attribute}")


@pytest.mark.parametrize("attribute", ["app", "create_app", "create_app()"])
def test_loading_an_app_factory_says_to_call_it_at_module_level(wsgi, attribute):
    with pytest.raises(ConfigurationError, match="call it at the top level of a module"):
        load_app(f"some_wsgi:{attribute}")


def test_connect_says_that_it_does_not_read_the_configuration_file(app, monkeypatch):
    monkeypatch.delenv("QUORKER_ADDRESS", raising=False)
    with pytest.raises(ConfigurationError, match=r"Only the commands read quorker\.toml"):
        app.connect()
