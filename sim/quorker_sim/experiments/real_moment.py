"""Stops a run on the stack engine at one instant, and copies the state of its members.

A task that waited for the instant would change the order in which trio runs the other tasks, and so
the run. The state is therefore taken when the clock is about to jump past the instant. It is
copied, because the members keep changing while their tasks unwind.
"""

from unittest.mock import patch

from quorker_core.jobs.store import JobStore
from quorker_core.raft.messages import HardState, SnapshotMeta
from quorker_sim.deployment.run import DeploymentRun
from quorker_sim.disks.record_disk import DurableLog
from quorker_sim.experiments.views import ClusterAtInstant, NodeView, view_of_core, view_of_disk
from quorker_sim.stack_engine.disk_contents import read_disk
from quorker_sim.stack_engine.phases import PhasedRun
from quorker_sim.world.crash_states import Image
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.units import SECOND


def real_view(cluster: PhasedRun, at_ns: int) -> ClusterAtInstant:
    """Run the case until all events of `at_ns` have happened, or to its end."""

    views = list[ClusterAtInstant]()
    world = cluster.world
    jump = cluster.world.clock.deadline_to_sleep_time
    end = cluster.world.end

    def look(now_ns: int, *, is_over: bool) -> None:
        if not views:
            nodes = [_member(cluster, name) for name in cluster.stack.members]
            views.append(ClusterAtInstant(now_ns, nodes, cluster.stack.log.commit_index, is_over))

    def jump_or_stop(deadline: float) -> float:
        if views or deadline * SECOND - world.hidden_ns < at_ns + 0.5:  # times are rounded to nanoseconds
            return jump(deadline)
        look(at_ns, is_over=False)
        end()
        return 0

    def look_and_end() -> None:
        look(world.run_ns(), is_over=True)
        end()

    if isinstance(cluster, DeploymentRun):
        cluster.on_answer = look_and_end
    with (
        patch.object(world.clock, "deadline_to_sleep_time", jump_or_stop),
        patch.object(world, "end", look_and_end),
    ):
        cluster.run()
    return views[0]


def _member(cluster: PhasedRun, name: ProcessId) -> NodeView:
    stack = cluster.stack
    process = stack.processes.get(name)
    node = stack.nodes.get(name)
    if process is None or node is None:
        return view_of_disk(name.number, _disk(stack.computers[name].image))
    raft = node.replica.raft
    disk = _disk(process.files.image())
    store = JobStore.restore(node.replica.store.snapshot().chunks())
    return view_of_core(raft, raft.applied_index, store, disk, is_paused=process in cluster.world.frozen)


def _disk(image: Image | None) -> DurableLog:
    """Return what a recovery would read from these files, without the contents of the snapshot."""
    disk = DurableLog(HardState(), SnapshotMeta(), None)
    if durable := read_disk(image):
        disk.become(durable, None)
    else:
        disk.is_damaged = True
    return disk
