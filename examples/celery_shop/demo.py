"""`make demo-celery`: a Celery worker runs the tasks of shop.py while two leaders are killed.

The exit code is 0 only if each task that was sent has run, and each result has come back.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import trio
from celery.exceptions import TimeoutError as NoResult

from quorker_jepsen_like.processes import ProcessCluster, running

SELL_SECONDS = 0.15
DOWN_SECONDS = 1
RESULT_SECONDS = 120
RAN = re.compile(r"Task \S+\[(\S+)\] succeeded")


class Members(ProcessCluster):
    """The members store messages and results, and run no tasks."""

    def arguments(self, node):
        _app, *options = super().arguments(node)
        return [*options, "--cluster", "shop"]


async def run(orders, kills):
    """Run the demo, and return whether no task was lost."""
    tell = partial(print_with_time, trio.current_time())
    with tempfile.TemporaryDirectory(prefix="quorker-celery-") as directory:
        log = Path(directory, "worker.log")
        async with running(Members(Path(directory), 3)) as members:
            # For Celery they replace the URL in shop.py, whose ports may be in use.
            url = f"quorker://{','.join(members.addresses.values())}"
            os.environ |= {"CELERY_BROKER_URL": url, "CELERY_RESULT_BACKEND": url}
            with celery_worker(log):
                tell("three members store messages and results; a Celery worker runs the tasks")
                results = await sell_while_leaders_die(members, orders, kills, tell)
                tell("all orders are sent; waiting for the results")
                answers = await trio.to_thread.run_sync(wait_for, results)
            is_good = judge(results, answers, log)
            if not is_good:
                print(members.logs())
    return is_good


def print_with_time(started, text):
    print(f"{trio.current_time() - started:5.1f} s  {text}", flush=True)


@contextmanager
def celery_worker(log):
    command = [sys.executable, "-m", "celery", "-A", "shop", "worker", "--concurrency=2", "--loglevel=INFO"]
    with log.open("w") as file:
        worker = subprocess.Popen(command, cwd=Path(__file__).parent, stdout=file, stderr=file)
    try:
        yield
    finally:
        worker.terminate()
        worker.wait()


async def sell_while_leaders_die(members, orders, kills, tell):
    """Return the results of all orders. A leader is killed at regular intervals between them."""
    import shop

    results = []
    shares = [orders * number // (kills + 1) for number in range(1, kills + 1)]
    async with trio.open_nursery() as nursery:
        for order in range(1, orders + 1):
            results.append(await trio.to_thread.run_sync(shop.sell, order))
            if order in shares:
                await nursery.start(kill_leader, members, tell)
            await trio.sleep(SELL_SECONDS)
    return results


async def kill_leader(members, tell, task_status):
    """Kill the leader, and return as soon as it is dead, so that orders are sent during the
    election."""
    leader = await members.wait_leader()
    await members.kill(leader)
    tell(f"killed member {leader}, the leader; the shop continues to sell")
    task_status.started()
    tell(f"member {await members.wait_leader(leader)} leads")
    await trio.sleep(DOWN_SECONDS)
    await members.start(leader)
    tell(f"member {leader} is back")


def wait_for(results):
    """Return the results that arrived in time."""
    end = time.monotonic() + RESULT_SECONDS
    answers = {}
    for order, result in enumerate(results, 1):
        with suppress(NoResult):
            answers[order] = result.get(max(0, end - time.monotonic()))
    return answers


def judge(results, answers, log):
    """Compares what was sent with what came back, and with what the worker has logged."""
    sent = {task_id for result in results for task_id in task_ids(result)}
    told = log.read_text()
    ran = Counter(RAN.findall(told))
    not_run = len(sent - ran.keys())
    missing = sum(f"order {order}?" not in answers.get(order, "") for order in range(1, len(results) + 1))
    for name, count in {
        "tasks sent": len(sent),
        "tasks retried": told.count("] retry: "),
        "tasks that ran twice": sum(count > 1 for count in ran.values()),
        "tasks that did not run": not_run,
        "orders": len(results),
        "results missing": missing,
    }.items():
        print(f"  {name:<24}{count:>6}")
    if not_run or missing:
        print("something was lost; the worker said:", told, sep="\n")
        return False
    print("no task and no result was lost")
    return True


def task_ids(result):
    """Return the task ids of a chain's last result and of all results before it."""
    while result is not None:
        yield from [each.id for each in getattr(result, "results", None) or [result]]
        result = result.parent


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--orders", type=int, default=60)
    parser.add_argument("--kills", type=int, default=2)
    given = parser.parse_args()
    sys.exit(not trio.run(run, given.orders, given.kills))
