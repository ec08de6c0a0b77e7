"""Messages of kombu are jobs of quorker."""

import json
import math
import random
from base64 import b64decode
from concurrent import futures
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from celery import Celery
from celery.app.task import Context
from kombu import Connection, Exchange, Queue
from kombu.common import Broadcast
from kombu.exceptions import OperationalError

from quorker import App, InvalidInput, JobFailed
from quorker.contrib.broker import reader
from quorker.contrib.broker.client import read_urls, without_secret
from quorker.contrib.broker.messages import RETENTION_MS, requeued, stored_queue
from quorker.contrib.broker.parts import Parts
from quorker.contrib.celery import messages, running_tasks, transport
from quorker.contrib.celery.channel import _kombu_asks_for_sizes
from quorker_core.errors import ConfigurationError, Rejected
from quorker_core.jobs.capacity import RESULTS_EVICTED_RECENTLY
from quorker_core.jobs.commands.catalogue import ReleaseJob, RemoveHash, RequeueJob, Transaction
from quorker_core.jobs.queries.rows import JobPage
from quorker_jepsen_like.waiting import until
from quorker_transport import assumptions
from quorker_transport.client.client import Client

pytestmark = pytest.mark.slow


@pytest.fixture
def channel(url):
    with Connection(url) as connection:
        yield connection.default_channel


def send(channel, queue, body, **options):
    channel.Producer().publish(body, routing_key=queue, **options)


def test_messages_arrive_by_priority_and_never_before_their_eta(channel):
    soon = datetime.now(UTC) + timedelta(days=2)
    send(channel, "order", "later", headers={"eta": soon.isoformat()}, priority=9)
    for priority in (0, 9, 5):
        send(channel, "order", priority, priority=priority)
    assert [channel.basic_get("order", no_ack=True).decode() for _ in range(3)] == [9, 5, 0]
    assert channel.basic_get("order") is None


def test_message_returns_to_its_queue_if_its_fetch_is_interrupted(channel, monkeypatch):
    wait = futures.wait

    def interrupt(fetches, seconds):
        wait(fetches, seconds)
        raise KeyboardInterrupt

    send(channel, "interrupted", "a")
    with monkeypatch.context() as patch:
        patch.setattr(futures, "wait", interrupt)
        with pytest.raises(KeyboardInterrupt):
            channel.basic_get("interrupted")
    assert channel.basic_get("interrupted", no_ack=True).decode() == "a"


def test_channel_is_refused_if_kombu_would_take_every_queue_for_empty(app, monkeypatch):
    monkeypatch.setitem(assumptions.problems, _kombu_asks_for_sizes.__wrapped__, "it has changed")
    with app.connection() as connection, pytest.raises(ConfigurationError, match="it has changed"):
        connection.channel()


def test_queue_length_can_be_read_with_the_redis_command_llen(channel):
    assert channel.client.llen("Counted Mail") == 0
    for number in range(3):
        send(channel, "Counted Mail", number)
    channel.basic_get("Counted Mail")
    assert channel.client.llen("Counted Mail") == 2
    with pytest.raises(AttributeError, match=r"and lrange\(\) but not the Redis command 'lrem'"):
        channel.client.lrem("Counted Mail", 0, b"")


def test_waiting_tasks_can_be_read_with_the_redis_command_lrange(app):
    """Nautobot reads the ids in this way when a worker starts. Others decode the body too."""
    texts = ["short", "long" * 1000, "ünï"]
    ids = [app.send_task("shop.print", [text], queue="Listed").id for text in texts]
    with app.connection_for_read() as connection, connection.channel() as channel:

        def listed(start, end):
            return [json.loads(raw) for raw in channel.client.lrange("Listed", start, end)]

        assert [each["headers"]["id"] for each in listed(0, -1)] == ids[::-1]
        assert [json.loads(b64decode(each["body"]))[0][0] for each in listed(0, -1)] == texts[::-1]
        assert [len(listed(*ends)) for ends in ((0, 0), (1, 9), (-2, -2), (2, 1))] == [1, 2, 1, 0]
        assert (channel.client.llen("Listed"), channel.client.lrange("Unknown", 0, -1)) == (3, [])


