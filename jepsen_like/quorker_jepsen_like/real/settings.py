"""Gives real members the settings of a case."""

from dataclasses import fields

from quorker_core.jobs.commands.catalogue import SetLimits
from quorker_core.jobs.records.limits import StoreLimits
from quorker_jepsen_like.real.cluster import LinkedCluster
from quorker_jepsen_like.real.knobs import jobs_of
from quorker_jepsen_like.real.machine import Controls
from quorker_jepsen_like.real.workers import separate_workers
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.stack_times import member_lease_ms_of
from quorker_sim.cluster.cases.subjects import Deployment, Members
from quorker_transport.client.client import open_client


def configured[C: LinkedCluster](cluster: C, case: Case[Members]) -> C:
    """Return the cluster, with the settings of a case and the initial errors of its clocks."""
    workers = separate_workers(case)
    if isinstance(subject := case.subject, Deployment):
        cluster.knobs = subject.jobs
        cluster.config["profile"] = subject.profile
        cluster.leases = {node: member_lease_ms_of(case.of(Deployment), node) / 1000 for node in case.nodes}
        cluster.config["election_timeout"] = subject.election_timeout_ms / 1000
    if workers or cluster.knobs:
        cluster.working = set(range(1, workers.start))
        cluster.client_controls = {
            each: Controls(cluster.directory / f"c{each}.orders") for each in range(1, workers.stop)
        }
    if isinstance(subject, Deployment):  # It has production's files.
        return cluster
    if (machine := subject.machine).snapshot_every:
        cluster.config["snapshot_after_entries"] = machine.snapshot_every
        cluster.config["keep_entries"] = machine.keep_entries
    if case.disk.files:
        cluster.config["segment_bytes"] = case.disk.segment_bytes
    machines = (*cluster.controls.values(), *cluster.client_controls.values())
    for clock, controls in zip(case.clocks, machines, strict=False):
        controls.set_rate(clock.rate_ppm)
        controls.jump_wall(clock.wall_offset_ms)
    return cluster


async def set_limits(cluster: LinkedCluster, case: Case[Members]) -> None:
    if (jobs := jobs_of(case)) is None:
        return
    limits = {"max_lost_deliveries": jobs.max_lost_deliveries}
    if isinstance(case.subject, Deployment):
        limits["invisibility_ms"] = jobs.invisibility_ms
    async with open_client([*cluster.addresses.values()], name="operator") as connection:
        await connection.submit(SetLimits(tuple([limits.get(each.name) for each in fields(StoreLimits)])))
