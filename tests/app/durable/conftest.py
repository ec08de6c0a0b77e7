"""An app with an in-memory store, and a step that notes its calls."""

import pytest

from quorker import App


@pytest.fixture
def app():
    return App("durable")


@pytest.fixture
def store(app):
    with app.testing() as opened:
        yield opened


@pytest.fixture
def calls():
    return []


@pytest.fixture
def note(app, calls):
    def erase(text):
        calls.append(f"undo {text}")

    @app.step(undo=erase)
    def note(text):
        calls.append(text)
        return text

    return note
