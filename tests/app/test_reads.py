"""A read never writes.

The functions, commands and routes are enumerated. Each is either called here or listed as one that
changes something, so a new one fails this test until it is classified.
"""

import inspect
import re
import shlex
from contextlib import asynccontextmanager, suppress

import pytest
import trio

from quorker import App, JobHandle, RecurringNotFound, current_job
from quorker.batches import BatchHandle
from quorker.cli import main
from quorker.cli.program import program
from quorker_jepsen_like.rehearsal.inventory import all_commands, all_routes
from quorker_jepsen_like.waiting import wait_until
from tests.app.dashboard.conftest import dashboard_of
from tests.support.remedies import effects, state_of

pytestmark = [pytest.mark.trio, pytest.mark.slow]

CHANGING_METHODS = {
    "set", "reset", "pause", "resume", "purge", "restore", "remove", "trigger",
    "cancel", "delete", "requeue", "reschedule", "signal", "then",
}  # fmt: skip
CHANGING_COMMANDS = re.compile(
    r"(dev|worker|node|dashboard|demo|restore)$|sim "  # These run a cluster, or serve one.
    r"|backup$"  # It records the time of the backup, so that `status` can warn of an old one.
    r"|.* (enqueue|signal|requeue|delete|restore|cancel|pause|resume|purge|trigger|rm|prune|set|reset"
    r"|add|promote|remove|lead|update|retain|forget-gaps|hold|release|finish)$"
)
WITHOUT_CLUSTER = {"backup show", "wal", "completion"}
ARGUMENTS = {
    "job check": "tests.app.test_reads:shop", "job steps": "{job}", "job show": "{job}", "job log": "{job}",
 "cron show": "nightly", "cron next": "nightly", "batch show": "{batch}",
    "batch jobs": "{batch}", "task show": "flow", "tenant show": "acme",
}  # fmt: skip

shop = App("shop")


@shop.step
async def charge():
    return 1


@shop.task(durable=True, runs_in="trio", tenant="acme", concurrency=5, unique="flow")
async def flow():
    current_job.log("begins")
    return await charge()


@shop.recurring("0 3 1 1 *", id="nightly")
@shop.recurring("0 4 1 1 *", id="removed")
@shop.task(runs_in="trio")
async def report():
    pass


@asynccontextmanager
async def unchanged_store(tmp_path):
    """Yield the address of a member that has some of everything, its ids, and a function that
    checks the store."""
    async with shop.node(tmp_path, profile="fast", workers=2) as opened:
        store = opened.connection.replica.store
        async with shop.batch("import") as batch:
            job = await flow.using(batch=batch).aenqueue()
        await job.aresult()
        await report.using(delay="1d").aenqueue()
        await wait_until(lambda: len(store.recurring) == 2, "the schedules are stored")
        await shop.schedules.aremove("removed")
        await wait_until(lambda: store.recurring["nightly"].next_wt, "the schedule is planned")
        await job.alog()
        before = state_of(store)

        def check(read):
            changes = effects(before, state_of(store))
            changes.pop("sessions", None)  # Each connection has one, and renews it.
            assert not changes, f"{read} has changed the store"

        yield opened.address, {"job": job.id, "batch": batch.id}, check


def methods_of(owner):
    """Return the sync methods that have an async twin, as all that call the cluster do."""
    names = {name for name in dir(type(owner)) if callable(getattr(type(owner), name))}
    return sorted(name for name in names if f"a{name}" in names)


async def call_both_forms(owner, name, values):
    """Call the sync and the async form of a method, with `values` for its required parameters."""
    method = getattr(owner, name)
    parameters = inspect.signature(method).parameters.values()
    needed = [
        each.name for each in parameters if each.default is each.empty and each.kind != each.VAR_KEYWORD
    ]
    for recurring_id in ("nightly", "removed") if "recurring_id" in needed else ("",):
        given = {each: values.get(each, recurring_id) for each in needed}
        with suppress(*[RecurringNotFound] * (recurring_id == "removed")):
            await getattr(owner, f"a{name}")(**given)
        with suppress(*[RecurringNotFound] * (recurring_id == "removed")):
            await trio.to_thread.run_sync(lambda given=given: method(**given))


async def test_no_reading_function_changes_the_store(tmp_path):
    async with unchanged_store(tmp_path) as (_, ids, check):
        job, batch = shop.job(ids["job"]), shop.batch_by_id(ids["batch"])
        assert (type(job), type(batch)) == (JobHandle, BatchHandle)
        parts = [getattr(shop, name, None) for name in dir(shop) if not name.startswith("_")]
        owners = [shop, job, batch, *filter(methods_of, parts)]
        assert {"Schedules", "Monitoring"} <= {type(each).__name__ for each in owners}
        values = {
            "job_id": job.id, "queue": "default", "name": "flow", "what": "succeeded", "jobs": [job],
            "unique": "flow", "key": "flow",
        }  # fmt: skip
        for owner in owners:
            for name in {*methods_of(owner)} - CHANGING_METHODS - {"enqueue_many"}:
                await call_both_forms(owner, name, values)
                check(f"{type(owner).__name__}.{name}")


async def start_and_stop_tail(line, capsys):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(program.run_async, shlex.split(line))
        await wait_until(lambda: "following" in capsys.readouterr().err, "tail has started")
        nursery.cancel_scope.cancel()


async def test_no_reading_command_changes_the_store(tmp_path, capsys):
    commands = [each.removeprefix("quorker ") for each in all_commands()]
    async with unchanged_store(tmp_path) as (address, ids, check):
        for command in commands:
            if CHANGING_COMMANDS.match(command) or command in WITHOUT_CLUSTER:
                continue
            line = f"{command} {ARGUMENTS.get(command, '').format(**ids)} --address {address} --timeout 30"
            if command == "tail":  # It never ends.
                await start_and_stop_tail(line, capsys)
                code = 0
            else:
                code = await trio.to_thread.run_sync(main, shlex.split(line))
            assert code in {"doctor": (0, 1), "status": (0, 4)}.get(command, (0,)), (
                line,
                capsys.readouterr(),
            )
            check(command)


async def status_of_get(browser, path, query):
    async with browser.stream("GET", path, params=query) as answer:
        if not path.endswith("/events"):  # This stream never ends.
            await answer.aread()
        return answer.status_code


async def test_no_get_request_changes_the_store(tmp_path):
    """This includes the pages that ask for a confirmation. The routes of `http=` are left out,
    because they read a member's status without a session."""
    routes = [each.removeprefix("GET ") for each in all_routes() if each.startswith("GET ")]
    async with unchanged_store(tmp_path) as (address, ids, check), dashboard_of(address) as browser:
        values = {
            "job_id": ids["job"], "batch_id": ids["batch"], "action": "delete", "step": "add", "task": "flow",
            "name": "acme", "path": "dashboard.css",
        }  # fmt: skip
        for route in routes:
            if route in ("/livez", "/readyz", "/metrics"):
                continue
            name = {"recurring": "nightly", "queues": "default", "tenants": "acme"}.get(route.split("/")[1])
            query = {"name": name} if name else {"by": "task"} if route.endswith("/counts") else {}
            assert await status_of_get(browser, route.format(**values), query) < 500, route
            check(route)
