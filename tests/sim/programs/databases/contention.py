"""Provokes races inside PostgreSQL, and checks that each seed repeats exactly.

Usage: python -m tests.sim.programs.databases.contention [SEEDS]
"""

import asyncio
import random
import sys
from collections import Counter
from contextlib import suppress

import asyncpg

from quorker_sim import Postgres, Programs, Simulation, Workload
from tests.sim.programs.databases.support import URL, value_on_db

DB = Postgres(
    sql="""
    CREATE TABLE t (id int PRIMARY KEY, n int, at timestamptz);
    INSERT INTO t VALUES (1, 0), (2, 0);
    CREATE TABLE u (k int PRIMARY KEY, s serial, r float, id uuid DEFAULT gen_random_uuid());
    """
)
STATEMENTS = [
    "UPDATE t SET n = n + 1, at = CURRENT_TIMESTAMP WHERE id = {} RETURNING *, ctid::text, xmin::text",
    "UPDATE t SET n = n + 1 WHERE id = {} RETURNING n",
    "INSERT INTO u (k) VALUES ({}) ON CONFLICT (k) DO UPDATE SET r = random() RETURNING *",
    "DELETE FROM u WHERE k = {} RETURNING *",
    "SELECT * FROM t FOR UPDATE SKIP LOCKED LIMIT {}",
    "SELECT nextval('u_s_seq') FROM (SELECT * FROM t WHERE id = {} FOR SHARE) locked",
    "SELECT pg_advisory_xact_lock({}), clock_timestamp(), pg_backend_pid()",
    "SELECT pg_notify('news', '{}'), txid_current()",
    "SET LOCAL lock_timeout = '{}0ms'",
]


async def transaction(db, isolation):
    with suppress(asyncpg.TransactionRollbackError, asyncpg.LockNotAvailableError):
        async with db.transaction(isolation=isolation):
            for statement in random.sample(STATEMENTS, 3):
                await db.fetch(statement.format(random.randint(1, 2)))


async def session():
    """Every byte of every answer goes into the digest of the run."""
    db = await asyncpg.connect(URL, ssl=False)
    try:
        if random.random() < 0.2:
            await db.add_listener("news", lambda *_: None)
        for isolation in random.choices(["read_committed", "serializable"], [3, 1], k=4):
            await transaction(db, isolation)
    finally:
        db.terminate()


class Crowd(Workload):
    requests = 2

    def request(self, client, draw):
        yield self.cluster.env.all_of([client.call(session, timeout_ms=4_000) for _ in range(6)])


simulation = Simulation(Programs({"db": DB}), Crowd)


def repeat(seeds):
    """Return the seeds whose two runs differ, and what happened in the database."""
    different, events = [], Counter()
    for seed in seeds:
        run = simulation.run(seed).check()
        events.update({name: count for name, count in run.sometimes.items() if "PostgreSQL" in name})
        if simulation.run(seed).report.digest != run.report.digest:
            different.append(seed)
    return different, events


def order_of_waiters(seed):
    async def wait():
        holder, *others = [await asyncpg.connect(URL) for _ in range(11)]
        await holder.execute("BEGIN; SELECT pg_advisory_xact_lock(1)")
        sql = "SELECT nextval('u_s_seq') FROM pg_advisory_xact_lock_shared(1)"
        numbers = asyncio.gather(*(each.fetchval(sql) for each in others))
        await asyncio.sleep(1)
        await holder.execute("COMMIT")
        await numbers
        for each in (holder, *others):
            await each.close()
        return numbers.result()

    return value_on_db(wait, DB, seed=seed)


if __name__ == "__main__":
    count = int(sys.argv[1]) if sys.argv[1:] else 60
    different, events = repeat(range(count))
    print(f"{count - len(different)} of {count} seeds repeat exactly: {dict(events)}")
    sys.exit(f"these seeds differ: {different}" if different else 0)
