"""Durable tasks that run unchanged on 0.3.0 and on this build. As a program, this starts a job of
each on a member with the data directory in its argument, and prints their ids once all wait."""

import asyncio
import json
import sys
import time
from pathlib import Path

from quorker import App, Retry, current_job

app = App("sleepers", runs_in="thread")


def write(path, text):
    with open(path, "a") as file:
        print(text, file=file)
    return text


def erase(path, text):
    write(path, f"undo {text}")


note = app.step(write, undo=erase)


@app.step
async def anote(path, text, seconds=0.0):
    await asyncio.sleep(seconds)
    return write(path, text)


@app.step(retry=Retry(delays=[86_400]))
def check(path):
    assert Path(f"{path}.fixed").exists()
    return write(path, "checked")


@app.task(durable=True)
def child(path):
    note(path, "child")
    return current_job.receive("go")


@app.task(durable=True)
def repeats(path):
    for text in "aaba":
        note(path, text)
        current_job.sleep(0.01)
    current_job.gather()
    current_job.gather(lambda: note(path, "a"), lambda: current_job.receive("go"))
    return note(path, "a")


@app.task(durable=True)
def saga(path):
    note(path, "charge")
    waiting = child.enqueue(path)
    waiting.signal("go", current_job.receive("go"))
    assert waiting.result() != "fail"


@app.task(durable=True)
def retries(path):
    note(path, "first")
    current_job.receive("go")
    return check(path)


@app.task(durable=True, runs_in="asyncio")
async def keyed(path):
    found = await asyncio.gather(
        *[anote.using(key=key)(path, key, number / 5) for number, key in enumerate("xy")]
    )
    async with asyncio.timeout(86_400):
        await current_job.areceive("go")
    return found


@app.task(durable=True)
def gives_up(path):
    note(path, "charge")
    waiting = child.enqueue(path)
    current_job.receive("go")
    waiting.result(timeout=0.01)


def has_settled(job):
    waiting = [each.place for each in job.steps() if each.state == "waiting"]
    return job.state() == "Awaiting" and any(place.endswith("receive:go#1") for place in waiting)


if __name__ == "__main__":
    folder = Path(sys.argv[1])
    tasks = {"repeats": repeats, "saga": saga, "cancelled": saga, "retries": retries, "keyed": keyed}
    with app.node(folder / "data"):
        jobs = {
            name: task.enqueue(str(folder / name)) for name, task in (tasks | {"gives up": gives_up}).items()
        }
        while not all(map(has_settled, jobs.values())):
            time.sleep(0.1)
        children = [app.job(each.jobs[0]) for job in jobs.values() for each in job.steps() if each.jobs]
        while not all(map(has_settled, children)):
            time.sleep(0.1)
    print(json.dumps({name: job.id for name, job in jobs.items()}))
