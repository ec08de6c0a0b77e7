"""Saves each item in a task of Celery. The manual's command names this module."""

import redis_notes
from celery import Celery

app = Celery("shop", broker="redis://cache")
save = app.task(redis_notes.save)


def add(item):
    save.delay(item)