def test_large_message_of_a_task_is_kept_in_parts_until_its_job_ends(channel, monkeypatch):
    monkeypatch.setattr(running_tasks, "is_in_task", lambda: True)
    send(channel, "large", "a" * 2_000_000)
    message = channel.basic_get("large")
    assert message.decode() == "a" * 2_000_000
    parts = message.delivery.parts
    assert messages.expiry_of_parts(parts, requeued(message.delivery.grant)) is None
    message.ack()
    assert 0 < channel.cluster.query("hash_ttl", key=Parts(*parts).keys[-1]) <= RETENTION_MS
    channel.cluster.submit(Transaction((), tuple(map(RemoveHash, Parts(*parts).keys))))
    channel.cluster.submit(RequeueJob(message.delivery.grant.job_id, ("Succeeded",)))
    assert channel.basic_get("large") is None
    rows = JobPage.of(channel.cluster.query("jobs_by_task", task=messages.NO_TASK, count=1)).rows
    assert "send the task again" in rows[0].error[1]


def test_requeued_message_is_marked_as_redelivered(channel):
    send(channel, "Returned.Mail", b"\xff\0", content_type="application/data", content_encoding="binary")
    first = channel.basic_get("Returned.Mail")
    assert not first.delivery_info.get("redelivered")
    first.requeue()
    again = channel.basic_get("Returned.Mail")
    assert (again.body, again.delivery_info["redelivered"]) == (b"\xff\0", True)
    again.ack()
    assert channel.basic_get("Returned.Mail") is None


def test_headers_keep_the_types_that_kombu_can_write(channel):
    headers = {"at": datetime(2030, 1, 2, tzinfo=UTC), "large": 2**70, "raw": b"\xff"}
    for name, value in headers.items():
        send(channel, "typed", "a", headers={name: value})
        assert channel.basic_get("typed", no_ack=True).headers == {name: value}


def test_rejected_message_is_kept_as_a_failed_job(channel):
    send(channel, "rejected", "a", headers={"task": "shop.unknown"})
    channel.basic_get("rejected").reject()
    (job,) = channel.cluster.query("jobs_by_task", task="shop.unknown")["rows"]
    assert (job["state"], job["error"]) == ("Failed", ["Rejected", "the worker rejected this message"])


def test_message_returns_to_its_queue_if_its_outcome_is_refused(url, channel):
    send(channel, "unreported", "a")
    with Connection(url) as connection:
        received = []
        with connection.Consumer(
            [Queue("unreported")], callbacks=[lambda _, message: received.append(message)]
        ):
            connection.drain_events(timeout=60)
            lease = received[0].delivery.lease
            lease._session._on_reported(lease, None, Rejected("store_full", "the store is full"))
            connection.drain_events(timeout=15)
        assert received[1].delivery_info["redelivered"]


def test_closing_a_consumer_requeues_its_unacknowledged_messages(url, channel):
    send(channel, "held", "a")
    with Connection(url) as connection:
        received = []
        with connection.Consumer([Queue("held")], callbacks=[lambda body, _: received.append(body)]):
            connection.drain_events(timeout=60)
        assert received == ["a"]
        assert channel.basic_get("held") is None
    assert channel.basic_get("held", no_ack=True).decode() == "a"


@pytest.mark.parametrize(("prefetch", "entries"), [(2, 6), (8, 2)])
def test_acknowledgements_are_sent_in_batches(url, channel, monkeypatch, prefetch, entries):
    """With 8 slots, four acknowledgements are sent together, and the last two when the channel
    closes."""
    monkeypatch.setattr(reader, "COALESCE_SECONDS", math.inf)
    sent, name = [], f"gathered-{prefetch}"
    send_reports = reader._Session._send_reports
    monkeypatch.setattr(
        reader._Session,
        "_send_reports",
        lambda self, reports: (sent.append(len(reports)), send_reports(self, reports)),
    )
    for number in range(6):
        send(channel, name, number)
    with Connection(url) as connection:
        callbacks = [lambda _, message: message.ack()]
        with connection.Consumer([Queue(name)], callbacks=callbacks, prefetch_count=prefetch):
            for _ in range(6):
                connection.drain_events(timeout=60)
    assert (sum(sent), len(list(filter(None, sent)))) == (6, entries)
    assert channel.basic_get(name) is None


