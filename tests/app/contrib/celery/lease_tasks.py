"""A Celery project and a Dramatiq project whose tasks keep the GIL."""

import ctypes
import fcntl
import os
import resource
import socket
import time
from pathlib import Path

import dramatiq
import psutil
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


def hang(path):
    """Keep the GIL for as long as the test locks the file."""
    with open(path) as file:
        ctypes.PyDLL(None).flock(file.fileno(), fcntl.LOCK_SH)


def disconnect(path):
    """Break the worker's connections, and allow no new ones while the test locks the file."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    connections = [socket.socket(fileno=os.dup(each.fd)) for each in psutil.Process().net_connections()]
    with open(path) as file:
        resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
        for connection in connections:
            connection.shutdown(socket.SHUT_RDWR)
        fcntl.flock(file, fcntl.LOCK_SH)
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


for function in (solve, accompany, hang, disconnect, note):
    app.task(function, name=function.__name__, acks_late=function is accompany)
    dramatiq.actor(function, queue_name="actors")
app.task(accompany, name="accompany_acknowledged")
