"""`manage.py quorker`, and the commands of quorker in a Django project."""

import re
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from quorker import App

pytestmark = pytest.mark.slow

MANAGE = str(Path(__file__).with_name("project") / "manage.py")


@contextmanager
def running(words, directory, environment, ready):
    """Yield the output of `manage.py quorker` up to its line `ready`. The rest is added later."""
    with subprocess.Popen(
        [sys.executable, MANAGE, "quorker", *words],
        cwd=directory, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
    ) as process:  # fmt: skip
        lines = []
        try:
            while ready not in "".join(lines):
                lines.append(process.stdout.readline())
                assert lines[-1], "".join(lines)
            yield lines
        finally:
            process.terminate()
            lines.append(process.communicate(timeout=60)[0])
    assert process.returncode == 0, "".join(lines)


@pytest.fixture
def only_manage_py(environment):
    """Only manage.py knows where the project and its settings are."""
    return {
        name: value
        for name, value in environment.items()
        if name not in ("PYTHONPATH", "DJANGO_SETTINGS_MODULE")
    }


def test_worker_runs_all_kinds_of_tasks_in_the_cluster_of_the_settings(tmp_path, only_manage_py, run):
    member = App("store")
    with member.node(tmp_path / "data", workers=0, profile="fast") as node:
        environment = only_manage_py | {"STORE_CLUSTER": node.address}
        words = ["worker", "--workers", "1", "--settings", "store.settings"]
        with running(words, tmp_path, environment, "the worker is up") as log:
            results = [
                run(
                    "python",
                    MANAGE,
                    "quorker",
                    "job",
                    "enqueue",
                    task,
                    "--wait",
                    "120",
                    STORE_CLUSTER=node.address,
                )
                for task in ("store.emails.send_newsletter", "store.tasks.django_table", "app_table")
            ]
        assert [job.id for job in member.schedules.list()] == ["store.tasks.report"]
    assert [ran.stdout.split()[-1:] for ran in results] == [
        ["'sent'"],
        ["'store_order'"],
        ["'store_order'"],
    ], results
    assert "".join(log).count("the newsletter is out") == 1


def test_development_server_runs_a_task(tmp_path, only_manage_py, run):
    with running(["dev", "--fresh", "--port", "0"], tmp_path, only_manage_py, "Ctrl-C stops\n") as log:
        address = re.search(r"QUORKER_ADDRESS=(\S+)", "".join(log))[1]
        ran = run("quorker", "job", "enqueue", "store.tasks.echo", "5", "--wait", "120", "--address", address)
    assert ran.stdout.endswith("succeeded: 5\n"), ran.stderr


def test_wrong_settings_and_options_print_a_short_error_and_set_the_exit_code(run):
    mistakes = [
        (
            run("quorker", "worker", "store.tasks:app", DJANGO_SETTINGS_MODULE=""),
            "set DJANGO_SETTINGS_MODULE",
        ),
        (run("quorker", "worker", "store.tasks:app"), "it uses models before Django is set up"),
        (run("quorker", "node", "store.jobs:app", DJANGO_SETTINGS_MODULE=""), "set DJANGO_SETTINGS_MODULE"),
        (
            run("quorker", "worker", "store.jobs:app", DJANGO_SETTINGS_MODULE="store.setings"),
            "DJANGO_SETTINGS_MODULE is 'store.setings': no module",
        ),
        (
            run("python", MANAGE, "quorker", "--backend", "mail", "status"),
            "the backends of quorker are: default",
        ),
        (run("python", MANAGE, "quorker", "worker", "--wokers", "1"), "--wokers"),
    ]
    for ran, said in mistakes:
        assert ran.returncode != 0
        assert said in ran.stderr
        assert ran.stderr.count("\n") == 1, ran.stderr


PLAIN_SETTINGS = """
import os
SECRET_KEY = "of the tests only"
INSTALLED_APPS = ["plain"]
TASKS = {"default": {
    "BACKEND": "quorker.contrib.django.QuorkerBackend",
    "OPTIONS": {"open": lambda app: app.connect(os.environ["PLAIN_CLUSTER"])},
}}
"""
PLAIN_TASKS = """
from django.tasks import task

@task
def double(number):
    return 2 * number
"""
PLAIN_CALLER = """
import django; django.setup()
from plain.tasks import double
from quorker.contrib.django_app import app
assert not app.monitoring.queues()  # The App connects by itself, before the first enqueue.
print(double.enqueue(21).id)
"""


def test_project_needs_only_the_tasks_setting_to_run_its_tasks(tmp_path, run):
    (tmp_path / "plain").mkdir()
    for name, text in {"__init__": "", "settings": PLAIN_SETTINGS, "tasks": PLAIN_TASKS}.items():
        (tmp_path / f"plain/{name}.py").write_text(text)
    member = App("django")
    with member.node(tmp_path / "data", workers=0, profile="fast") as node:
        variables = {"DJANGO_SETTINGS_MODULE": "plain.settings", "PLAIN_CLUSTER": node.address}
        caller = run("python", "-c", PLAIN_CALLER, **variables)
        words = ["worker", "quorker.contrib.django_app:app", "--exit-when-empty", "--address", node.address]
        worker = run("quorker", *words, **variables)
        assert (caller.returncode, worker.returncode) == (0, 0), caller.stderr + worker.stderr
        assert member.job(caller.stdout.strip()).result() == 42
