"""Settings that a project made for its former broker are applied, refused or named in a warning."""

import ast
import re

import pytest
from celery import Celery
from kombu import Connection, Queue
from kombu.common import Broadcast

from quorker import App
from quorker.contrib.celery import options

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("option", ["global_keyprefix", "queue_name_prefix"])
def test_projects_with_different_prefixes_have_their_own_queues(url, address, option):
    queue = f"orders-{option}"
    with (
        Connection(url, transport_options={option: "staging:"}) as staging,
        Connection(url, transport_options={option: "production:"}) as production,
        Connection(url) as unprefixed,
    ):
        production.Producer().publish("charge", routing_key=queue)
        for other in (staging.default_channel, unprefixed.default_channel):
            assert other.queue_declare(queue).message_count == 0
            assert other.queue_purge(queue) == 0
            assert other.basic_get(queue) is None
        app = App("shop")
        with app.connect(address):
            assert len(app.monitoring.jobs(queue=f"production:{queue}").items) == 1
        with production.SimpleQueue(queue, no_ack=True) as received:
            assert received.get(timeout=30).decode() == "charge"


def test_projects_with_different_prefixes_have_their_own_broadcasts(url):
    received = []
    with (
        Connection(url, transport_options={"global_keyprefix": "{staging}"}) as staging,
        Connection(url, transport_options={"global_keyprefix": "{production}"}) as production,
    ):
        queue = Broadcast("commands")
        with staging.Consumer(queue, callbacks=[lambda body, _: received.append(body)], no_ack=True):
            for sender, text in ((production, "shut down"), (staging, "ping")):
                sender.Producer().publish(text, exchange=queue.exchange, declare=[queue.exchange])
            staging.drain_events(timeout=30)
    assert received == ["ping"]


def test_each_setting_without_effect_causes_one_warning(url, caplog):
    options._warn_once.cache_clear()
    with Celery("shop", broker=url, backend=url, set_as_current=False) as app:
        app.conf.broker_transport_options = {"visibility_timeout": 60, "max_retries": 3}
        app.conf.result_backend_transport_options = {"master_name": "a", "global_keyprefix": "b"}
        app.conf.task_queues = [Queue("warned", message_ttl=5, max_priority=9)]
        for _ in range(2):
            app.send_task("charge", queue="warned")
            app.connection_for_read().connect()
    assert sorted(each.split(" has")[0] for each in caplog.messages if "has no effect" in each) == [
        "broker_transport_options['visibility_timeout']",
        "result_backend_transport_options['master_name']",
        "the queue argument x-message-ttl",
    ]


def test_usual_settings_cause_no_warning(app, caplog):
    options._warn_once.cache_clear()
    app.send_task("charge", queue="not-warned")
    app.connection_for_read().connect()
    assert caplog.messages == []


@pytest.mark.parametrize(
    ("settings", "warning"),
    [
        ({"broker_transport_options": {"heartbeats": 1}}, "options are global_keyprefix"),
        ({"broker_transport_options": {"fanout_prefix": True}}, "it is not needed"),
        ({"broker_transport_options": {"queue_order_strategy": "random"}}, "use round_robin"),
        ({"broker_transport_options": {"is_secure": False}}, "['is_secure'] has no effect"),
        ({"result_backend_transport_options": {"compress": "a"}}, "['compress'] has no effect"),
    ],
)
def test_task_is_sent_despite_an_unsupported_setting(app, url, caplog, settings, warning):
    options._warn_once.cache_clear()
    app.conf.update(settings)
    sent = app.send_task("charge", queue="unsupported", retry=False)
    with Connection(url) as plain, plain.SimpleQueue("unsupported", no_ack=True) as received:
        assert received.get(timeout=30).headers["id"] == sent.id
    assert [warning in each for each in caplog.messages] == [True]


@pytest.mark.parametrize(
    "settings",
    [
        {"broker_use_ssl": True},
        {"broker_transport_options": {"ssl_ca_certs": "ca.pem"}},
        {"result_backend_transport_options": {"ssl": True}},
    ],
)
def test_encryption_without_tls_files_is_refused(app, settings):
    app.conf.update(settings)
    with pytest.raises(options.UnsupportedSetting, match="does not encrypt"):
        app.backend.get(app.connection().transport.driver_name)


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("broker_vhost", "staging"),
        ("redis_db", 2),
        ("broker_transport_options", {"global_keyprefix": b"staging"}),
        ("broker_transport_options", {"queue_name_prefix": 7}),
        ("broker_transport_options", {"global_key_prefix": "staging"}),
        ("broker_transport_options", {"fanout_prefix": "staging"}),
        ("broker_transport_options", {"predefined_queues": {"celery": {"url": "staging"}}}),
        ("broker_transport_options", {"default_database": "staging"}),
        ("broker_transport_options", {"message_tablename": "staging"}),
        ("broker_transport_options", {"data_folder_in": "staging"}),
        ("result_backend_transport_options", {"queue_name_prefix": "staging"}),
    ],
    ids=str,
)
def test_setting_that_would_separate_projects_is_refused_and_the_remedy_separates_them(url, setting, value):
    def send(**settings):
        with Celery("shop", broker=url, backend=url, set_as_current=False) as app:
            app.conf.update(settings)
            return app.send_task("charge", queue="separated", retry=False)

    with pytest.raises(options.UnsupportedSetting, match=setting) as refused:
        send(**{setting: value})
    remedy = dict(re.findall(r"(\w+) = (\{.*?\})", str(refused.value)))
    send(**{name: ast.literal_eval(text) for name, text in remedy.items()})
    with Connection(url) as other:
        assert other.default_channel.queue_declare("separated").message_count == 0


@pytest.mark.parametrize(
    "given", [{"fanout_prefix": 1}, {"fanout_prefix": "true"}, {"virtual_host": "/"}, {"db": "0"}], ids=str
)
def test_option_that_names_the_default_place_is_not_refused(url, given):
    with Connection(url, transport_options=given) as connection:
        assert connection.transport.prefix == ""


@pytest.mark.parametrize(("strategy", "expected"), [("priority", "bbbaa"), ("sorted", "baabb")])
def test_queue_order_strategy_decides_which_queue_comes_first(url, strategy, expected):
    settings, received = {"queue_order_strategy": strategy, "global_keyprefix": strategy}, []
    with Connection(url, transport_options=settings) as connection:
        for name in "aabbb":
            connection.Producer().publish(name, routing_key=name)
        with connection.Consumer([Queue("b"), Queue("a")], on_message=received.append, prefetch_count=1):
            for _ in expected:
                connection.drain_events(timeout=60)
                received[-1].ack()
    assert "".join(each.decode() for each in received) == expected
