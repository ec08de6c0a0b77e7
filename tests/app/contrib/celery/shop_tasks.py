"""A project that uses Celery and knows nothing of quorker, but for its URLs."""

import os
import time
from pathlib import Path

from celery import Celery
from celery.exceptions import Ignore, Reject

app = Celery("shop", broker=os.environ["SHOP_URL"], backend=os.environ["SHOP_URL"])
app.conf.worker_lost_wait = 0.1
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
    """The first run of this task never ends."""
    is_first = not Path(log).read_text()
    with open(log, "a") as file:
        file.write("started\n")
    if is_first:
        time.sleep(3600)
    return Path(log).read_text()


@app.task
def hold(path):
    """Create a file, and run until it is removed."""
    Path(path).touch()
    while Path(path).exists():
        time.sleep(0.02)


@app.task(bind=True)
def end_by(self, how):
    if not self.request.retries:
        raise (
            self.retry(exc=KeyError("busy"), countdown=0)
            if how == "retry"
            else {"ignore": Ignore, "reject": Reject}[how]()
        )


@app.task(acks_late=True, reject_on_worker_lost=True)
def crash():
    os._exit(1)
