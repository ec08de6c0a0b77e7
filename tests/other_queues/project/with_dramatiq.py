import sys
import time

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import Retries
from effects import finished

# By default, only one command in 1,000 looks for the messages of dead workers.
broker = RedisBroker(host="cache", middleware=[Retries()], heartbeat_timeout=5000, maintenance_chance=500_000)


@dramatiq.actor(broker=broker)
def work(key):
    time.sleep(0.1)
    finished.add(key)


def worker():
    # If the reply to a fetch is lost, its messages stay with the worker for as long as that lives.
    # So the worker is restarted once a minute.
    dramatiq.Worker(broker, worker_threads=2).start()
    time.sleep(60)
    sys.exit(1)


def enqueue(key):
    work.send(key)
