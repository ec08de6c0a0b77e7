"""The app of `test_durable_jobs.py`. Steps write their names into a file for each job."""

import time
from pathlib import Path

from quorker import NO_RETRY, App, StepFailed, current_job

app = App("durable")


def write(path, text):
    with open(path, "a") as file:
        print(text, file=file)


def erase(path, text):
    Path(f"{path}.undoing").touch()
    while not Path(f"{path}.go").exists():
        time.sleep(0.05)
    write(path, f"undo-{text}")


note = app.step(write, undo=erase)


@app.step
async def anote(path, text):
    write(path, text)


def flow(path, seconds):
    note(path, "first")
    current_job.sleep(seconds)
    note(path, current_job.receive("next", str))


async def aflow(path, seconds):
    await anote(path, "first")
    await current_job.asleep(seconds)
    await anote(path, await current_job.areceive("next", str))


KINDS = {"process": flow, "thread": flow, "asyncio": aflow, "trio": aflow}
for kind, function in KINDS.items():
    app.task(name=kind, durable=True, runs_in=kind)(function)


@app.step(timeout=0.05, retry=NO_RETRY)
def hang():
    time.sleep(3600)


@app.task
def child():
    return 1


@app.task(durable=True, retry=NO_RETRY)
def misbehave():
    assert child.enqueue().result() == 1
    try:
        hang()
    except StepFailed as error:
        return error.failure.kind
