"""The tasks of the upgrade from 0.3.0, which members of both builds import.

As a program, this is the client of 0.3.0. Its argument names one of the functions at the end, whose
result it prints. `QUORKER_ADDRESS` names a member.
"""

import json
import sys

import trio

from quorker import App, current_job
from quorker_core.jobs.commands.catalogue import ConfigureHistory

QUOTA = 3
app = App("shop")


@app.task(name="nap", durable=True, tenant="acme", runs_in="trio")
async def nap(number: int) -> int:
    await current_job.asleep(0.05)
    return number


@app.task(name="echo", tenant="acme", runs_in="trio")
async def echo(number: int) -> int:
    return number


LATER = echo.using(delay="1d")


async def miscount(connection):
    """Run durable jobs, each of which widens the quota."""
    while (await connection.status()).level < 5:  # noqa: ASYNC110  # polls the member
        await trio.sleep(0.05)
    await app.tenants.aset("acme", waiting_max=QUOTA)
    for number in range(4):
        await (await nap.aenqueue(number)).aresult(60)


async def exceed_quota(connection):
    return [(await LATER.aenqueue(number)).id for number in range(QUOTA + 2)]


async def lift_quota(connection):
    await connection.submit(ConfigureHistory(memory_jobs=10))
    await app.tenants.aset("acme", waiting_max=1_000_000_000)


async def enqueue(connection):
    """Enqueue jobs until some are in the history, and return their ids. The last are unfinished."""
    ids = []
    while not (await connection.query("history_status", {})).value["jobs"]:
        ids.append((await (nap if len(ids) % 3 else echo).aenqueue(len(ids))).id)
        await trio.sleep(0.05)
    return ids


async def main(step):
    with trio.fail_after(120):
        async with app.connect(timeout=60) as client:
            print(json.dumps(await step(client.connection)))


if __name__ == "__main__":
    trio.run(main, globals()[sys.argv[1]])
