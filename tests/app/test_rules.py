"""Tenants, ordered keys, debounce and rules at run time, as an app uses them."""

from datetime import timedelta

import pytest

from quorker import (
    NO_RETRY,
    Debounce,
    Filter,
    InvalidInput,
    JobFailed,
    Limit,
    Ordered,
    Rate,
    Rejected,
    Retry,
    current_job,
)
from quorker.admin.declared_tasks import publish
from quorker.admin.enqueueing import JobRequest, prepare_jobs
from quorker.client.operations import run_operation_sync
from quorker.rules import LimitRule


@pytest.fixture
def ran():
    return []


@pytest.fixture
def work(app, ran):
    @app.task
    async def work(key="a", number=0, failures=0):
        ran.append((current_job.tenant, key, number))
        if current_job.attempt <= failures:
            raise OSError("no answer")

    return work


def numbers(ran):
    return [number for _, _, number in ran]


# Tenants ------------------------------------------------------------------------------------------


def test_changed_weight_applies_to_jobs_that_already_wait(app, work, ran, quorker):
    app.enqueue_many([work.using(tenant="{key}", mutex=True).call(key) for key in "a" * 20 + "b" * 20])
    app.tenants.set("b", weight=3)
    quorker.run()
    assert [tenant for tenant, _, _ in ran[:16]].count("b") == 12


@pytest.mark.parametrize("options", [{}, {"rate": "10/s"}, {"ordered": "{key}{number}"}])
def test_tenant_with_one_job_does_not_wait_behind_the_backlog_of_another_tenant(
    app, work, ran, quorker, options
):
    task = work.using(tenant="{key}", **options)
    app.enqueue_many([task.call(key, number) for number, key in enumerate("aaaaab")])
    quorker.run("1s")
    assert 5 in numbers(ran)[:2]


def test_jobs_inherit_the_tenant_unless_they_have_their_own(app, work, ran):
    @app.task(tenant=lambda customer: customer)
    def fan_out(customer):
        work.enqueue("plain")
        work.using(rate="10/s").call("limited").then(work.call("chained")).enqueue()
        work.using(tenant='{"a": 1}').enqueue("own")
        work.using(tenant=None).enqueue("none")

    with app.testing() as quorker:
        fan_out.enqueue(7)
        quorker.run()
    inherited = dict.fromkeys(("plain", "limited", "chained"), "7")
    assert {key: tenant for tenant, key, _ in ran} == inherited | {"own": '{"a": 1}', "none": None}


def test_filter_sets_the_tenant(app):
    class FromRequest(Filter):
        def enqueuing(self, call):
            call.change(tenant="acme", unique="k", unique_for=5)

    @app.task(filters=[FromRequest()])
    async def report():
        return current_job.tenant, dict(current_job.headers)

    with app.testing() as quorker:
        job = report.enqueue()
        quorker.run()
        assert list(job.result()) == ["acme", {}]


def test_quota_applies_to_one_tenant_and_stays_when_another_setting_is_changed(app, work, quorker):
    export = work.using(tenant="{key}")
    app.tenants.set("*", concurrency=5)
    app.tenants.set("a", waiting_max=1)
    app.tenants.set("a", weight=2)
    export.enqueue("a")
    with pytest.raises(Rejected, match="over_quota"):
        app.enqueue_many([export.call("b"), export.call("a")])
    export.enqueue("b")
    found = {
        row.name: (row.waiting, row.weight, row.concurrency, row.waiting_max) for row in app.tenants.list()
    }
    assert (found["a"], found["b"]) == ((1, 2, 5, 1), (1, 1, 5, None))
    assert [app.tenants.reset("a"), app.tenants.reset("a")] == [True, False]
    export.enqueue("a")
    assert quorker.run() == 3
    assert [each.what for each in app.monitoring.audit()][:2] == [
        "Reset: tenant a",
        "Set: tenant a (weight=2)",
    ]


# Order and debounce -------------------------------------------------------------------------------


def test_no_ordered_job_overtakes_a_retry(work, ran, quorker):
    book = work.using(ordered="{key}", retry=Retry(delays=[60]))
    book.enqueue("a", 1, failures=1)
    book.using(priority=9).enqueue("a", 2)
    book.enqueue("b", 3)
    quorker.run("1h")
    assert (sorted(numbers(ran)[:2]), numbers(ran)[2:]) == ([1, 3], [1, 2])


@pytest.mark.parametrize(("on_failure", "runs", "held"), [("hold", 1, ["bank/a"]), ("continue", 2, [])])
def test_failed_ordered_job_blocks_later_jobs_of_its_key(app, work, quorker, on_failure, runs, held):
    book = work.using(ordered=Ordered("{key}", on_failure, "bank"), retry=NO_RETRY)
    app.enqueue_many([book.call(failures=1), book.call()])
    assert (quorker.run(), [each.key for each in app.limits.held()]) == (runs, held)


def test_job_cannot_wait_for_a_later_job_of_its_ordered_key(app):
    @app.task(ordered=Ordered(), retry=NO_RETRY)
    async def again():
        await (await again.aenqueue()).aresult()

    with app.testing() as quorker:
        job = again.enqueue()
        quorker.run()
        with pytest.raises(JobFailed, match="same ordered key"):
            job.result()


