"""Messages of Dramatiq are jobs of quorker."""

import re
import threading
from contextlib import ExitStack
from pathlib import Path

import dramatiq
import pytest
from dramatiq import Message, QueueJoinTimeout
from dramatiq.errors import BrokerError, ConnectionClosed
from dramatiq.middleware import CurrentMessage, SkipMessage
from dramatiq.results import ResultFailure, ResultMissing, ResultTimeout

from quorker import App, InvalidInput
from quorker.contrib.broker import client
from quorker.contrib.dramatiq import QuorkerBroker, QuorkerResults
from quorker.members.loopback_addresses import free_addresses
from quorker_core.jobs.commands.catalogue import DeleteJob
from quorker_jepsen_like.waiting import until

pytestmark = pytest.mark.slow

MS = 60_000
ROOT = Path(__file__).resolve().parents[4]


def jobs_of(broker, actor):
    """Return the jobs of an actor, newest first."""
    return broker.client.query("jobs_by_task", task=actor)["rows"]


def test_delayed_message_waits_in_the_store_and_runs_once(broker, url, working):
    runs = []

    @dramatiq.actor(queue_name="later")
    def remind(name):
        runs.append(name)

    other = QuorkerBroker(url)
    other.declare_actor(remind)
    with working(broker), working(other):
        remind.send_with_options(args=("delayed",), delay=400)
        assert jobs_of(broker, "remind")[0]["state"] == "Scheduled"
        remind.send("at once")
        broker.join("later", timeout=MS)
    assert runs == ["at once", "delayed"]
    assert [job["deliveries"] for job in jobs_of(broker, "remind")] == [1, 1]


def test_retry_reuses_the_same_job_and_keeps_its_error(broker, working):
    broker.add_middleware(CurrentMessage())
    options = []

    @dramatiq.actor(min_backoff=1, max_backoff=1, max_retries=2)
    def pay(order):
        options.append(CurrentMessage.get_current_message().options.copy())
        raise ValueError(f"order {order} has no card")

    message = pay.send(7)
    with working(broker):
        with pytest.raises(ResultFailure, match="ValueError: order 7 has no card"):
            message.get_result(block=True, timeout=MS)
        broker.join("default", timeout=MS)
    (job,) = jobs_of(broker, "pay")
    assert (job["state"], job["failures"], job["tags"]) == ("Failed", 3, [message.message_id])
    assert job["error"] == ["ValueError", "order 7 has no card"]
    assert [each.get("retries") for each in options] == [None, 1, 2]
    assert message.message_timestamp < options[1]["requeue_timestamp"] < options[2]["requeue_timestamp"]
    assert "order 7 has no card" in options[1]["traceback"]


def test_message_of_an_unknown_actor_is_a_failed_job_and_can_be_requeued(broker, address, working):
    broker.declare_queue("default")
    message = broker.enqueue(Message("default", "greet", ("Ann",), {}, {}))
    with working(broker):
        broker.join("default", timeout=MS)
        (job,) = jobs_of(broker, "greet")
        assert job["state"] == "Failed"
        assert job["error"] == ["dramatiq.errors.ActorNotFound", "greet"]

        dramatiq.actor(lambda name: f"hello {name}", actor_name="greet")
        app = App("shop")
        with app.connect(address):
            app.job(job["id"]).requeue()
        assert message.get_result(block=True, timeout=MS) == "hello Ann"


def test_stopping_worker_returns_messages_that_it_has_not_started(broker, working):
    started, finish = threading.Event(), threading.Event()

    @dramatiq.actor(queue_name="held")
    def wait():
        started.set()
        finish.wait()

    wait.send()
    wait.send()
    with working(broker, threads=1):
        started.wait()
        with pytest.raises(QueueJoinTimeout):
            broker.join("held", timeout=1)
        threading.Timer(0.2, finish.set).start()
    assert sorted(job["state"] for job in jobs_of(broker, "wait")) == ["Enqueued", "Succeeded"]
    broker.flush("held")
    broker.join("held", timeout=MS)


