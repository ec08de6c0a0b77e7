"""A Django task that was renamed or moved keeps its old name with `task_options(name=...)`."""

import os
import subprocess
import sys

import pytest

from quorker import App

pytestmark = pytest.mark.slow

SETTINGS = """
from quorker import App

app = App("shop")  # Without `imports`, only the task itself tells a worker process what to import.
INSTALLED_APPS = ["mail"]
OPTIONS = {{"app": "shop_settings:app", "open": lambda app: app.connect({address!r})}}
TASKS = {{"default": {{"BACKEND": "quorker.contrib.django.QuorkerBackend", "OPTIONS": OPTIONS}}}}
"""
TASKS = """
from django.tasks import task

from quorker.contrib.django import task_options


@task(takes_context=True)
@task_options(name={name!r})
def {function}(context, order):
    return f"{{context.task_result.task.name}} {{order}}"
"""
SET_UP = "import django; django.setup(); "


@pytest.fixture
def python(tmp_path, run):
    (tmp_path / "mail").mkdir()

    def python(code):
        ran = run(
            "python",
            "-B",
            "-c",
            SET_UP + code,
            PYTHONPATH=str(tmp_path),
            DJANGO_SETTINGS_MODULE="shop_settings",
        )
        return ran.stdout.strip() or ran.stderr

    return python


def test_jobs_of_the_old_and_of_the_new_code_run_and_have_results(tmp_path, python, environment):
    member = App("shop")
    with member.node(tmp_path / "data", workers=0, profile="fast") as node:
        (tmp_path / "shop_settings.py").write_text(SETTINGS.format(address=node.address))
        (tmp_path / "mail/old.py").write_text(TASKS.format(name=None, function="send"))
        ids = [python("from mail.old import send; print(send.enqueue(1).id)")]
        (tmp_path / "mail/old.py").unlink()
        (tmp_path / "mail/new.py").write_text(TASKS.format(name="mail.old.send", function="send_receipt"))
        ids.append(python("from mail.new import send_receipt; print(send_receipt.enqueue(2).id)"))
        assert [member.monitoring.job(each).summary.task for each in ids] == ["mail.old.send"] * 2
        (tmp_path / "work.py").write_text(SET_UP + "import mail.new; from shop_settings import app")
        subprocess.run(
            [sys.executable, "-m", "quorker", "worker", "work:app", "--address", node.address, "--exit-when-empty"],
            cwd=tmp_path, check=True, timeout=240,
            env=environment | {"PYTHONPATH": os.fspath(tmp_path), "DJANGO_SETTINGS_MODULE": "shop_settings"},
        )  # fmt: skip
        read = f"from mail.new import send_receipt as it; print([it.get_result(each).return_value for each in {ids}])"
        assert python(read) == "['send_receipt 1', 'send_receipt 2']"


@pytest.mark.parametrize(
    ("code", "said"),
    [
        ("import mail.old, mail.new", "mail.new.send_receipt and mail.old.send both have the name"),
        ("import mail.new, mail.old", "mail.old.send and mail.new.send_receipt both have the name"),
        (
            "from shop_settings import app; app.task(name='mail.old.send')(print); import mail.new",
            "and the task mail.old.send of the App both have the name",
        ),
    ],
)
def test_two_tasks_cannot_have_one_name(tmp_path, python, code, said):
    (tmp_path / "shop_settings.py").write_text(SETTINGS.format(address="unix:nothing"))
    (tmp_path / "mail/old.py").write_text(TASKS.format(name=None, function="send"))
    (tmp_path / "mail/new.py").write_text(TASKS.format(name="mail.old.send", function="send_receipt"))
    assert said in python(code)
