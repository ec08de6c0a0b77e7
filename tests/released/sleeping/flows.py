"""A program with one workflow for each kind of value. It runs on 0.3.0 and all later versions.

flows.py begin DATA         reads kinds, puts a job of each to sleep, and prints the ids by kind
flows.py wake DATA          reads such ids, lets the jobs run to their next wait or their end,
                            and prints their states
flows.py save FILE          saves sleeping jobs as `quorker job check --save` does
flows.py send               prints the stored arguments, results and keys of each kind
flows.py read               reads what `send` has printed, and prints the values that arrive

`begin` and `wake` run a member of their own on the data directory DATA.
"""

import contextlib
import json
import logging
import re
import sys
import time
from hashlib import sha256
from pathlib import Path

sys.path.append(str(Path(__file__).parents[2] / "support"))

from value_kinds import CONVERTED, EQUAL, WARNED, portrait

from quorker import NO_RETRY, App, Limit, current_job

RANDOM = {"field without init", "unset field with a factory"}
KINDS = {name: kind[:2] for name, kind in (EQUAL | WARNED | CONVERTED).items() if name not in RANDOM}
app = App("flows")


def annotated(function, wanted):
    function.__annotations__.update(dict.fromkeys(("value", "return"), wanted))
    return function


def key_of(value):
    return sha256(re.sub(r" at 0x\w+", "", ascii(value)).encode()).hexdigest()


def add_workflow(name, constant, wanted):
    """The body passes on values from each source: its code, its arguments, a step and a signal."""

    async def echo(value, times=1):
        return value

    async def ignore(value, times=1): ...

    async def make():
        return constant

    async def flow(value):
        await step(value, 1)
        await step(await making())
        await child.aenqueue(constant)
        await child.aenqueue(value, times=1)
        with contextlib.suppress(ValueError):  # Not every kind can be a signal.
            await app.job(current_job.id).asignal("value", constant)
        await step(await current_job.areceive("value", wanted, timeout=0.001) if name in SIGNALS else None)
        await current_job.areceive("go")
        await step(value, 2)
        await current_job.areceive("go")

    make.__annotations__["return"] = flow.__annotations__["value"] = ignore.__annotations__["value"] = wanted
    label = re.sub(r"\W", "-", name)
    step = app.step(annotated(echo, wanted), name="echo", retry=NO_RETRY)
    making = app.step(make, retry=NO_RETRY)
    child = app.task(ignore, name=f"child.{label}", queue="nobody", runs_in="trio")
    return (
        app.task(flow, name=f"flow.{label}", durable=True, retry=NO_RETRY, runs_in="trio"),
        app.task(echo, name=f"echo.{label}", runs_in="trio", unique=key_of, concurrency=Limit(1, key_of)),
    )


SIGNALS = {name for name in KINDS if "union" in name or "subclass" in name or "unset" in name}
TASKS = {name: add_workflow(name, *kind) for name, kind in KINDS.items()}


def enqueue_all(names):
    jobs = {}
    for name in names:
        with contextlib.suppress(Exception):  # A release may refuse this kind.
            jobs[name] = TASKS[name][0].enqueue(KINDS[name][0])
    return jobs


def waits_of(job):
    return [step.state for step in job.steps() if step.place.startswith("receive:go")]


def settled_state(job, waits):
    """Wait until the job sleeps at its wait with this number, or has stopped."""
    while (state := job.state()) not in ("Succeeded", "Failed", "Quarantined"):
        if state == "Awaiting" and waits_of(job)[waits - 1 :] == ["waiting"]:
            break
        time.sleep(0.02)
    return state


def begin(data):
    with app.node(data, workers=8, queues=["default"]):
        jobs = enqueue_all(json.load(sys.stdin))
        return {name: job.id for name, job in jobs.items() if settled_state(job, 1) == "Awaiting"}


def wake(data):
    with app.node(data, workers=8, queues=["default"]):
        jobs, waits = {name: app.job(job_id) for name, job_id in json.load(sys.stdin).items()}, {}
        for name, job in jobs.items():
            waits[name] = len(waits_of(job)) + 1
            job.requeue() if job.state() == "Quarantined" else job.signal("go")
        return {name: settled_state(job, waits[name]) for name, job in jobs.items()}


def save(path):
    from quorker.client.operations import run_sync
    from quorker.durable.checking import pack_jobs, read_unfinished

    with app.testing(queues=["default"]) as quorker:
        handles = enqueue_all(KINDS).values()
        quorker.run("1m")
        waiting = {job.id for job in handles if job.state() == "Awaiting"}
        jobs = run_sync(app, "", read_unfinished(app))
    asleep = [job for job in jobs if job.grant.job_id in waiting]
    Path(path).write_bytes(pack_jobs(asleep))
    return len(asleep)


def send():
    from quorker.values.typed_values import packed_result

    sent = {}
    for name, (_, echo) in TASKS.items():
        with contextlib.suppress(Exception):
            job, result = echo.new_job(KINDS[name][0]), packed_result(echo.function, KINDS[name][0], 2**16)
            sent[name] = {
                "args": job.args.hex(),
                "result": result.hex(),
                "keys": [job.unique_key, job.start.key],
            }
    return sent


def read():
    from quorker.values.payload import decode_call, decode_result
    from quorker.values.typed_values import typed_arguments, typed_result

    arrived = {}
    for name, sent in json.load(sys.stdin).items():
        function, arrived[name] = TASKS[name][1].function, None
        with contextlib.suppress(Exception):
            (argument,), _ = typed_arguments(function, *decode_call(bytes.fromhex(sent["args"])))
            result = typed_result(function, decode_result(bytes.fromhex(sent["result"])))
            arrived[name] = repr(portrait([argument, result]))
    return arrived


if __name__ == "__main__":
    logging.disable()
    print(json.dumps(globals()[sys.argv[1]](*sys.argv[2:])))
