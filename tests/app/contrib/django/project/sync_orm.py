"""Async tasks call the sync ORM in a real worker. `test_sync_orm.py` runs this file."""

import json
import sys
from contextlib import suppress

import anyio
import django
from django.conf import settings
from django.core.exceptions import SynchronousOnlyOperation
from django.db import OperationalError, connection, connections, transaction

from quorker import NO_RETRY, App, Filter

settings.configure(
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.sqlite3",
            "NAME": "shop.sqlite",
            "OPTIONS": {"timeout": 600},
        }
    },
    INSTALLED_APPS=["django.contrib.contenttypes"],
)
django.setup()

from django.contrib.contenttypes.models import ContentType as Row

app = App("shop", runs_in=sys.argv[1] or None)
used, facts = {}, {}


def write(name):
    Row.objects.create(app_label="shop", model=name)
    used[name] = connections["default"]


def names():
    return sorted(Row.objects.values_list("model", flat=True))


async def until(name):
    with anyio.fail_after(60):
        while name not in used:  # noqa: ASYNC110
            await anyio.sleep(0.01)


@app.task(retry=NO_RETRY)
async def rolls_back():
    with suppress(ValueError), transaction.atomic():
        used["waiting"] = connections["default"]
        await until("kept")
        write("dropped")
        raise ValueError


@app.task(retry=NO_RETRY)
async def writes_meanwhile():
    async def in_subtask():
        facts["subtask shares the connection"] = connections["default"] is used["kept"]

    await until("waiting")
    write("kept")
    async with anyio.create_task_group() as group:
        group.start_soon(in_subtask)


@app.task(retry=NO_RETRY)
async def reads():
    await anyio.sleep(0.001)
    return names()


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def uses_both_kinds():
    return await Row.objects.acount() == Row.objects.count()


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def writes_beside_its_block():
    with suppress(SynchronousOnlyOperation), transaction.atomic():
        await Row.objects.acreate(app_label="shop", model="escaped")
        return "written"
    return "refused"


@app.task(retry=NO_RETRY)
async def holds_the_lock():
    with suppress(ValueError), transaction.atomic():
        write("locked")
        await until("collided")
        raise ValueError


@app.task(retry=NO_RETRY)
async def collides():
    await until("locked")
    try:
        write("second")
    except OperationalError as error:
        facts["a collision names the holder"] = "a job of holds_the_lock cannot continue" in str(error)
    facts["the timeout is restored"] = connection.connection.execute("PRAGMA busy_timeout").fetchone() == (
        600_000,
    )
    used["collided"] = connections["default"]


class Counting(Filter):
    async def performing(self, attempt):
        await anyio.sleep(0.001)
        facts["filter"] = Row.objects.count() >= 0


@app.on_worker_start
async def start():
    await anyio.sleep(0.001)
    facts["start hook"] = names() == []


async def view():
    try:
        names()
    except SynchronousOnlyOperation:
        return True
    return False


app.add_filter(Counting())
with connection.schema_editor() as editor:
    editor.create_model(Row)

with app.node("data", profile="fast", workers=2):
    for job in [rolls_back.enqueue(), writes_meanwhile.enqueue()]:
        job.result(120)
    app.results([holds_the_lock.enqueue(), collides.enqueue()], 120)
    facts["both kinds of queries"] = uses_both_kinds.enqueue().result(120)
facts["a rollback spares the other job"] = names() == ["kept"]
facts["connections are closed"] = all(each.connection is None for each in used.values())
facts["views are still checked"] = anyio.run(view)

with transaction.atomic():
    write("uncommitted")
    with app.testing():
        facts["a test's data is visible"] = reads.enqueue().result() == ["kept", "uncommitted"]
        facts["a test refuses what a worker refuses"] = (
            writes_beside_its_block.enqueue().result() == "refused"
        )
    facts["a test's connection stays open"] = names() == ["kept", "uncommitted"]
print(json.dumps({"loop": rolls_back.runs_in, "facts": facts}))