def test_frequent_debounced_calls_run_once_a_minute_with_the_last_arguments(work, ran, quorker):
    index = work.using(unique="{key}", debounce=Debounce(15, at_most="1m"))
    for number in range(18):
        assert index.enqueue(number=number).existed == bool(number % 6)
        quorker.run(10)
    assert numbers(ran) == [5, 11, 17]


def test_call_with_unique_for_is_not_debounced(work, ran, quorker):
    once = work.using(unique="{key}", debounce=5).using(unique="row 1", unique_for="1d")
    for number in (1, 2):
        once.enqueue(number=number)
        quorker.run()
    assert numbers(ran) == [1]


def test_job_that_is_enqueued_by_name_gets_the_options_of_its_task(app, quorker):
    order, debounce = Ordered("{key}", group="docs"), Debounce(timedelta(seconds=5), "1m")

    @app.task(tenant="{key}", ordered=order, unique="{key}", debounce=debounce)
    def index(key): ...

    run_operation_sync(publish(app.tasks), app.gateway())
    options = {}, {"ordered": "{key}"}
    requests = [JobRequest(task="index", args=["a"], kwargs={}, options=each) for each in options]
    same, other = run_operation_sync(prepare_jobs(requests, None), app.gateway()).jobs
    assert same == index.new_job("a")
    assert other.start.key == "docs/{key}"


def test_overriding_the_ordered_key_keeps_the_group_and_failure_rule_of_the_task(app, quorker):
    @app.task(ordered=Ordered(lambda key: key, group="docs", on_failure="continue"))
    def index(key): ...

    run_operation_sync(publish(app.tasks), app.gateway())
    request = JobRequest(task="index", args=["a"], kwargs={}, options={"ordered": "b"})
    (by_name,) = run_operation_sync(prepare_jobs([request], None), app.gateway()).jobs
    assert by_name.start == index.using(ordered="b").new_job("a").start == index.new_job("b").start
    assert index.using(ordered=Ordered("b")).new_job("a").start.key == "index/b"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"tenant": 7}, "give a name as a string"),
        ({"tenant": ""}, "give a name as a string"),
        ({"tenant": lambda: ""}, "tenant=''"),
        ({"tenant": "*"}, "defaults"),
        ({"tenant": "{customer}"}, "no argument"),
        ({"tenant": "x" * 600}, "1 to 200 characters"),
        ({"ordered": True}, "ordered=True"),
        ({"ordered": "{key}", "mutex": True}, "remove one"),
        ({"ordered": "{key}", "rate": Rate(1, key="{number}")}, "its order has the key"),
        ({"debounce": 5}, "without a unique key"),
        ({"debounce": True, "unique": "k"}, "debounce"),
        ({"debounce": 5, "unique": "k", "delay": 1}, "delay="),
        ({"debounce": 5, "unique": "k", "unique_for": 1}, "leave out unique_for"),
    ],
)
def test_wrong_options_are_refused(work, options, message):
    with pytest.raises(InvalidInput, match=message):
        work.using(**options).call()


def test_ordered_and_debounce_refuse_invalid_arguments():
    with pytest.raises(InvalidInput, match="hold"):
        Ordered(on_failure="skip")
    with pytest.raises(InvalidInput, match="no shorter"):
        Debounce(5, at_most=4)


# Rules of limits ----------------------------------------------------------------------------------


def test_new_rate_or_pause_of_a_limit_applies_to_jobs_that_already_wait(app, work, quorker):
    app.enqueue_many([work.using(concurrency=Limit(9, key="{key}")).call(key) for key in "aaabbb"])
    app.limits.set("work", rate=Rate(1, per=90, burst=2))
    app.limits.set("work/b", paused=True)
    assert app.limits.list()[0] == LimitRule("work", None, "1/90s", 2, False)
    assert quorker.run("1m") == 2
    assert quorker.run("1h") == 1
    app.limits.set("work/b", paused=False)
    assert app.limits.reset("work")
    assert quorker.run() == 3


def test_pausing_a_limit_group_also_pauses_a_key_that_was_resumed_earlier(app, work, quorker):
    app.limits.set("work/a", paused=True)
    app.limits.set("work/a", paused=False)
    app.limits.set("work", paused=True)
    work.using(ordered="{key}").enqueue("a")
    assert quorker.run() == 0
    with pytest.raises(Rejected, match="resume the limit 'work' first"):
        app.limits.set("work/a", paused=False)


@pytest.mark.parametrize(
    ("which", "name", "settings", "message"),
    [
        ("tenants", 7, {"weight": 1}, "1 to 200 characters"),
        ("tenants", "a", {}, "no setting"),
        ("tenants", "", {"weight": 1}, "tenant=''"),
        ("tenants", "a", {"weight": 0}, "weight=0"),
        ("tenants", "a", {"weight": True}, "weight=True"),
        ("tenants", "a", {"concurrency": 0}, "concurrency=0"),
        ("limits", "a", {"concurrency": 0}, "concurrency=0"),
        ("limits", "a", {"paused": "no"}, "paused='no'"),
        ("limits", "a", {"rate": "fast"}, "10/s"),
        ("limits", "a", {"rate": Rate(1, key="{a}")}, "key or group"),
        ("limits", "*", {"paused": True}, "pattern"),
    ],
)
def test_invalid_tenant_and_limit_settings_are_refused(app, quorker, which, name, settings, message):
    with pytest.raises(InvalidInput, match=message):
        getattr(app, which).set(name, **settings)
    assert not list(app.monitoring.audit())
