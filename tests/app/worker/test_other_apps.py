"""A call of an App reaches the cluster of that App, or it is refused."""

import importlib
import sys

import pytest

from quorker import App, InvalidInput, JobFailed, NotConnected
from quorker.contrib.per_process_connection import PerProcessConnection

TWO_APPS = """
from quorker import NO_RETRY, App

shop, namesake = App("shop"), App("shop")
mail = App("mail")
tools = App("tools")


@mail.task(queue="mail")
async def send(): ...


@mail.task(name="order", queue="mail")
async def same_name_as_a_task_of_shop(): ...


@namesake.task(queue="other")
async def other(): ...


@shop.task(retry=NO_RETRY)
def order(what, *args):
    return globals()[what](*args)


def enqueue():
    return send.enqueue().id


def enqueue_and_wait():
    return send.enqueue().result(30)


def enqueue_in_namesake():
    return other.enqueue().id


def pause():
    return mail.queues.pause("mail")


def lock():
    with tools.lock("a", ttl=60):
        return "locked"


def mix():
    shop.enqueue_many([send])


def connect_and_enqueue(address):
    was_connected = mail.is_connected
    with mail.connect(address):
        send.enqueue()
    return was_connected
"""


@pytest.fixture
def apps(tmp_path, monkeypatch):
    (tmp_path / "two_apps.py").write_text(TWO_APPS)
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("two_apps")
    del sys.modules["two_apps"]


def run(apps, *call):
    return apps.order.enqueue(*call).result(60)


def queues(app):
    return {queue.name for queue in app.queues.list()} - {"default"}


@pytest.mark.slow
def test_worker_process_uses_the_connection_of_each_app(apps, tmp_path):
    with (
        apps.mail.node(tmp_path / "mail", workers=1),
        apps.namesake.node(tmp_path / "namesake", workers=0),
        apps.shop.node(tmp_path / "shop", workers=1),
    ):
        assert run(apps, "enqueue_and_wait") is None
        run(apps, "enqueue_in_namesake")
        assert run(apps, "pause") is True
        assert [queue.name for queue in apps.mail.queues.list() if queue.paused] == ["mail"]
        assert (queues(apps.shop), queues(apps.namesake)) == (set(), {"other"})
        with pytest.raises(JobFailed, match="task send belongs to app 'mail' in cluster 'mail'"):
            run(apps, "mix")


@pytest.mark.slow
def test_app_of_an_unknown_cluster_is_refused_until_the_task_connects_it(apps, tmp_path):
    mail_member = App("mail")  # stands for another machine
    with mail_member.node(tmp_path / "mail", workers=0) as node, apps.shop.node(tmp_path / "shop", workers=1):
        for call in ("enqueue", "pause"):
            with pytest.raises(
                JobFailed, match=r"app 'mail' is not connected in this worker.* on_worker_start"
            ):
                run(apps, call)
        assert run(apps, "connect_and_enqueue", node.address) is False
        assert (queues(apps.shop), queues(mail_member)) == (set(), {"mail"})


@pytest.mark.slow
def test_apps_that_share_a_cluster_need_one_connection(apps, tmp_path, caplog):
    mail_worker = App("worker of mail")  # stands for another process
    mail_worker.task(queue="mail")(apps.send.function)
    with (
        apps.shop.node(tmp_path, cluster="main", workers=1) as node,
        mail_worker.connect(node.address, cluster="main", workers=1, queues=["mail"]),
    ):
        assert run(apps, "enqueue_and_wait") is None
        run(apps, "enqueue_in_namesake")
        assert queues(apps.shop) == {"mail", "other"}
        assert run(apps, "lock") == "locked"
    assert "app 'tools' is not connected in this worker, and it has no tasks" in caplog.text


@pytest.mark.slow
def test_start_hook_connects_the_other_app_for_all_jobs(apps, tmp_path):
    mail_member = App("mail")  # stands for another machine
    with mail_member.node(tmp_path / "mail", workers=0) as node:
        opener = PerProcessConnection(apps.mail, connection=apps.mail.connect(node.address))
        apps.shop.on_worker_start(opener.open)
        apps.shop.on_worker_stop(opener.close)
        with apps.shop.node(tmp_path / "shop", workers=1):
            run(apps, "enqueue")
            assert (queues(apps.shop), queues(mail_member)) == (set(), {"mail"})


def test_app_testing_keeps_the_jobs_of_two_apps_apart(apps):
    with apps.shop.testing() as shop:
        with pytest.raises(JobFailed, match=NotConnected.__name__):
            run(apps, "enqueue")
        with apps.mail.testing() as mail:
            run(apps, "enqueue")
            assert [job.task for job in mail.jobs()] == ["send"]
            with pytest.raises(JobFailed, match="it cannot wait for another job there"):
                run(apps, "enqueue_and_wait")
        assert shop.jobs(task="send") == []


def test_jobs_of_two_clusters_cannot_be_enqueued_together_or_depend_on_each_other(apps):
    with apps.shop.testing() as shop, apps.mail.testing() as mail:
        job = apps.order.enqueue("lock")
        with apps.shop.batch("orders") as batch:
            apps.order.using(batch=batch).enqueue("lock")
        mistakes = [
            lambda: apps.shop.enqueue_many([apps.send]),
            lambda: job.then(apps.send.call()),
            lambda: apps.order.call("lock").then(apps.send),
            lambda: apps.shop.batch("orders", then=apps.send),
            lambda: apps.send.using(after=job),
            lambda: apps.send.using(after=batch),
            lambda: apps.send.using(batch=batch),
        ]
        for mistake in mistakes:
            with pytest.raises(InvalidInput, match="cannot span clusters"):
                mistake()
        assert (len(shop.jobs()), mail.jobs()) == (2, [])


@pytest.mark.slow
def test_one_command_can_have_tasks_of_two_apps_in_one_cluster(apps, tmp_path):
    with apps.shop.node(tmp_path, workers=0) as node:
        job, _ = apps.shop.enqueue_many([apps.order.call("lock"), apps.send])
        with apps.mail.connect(node.address, cluster="shop"):
            job.then(apps.send)
            apps.send.using(after=job).enqueue()
        assert apps.shop.monitoring.tasks() == {"order": 1, "send": 3}
