"""Checks that each committed row of an outbox becomes exactly one job, and that no other row does.

    cd examples/outbox
    quorker sim test warehouse_sim.py --seeds 20

Two clients place orders with `warehouse.py`. PostgreSQL stores the rows, and the relays of two
workers move them to three members. The jobs do not use the database, so each statement of a worker
is a step of its relay. Relays crash, stall and lose their connections at their statements, the
store fills up, and outages outlast the relays' timeout. The order of the jobs is checked too.

The simulation uses sync SQLAlchemy. It has no backlog of hundreds of rows, and no outage as long
as the outbox's `remember`.
"""

from dataclasses import dataclass
from itertools import combinations

import httpx2 as httpx
import sqlalchemy as sa
from warehouse import app, engine, metadata, notify, ship

from quorker.dashboard import asgi
from quorker_sim import CustomFault, Postgres, Programs, Simulation, Workload

WORKERS = ["worker-a", "worker-b"]
DURATION_MS = 3000
TIMEOUT_MS = 4000  # After this time, a simulated worker gives up a call to the cluster.
NO_SUCH_JOB = "0000000ZZZZZZ"
# This log shows which situations a run has reached. A DELETE that finds no row logs NULL.
LOG_DELETIONS = """
    CREATE TABLE deletions (at timestamptz, added_ms bigint, jobs bytea);
    CREATE FUNCTION log_deletion() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO deletions SELECT now(), added_ms, jobs FROM (SELECT) AS one LEFT JOIN gone ON true;
        RETURN NULL;
    END $$;
    CREATE TRIGGER log AFTER DELETE ON quorker_outbox REFERENCING OLD TABLE AS gone
        EXECUTE FUNCTION log_deletion()
"""
# A database can use an id again, as after a failover. This one does whenever nobody else writes.
REUSE_IDS = """
    CREATE FUNCTION reuse_ids() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        LOCK quorker_outbox IN EXCLUSIVE MODE NOWAIT;
        PERFORM setval('quorker_outbox_id_seq', coalesce(max(id), 1)) FROM quorker_outbox;
        RAISE lock_not_available;  -- This releases the lock, and the sequence keeps its value.
    EXCEPTION WHEN lock_not_available THEN RETURN NULL;
    END $$;
    CREATE TRIGGER reuse BEFORE INSERT ON quorker_outbox EXECUTE FUNCTION reuse_ids()
"""


def migrate():
    with sa.create_engine(engine.url, poolclass=sa.NullPool).begin() as db:
        metadata.create_all(db)
        db.exec_driver_sql(LOG_DELETIONS)
        db.exec_driver_sql(REUSE_IDS)


def set_quota():
    app.tenants.set("small", waiting_max=2)


async def set_limits(limits):
    """Set limits of the store through the HTTP API, which runs in the calling process."""
    api = httpx.ASGITransport(asgi(app, allow=lambda _: "administer"))
    async with httpx.AsyncClient(transport=api, base_url="http://localhost/api/v1") as http:
        (await http.post("/store", json=limits)).raise_for_status()


def open_batch():
    with app.batch("truck") as batch:
        ship.using(batch=batch, delay=0.3).enqueue("truck")
    return batch.id


def read_jobs():
    """Return the jobs of `ship`, oldest first, and the details of the jobs of `notify`."""
    shipments, notices = (app.monitoring.jobs(task=each.name, limit=500).items for each in (ship, notify))
    shipments = [each for each in reversed(shipments) if each.args != ("truck",)]
    return shipments, [app.monitoring.job(each.id) for each in notices]


@dataclass
class Parcel:
    name: str
    options: dict
    notifies: bool
    earlier: set[str]  # the parcels whose jobs must be created first


