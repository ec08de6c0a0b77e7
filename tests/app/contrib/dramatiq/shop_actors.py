"""A project that uses Dramatiq and knows nothing of quorker, but for its URLs."""

import os
import time
from pathlib import Path

import dramatiq
from dramatiq.results import Results

from quorker.contrib.dramatiq import QuorkerBroker, QuorkerResults

broker = QuorkerBroker(os.environ["SHOP_URL"])
broker.add_middleware(Results(backend=QuorkerResults(os.environ["SHOP_URL"])))
dramatiq.set_broker(broker)


@dramatiq.actor(store_results=True, queue_name="Shop.Sums")
def add(a, b):
    return a + b


@dramatiq.actor(store_results=True)
def run_long(log):
    """The first run of this actor never ends."""
    is_first = not Path(log).exists()
    with open(log, "a") as file:
        file.write("started\n")
    if is_first:
        time.sleep(3600)
    return Path(log).read_text()
