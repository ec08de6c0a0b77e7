"""Makes the final checks of a cluster whose faults have ended."""

import trio

from quorker.demo.ledger import read_ledger
from quorker_jepsen_like.enqueues import settled_jobs
from quorker_jepsen_like.real.clients import DEFINITE_SECONDS, ScenarioWorkload
from quorker_jepsen_like.real.cluster import LinkedCluster
from quorker_jepsen_like.real.verdict import RealVerdict, judge
from quorker_sim.cluster.cases.operations import TaskOp
from quorker_transport.client.client import open_client


async def judge_cluster(
    cluster: LinkedCluster, workload: ScenarioWorkload, work_seconds: float = 0
) -> RealVerdict:
    """Check that every member answers and every job finishes, and return the verdict."""
    async with trio.open_nursery() as nursery:
        for node in cluster.addresses:
            nursery.start_soon(_probe, cluster, node, workload)
    records = await settled_jobs(cluster.addresses.values(), work_seconds)
    return judge(workload.record, records, read_ledger(cluster.ledger))


async def _probe(cluster: LinkedCluster, node: int, workload: ScenarioWorkload) -> None:
    """Enqueues a job through this member."""
    async with open_client([cluster.addresses[node]], name=f"probe{node}") as connection:
        await workload.enqueue([], connection, TaskOp(0, node, work_ms=1), DEFINITE_SECONDS)
