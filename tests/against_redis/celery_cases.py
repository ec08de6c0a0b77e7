"""Celery and kombu behave on quorker as they do on Redis. All tests share one worker on each."""

import os
import subprocess
import sys
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest
from celery import chain, chord, group
from celery.utils import worker_direct
from hypothesis import example, given, settings
from hypothesis import strategies as st
from kombu import Exchange, Queue
from kombu.exceptions import OperationalError

from quorker import QuorkerError
from quorker_jepsen_like.waiting import until
from tests.against_redis import celery_project

SECONDS = 25
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=5,
)


@contextmanager
def worker(url, name, *options):
    environment = os.environ | {"C_FORCE_ROOT": "1"}  # the project accepts pickle, and CI may be root
    with subprocess.Popen(
        [sys.executable, celery_project.__file__, url, "-n", name, *options], env=environment
    ) as process:
        try:
            yield
        finally:
            process.terminate()


@pytest.fixture(scope="module")
def sides(urls):
    with worker(urls[0], "main@test"), worker(urls[1], "main@test"):
        yield [celery_project.make_app(url) for url in urls]


@pytest.fixture(scope="module", autouse=True)
def _started(compare):
    compare.same(lambda app: (app.set_current(), run(app, "echo")))


def outcome(result):
    return repr(result.get(SECONDS, propagate=False)), result.state


def run(app, task, *args, **options):
    try:
        result = app.tasks[task].apply_async(args, **options)
    except Exception as error:  # noqa: BLE001  # a refusal is compared too
        return "refused", type(error).__name__
    return outcome(result)


def drained(channel, queue):
    return [each.decode() for each in iter(lambda: channel.basic_get(queue, no_ack=True), None)]


@settings(max_examples=40)
@given(
    value=VALUES,
    serializer=st.sampled_from(["json", "pickle", "msgpack"]),
    compression=st.sampled_from([None, "gzip"]),
)
@example(value="\ud800\0", serializer="json", compression=None)
@example(
    value=[b"\xff", Decimal("1.10"), UUID(int=1), datetime(2030, 1, 1, tzinfo=UTC)],
    serializer="json",
    compression=None,
)
@example(value="a" * 400_000, serializer="pickle", compression=None)
def test_arguments_and_results_are_as_on_redis(compare, value, serializer, compression):
    compare.same(lambda app: run(app, "echo", value, serializer=serializer, compression=compression))


@settings(max_examples=25)
@given(value=VALUES)
@example(value=[float("nan"), 2**70, "\ud800"])
def test_custom_headers_are_as_on_redis(compare, value):
    compare.same(lambda app: run(app, "describe", headers={"custom": value}))


@pytest.mark.parametrize(
    "options",
    [
        *({"priority": each} for each in (None, 9, 255, -1, "3", 2.5)),
        *({"countdown": each} for each in (0, -5, 0.25, float("nan"), 1e30, "1")),
        *({"expires": each} for each in (0, -1, 60.5, "2001-01-01T00:00:00+00:00")),
        *({"eta": each} for each in ("1969-01-01T00:00:00", "2001-01-01", "20010101T000000Z")),
        *({"task_id": each} for each in ("é {1}", "x" * 65, "y" * 600)),
        *({"queue": each} for each in ("Shop Mail é", worker_direct("main@test"))),
        {"countdown": 0.5, "expires": 0.1},
        {"shadow": "other name", "time_limit": 30, "soft_time_limit": 20.5},
        {"delivery_mode": 1, "mandatory": True, "retry": False, "argsrepr": "hidden"},
        {"retry_policy": {"max_retries": 1, "interval_start": 0}, "timeout": 5, "confirm_timeout": 5},
        {"exchange": "shop", "routing_key": "mail"},
    ],
    ids=lambda options: ascii(options)[:50],
)
def test_options_of_a_task_that_retries_once_are_as_on_redis(compare, options):
    compare.same(lambda app: run(app, "describe", 1, **options))


def test_every_form_of_an_eta_works_as_on_redis(compare):
    @compare.same
    def program(app):
        due = datetime.now(UTC) + timedelta(seconds=1)
        forms = due, due.replace(tzinfo=None), due.astimezone(ZoneInfo("America/Lima")), due.isoformat()
        results = [app.send_task("sleep", (0,), eta=each) for each in forms]
        return [each.get(SECONDS) >= due.timestamp() - 0.01 for each in results]


@pytest.mark.parametrize(
    "call",
    [
        ("divide", 1, 0),
        ("describe", 3),
        ("reply", 1, 2),
        ("reply", 1, 0),
        *(("end_by", how) for how in ("crash", "replace", "ignore", "reject", "requeue")),
    ],
    ids=str,
)
def test_every_way_for_a_task_to_end_is_as_on_redis(compare, call):
    compare.same(lambda app: run(app, *call))


@pytest.mark.parametrize("limit", ["time_limit", "soft_time_limit"])
def test_time_limits_work_as_on_redis(compare, limit):
    compare.same(lambda app: run(app, "sleep", 30, **{limit: 0.3}))