class Orders(Workload):
    requests = 16

    def setup(self, client):
        self.parcels = {}
        self.confirmed = set()
        assert (yield client.call(set_quota)).ok

    def request(self, client, draw):
        # The cluster refuses a tenant for a while, a batch from its end on, and NO_SUCH_JOB always.
        kinds = [{}] * 7 + [{"tenant": "small", "delay": 0.5}] * 3 + [{"after": NO_SUCH_JOB}]
        if draw.chance(0.4) and (batch := (yield client.call(open_batch, timeout_ms=200))).ok:
            kinds += [{"batch": batch.value}] * 20
        order = {}
        notifies = draw.chance(0.2)
        for _ in range(draw.between(1, 3)):
            name = f"parcel-{len(self.parcels):03}"
            options = draw.choice(kinds)
            self.parcels[name] = Parcel(name, options, notifies, {*self.confirmed, *order})
            order[name] = options
        seconds = draw.choice([0, 0, 0, 0.4])  # A slow transaction commits its low ids after higher ones.
        call = yield client.call(
            "warehouse:place", order, notifies, seconds, draw.chance(0.85), timeout_ms=9000
        )
        if call.ok:
            self.confirmed.update(order)

    def check(self, client):
        shipments, notices = (yield client.call(read_jobs)).value
        committed = {name for (name,) in self.cluster.query("db", "SELECT name FROM parcels")}
        left = self.cluster.query("db", "SELECT encode(jobs, 'escape'), problem FROM quorker_outbox")
        for name, parcel in self.parcels.items():
            jobs = [each.id for each in shipments if each.args == (name,)]
            problems = [problem for row, problem in left if name in row]
            assert None not in problems, f"the row of {name} still waits"
            assert not problems or parcel.options.keys() & {"batch", "after"}, (
                f"{name} is set aside: {problems}"
            )
            if problems:
                state = "set aside"
            elif name in committed:
                state = "committed"
            else:
                state = "rolled back"
            expected = 1 if state == "committed" else 0
            assert len(jobs) == expected, f"{name} is {state}, and has {len(jobs)} jobs"
            parents = [each.parent for each in notices if each.summary.args == (name,)]
            assert parents == (jobs if parcel.notifies else []), f"the notices of {name} follow {parents}"
            self.cluster.sometimes(f"a row is {state}")
        self.check_order([self.parcels[each.args[0]] for each in shipments])
        self.note_delays(shipments)

    def check_order(self, shipped):
        for first, second in combinations(shipped, 2):
            if second.name in first.earlier:
                may_pass = "tenant" in second.options and "tenant" not in first.options
                assert may_pass, f"{first.name} became a job before {second.name}"
                self.cluster.sometimes("a row passes a tenant that is over its quota")

    def note_delays(self, shipments):
        sql = (
            "SELECT encode(jobs, 'escape'), added_ms, (date_part('epoch', at) * 1000)::bigint FROM deletions"
        )
        sometimes = self.cluster.sometimes
        for row, added_ms, deleted_ms in self.cluster.query("db", sql):
            sometimes("both relays send a row", row is None)
            for job in (each for each in shipments if row and each.args[0] in row and not each.tenant):
                created_ms = job.created.timestamp() * 1000
                sometimes("a row waits for longer than a timeout", created_ms - added_ms > TIMEOUT_MS)
                if deleted_ms - created_ms > TIMEOUT_MS:  # Random faults crowd this out: see `situations`.
                    sometimes("a row outlives its job by a timeout")


def next_commit(cluster):
    """Wait up to a second for an order. A relay's next statement then reads its rows, and the one
    after that usually deletes them."""
    before = cluster.query("db", "SELECT count(*) FROM parcels")
    for _ in range(50):
        if cluster.query("db", "SELECT count(*) FROM parcels") != before:
            return
        yield cluster.sleep(20)


class InterruptRelays(CustomFault):
    """Strikes at a step, often of both relays, because a healthy relay would hide a mistake."""

    strikes = 3

    def strike(self, draw):
        yield from next_commit(self.cluster)
        kind, ms = draw.choice([("crash", 100), ("connection-reset", 0), ("hold", draw.between(200, 1500))])
        step = "before-statement"
        nth = draw.choice([1, 2, 2, 2, 3])
        if kind != "hold" and draw.chance(0.3):
            step = "after-commit"
            nth = 1
        for host in draw.choice([WORKERS, WORKERS, [draw.choice(WORKERS)], ["db"]]):
            self.cluster.inject(kind, host, step=step, nth=nth, ms=ms)


class FullStore(CustomFault):
    """Lets the cluster refuse jobs for a while, also those that it has accepted before."""

    strikes = 1

    def strike(self, draw):
        client = self.cluster.clients[0]
        if not (yield client.call(set_limits, {"least_retention_ms": 3_600_000})).ok:
            return  # The store would evict the jobs that `check` counts.
        yield client.call(set_limits, {"max_jobs": draw.between(1, 16)}, timeout_ms=20_000)
        yield self.cluster.sleep(draw.between(300, 1200))
        while not (yield client.call(set_limits, {"max_jobs": 1000}, timeout_ms=20_000)).ok:
            yield self.cluster.sleep(500)


class LongOutage(CustomFault):
    """Outlasts the relays' timeout. It comes once and late, so that it hides no other fault."""

    def setup(self, client):
        self.late = self.cluster.sleep(DURATION_MS - 1200)
        self.has_struck = False

    def strike(self, draw):
        yield self.late
        if self.has_struck:
            return
        self.has_struck = True
        ms = TIMEOUT_MS + draw.between(1000, 2000)
        if draw.chance(0.35):  # The rows are sent again long after their jobs have ended.
            yield from next_commit(self.cluster)
            for worker in WORKERS:
                self.cluster.inject("crash", worker, step="before-statement", nth=2, ms=ms)
            return
        kind = draw.choice(["crash", "isolate", "line-stall", "disk-stall"])
        for member in self.cluster.members:
            self.cluster.inject(kind, member, ms=ms)
        if draw.chance(0.3):  # This relay wakes up with rows that the other one has moved.
            yield self.cluster.sleep(600)
            self.cluster.inject("pause", draw.choice(WORKERS), ms=ms + 1000)


hosts = {"db": Postgres(migrate), **dict.fromkeys(WORKERS, "quorker worker warehouse:app")}
parts = Programs(hosts, app=app, runs_in="trio"), Orders, InterruptRelays, FullStore, LongOutage
situations = [
    "a row is set aside",
    "a row is rolled back",
    "a row passes a tenant that is over its quota",
    "a row outlives its job by a timeout",
]
simulation = Simulation(*parts, duration=DURATION_MS / 1000, sometimes=situations, faults=[])
# Two kinds of fault are left out, because they can reach limits of the outbox. A clock that jumps
# by more than `remember` repeats rows, and after a silent crash, a relay may wait for hours.
random_faults = ["crash", "stop", "pause", "isolate", "connection-reset", "hold", "client-crash"]
with_random_faults = Simulation(*parts, duration=DURATION_MS / 1000, faults=random_faults)
