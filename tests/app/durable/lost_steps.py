"""The app of `test_step_failures.py`. Its steps hang in a database driver, or end their process."""

import os
import queue
import sqlite3
import threading
import time
from contextlib import closing, suppress
from pathlib import Path

from quorker import NO_RETRY, App, Retry, StepFailed, current_job

app = App("lost steps")
TWICE = Retry(max=1, delays=lambda number, failure: 0.01)


def note(folder, text):
    with Path(folder, "notes").open("a") as file:
        print(text, file=file)


@app.step
def begin(folder):
    note(folder, "begin")


@app.step(timeout=0.05, retry=TWICE)
def misbehave(folder, how):
    note(folder, how)
    if how == "crash":
        os._exit(3)
    while how == "swallow":
        with suppress(BaseException):
            time.sleep(3600)
    with closing(sqlite3.connect(f"{folder}/db", timeout=0.3 if how == "give up" else 3600)) as db:
        db.execute("select * from stock")


def flow(folder, how):
    begin(folder)
    try:
        misbehave(folder, how)
    except StepFailed as error:
        note(folder, "caught")
        return error.failure.kind, current_job.attempt


answers = queue.Queue()


def stuck(folder):
    threading.Thread(target=lambda: answers.put(begin(folder))).start()
    answers.get()


for kind in ("process", "thread"):
    app.task(name=f"stuck-{kind}", durable=True, runs_in=kind)(stuck)
    app.task(name=kind, durable=True, runs_in=kind, retry=NO_RETRY)(flow)


@app.task(durable=True, retry=NO_RETRY)
def crash_in_body(folder):
    begin(folder)
    os._exit(3)
