"""Damaged copies of a member's files show faults of the recovery, and leave the run as it is."""

import pytest

from quorker_core.disk import recovery, set_aside
from quorker_core.disk.storage_open import Trust
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import HardState
from quorker_sim.cases.devices import DiskKnobs
from quorker_sim.disks import damaged_copies
from quorker_sim.disks.file_disk import FileDisk
from quorker_sim.runner.any_case import run_case
from quorker_sim.workloads.profiles import FILES, expand
from quorker_sim.world.randomness import MILLION, Stream
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation
from tests.sim.disks.test_file_disk import Machine


def crashed_after_votes() -> FileDisk:
    """Return a disk whose last two votes are durable, but in no state slot."""
    machine = Machine(knobs=DiskKnobs(files=True, segment_bytes=2_048))
    for term in (2, 3):
        machine.disk.submit(Persist(term, HardState(term, 2, 1)), None, 0)
        machine.run(20 * MS)
    machine.disk.trust, machine.disk.faults.calls_left = Trust(others_help=True), 0
    machine.disk.crash()
    return machine.disk


def check_copies(disk: FileDisk) -> None:
    draw = Stream(1, "copies")
    for _ in range(30):
        damaged_copies.check_damaged_copy([disk], draw, disk._copy(disk.fs.image()))


@pytest.mark.parametrize(
    ("kind", "module", "function", "result"),
    [
        (damaged_copies.garble_recent_write, recovery, "later_record", None),
        (damaged_copies.shorten, set_aside, "_is_end_of_log", True),
    ],
)
def test_recovery_that_hides_a_loss_is_a_violation(monkeypatch, kind, module, function, result) -> None:
    monkeypatch.setattr(damaged_copies, "KINDS", (kind,))
    monkeypatch.setattr(damaged_copies, "PPM_PER_FILE", MILLION)
    disk = crashed_after_votes()
    before = disk.fs.image()
    check_copies(disk)
    monkeypatch.setattr(module, function, lambda *_: result)
    with pytest.raises(Violation, match="acknowledged writes survive: n1, in a copy with"):
        check_copies(disk)
    assert disk.fs.image() == before


def test_copies_do_not_change_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    copies = []
    monkeypatch.setattr(
        damaged_copies, "KINDS", [lambda *given: copies.append(given) or damaged_copies.lose(*given)]
    )
    digests = []
    for ppm in (0, MILLION):
        monkeypatch.setattr(damaged_copies, "PPM_PER_FILE", ppm)
        digests.append(run_case(expand(1, FILES)).digest)
    assert copies
    assert digests[0] == digests[1]