@pytest.mark.parametrize(("waiting", "kept"), [(4, 1), (24, 0)])
def test_leader_may_delay_acknowledgements_only_while_prefetch_slots_are_free(
    url, channel, monkeypatch, waiting, kept
):
    monkeypatch.setattr(reader, "COALESCE_SECONDS", math.inf)
    deferred, name, held = [], f"kept-{waiting}", []
    flush = Client.send_deferrable
    monkeypatch.setattr(Client, "send_deferrable", lambda client: deferred.append(flush(client)))
    for number in range(waiting):
        send(channel, name, number)
    with Connection(url) as connection:
        callbacks = [lambda _, message: held.append(message)]
        with connection.Consumer([Queue(name)], callbacks=callbacks, prefetch_count=8):
            for _ in range(min(waiting, 8)):
                connection.drain_events(timeout=60)
            for message in held:
                message.ack()
            counts = [max(0, waiting - 16), 8 if waiting > 8 else 0]
            until(lambda: channel.cluster.query("queue_counts", queue=name) == counts, "they are applied")
            assert len(deferred) == kept


def test_purge_deletes_the_waiting_messages(channel):
    for number in range(3):
        send(channel, "purged", number)
    assert channel.queue_declare("purged", passive=True).message_count == 3
    assert channel.queue_purge("purged") == 3
    assert channel.basic_get("purged") is None


def test_broadcast_reaches_each_listener(url, channel):
    news = Exchange("news", type="fanout")
    received = []
    with Connection(url) as one, Connection(url) as other:
        listeners = [
            each.Consumer(
                [Broadcast("news", exchange=news)], callbacks=[lambda body, _: received.append(body)]
            )
            for each in (one, other)
        ]
        with listeners[0], listeners[1]:
            channel.Producer().publish("all", exchange=news, declare=[news])
            one.drain_events(timeout=60)
            other.drain_events(timeout=60)
    assert received == ["all", "all"]


def test_auto_delete_queue_gets_only_messages_that_match_its_topic_pattern(channel):
    events = Exchange("events", type="topic")
    received = []
    mailbox = Queue("mine", events, "worker.*", durable=False, auto_delete=True)
    with channel.Consumer([mailbox], callbacks=[lambda _, message: received.append(message)]):
        for key in ("task.sent", "worker", "workers.up", "worker.a.b", "worker.up"):
            channel.Producer().publish(b"\xff" + key.encode(), exchange=events, routing_key=key)
        channel.connection.client.drain_events(timeout=60)
    (message,) = received
    assert message.body == b"\xffworker.up"
    message.reject()  # harmless, because no lease holds a broadcast


def test_broadcasts_beyond_the_limit_are_dropped_while_nobody_reads_them(channel, monkeypatch):
    monkeypatch.setattr(transport, "OFFERS_MAX", 3)
    news = Exchange("flood", type="fanout")
    received = []
    with channel.Consumer(
        [Broadcast("flood", exchange=news)], callbacks=[lambda body, _: received.append(body)]
    ):
        for number in range(5):
            channel.Producer().publish(number, exchange=news)
        for count in (1, 2, 3):
            channel.connection.client.drain_events(timeout=60)
            assert received == list(range(count))
        with pytest.raises(TimeoutError):
            channel.connection.client.drain_events(timeout=0)


def test_auto_delete_queue_of_a_direct_exchange_keeps_messages(url):
    with Connection(url) as one, Connection(url) as other:
        one.SimpleBuffer("buffer").put("a")
        assert other.SimpleBuffer("buffer").get(timeout=60).payload == "a"


def test_task_without_queue_is_refused(channel):
    with pytest.raises(
        OperationalError, match=r"no queue is bound to exchange 'nowhere'.*apply_async\(queue"
    ):
        channel.Producer().publish({}, exchange="nowhere", routing_key="a", headers={"task": "shop.add"})


def test_message_of_one_mebibyte_arrives(channel):
    send(channel, "large", "a" * 2**20, headers={"task": "shop.add", "argsrepr": "a" * 1024})
    assert channel.basic_get("large", no_ack=True).decode() == "a" * 2**20


@pytest.mark.parametrize("queue", ["Shop.Mail", "celery@web-1.example.org.dq2", "shop:mail"])
def test_queues_keep_the_names_that_celery_gives_them(channel, queue):
    send(channel, queue, "a")
    assert channel.cluster.query("queue_counts", queue=queue) == [1, 0]


