"""Holds what outlives a process: the clock, the disk and the installed version of its computer."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from quorker_core.history.ranges import Ranges
from quorker_core.jobs.levels import NEWEST
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.crash_states import Image
from quorker_sim.world.process_ids import ProcessId


class HalfOpen(Protocol):
    """Describes the end of a connection whose peer was not told of a crash."""

    def reset_if_addressed(self) -> None: ...


@dataclass(slots=True)
class Harm:
    """Records what a fault has done to the data of a member, which is not told."""

    damage: str = ""  # describes the damaged bytes
    is_replaced: bool = False  # by an empty or an older directory
    other_voters: int | None = None  # at the moment at which its disk was lost or damaged
    is_unnoticed: bool = False  # whether it then starts without an option to rejoin
    must_rejoin: bool = False  # whether its peers must refuse it until it rejoins
    diverged_at: int = 0  # the log index at which its state was changed
    stops: int = 0  # how often the member has stopped because of this


@dataclass(slots=True)
class Computer:
    """Holds the state of a machine that outlives its processes. `name`, such as n1 or c2, labels
    its row in the diagram of the run."""

    name: ProcessId
    clock: NodeClock = field(default_factory=NodeClock)
    image: Image | None = None  # the data directory, as the last process left it
    small_files: dict[Path, bytes] = field(default_factory=dict[Path, bytes])
    disk_slowness: int = 1
    stall_ends_at: float = 0.0  # while the disk stalls
    starts: int = 0
    supports: int = NEWEST  # the highest format level of the installed version
    first_members: dict[int, str] = field(default_factory=dict[int, str])
    join: tuple[str, ...] = ()
    is_retired: bool = False
    is_disk_full: bool = False  # In a deployment, a full disk outlasts its process.
    held_down: int = 0  # how many faults of a deployment keep its process from starting
    rejoins_if_empty: bool = False
    rejoins: bool = False  # whether the next start has `--rejoin`
    harm: Harm = field(default_factory=Harm)
    lost_records: Ranges = ()  # the records that the last crash took from the history
    is_silent: bool = False  # from a `silent-crash` until the next start
    half_open: list[HalfOpen] = field(default_factory=list[HalfOpen])
    cancels_at: list[int] = field(default_factory=list[int])  # the amounts of the `client-cancel` faults

    @property
    def is_disk_stalled(self) -> bool:
        return self.stall_ends_at > 0

    @property
    def cannot_rejoin(self) -> bool:
        """Return whether this member has lost its data beside fewer than two other voters."""
        return self.harm.other_voters in (0, 1)

    @property
    def has_lost_only_disk(self) -> bool:
        """Return whether this member has lost its data when it was the only voter."""
        return self.harm.other_voters == 0
