"""A Celery or Dramatiq project with results, for `broker_costs.py`. It starts its own worker."""

import json
import os
import subprocess
import sys
from pathlib import Path

URL = os.environ["BENCH_BROKER"]
PATIENCE_SECONDS = 120

if os.environ["BENCH_LIBRARY"] == "celery":
    from celery import Celery, group

    app = Celery("bench", broker=URL, backend=URL)
    WORKER = "-m celery -q -A broker_sender worker --concurrency 2 --loglevel ERROR"

    @app.task(name="double")
    def double(number: int) -> int:
        return 2 * number

    def one(number: int) -> int:
        return double.delay(number).get(PATIENCE_SECONDS)

    def many(count: int) -> list[int]:
        return group(double.s(number) for number in range(count)).delay().get(PATIENCE_SECONDS)

else:
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker
    from dramatiq.results import Results
    from dramatiq.results.backends import RedisBackend

    from quorker.contrib.dramatiq import QuorkerBroker, QuorkerResults

    is_redis = URL.startswith("redis")
    broker = RedisBroker(url=URL) if is_redis else QuorkerBroker(URL)
    broker.add_middleware(Results(backend=RedisBackend(url=URL) if is_redis else QuorkerResults(URL)))
    dramatiq.set_broker(broker)
    WORKER = "-m dramatiq broker_sender --processes 1 --log-file /dev/null"

    @dramatiq.actor(actor_name="double", store_results=True)
    def actor(number: int) -> int:
        return 2 * number

    def one(number: int) -> int:
        return actor.send(number).get_result(block=True, timeout=PATIENCE_SECONDS * 1000)

    def many(count: int) -> list[int]:
        sent = dramatiq.group(actor.message(number) for number in range(count)).run()
        return [*sent.get_results(block=True, timeout=PATIENCE_SECONDS * 1000)]


def main() -> None:
    worker = subprocess.Popen([sys.executable, *WORKER.split()], cwd=Path(__file__).parent, stdout=sys.stderr)
    try:
        for line in sys.stdin:
            asked = json.loads(line)
            count = asked["count"]
            results = many(count) if asked["do"] == "group" else [*map(one, range(count))]
            assert results == [2 * number for number in range(count)]
            print("{}", flush=True)
    finally:
        worker.terminate()
        worker.wait()


if __name__ == "__main__":
    main()