def test_code_of_the_docs_runs(address, working):
    page = (ROOT / "docs/frameworks/dramatiq.md").read_text()
    names = {"__name__": "actors"}
    for code in re.findall(r"```python\n(.*?)```", page, re.DOTALL):
        code = re.sub(r"10\.0\.0\.1:7701(,.*:7701)?", address, code)
        exec(code, names)  # noqa: S102  # the code comes from our own docs

    names["import_daily"]()
    with names["app"].connect(address), working(names["broker"]):
        assert names["import_orders"].send("today").get_result(block=True, timeout=MS) == "orders of today"
        job = names["app"].schedules.trigger("import")
        message = Message("default", "import_orders", (), {}, {}, message_id=job.id)
        assert message.get_result(block=True, timeout=MS) == "orders of yesterday"
    names["broker"].close()


def test_most_urgent_message_comes_first(broker):
    broker.declare_queue("urgent")
    for priority in (0, 9, 5):
        broker.enqueue(Message("urgent", "sort", (priority,), {}, {"broker_priority": priority}))
    consumer = broker.consume("urgent", prefetch=3, timeout=MS)
    assert [next(consumer).args for _ in range(3)] == [(9,), (5,), (0,)]
    consumer.close()
    broker.flush("urgent")


def test_missing_result_raises_result_missing_or_result_timeout_if_blocking(broker):
    message = Message("default", "never", (), {}, {})
    with pytest.raises(ResultMissing):
        message.get_result()
    with pytest.raises(ResultTimeout):
        message.get_result(block=True, timeout=10)


def test_message_and_result_of_one_mebibyte_arrive(broker, working):
    @dramatiq.actor(queue_name="Shop.Large", store_results=True)
    def shout(text):
        return text.upper()

    with working(broker):
        assert shout.send("a" * 2**20).get_result(block=True, timeout=MS) == "A" * 2**20
    assert jobs_of(broker, "shout")[0]["queue"] == "Shop.Large"


def test_too_large_messages_and_results_are_refused(broker, url):
    message = Message("default", "grow", ("a" * 1_200_000,), {}, {})
    with pytest.raises(InvalidInput, match=r"the message of actor grow has .* bytes, at most 1114112: store"):
        broker.enqueue(message)
    QuorkerResults(url).store_result(message, "a" * 1_200_000, MS)
    with pytest.raises(ResultFailure, match="its result has 1200002 bytes, at most 1114112: store it"):
        message.get_result()


def test_sending_without_members_fails_with_a_short_error(tmp_path, monkeypatch):
    monkeypatch.setattr(client, "CALL_SECONDS", 1.0)
    with App("shop").node(tmp_path, workers=0, listen="127.0.0.1:0") as node:
        broker = QuorkerBroker(f"quorker://{node.address}")
        broker.enqueue(Message("default", "lost", (1,), {}, {}))
    # This message may be sent before the client notices the closed connection.
    with pytest.raises(ConnectionClosed):
        broker.enqueue(Message("default", "lost", (2,), {}, {}))
    with pytest.raises(ConnectionClosed, match="no member can be reached"):
        broker.enqueue(Message("default", "lost", (3,), {}, {}))


def test_pipeline_continues_after_an_outage(tmp_path, monkeypatch, open_broker, working):
    monkeypatch.setattr(client, "CALL_SECONDS", 1.0)
    monkeypatch.setattr(client, "PATIENT_SECONDS", 1.0)
    (address,) = free_addresses(1)
    runs = []
    has_started, is_down, has_failed = threading.Event(), threading.Event(), threading.Event()

    class Watch(dramatiq.Middleware):
        def before_ack(self, broker, message):
            has_failed.set()

    with open_broker(f"quorker://{address}") as broker:
        broker.add_middleware(Watch())

        @dramatiq.actor(store_results=False)
        def pack(order):
            runs.append(order)
            has_started.set()
            is_down.wait()
            return order

        ship = dramatiq.actor(lambda order: f"order {order} is on its way", actor_name="ship")
        steps = pack.message(7) | ship.message()
        with ExitStack() as worker:
            with App("shop").node(tmp_path, workers=0, listen=address):
                worker.enter_context(working(broker))
                steps.run()
                has_started.wait()
            is_down.set()
            has_failed.wait()
            monkeypatch.undo()
            with App("shop").node(tmp_path, workers=0, listen=address):
                assert steps.get_result(block=True, timeout=MS) == "order 7 is on its way"
                assert runs == [7, 7]
                worker.close()


