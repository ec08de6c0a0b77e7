"""Writes the archives, the backup and expected.json with the installed version: `make.py COMMIT`.

It ran once, with 0.2.0. Do not run it again: later versions must read what that one wrote.
"""

import gzip
import json
import subprocess
import sys
import tarfile
import tempfile
import time
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import common
from common import HERE, cli, post, until
from released_tasks import (
    YEARS,
    Stay,
    after_parent,
    app,
    compute,
    dawdle,
    fail,
    give,
    hold,
    hold_alone,
    junk,
    leave_day,
    log_in,
    say,
    seldom,
    show_context,
)

from quorker import Retry

DAY = 86400
VALUES = [
    None,
    True,
    -(2**63),
    2**63 - 1,
    1.5,
    "text \u202e \x1b[31m\n",
    b"\x00\xff",
    [1, [2, {"k": [3]}]],
    {"a": {}},
]
LARGEST = 2**20 - 64


def reaches(job, state):
    until(lambda: job.state() == state, f"job {job.id} to be {state}")
    return job


def holder(queue):
    process = subprocess.Popen([sys.executable, HERE / "holder.py", queue], stdout=subprocess.PIPE, text=True)
    assert process.stdout.readline() == "ready\n"
    return process


def quarantined(part, site):
    cli("store", "set", "--max-lost", "1", "--wait-for-task", "1s")
    lost, killer = hold.using(queue=f"deadly-{part}").enqueue("quarantined"), holder(f"deadly-{part}")
    reaches(lost, "Processing")
    common.stop([killer], kill=True)
    unknown = app.job(post(site, "/jobs", {"task": "unknown", "queue": "mail", "unchecked": True})["id"])
    named = {"lost its worker": reaches(lost, "Quarantined"), "of no worker": reaches(unknown, "Quarantined")}
    cli("store", "set", "--max-lost", "7", "--wait-for-task", "9999d")
    return named


def finished(part):
    named = {f"plain {n}": give.enqueue(value) for n, value in enumerate(VALUES)}
    for n, value in enumerate(VALUES):
        options = {"tags": ["all", f"tag {n}"], "headers": {"tenant": "acme", "n": str(n)}, "priority": n - 5}
        named[f"with options {n}"] = give.using(**options).enqueue(value)
    kept = {"Succeeded": 9000 * DAY, "Deleted": 9100 * DAY, "Failed": 9200 * DAY}
    named |= {
        "largest": give.enqueue("y" * LARGEST),
        "said": say.using(retention=8000 * DAY).enqueue("hi", loud=True),
        "computed": compute.using(timeout=30, retention=kept).enqueue(12),
        "typed": leave_day.enqueue(Stay("ann", datetime(2027, 3, 1, tzinfo=UTC), nights=2)),
        "hidden": log_in.enqueue("ann", "swordfish"),
        "key for years": give.using(unique=f"for years:{part}", unique_for=YEARS).enqueue(1),
        "first at its rate": seldom.enqueue(part),
    }
    for job in named.values():
        job.result()
    twice = Retry(max=1, delays=[0.05])
    named["failed"] = reaches(
        fail.using(tags=["all"], retention=kept).enqueue("no way, \u00e9 \U0001f40d"), "Failed"
    )
    named["failed twice"] = reaches(fail.using(retry=twice).enqueue("no way again"), "Failed")
    named["too slow"] = reaches(dawdle.enqueue(), "Failed")
    named["given up"] = reaches(fail.using(retry=Retry(max=0, on_exceed="delete")).enqueue("gone"), "Deleted")
    named["on failure"] = reaches(named["failed"].then(say.call("sorry"), on="failure"), "Succeeded")
    named["not on failure"] = reaches(named["said"].then(say.call("no"), on="failure"), "Deleted")
    named["requeued"] = reaches(give.enqueue("twice"), "Succeeded")
    named["requeued"].requeue()
    reaches(named["requeued"], "Succeeded")
    return named


