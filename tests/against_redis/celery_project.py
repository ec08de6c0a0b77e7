"""A Celery project that knows its broker only by a URL. Run this file to start its worker."""

import os
import sys
import time

from celery import Celery, shared_task
from celery.backends.rpc import RPCBackend
from celery.exceptions import Ignore, Reject
from kombu import Exchange, Queue


def make_app(url):
    app = Celery("project", broker=url, backend=url, set_as_current=False)
    app.conf.update(
        accept_content=["json", "pickle", "msgpack"],
        result_extended=True,
        timezone="Asia/Tokyo",
        worker_lost_wait=0.1,
        worker_send_task_events=True,
        worker_direct=True,
        task_queues=[
            Queue("celery"),
            Queue("Shop Mail é", Exchange("shop"), "mail"),
            Queue("feeds", Exchange("topics", "topic"), "feed.#"),
        ],
    )

    @app.task(name="reply", shared=False, backend=RPCBackend(app))
    def reply(a, b):
        return a / b

    return app


@shared_task(name="echo")
def echo(*values):
    return values


@shared_task(name="divide")
def divide(a, b):
    return a / b


@shared_task(name="sleep", track_started=True)
def sleep(seconds):
    time.sleep(seconds)
    return time.time()


@shared_task(name="describe", bind=True)
def describe(self, retries=0):
    request = self.request
    if request.retries < retries:
        raise self.retry(exc=KeyError("again"), countdown=0.05, max_retries=2)
    return [
        request.retries,
        request.delivery_info,
        ascii(request.get("custom")),
        request.timelimit,
        request.shadow,
    ]


@shared_task(name="progress", bind=True)
def progress(self):
    for percent in (30, 60):
        self.update_state(state="PROGRESS", meta=percent)
        time.sleep(1)


@shared_task(name="end_by", bind=True, acks_late=True, reject_on_worker_lost=True)
def end_by(self, how):
    if self.request.delivery_info["redelivered"]:
        return "redelivered"
    if how == "crash":
        os._exit(1)
    if how == "replace":
        return self.replace(echo.s(1) | echo.s(2))
    if how == "ignore":
        self.update_state(state="SUCCESS", meta="stored by the task")
        raise Ignore
    raise Reject(requeue=how == "requeue")


if __name__ == "__main__":
    project = make_app(sys.argv[1])
    project.set_current()
    project.worker_main(["--quiet", "worker", "--concurrency=2", *sys.argv[2:]])
