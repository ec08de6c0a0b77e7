"""Dramatiq behaves on quorker as it does on Redis. All tests share one worker on each."""

from contextlib import ExitStack, contextmanager
from datetime import timedelta
from queue import SimpleQueue
from types import SimpleNamespace
from uuid import uuid4

import dramatiq
import dramatiq.rate_limits.backends
import dramatiq.results.backends
import pytest
from dramatiq import Message, rate_limits, results
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import CurrentMessage, GroupCallbacks, SkipMessage
from hypothesis import example, given, settings
from hypothesis import strategies as st

from quorker.contrib.dramatiq import QuorkerBroker, QuorkerRateLimits, QuorkerResults
from quorker_jepsen_like.waiting import until
from tests.against_redis.celery_cases import VALUES

MS = 25_000


class CountSends(dramatiq.Middleware):
    def before_enqueue(self, broker, message, delay):
        if delay is not None:  # on Redis, a delayed message is sent once more when it is due
            message.options["delays"] = message.options.get("delays", 0) + 1


def act(how, value=None):
    options = CurrentMessage.get_current_message().options
    if how == "retry" and options.get("retries", 0) < 2:
        raise dramatiq.Retry(delay=value)
    if how in ("fail", "throw", "skip"):
        raise {"fail": ValueError, "throw": KeyError, "skip": SkipMessage}[how](options.get("retries"))
    until(lambda: how != "hang")
    return value, options.get("retries"), options.get("delays"), options.get("custom"), "traceback" in options


@contextmanager
def project(broker, backend, limits):
    for each in (CurrentMessage(), CountSends(), GroupCallbacks(limits), results.Results(backend=backend)):
        broker.add_middleware(each)
    broker.emit_after("process_boot")
    calls = SimpleQueue()
    actor = dramatiq.actor(
        act, broker=broker, store_results=True, max_retries=2, max_backoff=10, throws=KeyError
    )
    note = dramatiq.actor(lambda *args: calls.put(args[-1]), actor_name="note", broker=broker)
    worker = dramatiq.Worker(broker, worker_threads=2, worker_timeout=50)
    worker.start()
    yield SimpleNamespace(broker=broker, backend=backend, limits=limits, act=actor, note=note, calls=calls)
    worker.stop()
    broker.close()


@pytest.fixture(scope="module")
def sides(urls):
    redis, quorker = urls
    with (
        project(
            RedisBroker(url=redis),
            results.backends.RedisBackend(url=redis),
            rate_limits.backends.RedisBackend(url=redis),
        ) as first,
        project(QuorkerBroker(quorker), QuorkerResults(quorker), QuorkerRateLimits(quorker)) as second,
    ):
        yield first, second


def outcome(side, message, block=True):
    try:
        return side.backend.get_result(message, block=block, timeout=MS)
    except results.ResultError as error:
        return type(error).__name__, getattr(error, "orig_exc_type", ""), getattr(error, "orig_exc_msg", "")


def run(side, *args, **options):
    return outcome(side, side.act.send_with_options(args=args, **options))


@settings(max_examples=25)
@given(value=VALUES)
@example(value="\ud800\0")
def test_arguments_options_and_results_are_as_on_redis(compare, value):
    compare.same(lambda side: run(side, "return", value, custom=value))


@settings(max_examples=12)
@given(delay=st.none() | st.integers(-50, 50) | st.floats(-50, 50))
def test_delays_of_messages_and_retries_are_as_on_redis(compare, delay):
    compare.same(lambda side: run(side, "retry", delay, delay=delay))


@pytest.mark.parametrize(
    ("how", "options"),
    [
        ("fail", {}),
        ("fail", {"max_retries": 0}),
        ("fail", {"retries": 1}),
        ("throw", {}),
        ("skip", {}),
        ("hang", {"time_limit": 100, "max_retries": 0}),
        ("return", {"max_age": 1, "delay": 50}),
        ("return", {"delay": timedelta(milliseconds=20)}),
        ("return", {"eta": 1}),
        *(("return", {"broker_priority": each}) for each in (-1000, 255, 1.5)),
    ],
    ids=str,
)
def test_every_way_for_a_message_to_end_is_as_on_redis(compare, how, options):
    compare.same(lambda side: run(side, how, **options))