def waiting(part, site, failed):
    queue = f"later-{part}"
    post(site, f"/queues/{queue}/pause?reason=released")
    later, said = give.using(queue=queue), say.using(queue=queue)
    years = Retry(max=3, delays=[YEARS], on=[ValueError])
    named = {
        "plain waits": later.enqueue("plain"),
        "largest waits": junk.using(queue=queue).enqueue("z" * LARGEST),
        "in a process": compute.using(queue=queue, timeout=60, retry=Retry(base=2, cap=60)).enqueue(9),
        "typed waits": leave_day.using(queue=queue).enqueue(Stay("bob", datetime(2027, 3, 1, tzinfo=UTC))),
        "hidden waits": log_in.using(queue=queue).enqueue("bob", token="secret"),
        "with headers": show_context.using(queue=queue, headers={"tenant": "acme"}).enqueue(),
        "with a key": said.using(unique=f"key:{part}").enqueue("unique"),
        "with a key until it starts": said.using(unique=f"start:{part}", unique_while="queued").enqueue("u"),
        "expires": said.using(expires=YEARS).enqueue("in time"),
        "expired": reaches(said.using(expires=0.1).enqueue("too late"), "Deleted"),
        **{f"priority {p}": said.using(priority=p).enqueue(what="order") for p in (-100, 0, 100)},
        "edited": later.enqueue("before"),
        "delayed": say.using(delay=YEARS, tags=["all"]).enqueue("late"),
        "at a time": say.using(at=datetime(2057, 1, 1, tzinfo=UTC)).enqueue("then"),
        "rescheduled": later.enqueue("moved"),
        "deleted": say.using(delay=YEARS).enqueue("deleted"),
        "retried in years": reaches(fail.using(retry=years).enqueue("again"), "Scheduled"),
        "next at its rate": seldom.enqueue(part),
        "after a failed job": failed.then(say.call("never")),
    }
    named["continuation"] = named["plain waits"].then(after_parent)
    named["after any end"] = named["continuation"].then(give.call("any"), on="any")
    named["after a deletion"] = named["at a time"].then(give.call("deleted"), on="deleted")
    named["rescheduled"].reschedule(delay=YEARS)
    named["deleted"].delete()
    post(site, f"/jobs/{named['edited'].id}/edit", {"args": ["after"]})
    call = {"task": "give", "args": ["by HTTP"], "queue": queue}
    named["by HTTP"] = app.job(post(site, "/jobs", call, {"Idempotency-Key": f"http:{part}"})["id"])
    return named


def batches(part):
    with app.batch(
        "succeeds", then=say.call("all"), on_failure=say.call("not"), finally_=say.call("end")
    ) as done:
        for number in range(3):
            give.using(batch=done).enqueue(number)
    with app.batch("fails", then=say.call("all"), on_failure=say.call("oh"), retention=YEARS) as failed:
        give.using(batch=failed).enqueue(1)
        fail.using(batch=failed).enqueue("member")
    with app.batch("pending", then=give.call("first stage")) as pending:
        give.using(batch=pending).enqueue(1)
        give.using(batch=pending, queue=f"later-{part}").enqueue(2)
    with app.batch("second stage", then=give.call("second stage")) as second:
        give.using(batch=second, after=pending).enqueue(3)
    with app.batch("cancelled", finally_=give.call("end")) as cancelled:
        give.using(batch=cancelled, queue=f"later-{part}").enqueue(4)
    cancelled.cancel()
    for each in (done, failed, cancelled):
        each.wait_ended()
    return {"callback": pending.callbacks[0], "second callback": second.callbacks[0]}


def schedules(part, site):
    call = give.using(priority=7, tags=["t"], headers={"h": "v"}, timeout=60).call([1, "zwei"])
    app.schedules.set(f"every-{part}", say.call("every"), every=YEARS)
    app.schedules.set(f"paused-{part}", call, cron="*/5 22-2 ? * FRI-MON", tz="Asia/Tokyo", misfire="all")
    app.schedules.pause(f"paused-{part}", reason="holidays", author="ann")
    app.schedules.set(f"fired-{part}", give.call("slot"), cron="* * * * * *")
    until(lambda: app.schedules.get(f"fired-{part}").fired >= 2, "two slots")
    post(site, f"/recurring/fired-{part}/pause?reason=enough")
    app.schedules.set("removed", say.call("x"), every=3600)
    app.schedules.remove("removed")
    return {"triggered": reaches(app.schedules.trigger(f"paused-{part}"), "Succeeded")}


def held(part, holders):
    queue = f"held-{part}"
    alone = hold_alone.using(queue=queue)
    named = {"runs plain": hold.using(queue=queue).enqueue("p"), "runs": alone.enqueue(part)}
    named["waits for its limit"] = alone.enqueue(part)
    holders.append(holder(queue))
    reaches(named["runs plain"], "Processing")
    until(lambda: named["runs"].progress() is not None, "its progress")
    return named