def test_unknown_task_and_protocol_1_are_handled_as_on_redis(compare):
    @compare.same
    def program(app):
        old = celery_project.Celery(
            broker=app.conf.broker_url, backend=app.conf.broker_url, set_as_current=False
        )
        old.conf.task_protocol = 1
        return outcome(app.send_task("unknown")), outcome(old.send_task("echo", (1,), countdown=0.1))


@settings(max_examples=12)
@given(widths=st.lists(st.integers(0, 3), min_size=1, max_size=3))
@example(widths=[100])
def test_chains_of_groups_work_as_on_redis(compare, widths):
    @compare.same
    def program(app):
        echo = app.tasks["echo"]
        steps = [group([echo.s(each) for each in range(width)]) if width else echo.s() for width in widths]
        return outcome(chain(*steps, echo.s("end")).delay())


def test_groups_callbacks_and_failed_chords_work_as_on_redis(compare):
    @compare.same
    def program(app):
        echo, divide = app.tasks["echo"], app.tasks["divide"]
        many = group([divide.s(1, each) for each in range(150)]).delay()
        many.save()
        linked = echo.s("linked")
        called = linked.freeze()
        divide.apply_async((4, 2), link=linked)
        broken = chord([divide.s(1, 1), divide.s(1, 0)])(echo.s()).get(SECONDS, propagate=False)
        return (
            many.get(SECONDS, propagate=False),
            app.GroupResult.restore(many.id, app=app).completed_count(),
            outcome(called),
            type(broken),
        )


def test_progress_is_reported_as_on_redis(compare):
    @compare.same
    def program(app):
        seen = []
        app.send_task("progress").get(SECONDS, on_message=seen.append)
        return [(each["status"], each["result"]) for each in seen]


def test_results_can_be_forgotten_and_expire_as_on_redis(compare):
    @compare.same
    def program(app):
        first, second = app.send_task("echo", (1,)), app.send_task("echo", (2,))
        seen = outcome(first), outcome(second), first.name, first.args, first.queue, first.worker
        first.forget()
        app.backend.expire(app.backend.get_key_for_task(second.id), 1)
        until(lambda: not app.backend.get(app.backend.get_key_for_task(second.id)))
        return seen, app.AsyncResult(first.id).state


def test_revoking_by_id_by_stamp_and_with_terminate_works_as_on_redis(compare):
    @compare.same
    def program(app):
        delayed, running = app.send_task("echo", countdown=3600), app.send_task("sleep", (60,))
        until(lambda: running.state == "STARTED")
        delayed.revoke()
        running.revoke(terminate=True)
        app.control.broadcast(
            "revoke_by_stamped_headers", {"headers": {"order": "7"}}, reply=True, limit=1, timeout=SECONDS
        )
        stamped = app.tasks["echo"].s()
        stamped.stamp(order="7")
        return [outcome(each) for each in (delayed, running, stamped.delay())]


def test_new_worker_learns_which_tasks_were_revoked_before_it_started(compare):
    @compare.same
    def program(app):
        app.control.revoke("sent-later", reply=True, limit=1, timeout=SECONDS)
        revoked, last = (app.send_task("echo", queue="new", task_id=each) for each in ("sent-later", None))
        with worker(app.conf.broker_url, "new@test", "--pool=solo", "--queues=new"):
            return outcome(last), app.AsyncResult(revoked.id).state


def test_remote_control_works_as_on_redis(compare):
    @compare.same
    def program(app):
        control, wait = app.control, {"reply": True, "limit": 1, "timeout": SECONDS}
        inspect = control.inspect(limit=1, timeout=SECONDS)
        return [
            inspect.ping(),
            inspect.registered(),
            inspect.active(),
            inspect.reserved(),
            inspect.query_task("none"),
            sorted(inspect.stats()["main@test"]),
            control.rate_limit("divide", "1000/s", **wait),
            control.time_limit("divide", 50, 60, **wait),
            control.add_consumer("added", **wait),
            run(app, "echo", queue="added"),
            control.cancel_consumer("added", **wait),
            len(inspect.active_queues()["main@test"]),
            control.pool_grow(**wait),
            control.pool_shrink(**wait),
            control.disable_events(**wait),
            control.enable_events(**wait),
        ]


def test_events_are_as_on_redis(compare):
    @compare.same
    def program(app):
        events = []
        with (
            app.connection() as connection,
            app.events.Receiver(connection, {"*": events.append}).consumer_context(wakeup=False) as (
                draining,
                _,
                _,
            ),
        ):
            while not events:  # a heartbeat shows that the subscription works
                draining.drain_events(timeout=SECONDS)
            sent = app.send_task("divide", (1, 0))
            while len(own := [each["type"] for each in events if each.get("uuid") == sent.id]) < 3:
                draining.drain_events(timeout=SECONDS)
        return own


