"""Writes {one,three}.tar.gz and expected.json: run `python make.py` once per release."""

import json
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

import members
from released_tasks import YEARS, app, compute, die, fail, fail_and_wait, give, hold, junk, say, seldom

from quorker import Retry

HERE = members.HERE


def until(condition, seconds=60):
    end = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > end:
            raise RuntimeError("never came")
        time.sleep(0.1)


def holder(address, queue):
    process = subprocess.Popen(
        [sys.executable, str(HERE / "holder.py"), address, queue], stdout=subprocess.PIPE, text=True, cwd=HERE
    )
    assert process.stdout.readline() == "ready\n"
    return process


VALUES = [None, True, -(2**63), 2**63 - 1, 1.5, "text \u202e \x1b[31m\n", b"\x00\xff", [1, [2, {"k": [3]}]], {"a": {"b": None}}, "y" * 60_000]  # fmt: skip
SETTINGS = "--keep-succeeded 10000d --keep-deleted 10000d --keep-failed 10000d --max-lost 1 --max-jobs 123456 --max-mib 777"


def make_snapshot():
    """Write 16 MiB of log, which triggers a snapshot, and discard the data."""
    for _ in range(30):
        app.enqueue_many([junk.using(retention=0.5).call("x" * 60_000) for _ in range(12)])
    until(lambda: app.monitoring.statistics()["succeeded"] >= 360)


def quarantined(address):
    job = die.enqueue("quarantined")
    killer = holder(address, "deadly")
    until(lambda: job.state() == "Processing")
    killer.kill()
    killer.wait()
    return job


def ended():
    """Create jobs that succeeded, one that failed, and jobs that wait for the failed one."""
    for number, value in enumerate(VALUES):
        headers = {"tenant": "acme", "n": str(number)}
        options = {"tags": ["all", f"tag {number}"], "headers": headers, "priority": number - 5}
        yield f"gives {number}", give.using(**options).enqueue(value)
    yield "said", say.enqueue("hi", loud=True)
    yield "computed", compute.using(timeout=30).enqueue(12)
    failed = fail.using(tags=["all"]).enqueue("no way, \u00e9\u00e8 \U0001f40d")
    yield "failed", failed
    until(lambda: failed.state() == "Failed")
    for name in ("first", "second"):
        seldom.enqueue(name)  # one runs, the next of the same name waits for a month
        yield f"seldom {name}", seldom.enqueue(name)
    yield "on failure", failed.then(say.call("sorry"), on="failure")
    yield "awaiting", failed.then(say.call("never"))


def make_batches():
    """Create a batch that succeeds, one that fails, and one that waits for the paused queue."""
    done, undone, end = say.call("all done"), say.call("not"), say.call("end")
    with app.batch("succeeds", then=done, on_failure=undone, finally_=end) as batch:
        for number in range(3):
            give.using(batch=batch).enqueue(number)
    batch.wait_ended(60)
    with app.batch("fails", then=done, on_failure=say.call("oh")) as batch:
        give.using(batch=batch).enqueue(1)
        fail.using(batch=batch).enqueue("member")
    batch.wait_ended(60)
    app.queues.pause("later", reason="released", author="ann")
    with app.batch("pending", then=done) as batch:
        give.using(batch=batch).enqueue(1)
        give.using(batch=batch, queue="later").enqueue(2)


def waiting():
    later = {"queue": "later"}
    yield "waits with a key", say.using(**later, unique="key:1").enqueue("unique")
    until_start = say.using(**later, unique="key:2", unique_while="queued")
    yield "waits with a key until it starts", until_start.enqueue("unique")
    yield "expires", say.using(**later, expires=YEARS).enqueue("in time")
    for priority in (-100, 0, 100):
        yield f"priority {priority}", say.using(**later, priority=priority).enqueue("order")
    yield "scheduled", say.using(delay=YEARS, tags=["all"]).enqueue("late")
    deleted = say.using(delay=YEARS).enqueue("deleted")
    deleted.delete()
    yield "deleted", deleted
    again = fail_and_wait.using(queue="mail", retry=Retry(delays=[30 * 86400.0], max=3)).enqueue("again")
    until(lambda: again.state() == "Scheduled")
    yield "will be tried again", again


def recurring():
    app.schedules.set("every", say.call("every"), every=36000 * 24 * 365)
    call = give.using(priority=7, tags=["t"], headers={"h": "v"}).call([1, "zwei"])
    app.schedules.set("paused", call, cron="*/5 1 * * MON#2", tz="Asia/Tokyo", misfire="all")
    app.schedules.pause("paused", reason="holidays", author="ann")
    app.schedules.set("removed", say.call("x"), every=3600)
    app.schedules.remove("removed")
    triggered = app.schedules.trigger("paused")
    until(lambda: triggered.state() == "Succeeded")
    yield "triggered", triggered


def fill(address):
    """Create one of every kind of stored thing, and return the process that holds two of them."""
    members.command("store", "set", *SETTINGS.split(), "--address", address)
    make_snapshot()
    named = {"quarantined": quarantined(address), **dict(ended())}
    make_batches()
    named |= {**dict(waiting()), **dict(recurring())}
    until(lambda: named["quarantined"].state() == "Quarantined")
    app.servers.pause("node-1", reason="kernel", author="bob")
    named["held"], named["waits for the limit"] = hold.enqueue("a"), hold.enqueue("a")
    keeper = holder(address, "held")
    until(lambda: named["held"].state() == "Processing" and named["held"].progress() is not None)
    return {name: handle.id for name, handle in named.items()}, keeper


def pack(shape, root):
    with tarfile.open(HERE / f"{shape}.tar.gz", "w:gz") as archive:
        for path in sorted(root.glob("n*/**/*")):
            if path.is_file() and path.name not in ("RESERVE", "LOCK"):
                archive.add(path, str(path.relative_to(root)))


def make(shape):
    """Write the archive; return what can be read of it."""
    root = Path(tempfile.mkdtemp(prefix=f"released-{shape}-"))
    processes, addresses = members.start(root, members.SHAPES[shape], workers="mail=4")
    try:
        members.wait(addresses[0])
        with app.connect(*addresses):
            named, keeper = fill(addresses[0])
            time.sleep(2)
            found = {"named": named, **members.read(app, addresses[0])}
        members.stop(processes, kill=True)  # kill the members in the middle of their work
        keeper.kill()
        keeper.wait()
    finally:
        members.stop(processes, kill=True)
    pack(shape, root)
    shutil.rmtree(root)
    return found


def main():
    shown = members.command("--version")
    expected = {"version": shown.strip(), "commit": "".join(sys.argv[1:2])}
    expected |= {shape: make(shape) for shape in members.SHAPES}
    text = json.dumps(expected, indent=1, ensure_ascii=True, sort_keys=True)
    (HERE / "expected.json").write_text(text)


if __name__ == "__main__":
    main()
