"""Sync tasks that use threads and event loops, and that clean up. Events are lines of a file."""

import asyncio
import contextvars
import ctypes
import os
import queue
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import trio

from quorker import NO_RETRY, App, JobInterrupted, NotInJob, StepFailed, current_job

app = App("ordinary")
shared_pool = ThreadPoolExecutor(1)
questions, answers = queue.SimpleQueue(), queue.SimpleQueue()


@app.task(retry=NO_RETRY)
def note(file, event):
    with open(file, "a") as events:
        events.write(f"{event}\n")


@app.task(retry=NO_RETRY)
def convert(file, how=""):
    """Wait for the interrupt, and then clean up until the file `go` exists."""
    try:
        note(file, "started")
        if how == "keep the GIL":
            ctypes.PyDLL(None).system(b"sleep 600")
        time.sleep(600)
    except JobInterrupted:
        note(file, f"interrupted {current_job.is_cancelled}")
        while not Path(file).with_name("go").exists():
            time.sleep(0.01)
        current_job.log("cleaned")
        note(file, "cleaned")
        if how != "return":
            raise


@app.task(mutex=True)
def convert_alone(file):
    convert(file)


@app.task(durable=True)
def convert_durably(file):
    convert(file)


@app.task(durable=True, timeout=600)
def survive_crash(file):
    @app.step(retry=NO_RETRY)
    def crash():
        note(file, "crashed")
        os._exit(1)

    with suppress(StepFailed):
        crash()


def whose():
    try:
        current_job.log(threading.current_thread().name.partition("_")[0])
    except NotInJob as error:
        return str(error)
    return current_job.id


def answer_twice():
    for _ in range(2):
        questions.get()
        answers.put(whose())
    answers.put(shared_pool.submit(whose).result())


@app.task(retry=NO_RETRY)
def use_threads(is_first):
    """Return the job of a pool's thread, of an empty context, and of the first job's thread."""
    if is_first:
        threading.Thread(target=answer_twice, name="left", daemon=True).start()
    found = [shared_pool.submit(whose).result(), contextvars.Context().run(lambda: current_job.id)]
    questions.put(None)
    return [*found, *(answers.get() for _ in range(1 if is_first else 2))]


@app.task(retry=NO_RETRY)
def crawl(file, library="asyncio"):
    async def engine():
        return note.enqueue(file, "page").id

    return trio.run(engine) if library == "trio" else asyncio.run(engine())


@app.on_process_start
def load_model():
    if folder := os.environ.get("MODEL_FOLDER"):
        note(Path(folder, "events"), "loading")
        while not Path(folder, "go").exists():
            time.sleep(0.01)


@app.task
def query(file, address):
    import psycopg

    with psycopg.connect(address, autocommit=True) as database:
        try:
            database.execute("select pg_sleep(600)")
        finally:
            note(file, "cleaned")
