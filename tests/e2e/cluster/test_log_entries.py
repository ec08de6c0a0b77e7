"""How many log entries jobs and idle members write. Each costs a message and an fsync per member.

The cost of a single job is tested in `tests/app/test_three_members.py`, by
`test_enqueueing_and_running_a_job_writes_two_raft_log_entries`.
"""

from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import pytest
import trio

from quorker import App, OpenConnection
from quorker.members.loopback_addresses import free_addresses
from quorker_core.jobs.commands.batch import decode_entry, decode_group
from quorker_core.jobs.commands.catalogue import ClaimDigest, KeepAlive, NewJob, decode
from quorker_core.jobs.schedules.commands import AdvanceRecurring, SetRecurring
from quorker_core.member.log_time import batch_in
from quorker_core.session import RENEW_SHARE
from quorker_jepsen_like.waiting import wait_until
from quorker_sim.cases.case import Case, JobsKnobs
from quorker_sim.cases.subjects import JobsOnCore
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.world.units import SECOND
from quorker_transport.member.node import Node

pytestmark = pytest.mark.slow

# ------------------------------------------------------------------ jobs under load

CALLERS: Final = 20  # concurrent callers at each member
JOBS_EACH: Final = 5  # each caller enqueues these one after the other
ENTRIES_PER_JOB_MAX: Final = 2


def make_app() -> App:
    app = App("shop")

    @app.task
    async def double(number: int) -> int:
        return 2 * number

    return app


async def serve(
    app: App,
    data: Path,
    node_id: int,
    addresses: Mapping[int, str],
    task_status: trio.TaskStatus[OpenConnection],
) -> None:
    door = app.node(
        data,
        node_id=node_id,
        listen=addresses[node_id],
        members=addresses,
        rejoin_if_empty=False,
        profile="fast",
        workers=8,
    )
    async with door as attached:
        task_status.started(attached)
        await trio.sleep_forever()


async def call_again_and_again(app: App) -> None:
    for number in range(JOBS_EACH):
        job = await app.tasks["double"].aenqueue(number)
        assert await job.aresult() == 2 * number


@pytest.mark.trio
async def test_job_under_load_costs_at_most_two_entries(tmp_path: Path) -> None:
    """Counts all entries of the cluster."""
    addresses = dict(enumerate(free_addresses(3), 1))
    apps = {node_id: make_app() for node_id in addresses}
    async with trio.open_nursery() as members:
        nodes: list[Node] = []
        for node_id, app in apps.items():
            attached = await members.start(serve, app, tmp_path / str(node_id), node_id, addresses)
            nodes.append(attached.connection)
        await wait_until(lambda: all(node.session_id for node in nodes), "all have sessions")
        log = nodes[0].replica.raft.log
        before = log.last_index
        async with trio.open_nursery() as callers:
            for app in CALLERS * [*apps.values()]:
                callers.start_soon(call_again_and_again, app)
        jobs = len(apps) * CALLERS * JOBS_EACH
        assert 0 < log.last_index - before <= ENTRIES_PER_JOB_MAX * jobs
        members.cancel_scope.cancel()


# ------------------------------------------------------------------ idle members

RECURRING: Final = 100
PERIOD_MS: Final = 5_000  # the period of the only recurring job that fires
SESSIONS: Final = JobsKnobs(clients=3, colocated=3, slots=0)
"""Each member is a process with its own session, and no worker runs the recurring jobs."""
SETTLED_MS: Final = 1_000
IDLE_MS: Final = 15_000


class IdleCluster(JobsCluster):
    """Three simulated members. The first declares recurring jobs, then all clients are idle."""

    def begin(self) -> None:
        super().begin()
        often = SetRecurring("often", NewJob("t"), every_ms=PERIOD_MS)
        rare = [SetRecurring(f"rare-{number}", NewJob("t"), "0 0 0 1 1 *") for number in range(1, RECURRING)]
        for command in (often, *rare):
            self.clients[1].submit(command, SETTLED_MS, None)


def entries_of(cluster: JobsCluster) -> list[tuple[int, list[tuple[int, Any]]]]:
    """(log time in ms, [(session, command)]) of each entry committed after the cluster settled."""
    found = [decode_entry(batch) for entry in cluster.world.oracles.committed if (batch := batch_in(entry))]
    return [
        (entry.lt, [(group.session, decode(wire)) for group in groups for _, wire in group.commands])
        for entry in found
        if entry.lt >= SETTLED_MS and (groups := [decode_group(packed) for packed in entry.groups])
    ]


def test_idle_cluster_writes_only_keep_alives_and_recurring_jobs() -> None:
    """The test is simulated, so that the intervals are exact on any machine."""
    case = Case(
        JobsOnCore(jobs=SESSIONS), seed=1, chaos_ns=(SETTLED_MS + IDLE_MS) * SECOND // 1_000, events_max=10**6
    )
    cluster = IdleCluster(case, Trace())
    cluster.suffer()
    assert len(cluster.nodes[1].replica.store.recurring) == RECURRING
    entries = entries_of(cluster)
    commands = [each for _, held in entries for each in held]
    fired = sum(isinstance(command, AdvanceRecurring) for _, command in commands)
    renewed = Counter(session for session, command in commands if isinstance(command, KeepAlive))
    assert {type(command) for _, command in commands} <= {AdvanceRecurring, KeepAlive, ClaimDigest}
    assert fired == IDLE_MS // PERIOD_MS
    assert len(renewed) == SESSIONS.clients
    assert max(renewed.values()) <= IDLE_MS / (SESSIONS.ttl_ms * RENEW_SHARE) + 1
    assert len(entries) <= fired + renewed.total()