@settings(max_examples=30)
@given(steps=st.lists(st.sampled_from(["put", "put", "ack", "requeue", "reject", "purge"]), max_size=12))
def test_operations_on_a_queue_work_as_on_redis(compare, steps):
    @compare.same
    def program(app):
        seen, name = [], uuid4().hex
        with app.connection() as connection:
            channel = connection.default_channel
            for number, step in enumerate(["put", "put", *steps]):
                seen += [apply_step(channel, name, step, number), channel.queue_declare(name).message_count]
            return seen, drained(channel, name)


def apply_step(channel, queue, step, number):
    if step == "put":
        return channel.Producer().publish(number, routing_key=queue)
    if step == "purge":
        return channel.queue_purge(queue)
    message = channel.basic_get(queue)
    return message and (message.decode(), message.delivery_info.get("redelivered"), getattr(message, step)())


def routing_keys(words):
    return st.lists(
        st.lists(st.sampled_from(words), min_size=1, max_size=3).map(".".join), min_size=1, max_size=4
    )


@settings(max_examples=25)
@given(kind=st.sampled_from(["direct", "topic"]), bindings=routing_keys("ab*#"), keys=routing_keys("ab"))
def test_routing_between_connections_works_as_on_redis(compare, kind, bindings, keys):
    @compare.same
    def program(app):
        exchange = Exchange(uuid4().hex, kind)
        with app.connection() as receiver, app.connection() as sender:
            queues = [Queue(uuid4().hex, exchange, each)(receiver).declare() for each in bindings]
            for key in keys:
                sender.Producer(exchange=exchange).publish(key, routing_key=key)
            return [drained(receiver.default_channel, each) for each in queues]


@pytest.mark.parametrize(
    "options",
    [
        {"global_keyprefix": "a:"},
        {"visibility_timeout": 5},
        {"queue_order_strategy": "priority"},
        {"body_encoding": "base64"},
        {"socket_timeout": 9, "max_retries": 1},
    ],
    ids=str,
)
def test_transport_options_work_as_on_redis(compare, options):
    @compare.same
    def program(app):
        name = uuid4().hex
        with app.connection(transport_options=options) as own, app.connection() as other:
            own.Producer().publish("a", routing_key=name)
            return drained(other.default_channel, name), drained(own.default_channel, name)


# --- differences that the docs list ---


def test_higher_priority_number_comes_first_unlike_on_redis(compare):
    @compare.differs("celery.md", "Priorities", redis=[0, 9], quorker=[9, 0])
    def program(app):
        with app.connection() as connection:
            for priority in (0, 9):
                connection.Producer().publish(priority, routing_key="ranked", priority=priority)
            return drained(connection.default_channel, "ranked")


def test_keys_in_custom_headers_keep_their_type(compare):
    @compare.differs("celery.md", "Custom headers", redis="{'1': 2}", quorker="{1: 2}")
    def program(app):
        return app.send_task("describe", headers={"custom": {1: 2}}).get(SECONDS)[2]


def test_retry_through_a_topic_exchange_runs_unlike_on_redis(compare):
    route = {"queue": "feeds", "routing_key": "feed.a.b"}
    compare.same(lambda app: run(app, "describe", **route))

    @compare.differs("celery.md", "Retries through a topic exchange", redis="RETRY", quorker="SUCCESS")
    def program(app):
        result = app.send_task("describe", (1,), **route)
        until(lambda: result.state != "PENDING")
        run(app, "sleep", 1, countdown=0.5)
        return result.state


def test_purge_keeps_tasks_with_a_countdown_unlike_on_redis(compare):
    @compare.differs("celery.md", "`celery purge`", redis=2, quorker=1)
    def program(app):
        for countdown in (None, 3600):
            app.send_task("echo", queue="purged", countdown=countdown)
        with app.connection() as connection:
            return connection.default_channel.queue_purge("purged")


def test_inspect_scheduled_omits_tasks_with_a_countdown_unlike_on_redis(compare):
    @compare.differs("celery.md", "`celery inspect scheduled`", redis=True, quorker=False)
    def program(app):
        delayed = app.send_task("echo", countdown=3600)
        run(app, "echo")
        return delayed.id in str(app.control.inspect(limit=1, timeout=SECONDS).scheduled())


@pytest.mark.parametrize(
    ("row", "send"),
    [
        ("Priorities", lambda app: app.send_task("echo", priority="high")),
        ("Size of messages and results", lambda app: app.send_task("echo", ("a" * 2**21,), queue="unread")),
        (
            "A task that matches no queue",
            lambda app: app.send_task("echo", exchange="topics", routing_key="none"),
        ),
    ],
)
def test_bad_priority_oversized_and_unroutable_tasks_are_refused_unlike_on_redis(compare, row, send):
    @compare.differs("celery.md", row, redis="accepted", quorker="refused")
    def program(app):
        try:
            send(app)
        except QuorkerError, OperationalError:
            return "refused"
        return "accepted"
