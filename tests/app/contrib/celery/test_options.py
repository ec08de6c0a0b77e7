"""Settings that a project made for its former broker are applied or named in a warning."""

import pytest
from celery import Celery
from kombu import Connection
from kombu.common import Broadcast

from quorker import App, InvalidInput
from quorker.contrib.celery import options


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
    heard = []
    with (
        Connection(url, transport_options={"global_keyprefix": "{staging}"}) as staging,
        Connection(url, transport_options={"global_keyprefix": "{production}"}) as production,
    ):
        queue = Broadcast("commands")
        with staging.Consumer(queue, callbacks=[lambda body, _: heard.append(body)], no_ack=True):
            for sender, text in ((production, "shut down"), (staging, "ping")):
                sender.Producer().publish(text, exchange=queue.exchange, declare=[queue.exchange])
            staging.drain_events(timeout=30)
    assert heard == ["ping"]


def test_prefix_must_be_text(url):
    with pytest.raises(InvalidInput, match="global_keyprefix is 7: give a str"):
        Connection(url, transport_options={"global_keyprefix": 7}).connect()


def test_settings_without_effect_are_named_once(url, caplog):
    options._warn_once.cache_clear()
    with Celery("shop", broker=url, backend=url, set_as_current=False) as app:
        app.conf.broker_transport_options = {"visibility_timeout": 60, "max_retries": 3}
        app.conf.result_backend_transport_options = {"master_name": "a", "global_keyprefix": "b"}
        app.conf.broker_use_ssl = {"ssl_cert_reqs": 2}
        app.conf.broker_vhost = "shop"
        for _ in range(2):
            app.send_task("charge", queue="warned")
            app.connection_for_read().connect()
    assert sorted(each.split()[0] for each in caplog.messages if "has no effect" in each) == [
        "broker_transport_options['visibility_timeout']",
        "broker_use_ssl",
        "broker_vhost",
        "result_backend_transport_options['master_name']",
    ]


def test_usual_settings_cause_no_warning(app, caplog):
    options._warn_once.cache_clear()
    app.send_task("charge", queue="not-warned")
    app.connection_for_read().connect()
    assert caplog.messages == []
