"""Counts the wake-ups and fsyncs of real members and clients that have little to do.

They run on the simulator's machines, in virtual time, so the counts do not depend on the load.
"""

from collections import Counter
from contextlib import asynccontextmanager

import pytest
import trio

from quorker_core.jobs.commands.catalogue import DeleteJob, EnqueueJobs, NewJob
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.subjects import JobsOnStack
from quorker_sim.stack_engine.computers import Computer
from quorker_sim.stack_engine.data_directory import Directory
from quorker_sim.stack_engine.loop import JumpingClock, run_loop
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.stack import DATA_DIR, address_of
from quorker_sim.stack_engine.world import SECRET, StackWorld
from quorker_sim.stories.trace import Trace
from quorker_sim.world.process_ids import client_id, member_id
from quorker_transport.client.client import open_client
from quorker_transport.machine import running_on, this_machine
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.log_writer import SEAL_WITHIN_MS
from quorker_transport.member.start import open_node

pytestmark = pytest.mark.slow

ENQUEUE = EnqueueJobs((NewJob("task", b"", "default"),))
SECONDS = 20


class Counts(trio.abc.Instrument):
    """Counts how often a task of each process runs, and the fsyncs of each process."""

    def __init__(self):
        self.steps, self.fsyncs = Counter(), Counter()

    def before_task_step(self, task):
        devices = task.context.run(this_machine).devices
        if devices is not None and task.name.startswith("quorker_transport"):
            self.steps[devices.name] += 1

    def clear(self):
        self.steps.clear()
        self.fsyncs.clear()


@pytest.fixture
def run(monkeypatch):
    """Returns a function that calls `main(nodes, connect, counts)` on a cluster. `nodes` has
    the leader first."""
    counts, fdatasync = Counts(), Directory.fdatasync

    def counted(files, handle):
        counts.fsyncs[this_machine().devices.name] += 1
        fdatasync(files, handle)

    monkeypatch.setattr(Directory, "fdatasync", counted)

    def run(count, main):
        world, nodes = StackWorld(Case(JobsOnStack()), Trace(), JumpingClock()), []
        members = {node: address_of(node) for node in range(1, count + 1)}

        async def member(node):
            process = Process(world, Computer(member_id(node)))
            config = NodeConfig(
                data_dir=DATA_DIR, node_id=node, listen=members[node], members=members, secret=SECRET,
                unix_socket=False, segment_bytes=1 << 18, reserve_bytes=0, history_database=process.history,
            )  # fmt: skip
            with running_on(process.machine):
                async with open_node(config) as opened:
                    nodes.append(opened)
                    await trio.sleep_forever()

        @asynccontextmanager
        async def connect(node):
            with running_on(Process(world, Computer(client_id(node.node_id))).machine):
                async with open_client([node.address], secret=SECRET, name=f"c{node.node_id}") as client:
                    yield client

        async def everything():
            trio.lowlevel.add_instrument(counts)
            async with trio.open_nursery() as world.nursery:
                for node in members:
                    world.nursery.start_soon(member, node)
                await trio.sleep(5)
                await main(sorted(nodes, key=lambda node: not node.is_leader), connect, counts)
                world.nursery.cancel_scope.cancel()

        with world.scratch_directory():
            run_loop(world, everything)

    return run


@pytest.mark.parametrize(("count", "leader_max", "follower_max"), [(1, 3, 0), (3, 26, 13)])
def test_idle_cluster_wakes_only_for_heartbeats_and_checks(run, count, leader_max, follower_max):
    """Each of five heartbeats a second wakes the leader three times, and a follower once."""

    async def main(nodes, connect, counts):
        async with connect(nodes[0]) as client:
            await client.submit(ENQUEUE)
            counts.clear()
            await trio.sleep(SECONDS)
            leader, *followers = (counts.steps[f"n{node.node_id}"] / SECONDS for node in nodes)
            assert 0 < leader <= leader_max
            assert max(followers, default=0) <= follower_max
            assert 0 < counts.steps[f"c{nodes[0].node_id}"] / SECONDS <= 2

    run(count, main)


@pytest.mark.parametrize("count", [1, 3])
def test_ten_writes_a_second_need_about_one_fsync_each(run, count):
    async def main(nodes, connect, counts):
        async with connect(nodes[0]) as client:
            await client.submit(ENQUEUE)
            counts.clear()
            for _ in range(50):
                await trio.sleep(0.1)
                await client.submit(ENQUEUE)
            assert len(counts.fsyncs) == count
            assert 50 <= min(counts.fsyncs.values()) <= max(counts.fsyncs.values()) <= 66

    run(count, main)


def test_every_write_is_marked_durable_on_disk_in_time_although_writes_continue(run):
    async def main(nodes, connect, counts):
        (node,), written = nodes, []
        async with connect(node) as client:
            for _ in range(200):
                await client.submit(ENQUEUE)
                written.append((trio.current_time(), node.disk.last_index))
                await trio.sleep(0.02)
                long_ago = trio.current_time() - SEAL_WITHIN_MS / 1000 - 0.005
                due = max((index for at, index in written if at < long_ago), default=0)
                assert node.disk._slots.newest.sealed_index >= due

    run(1, main)


def test_idle_follower_serves_new_writes_without_waiting_for_a_heartbeat(run):
    async def main(nodes, connect, counts):
        leader, follower, _ = nodes
        async with connect(leader) as writer, connect(follower) as reader, trio.open_nursery() as nursery:
            for _ in range(8):  # at different times between two heartbeats
                await trio.sleep(1.03)
                (job_id,) = await writer.submit(ENQUEUE)
                await trio.sleep(0.03)
                assert (await reader.query("state", {"job_id": job_id})).value is not None
                nursery.start_soon(reader.wait_finished, job_id, 10)
                await trio.sleep(1.01)
                await writer.submit(DeleteJob(job_id))
                await trio.sleep(0.03)
                assert not nursery.child_tasks

    run(3, main)
