"""What happens if Celery, kombu, Dramatiq or Django rename a private name that quorker knows."""

import subprocess
import sys
from unittest.mock import Mock

import pytest
from dramatiq import Message

from quorker import App
from quorker.contrib.dramatiq import QuorkerResults

pytestmark = pytest.mark.slow

RENAMING = r"""
import re, sys
from importlib.machinery import SourceFileLoader

URL, NAMES = sys.argv[1], re.compile(rf"\b({'|'.join(sys.argv[2:])})\b")

def get_code(self, name, real=SourceFileLoader.get_code):
    if name.startswith(("celery", "kombu", "dramatiq", "django.tasks")):
        source, count = NAMES.subn(r"\1_renamed", self.get_source(name))
        if count:
            return compile(source, self.path, "exec")
    return real(self, name)

SourceFileLoader.get_code = get_code
"""


@pytest.fixture
def run_renamed(tmp_path):
    """Runs a program with libraries whose source has other names, and counts its warnings."""

    def run(names, program):
        with App("shop").node(tmp_path, listen="127.0.0.1:0", workers=0, profile="fast") as member:
            command = [
                sys.executable,
                "-c",
                RENAMING + program,
                f"quorker://{member.address}",
                *names.split(),
            ]
            done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
        assert done.returncode == 0, done.stderr
        return done.stderr.count("quorker relies on")

    return run


def test_celery_warns_and_keeps_results(run_renamed):
    program = """
import celery
app = celery.Celery(broker=URL, backend=URL)
result = app.send_task("add")
app.backend.mark_as_done(result.id, 7)
assert app.GroupResult("a", [app.AsyncResult(result.id)]).get(timeout=60) == [result.get(timeout=60)] == [7]
assert app.control.purge() == 1
"""
    assert run_renamed("_set_with_state _pending_results _pending_messages _purge", program) == 2


@pytest.mark.parametrize(
    ("name", "feature"), [("_size", "the transport for Celery"), ("compatible_transports", "a Celery worker")]
)
def test_celery_refuses_what_could_go_wrong(run_renamed, name, feature):
    program = f"""
import celery, celery.worker.consumer, pytest, quorker
with pytest.raises(quorker.QuorkerError, match="{feature} cannot run"):
    celery.Celery(broker=URL, backend=URL).send_task("add")
"""
    assert run_renamed(name, program) == 0


def test_dramatiq_needs_no_private_name(run_renamed):
    program = """
import dramatiq, dramatiq.results
from quorker.contrib.dramatiq import QuorkerBroker, QuorkerResults
dramatiq.set_broker(broker := QuorkerBroker(URL))
broker.add_middleware(dramatiq.results.Results(backend=QuorkerResults(URL), store_results=True))
divisors = [1, 0]
divide = dramatiq.actor(lambda: 7 // divisors.pop(), actor_name="divide", min_backoff=1)
(worker := dramatiq.Worker(broker, worker_threads=1, worker_timeout=50)).start()
assert divide.send().get_result(block=True, timeout=30_000) == 7
worker.stop()
"""
    assert run_renamed("_exception _store", program) == 0


def test_subclass_can_override_the_method_that_dramatiq_documents():
    class Recording(QuorkerResults):
        _store, client = Mock(), None

    backend, message = Recording("quorker://127.0.0.1:1"), Message("default", "add", (), {}, {})
    backend.store_result(message, 7, 1000)
    backend.store_exception(message, KeyError(), 1000)
    assert Recording._store.call_count == 2


def test_django_backend_refuses_to_run_without_return_values(run_renamed):
    program = """
import django.conf, pytest, quorker
django.conf.settings.configure(TASKS={"default": {"BACKEND": "quorker.contrib.django.QuorkerBackend"}})
django.setup()
from django import tasks

def echo(value):
    return value

with pytest.raises(quorker.QuorkerError, match="the backend for Django's tasks cannot run"):
    tasks.task(echo)
"""
    assert run_renamed("_return_value", program) == 0
