"""Tasks of Celery and actors of Dramatiq are shown by name, with arguments and errors."""

import pytest
import trio
from celery import Celery
from dramatiq import Message

from quorker.contrib.dramatiq import QuorkerBroker
from quorker_core.jobs.commands.catalogue import FailJob, FetchJobs

pytestmark = pytest.mark.trio


def send_by_celery(url):
    with Celery("shop", broker=url, set_as_current=False) as app:
        app.send_task("shop.receipt", (4711,), {"to": "<b>ada"}, queue="Shop.Mail")


def send_by_dramatiq(url):
    broker = QuorkerBroker(url)
    broker.enqueue(Message("Shop.Mail", "shop.receipt", (4711,), {"to": "<b>ada"}, {}))
    broker.close()


@pytest.mark.parametrize("send", [send_by_celery, send_by_dramatiq])
async def test_pages_show_name_arguments_and_error_of_a_celery_or_dramatiq_job(
    shop, open_dashboard_of, see, tmp_path, send
):
    node = shop.node(tmp_path, listen="127.0.0.1:0", profile="fast", workers=0)
    async with node as opened, open_dashboard_of(opened.address) as browser:
        await trio.to_thread.run_sync(send, f"quorker://{opened.address}")
        ((job_id, token, *_),) = await opened.connection.submit(FetchJobs(("Shop.Mail",), 1))
        await opened.connection.submit(FailJob(job_id, token, "KeyError", "no address", "", final=True))
        listed = await browser.get("/jobs", params={"q": "queue:Shop.Mail"})
        for page in (listed, await browser.get(f"/jobs/{job_id}")):
            text = see(page.text).text
            wanted = ("shop.receipt", "4711", "<b>ada", "KeyError", "no address")
            assert [each for each in wanted if each not in text] == []