def test_too_large_message_is_refused(channel):
    with pytest.raises(
        InvalidInput, match=r"the message of task shop.add has .* bytes, at most 1114112: store"
    ):
        send(channel, "large", "a" * 1_200_000, headers={"task": "shop.add"})


def test_job_that_celery_did_not_send_is_marked_as_failed(address, channel):
    app = App("shop")

    @app.task(queue="mixed")
    def resize(): ...

    with app.connect(address):
        job = resize.enqueue()
        assert channel.basic_get("mixed") is None
        with pytest.raises(JobFailed, match="queue mixed belongs to Celery"):
            job.result(timeout=60)


def test_sending_without_members_fails_with_a_short_error(tmp_path, monkeypatch):
    from quorker.contrib.broker import client

    monkeypatch.setattr(client, "CALL_SECONDS", 1.0)
    with App("shop").node(tmp_path, workers=0, listen="127.0.0.1:0") as node:
        connection = Connection(f"quorker://{node.address}")
        channel = connection.default_channel
        send(channel, "lost", 1)
        route = client.client_of(connection.transport.settings).gateway.connection.route
    until(lambda: not route.is_up, "the client has seen the end of its connection")
    with pytest.raises(OperationalError, match="no member can be reached"):
        send(channel, "lost", 2)


def test_broker_url_sets_the_addresses_the_cluster_and_the_secret_file(monkeypatch):
    monkeypatch.setenv("QUORKER_ADDRESS", "env:7701")
    assert read_urls(["quorker://"]).addresses == ("env:7701",)
    found = read_urls(["quorker://a:7701,b:7701/?cluster=shop&secret_file=/run/secret", "c:7701"])
    assert found.addresses == ("a:7701", "b:7701", "c:7701")
    assert (found.cluster, str(found.secret)) == ("shop", "/run/secret")


@pytest.mark.parametrize(
    ("url", "why"),
    [
        ("quorker://me:hidden@a:7701", r"'quorker://\*\*@a:7701' has a password: .* \?secret_file=PATH"),
        ("quorker://a:7701?timeout=3", "no option 'timeout': it takes cluster, secret_file"),
        ("quorker://a", "'a'"),
        ("quorker://a:7701?tls_key=k", "TLS needs all"),
    ],
)
def test_bad_urls_are_refused(url, why):
    with pytest.raises((InvalidInput, ConfigurationError), match=why):
        read_urls([url])
    assert "hidden" not in without_secret(url)


def test_different_celery_queue_names_get_different_names_in_the_store():
    names = {stored_queue(name) for name in ("Shop Mail", "shop mail", "shop-mail", "é", "x" * 201)}
    assert len(names) == 5
    assert {name[:10] for name in names} >= {"shop-mail-", "shop-mail"}


def test_eta_without_a_time_zone_waits_in_the_store_as_utc(channel):
    for eta in ("2999-01-01T00:00:00", "2999-01-01T01:00:00+01:00"):
        send(channel, "naive", "a", headers={"task": "shop.naive", "eta": eta})
    first, second = channel.cluster.query("jobs_by_task", task="shop.naive")["rows"]
    assert (first["state"], first["due_wt"]) == ("Scheduled", second["due_wt"])


def test_requeued_message_goes_to_the_end_of_its_queue(channel):
    for body in "ab":
        send(channel, "turns", body)
    channel.basic_get("turns").requeue()
    assert [channel.basic_get("turns", no_ack=True).decode() for _ in "ab"] == ["b", "a"]


def test_closing_a_connection_requeues_the_messages_from_basic_get(url, channel):
    send(channel, "fetched", "a")
    with Connection(url) as other:
        assert other.default_channel.basic_get("fetched")
    assert channel.basic_get("fetched", no_ack=True).decode() == "a"


@pytest.mark.parametrize(("kind", "key"), [("topic", "feed.#"), ("direct", "feed.read"), ("fanout", "")])
def test_bindings_are_known_to_other_connections(url, channel, kind, key):
    queue = Queue(f"bound-{kind}", Exchange(f"shared-{kind}", kind), key)(channel)
    queue.declare()
    with Connection(url) as other:
        send(other.default_channel, "feed.read", "bound", exchange=queue.exchange.name)
        assert queue.get(no_ack=True).decode() == "bound"
        queue.delete()
        send(other.default_channel, "feed.read", "unbound", exchange=queue.exchange.name)
    assert queue.get() is None


