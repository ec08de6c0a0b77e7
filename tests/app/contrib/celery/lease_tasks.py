"""A Celery project and a Dramatiq project whose tasks keep the GIL."""

import ctypes
import os
import time
from pathlib import Path

import dramatiq
from celery import Celery

from quorker.contrib.dramatiq import QuorkerBroker

app = Celery("shop", broker=os.environ["SHOP_URL"], backend=os.environ["SHOP_URL"])
broker = QuorkerBroker(os.environ["SHOP_URL"], middleware=[])
dramatiq.set_broker(broker)


def note(path, word):
    with open(path, "a") as file:
        print(word, file=file)


def solve(path, seconds):
    note(path, "solve")
    ctypes.PyDLL(None).sleep(seconds)
    note(path, "solved")


def accompany(path):
    note(path, "accompany")
    while "solved" not in Path(path).read_text():
        time.sleep(0.05)


for function in (solve, accompany):
    app.task(function, name=function.__name__, acks_late=function is accompany)
    dramatiq.actor(function, queue_name="actors")
