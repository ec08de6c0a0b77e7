"""Defines the jobs on Celery with Redis. They are acknowledged after they ran."""

import celery
import work

app = celery.Celery("bench", broker=work.URL)
app.conf.update(task_ignore_result=True, task_acks_late=True, broker_pool_limit=64)
finish, hold = app.task(work.finish), app.task(work.hold)


def send(kind, number):
    (hold if kind == "hold" else finish).delay(number, work.TEXT)
