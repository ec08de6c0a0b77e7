"""Deletes JOBS jobs at the member at ADDRESS, and waits until all are in its history. This program
runs on 0.4.0 and all later versions."""

import sys

import trio

from quorker_core.jobs.commands import catalogue as c
from quorker_transport.client.client import open_client

AT_ONCE = 500


async def main(address, jobs):
    with trio.fail_after(120):
        async with open_client([address], default_timeout=60) as client:
            while (await client.status()).level < 5:  # noqa: ASYNC110  # polls the member
                await trio.sleep(0.05)
            await client.submit(c.ConfigureHistory(memory_jobs=0))
            for _ in range(jobs // AT_ONCE):
                ids = await client.submit(c.EnqueueJobs((c.NewJob("t"),) * AT_ONCE))
                await client.submit(c.DeleteJobs(tuple(ids)))
            while (await client.query("history_status", {})).value["jobs"] != jobs:  # noqa: ASYNC110  # polls the member
                await trio.sleep(0.05)


trio.run(main, sys.argv[1], int(sys.argv[2]))