def test_task_reaches_broadcast_queues_of_an_exchange_that_the_sender_has_not_declared(url, channel):
    received = []
    with channel.Consumer([Broadcast("retried")], on_message=received.append), Connection(url) as other:
        send(other.default_channel, "", "again", exchange="retried", headers={"task": "shop.add"})
        channel.connection.client.drain_events(timeout=60)
    assert received[0].decode() == "again"


def test_broadcast_of_several_chunks_arrives_whole(channel):
    text, queue, received = random.Random(1).randbytes(900_000).hex(), Broadcast("large"), []
    with channel.Consumer([queue], callbacks=[lambda body, _: received.append(body)]):
        channel.Producer().publish(text, exchange=queue.exchange)
        channel.connection.client.drain_events(timeout=60)
    assert received == [text]


def consume(channel, queues, count):
    """Return the next messages of these queues, without acknowledging them."""
    received = []
    for queue in queues:
        channel.basic_consume(queue, False, received.append, queue)
    while len(received) < count:
        channel.connection.client.drain_events(timeout=60)
    return received


def test_consumer_can_read_more_queues_than_the_limit_of_one_session(channel):
    for number in (0, 63, 64):
        send(channel, f"tenant{number}", number)
    received = consume(channel, [f"tenant{number}" for number in range(65)], 3)
    assert sorted(each.decode() for each in received) == [0, 63, 64]


def test_refused_subscription_is_retried_with_the_stores_limit_of_leases(channel, store_limits):
    store_limits(max_session_leases=4)
    send(channel, "limited", "a")
    assert consume(channel, ["limited"], 1)[0].decode() == "a"


def test_job_fails_and_frees_its_slot_if_the_cluster_refuses_its_outcome(channel):
    send(channel, "refused", "a", headers={"task": "shop.refused"})
    (message,) = consume(channel, ["refused"], 1)
    grant = message.delivery.grant
    message.delivery.report(ReleaseJob(grant.job_id, grant.token, -1))
    until(lambda: channel.cluster.query("job_details", job_id=grant.job_id)["state"] == "Failed")
    assert channel.cluster.query("queue_counts", queue="refused") == [0, 0]


@pytest.fixture
def reply(url, monkeypatch):
    """Return a function that sends a reply of `rpc://`, and returns its queue."""

    def reply(expires, value=3):
        with Celery("shop", broker=url, backend="rpc://", set_as_current=False) as app:
            app.conf.result_expires = expires
            monkeypatch.setattr("celery._state._tls.current_app", app)
            request = Context(id="asked", reply_to=str(uuid4()))
            app.backend.store_result("asked", value, "SUCCESS", request=request)
        return request.reply_to

    return reply


def test_unread_reply_expires(channel, reply):
    queue = reply(0.05)
    until(lambda: channel.cluster.query("queue_counts", queue=queue) == [0, 0], "the reply has expired")


def test_rpc_reply_that_was_read_is_not_counted_as_a_job(channel, reply):
    before = channel.cluster.query("statistics")["succeeded"]
    assert channel.basic_get(reply(None), no_ack=True).decode()["result"] == 3
    assert channel.cluster.query("statistics")["succeeded"] == before


def test_unread_rpc_replies_are_deleted_when_the_store_is_full(channel, reply, store_limits):
    store_limits(max_state_bytes=2**20)
    queues = [reply(3600, "a" * 400_000) for _ in range(5)]
    send(channel, "after-replies", "a")
    assert channel.basic_get(queues[0]) is None
    assert channel.basic_get(queues[-1], no_ack=True)
    assert channel.cluster.query("counter", key=RESULTS_EVICTED_RECENTLY) > 0


def test_backlog_deletes_no_unread_rpc_reply(channel, reply, store_limits):
    queue = reply(3600)
    store_limits(max_state_bytes=2**22)
    with pytest.raises(OperationalError):
        [send(channel, "backlog", "a" * 100_000) for _ in range(100)]
    channel.queue_purge("backlog")
    assert channel.basic_get(queue, no_ack=True)
