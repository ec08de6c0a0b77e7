"""A project that uses Celery and knows nothing of quorker, but for its URLs."""

import os
import time
from pathlib import Path

from celery import Celery

app = Celery("shop", broker=os.environ["SHOP_URL"], backend=os.environ["SHOP_URL"])
if os.environ.get("SHOP_BEATS"):
    app.conf.beat_schedule = {
        "often": {"task": "shop_tasks.tick", "schedule": 0.2, "options": {"queue": "beats"}}
    }


@app.task
def tick():
    pass


@app.task
def add(a, b):
    return a + b


@app.task(acks_late=True)
def add_late(a, b):
    return a + b


@app.task(bind=True)
def bring_along(self, number):
    self.add_to_chord(add.s(number, number))
    return 1


@app.task
def total(numbers):
    return sum(numbers)


@app.task(acks_late=True)
def run_long(log):
    """The first run never ends."""
    is_first = not Path(log).read_text()
    with open(log, "a") as file:
        file.write("started\n")
    if is_first:
        time.sleep(3600)
    return Path(log).read_text()
