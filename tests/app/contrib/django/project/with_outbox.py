"""The tests of the outbox in a Django project with two databases. test_outbox.py runs them."""

import re
from importlib import import_module
from pathlib import Path
from unittest.mock import Mock

import django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction
from django.test import TestCase, override_settings

from quorker import InvalidInput
from quorker.contrib.django.outbox import Outbox
from quorker.contrib.django.outbox.apps import OutboxConfig
from quorker.contrib.django_app import app
from quorker_core.errors import ConfigurationError

IN_MEMORY = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(
    DATABASES={"default": {**IN_MEMORY}, "orders": {**IN_MEMORY}},
    INSTALLED_APPS=["quorker.contrib.django", "quorker.contrib.django.outbox"],
    TASKS={"default": {"BACKEND": "quorker.contrib.django.QuorkerBackend", "QUEUES": []}},
)
outbox, of_orders = Outbox(app), Outbox(app, "orders")
django.setup()

import django.tasks

from quorker.contrib.django.outbox.models import OutboxRow

ran = []


@django.tasks.task
def mail(user):
    ran.append(user)


@app.task
def pack(item):
    ran.append(item)


class OutboxTests(TestCase):
    databases = "__all__"

    def setUp(self):
        ran.clear()
        self.quorker = self.enterContext(app.testing())

    def test_only_committed_rows_become_jobs(self):
        with transaction.atomic():
            outbox.add(mail.using(queue_name="urgent"), user="ann")
            with transaction.atomic():
                outbox.add(pack, "rolled back")
                transaction.set_rollback(True)
            outbox.add(pack.call("tea").then(pack.call("cup")))
        assert [job.queue for job in self.quorker.jobs()] == ["urgent", "default", "default"]
        self.quorker.drain()
        assert (ran, OutboxRow.objects.count()) == (["tea", "cup"], 0)

    def test_row_is_in_the_database_of_its_outbox(self):
        of_orders.add(mail, "ann")
        assert (OutboxRow.objects.count(), OutboxRow.objects.using("orders").count()) == (0, 1)
        self.quorker.drain()
        assert ran == ["ann"]

    def test_rows_that_cannot_go_now_stop_no_other(self):
        app.tenants.set("a", waiting_max=1)
        outbox.add(pack, "newer")
        OutboxRow.objects.update(version=3, added_ms=7)
        outbox.add(pack.using(after="0000000000ZZZ"), "orphan")
        for item in ("a1", "a2", "b1"):
            outbox.add(pack.using(tenant=item[0]), item)
        assert [job.args[0] for job in self.quorker.jobs()] == ["a1", "b1"]
        with outbox.open_table() as table:
            assert table.summary() == (7, 1, 3)

    def test_row_of_another_app_is_left_and_named(self):
        for owner in ("billing", None, app.name):
            outbox.add(pack, owner)
            assert OutboxRow.objects.filter(app=app.name).update(app=owner, added_ms=7) == 1
        with outbox.open_table() as table:
            assert (table.other_apps(7), table.other_apps(8)) == ([], ["billing"])
        self.quorker.drain()
        assert (ran, OutboxRow.objects.get().app) == ([None, app.name], "billing")

    def test_row_of_another_project_without_an_app_of_its_own_is_left_and_named(self):
        outbox.add(pack, "theirs")
        OutboxRow.objects.update(task="billing.tasks.charge", added_ms=7)
        outbox.add(mail, "ours")
        self.quorker.drain()
        assert (ran, OutboxRow.objects.get().task) == (["ours"], "billing.tasks.charge")
        with outbox.open_table() as table:
            assert table.other_apps(8) == ["django"]

    def test_transaction_of_only_another_database_is_refused(self):
        with transaction.atomic("orders"):
            with self.assertRaisesMessage(InvalidInput, "use Outbox(app, 'orders')"):
                outbox.add(pack, "tea")
            with transaction.atomic():
                outbox.add(pack, "coffee")
        self.quorker.drain()
        assert ran == ["coffee"]

    def test_django_task_takes_only_json(self):
        with self.assertRaises(ValueError):  # noqa: PT027
            outbox.add(mail, b"\xff")

    def test_code_of_the_manual_runs(self):
        page = (Path(__file__).parents[5] / "docs/frameworks/outbox.md").read_text()
        exec(re.findall(r"(?s)```python\n(.*?)```", page)[0], names := {"__name__": __name__})  # noqa: S102
        names["check_out"](Mock(id=7))
        assert [(job.task, job.args) for job in self.quorker.jobs()] == [("send_invoice", (7,))]

    def test_migration_matches_the_model(self):
        assert type(django.apps.apps.get_app_config("quorker_outbox")) is OutboxConfig
        assert import_module("quorker.contrib.django.outbox.migrations.0001_initial").Migration.initial
        assert not import_module("quorker.contrib.django.outbox.migrations.0002_row_app").Migration.initial
        call_command("makemigrations", "--check", "--dry-run")

    @override_settings(INSTALLED_APPS=["quorker.contrib.django"])
    def test_project_that_does_not_list_the_app_has_no_model(self):
        assert django.apps.apps.get_models() == []
        with self.assertRaisesRegex(ConfigurationError, "to INSTALLED_APPS"):  # noqa: PT027
            outbox.add(pack, "tea")


call_command("test", "__main__")
