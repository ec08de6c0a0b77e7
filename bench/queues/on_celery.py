"""Defines the jobs on Celery with Redis. They are acknowledged after they ran."""

import celery
import work

app = celery.Celery("bench", broker=work.URL)
app.conf.update(task_ignore_result=True, task_acks_late=True, broker_pool_limit=64)
app.conf.worker_prefetch_multiplier = 128  # Celery's guide advises this for short tasks.
finish = app.task(work.finish)
TASKS = {"hold": app.task(work.hold)} | dict.fromkeys(work.ORDERS, app.task(work.receive))


def send(kind, number):
    TASKS.get(kind, finish).delay(number, work.text_of(kind))