async def collections(part, storage):
    async with storage.create_write_transaction() as change:
        change.add_to_set(f"set of {part}", "b", 2.5)
        change.add_to_set(f"set of {part}", "a", 7)
        change.expire_set(f"set of {part}", YEARS * 1000)
        change.insert_to_list(f"list of {part}", "older")
        change.insert_to_list(f"list of {part}", "newer")
        change.set_range_in_hash(f"hash of {part}", {"text": "é行", "nothing": None})
        change.increment_counter(f"counter of {part}")
        await change.commit()


def fill(part, site, holders):
    """Every kind of thing that the store can hold."""
    common.with_storage(app, partial(collections, part))
    brokers = {name: common.broker(name, "make", part) for name in ("celery", "dramatiq")}
    with app.connect():
        named = quarantined(part, site) | finished(part)
        named |= (
            waiting(part, site, named["failed"]) | batches(part) | schedules(part, site) | held(part, holders)
        )
    return {"jobs": {name: job.id for name, job in named.items()}, **brokers}


def snapshots(root, ids):
    return [sorted(path.name for path in (root / f"n{i}/snap").glob("*.snap")) for i in ids]


def force_snapshot(root, ids):
    """Members save one after 16 MiB of log."""
    before = snapshots(root, ids)
    while any(old == new for old, new in zip(before, snapshots(root, ids))):
        junk.using(retention=0.001).enqueue("x" * 400_000).id
        time.sleep(0.3)
    until(
        lambda: "junk" not in {job.task for job in app.monitoring.jobs(state="Succeeded", task="junk")},
        "junk",
    )


def make(root, ids):
    holders, named = [], {}
    with (
        common.running(root, ids, common.free_addresses(len(ids))) as members,
        common.dashboard(root) as site,
    ):
        worker = common.start(
            root, "worker", "worker", "released_tasks:app", "--workers", "4", "--queues", "mail=3,idle=1"
        )
        try:
            kept = [word for end in common.ENDS for word in (f"--keep-{end}", "10000d")]
            cli("store", "set", *kept, "--keep-at-least", "1h", "--max-jobs", "123456", "--max-mib", "777")
            cli("upgrade", "hold", "--reason", "released")
            cli("server", "pause", "node-1", "--reason", "kernel", "--author", "bob")
            named["snapshot"] = fill("snapshot", site, holders)
            with app.connect():
                force_snapshot(root, ids)
            saved = snapshots(root, ids)
            named["log"] = fill("log", site, holders)
            cli("server", "pause", f"node-{ids[-1]}", "--reason", "disk", "--author", "eve")
            time.sleep(3)
            found = {"collections": common.with_storage(app, common.read_collections)}
            with app.connect():
                found |= common.read(app)
                recent = common.read_recent(app, site)
            if len(ids) > 1:
                cli("backup", str(root / "backup"))
                (HERE / "three.backup.gz").write_bytes(gzip.compress((root / "backup").read_bytes(), mtime=0))
            assert saved == snapshots(root, ids), "the second part must stay in the log"
            level = cli("upgrade", "status")["level"]
        finally:
            common.stop([*members, *holders], kill=True)  # in the middle of their work
            common.stop([worker], kill=True)
    actions = [f"later-{part}" for part in common.PARTS] + [f"fired-{part}" for part in common.PARTS]
    actions += [named[part]["jobs"]["edited"] for part in common.PARTS]
    assert all(each in recent["audit"] for each in actions), recent["audit"]
    return {
        "made": int(time.time()),
        "level": level,
        "named": named,
        "held": found,
        **recent,
        "audit": actions,
    }


def main():
    expected = {"version": common.run(*common.QUORKER, "--version").strip(), "commit": sys.argv[1]}
    for shape, ids in common.SHAPES.items():
        with (
            tempfile.TemporaryDirectory() as folder,
            tarfile.open(HERE / f"{shape}.tar.gz", "w:gz") as archive,
        ):
            root = Path(folder)
            expected[shape] = make(root, ids)
            for path in sorted(root.glob("n?/**/*")):
                if path.is_file() and path.name not in ("RESERVE", "LOCK"):
                    archive.add(path, str(path.relative_to(root)))
        print(shape, len(expected[shape]["held"]["jobs"]), "jobs")
    (HERE / "expected.json").write_text(json.dumps(expected, indent=0, sort_keys=True) + "\n")


if __name__ == "__main__":
    main()