@pytest.mark.parametrize(
    ("how", "callback"), [("return", "on_success"), ("fail", "on_failure"), ("fail", "on_retry_exhausted")]
)
def test_callbacks_work_as_on_redis(compare, how, callback):
    compare.same(
        lambda side: (run(side, how, max_retries=0, **{callback: "note"}), side.calls.get(timeout=MS / 1000))
    )


def test_pipelines_and_groups_work_as_on_redis(compare):
    @compare.same
    def program(side):
        steps = dramatiq.pipeline(
            [side.act.message("retry", 1), side.act.message("return")], broker=side.broker
        )
        parts = dramatiq.group([side.act.message("return", each) for each in range(20)], broker=side.broker)
        parts.add_completion_callback(side.note.message("complete"))
        messages = [*steps.run(delay=10).messages, *parts.run().children]
        return [outcome(side, each) for each in messages], side.calls.get(timeout=MS / 1000)


def test_results_expire(compare):
    @compare.same
    def program(side):
        message = side.act.message("return")
        missing = outcome(side, message, block=False)
        side.backend.store_result(message, 1, 1500)
        stored = side.backend.get_result(message, block=True, timeout=0)
        return missing, stored, until(lambda: outcome(side, message, block=False) == missing)


def test_flush_and_join_work_as_on_redis(compare):
    @compare.same
    def program(side):
        for delay in (None, 3_600_000):
            side.broker.enqueue(Message("unread", "act", (), {}, {}), delay=delay)
        with pytest.raises(dramatiq.QueueJoinTimeout):
            side.broker.join("unread", timeout=50)
        side.broker.flush("unread")
        return side.broker.join("unread", timeout=MS)


@settings(max_examples=30)
@given(
    steps=st.lists(
        st.tuples(st.sampled_from(["add", "incr", "decr"]), st.integers(0, 3), st.integers(-2, 5)), max_size=8
    ),
    name=st.text(max_size=5),
)
@example(steps=[("incr", 1, 1)] * 2, name="a" * 600)
def test_counters_work_as_on_redis(compare, steps, name):
    @compare.same
    def program(side):
        key = f"{uuid4()}{name}"
        return [
            getattr(side.limits, how)(key, amount, *([] if how == "add" else [bound]), MS)
            for how, amount, bound in steps
        ]


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        (rate_limits.ConcurrentRateLimiter, {}),
        (rate_limits.BucketRateLimiter, {"bucket": 10**10}),
        (rate_limits.WindowRateLimiter, {"window": 3600}),
    ],
)
def test_limiters_and_barriers_work_as_on_redis(compare, kind, options):
    @compare.same
    def program(side):
        limiter, barrier = (
            kind(side.limits, uuid4().hex, limit=2, **options),
            rate_limits.Barrier(side.limits, uuid4().hex),
        )
        with ExitStack() as held:
            acquired = [held.enter_context(limiter.acquire(raise_on_failure=False)) for _ in range(3)]
        return (
            acquired,
            barrier.create(2),
            barrier.create(2),
            barrier.wait(block=False),
            barrier.wait(timeout=MS),
        )


# --- differences that the docs list ---


def test_delayed_message_keeps_its_queue_name_instead_of_going_to_a_delay_queue(compare):
    @compare.differs("dramatiq.md", "Delayed messages", redis="default.DQ", quorker="default")
    def program(side):
        return side.act.send_with_options(args=("return",), delay=1).queue_name


def test_message_with_a_higher_broker_priority_comes_first_unlike_on_redis(compare):
    @compare.differs("dramatiq.md", "`broker_priority`", redis=(0,), quorker=(9,))
    def program(side):
        for priority in (0, 9):
            side.broker.enqueue(Message("ranked", "act", (priority,), {}, {"broker_priority": priority}))
        return next(side.broker.consume("ranked", timeout=MS)).args