def test_closed_broker_takes_no_more_messages(broker):
    first, second = (broker.consume(name, timeout=1) for name in ("closed-1", "closed-2"))
    broker.close()
    first.close()
    broker.enqueue(Message("closed-2", "late", (), {}, {}))
    assert next(second) is None
    assert jobs_of(broker, "late")[0]["deliveries"] == 0
    second.close()


def test_worker_can_read_more_queues_than_the_limit_of_one_session(broker):
    consumers = [broker.consume(f"queue-{number}", timeout=MS) for number in range(65)]
    for number in (0, 64):
        broker.enqueue(Message(f"queue-{number}", "wide", (number,), {}, {}))
        message = next(consumers[number])
        assert message.args == (number,)
        consumers[number].ack(message)


def run_all(broker, working, actor):
    """Run the queue of an actor until it is empty, and return the states of the actor's jobs."""
    with working(broker, threads=1):
        broker.join(actor.queue_name, interval=10, timeout=MS)
    return [job["state"] for job in jobs_of(broker, actor.actor_name)]


def test_retry_accepts_fractional_and_negative_delays(broker, working):
    @dramatiq.actor(queue_name="odd")
    def call_partner(delay):
        if not CurrentMessage.get_current_message().options.get("retries"):
            raise dramatiq.Retry(delay=delay)

    broker.add_middleware(CurrentMessage())
    for delay in (0.5, -3):
        call_partner.send_with_options(args=(delay,), delay=1.5)
    with pytest.raises(InvalidInput, match="delay is nan: give a number"):
        call_partner.send_with_options(delay=float("nan"))
    assert run_all(broker, working, call_partner) == ["Succeeded", "Succeeded"]


def test_retry_stays_the_same_job_with_the_options_that_middleware_sets(broker, working):
    seen = []

    class Counting(dramatiq.Middleware):
        def before_enqueue(self, broker, message, delay):
            message.options["sent"] = message.options.get("sent", 0) + 1

        def before_process_message(self, broker, message):
            seen.append((message.options["sent"], message.options.get("retries")))

    broker.add_middleware(Counting())
    traced = dramatiq.actor(
        lambda: 1 / 0, actor_name="traced", queue_name="traced", max_retries=2, max_backoff=1
    )
    traced.send()
    assert run_all(broker, working, traced) == ["Failed"]
    assert seen == [(1, None), (2, 1), (3, 2)]


def test_skipped_message_is_a_deleted_job(broker, working):
    @dramatiq.actor(queue_name="skipped")
    def skipped():
        raise SkipMessage

    skipped.send()
    assert run_all(broker, working, skipped) == ["Deleted"]


def test_pipeline_step_fails_if_the_next_message_is_too_large(broker, working):
    grow = dramatiq.actor(lambda: "a" * 1_200_000, actor_name="inflate", queue_name="inflate")
    (grow.message() | grow.message()).run()
    assert run_all(broker, working, grow) == ["Failed"]


def test_cancel_stops_running_and_prefetched_actors(broker, working):
    runs = []

    @dramatiq.actor(queue_name="cancelled")
    def endless(name):
        runs.append(name)
        until(lambda: name == "next")

    sent = {name: endless.send(name) for name in "ab"}  # Dramatiq 1 starts either of them first
    with working(broker, threads=1):
        until(lambda: runs)
        for job in jobs_of(broker, "endless"):
            broker.client.submit(DeleteJob(job["id"]))
        with pytest.raises(ResultFailure, match="Cancelled"):
            sent[runs[0]].get_result(block=True, timeout=MS)
        endless.send("next").get_result(block=True, timeout=MS)
    assert runs[1:] == ["next"]


def test_pipeline_continues_in_a_full_store(broker, working, store_limits):
    runs = []
    step = dramatiq.actor(lambda name, *_: runs.append(name), actor_name="step", queue_name="full")
    (step.message("charge") | step.message("pack") | step.message("ship")).run()
    store_limits(max_jobs=broker.client.query("statistics")["jobs"] + 8)
    with pytest.raises(BrokerError, match="the store holds"):
        [broker.enqueue(Message("filler", "filler", (), {}, {})) for _ in range(1000)]
    run_all(broker, working, step)
    assert runs == ["charge", "pack", "ship"]
