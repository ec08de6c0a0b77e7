"""Plans the runs of the profile `disks`, in which a real member has trouble with its data.

Consecutive seeds go through `DISRUPTIONS`, and draw only the details. Member 1 usually leads, and
one client keeps sending jobs. The run continues after the disruption, so that neglected work is
seen.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.devices import DiskKnobs
from quorker_sim.cases.fault_table import UNNOTICED, WORD, rule_of
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.knobs import JobsKnobs, MachineKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp, Op, OpKind, RecurOp, SendOp
from quorker_sim.cluster.cases.subjects import JobsOnStack
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS, SECOND

F = FaultKind
K = OpKind
LEADER = Target.LEADER
FOLLOWER = Target.FOLLOWER
LARGE_SEGMENT: Final = 32_768  # No run fills it, and each new log file would count as a seal.
INTERRUPTIONS: Final = (F.CONNECTION_RESET, F.CRASH, F.SILENT_CRASH, F.STOP, F.ISOLATE, F.PAUSE, F.DISK_STALL)
DAMAGE: Final = (F.FILE_ROT, F.FILE_STALE, F.FILE_MISDIRECTED, F.SPOIL_SNAPSHOT, F.LOSE_SUFFIX)


class Trial:
    """Builds one trial. Times are milliseconds from the start of the disruption."""

    def __init__(self, seed: int) -> None:
        self._draw = draw = Stream(seed, "disk trial")
        self._start = draw.between(400, 600)
        self._aftermath = 600
        self._pause = 250
        self._victim = draw.between(2, 3)
        self._either = draw.choice((LEADER, FOLLOWER))
        self._seed = seed
        self._disk = DiskKnobs(files=True, segment_bytes=draw.choice((1_024, 4_096, LARGE_SEGMENT)))
        self._subject = JobsOnStack(
            machine=MachineKnobs(draw.choice((0, 12))),
            jobs=JobsKnobs(clients=1, colocated=0, slots=16, work_ms=0, ttl_ms=5_000),
            disk_trial=True,
        )
        self._plan = [Fault(100 * MS, F.CAMPAIGN, 0)]
        self._ops: list[Op] = []

    def planned(self, disruption: Callable[[Trial], None]) -> Case[JobsOnStack]:
        disruption(self)
        chaos_ns = max(each.at_ns + each.for_ns for each in self._plan) + self._aftermath * MS
        sends = (SendOp(at_ns, 1) for at_ns in range(300 * MS, chaos_ns, self._pause * MS))
        subject = replace(self._subject, ops=by_time((*self._ops, *sends)))
        return Case(subject, self._seed, chaos_ns, 15 * SECOND, disk=self._disk, plan=by_time(self._plan))

    def _at(self, ms: int) -> int:
        return (self._start + ms) * MS

    def _fault(self, kind: FaultKind, at: int, length: int, target: Target, amount: int = 0) -> None:
        node = min(self._victim, self._subject.voters)
        for_ns = length * MS * rule_of(kind).lasts
        self._plan.append(Fault(self._at(at), kind, for_ns, target, node, amount))

    # ------------------------------------------------------------------ snapshots

    def _fall_behind(self) -> None:
        """Keep a follower down for a second, until only a snapshot can bring it up to date."""
        self._subject = replace(self._subject, machine=MachineKnobs(self._draw.between(6, 12)))
        self._ops.append(SendOp(self._at(50), 1, count=self._draw.between(8, 16)))
        self._fault(F.CRASH, 0, 1_000, FOLLOWER)
        self._fault(F.SNAPSHOT, 950, 0, LEADER)
        self._aftermath = 1_000

    def interrupted_snapshot(self) -> None:
        self._fall_behind()
        self._fault(self._draw.choice(INTERRUPTIONS), 1_000, self._draw.choice((100, 1_300)), self._either)

    def unanswered_snapshot(self) -> None:
        """Silence the receiver of a snapshot that is small enough to be sent in full meanwhile."""
        self._fall_behind()
        self._ops.clear()
        self._fault(self._draw.choice((F.PAUSE, F.DISK_STALL)), 1_000, 1_300, FOLLOWER)
        self._pause = 700

    def refused_snapshot(self) -> None:
        """Fill the receiver's disk. Its log is one file, so that compaction makes no room."""
        self._fall_behind()
        self._disk = replace(self._disk, segment_bytes=LARGE_SEGMENT)
        self._fault(F.FILE_FULL, 1_000, self._draw.between(100, 900), FOLLOWER, self._draw.below(400))

    # ------------------------------------------------------------------ slow and full disks

    def stalled_disk(self) -> None:
        self._disk = replace(self._disk, segment_bytes=LARGE_SEGMENT)
        self._fault(F.DISK_STALL, 0, self._draw.between(900, 1_200), self._either)
        self._aftermath = 2_000

    def slow_disk(self) -> None:
        self._subject = replace(self._subject, machine=MachineKnobs())
        self._disk = replace(self._disk, latency="constant")
        self._fault(F.DISK_SLOW, 0, 3_500, LEADER, self._draw.between(510, 700))

    def low_disk(self) -> None:
        """Leave the only member room for its log, but not for new jobs. Its timers keep running."""
        self._subject = replace(self._subject, voters=1)
        self._disk = replace(self._disk, segment_bytes=LARGE_SEGMENT)
        self._ops.append(RecurOp(self._at(-100), 1, interval_ms=300))
        for delay_ms in (1_300, 1_800):
            self._ops.append(EnqueueOp(self._at(-100), 1, delay_ms=delay_ms))
        self._fault(F.FILE_FULL, 0, 2_000, LEADER, self._draw.below(8_000))
        self._aftermath = 1_500

    def low_leader(self) -> None:
        self._disk = replace(self._disk, segment_bytes=LARGE_SEGMENT)
        self._fault(F.FILE_FULL, 0, 2_700, LEADER, self._draw.below(8_000))
        self._pause = 500

    def full_disk(self) -> None:
        self._subject = replace(self._subject, voters=self._draw.choice((1, 3, 3)))
        self._disk = replace(self._disk, segment_bytes=1_024, reserve_bytes=self._draw.choice((0, 0, 1_024)))
        self._ops.append(SendOp(self._at(10), 1, count=16))
        self._fault(F.FILE_FULL, 0, self._draw.between(900, 1_400), self._either)
        self._aftermath = 1_500

    def failed_disk(self) -> None:
        self._subject = replace(self._subject, voters=self._draw.choice((1, 3)))
        self._fault(F.FSYNC_ERROR, 0, 0, self._either)
        self._fault(self._draw.choice((F.FILE_ERROR, F.FSYNC_ERROR)), self._draw.between(600, 900), 0, LEADER)

    # ------------------------------------------------------------------ lost data

    def damaged_file(self) -> None:
        self._start += 1_100  # Only sealed bytes are damaged.
        self._fault(self._draw.choice(DAMAGE), 0, 100, self._either, self._draw.between(*WORD))
        self._fault(self._draw.choice((F.CRASH, F.STOP)), self._draw.between(110, 300), 50, FOLLOWER)

    def empty_directory(self) -> None:
        """Let all members start with `--rejoin-if-empty`. Sometimes the others are no majority."""
        self._subject = replace(self._subject, rejoin_if_empty=True)
        self._start += 1_400
        self._fault(F.WIPE, 0, 200, FOLLOWER)
        self._maybe_crash_leader(100)

    def unexpected_empty_directory(self) -> None:
        self._fault(F.WIPE, 0, 100, self._either, UNNOTICED)

    def older_directory(self) -> None:
        self._fault(F.ROLL_BACK, 0, 300, FOLLOWER)
        self._maybe_crash_leader(400)

    def unexpected_older_directory(self) -> None:
        """Restore a copy without `--rejoin`. The member must learn of the loss from its leader."""
        self._fault(F.ROLL_BACK, 0, 700, FOLLOWER, UNNOTICED)
        self._aftermath = 1_000

    def directory_of_an_earlier_start(self) -> None:
        """Restore a copy from before a restart, which the other members must refuse."""
        self.unexpected_older_directory()
        for restart in range(self._draw.between(1, 2)):
            self._fault(F.CRASH, 10 + 250 * restart, 60, FOLLOWER)

    def _maybe_crash_leader(self, at: int) -> None:
        if self._draw.below(2):
            self._fault(F.CRASH, at, 800, LEADER)

    def diverged_member(self) -> None:
        self._fault(F.DIVERGE, 0, 0, FOLLOWER)
        self._aftermath = 1_400
        self._pause = 100

    def differing_replay(self) -> None:
        """Restart a diverged member before the members have compared their states."""
        self._subject = replace(self._subject, machine=MachineKnobs())
        self._fault(F.DIVERGE, 0, 0, FOLLOWER)
        self._fault(F.STOP, 1, 50, FOLLOWER)
        self._aftermath = 1_600
        self._pause = 500


DISRUPTIONS: Final = (
    Trial.low_disk, Trial.stalled_disk, Trial.unexpected_empty_directory, Trial.interrupted_snapshot,
    Trial.full_disk, Trial.damaged_file, Trial.refused_snapshot, Trial.empty_directory, Trial.failed_disk,
    Trial.unexpected_older_directory, Trial.slow_disk, Trial.interrupted_snapshot, Trial.diverged_member,
    Trial.older_directory, Trial.low_leader, Trial.differing_replay, Trial.directory_of_an_earlier_start,
    Trial.unanswered_snapshot,
)  # fmt: skip


def trial(seed: int, *disruptions: Callable[[Trial], None]) -> Case:
    """Return the trial of a seed, which has one of these disruptions, or of all."""
    chosen = disruptions or DISRUPTIONS
    return Trial(seed).planned(chosen[seed % len(chosen)])
