"""On slow disks, a real leader writes in a thread, and the oracles judge those writes."""

from dataclasses import replace

import pytest

from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import DiskKnobs
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp
from quorker_sim.cluster.cases.subjects import JobsOnStack
from quorker_sim.runner.any_case import run_case
from quorker_sim.world.units import MS
from quorker_transport.directory.disk_thread import DiskThread

CASE = Case(
    JobsOnStack(
        voters=3,
        jobs=JobsKnobs(clients=3, colocated=0, slots=8, work_ms=5),
        ops=tuple(EnqueueOp((1_050 + 4 * number) * MS, 1 + number % 3) for number in range(36)),
    ),
    seed=1,
    chaos_ns=1_500 * MS,
    disk=DiskKnobs(median_ns=8 * MS),
    plan=(Fault(1_200 * MS, FaultKind.POWER_CUT, 50 * MS),),
)


@pytest.mark.slow
def test_power_cut_loses_no_write_of_the_thread_unless_the_thread_drops_it(monkeypatch):
    overlapped, begin = [], DiskThread.begin

    def counted(thread, call, on_end, *, overlaps):
        overlapped.append(overlaps)
        return begin(thread, call, on_end, overlaps=overlaps)

    monkeypatch.setattr(DiskThread, "begin", counted)
    assert run_case(CASE).violation is None
    assert sum(overlapped) > 5
    monkeypatch.setattr(DiskThread, "begin", lambda thread, call, end, **how: begin(thread, list, end, **how))
    assert run_case(replace(CASE, calm_ns=3_000 * MS)).violation is not None
