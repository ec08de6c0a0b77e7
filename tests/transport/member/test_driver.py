"""The driver of a single member on a temporarily full disk, with a manual clock."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from quorker_core.disk.filesystem import DiskFull
from quorker_core.jobs.commands.batch import encode_group
from quorker_core.jobs.commands.catalogue import OpenSession, encode
from quorker_core.jobs.store import JobStore
from quorker_core.member.deliveries import ClientMessage, Replies
from quorker_core.member.member import Member
from quorker_core.member.replica import Replica, ReplicaConfig
from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import ConfState, HardState, SnapshotMeta
from quorker_core.timing import NEVER
from quorker_transport import alarm
from quorker_transport.directory.disk_thread import DiskThread
from quorker_transport.machine import REAL, running_on
from quorker_transport.member import driver as driver_module
from quorker_transport.member import log_writer, pacing
from quorker_transport.member.driver import Driver

pytestmark = pytest.mark.trio

ALONE: Final = DurableState(HardState(1, 0, 1), SnapshotMeta(1, 1, ConfState((1,))))
TTL_MS: Final = 3_600_000


class Disk:
    """Refuses all writes while it is full; `tried_ms` has the times of the attempts."""

    applied, last_index = (0, b""), 0
    wants_prepare = is_low = False
    segment = 1

    def __init__(self) -> None:
        self.is_full = False
        self.tried_ms: list[int] = []

    def write(self, batch: Sequence[Persist]) -> None:
        self.tried_ms.append(now_ms())
        if self.is_full:
            raise DiskFull("no space left")

    def seal(self) -> None: ...

    def prepare(self) -> None: ...


class Elsewhere:
    """Links and snapshots that do nothing."""

    disk_thread = DiskThread()

    def __getattr__(self, name: str) -> Callable[..., None]:
        return _ignore


class Owner(Elsewhere):
    """Records the names of opened sessions."""

    def __init__(self) -> None:
        self.replies = 0

    def next_deadline(self) -> int:
        return NEVER

    def take_answered(self) -> bool:
        return False

    def deliver(self, message: ClientMessage) -> None:
        self.replies += len(message.replies) if isinstance(message, Replies) else 0


def _ignore(*_: object, **__: object) -> None: ...


def now_ms() -> int:
    return round(trio.current_time() * 1000)


@pytest.fixture
async def driver(monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery) -> Driver:
    """The running driver of a single leader. Time is real unless the test has a MockClock."""
    for module in (alarm, driver_module, log_writer, pacing):
        monkeypatch.setattr(module, "monotonic_ms", now_ms)
    monkeypatch.setattr(driver_module, "wall_ms", now_ms)
    replica = Replica.start(ReplicaConfig(RaftConfig(1)), ALONE, JobStore(), now_ms(), now_ms())
    nowhere: Any = Elsewhere()
    owner: Any = Owner()
    made = Driver(Member(replica), Disk(), nowhere, nowhere, owner)
    nursery.start_soon(made.run)
    nursery.start_soon(made.run_timer)
    replica.campaign()
    await trio.sleep(1)
    assert replica.is_leader
    return made


async def open_sessions(driver: Driver, count: int) -> None:
    """Open sessions, each in its own log entry."""
    for nonce in range(1, count + 1):
        group = encode_group(0, 0, [(nonce, encode(OpenSession(f"client {nonce}", TTL_MS)))])
        driver.member.submit(driver.owner, group)
        driver.wake()
        await trio.sleep(0.01)


async def test_single_member_continues_when_the_disk_has_space_again(
    driver: Driver, autojump_clock: trio.testing.MockClock
) -> None:
    """While all its writes wait, a replica has no effects, and a driver that waited for the
    next effect never tried the disk again. Only the clock can wake it."""
    disk, owner = driver.writer.disk, driver.owner
    assert isinstance(disk, Disk)
    assert isinstance(owner, Owner)
    disk.is_full = True
    await open_sessions(driver, 5)
    await trio.sleep(3)
    assert owner.replies == 0
    disk.is_full = False
    await trio.sleep(1)
    assert owner.replies == 5


async def test_full_disk_is_retried_at_most_ten_times_a_second(
    driver: Driver, autojump_clock: trio.testing.MockClock
) -> None:
    """Each attempt makes, fills and removes a file."""
    disk = driver.writer.disk
    assert isinstance(disk, Disk)
    disk.is_full = True
    disk.tried_ms.clear()
    await open_sessions(driver, 50)
    await trio.sleep(1)
    pauses = [later - earlier for earlier, later in zip(disk.tried_ms, disk.tried_ms[1:], strict=False)]
    assert len(pauses) > 5
    assert 100 <= min(pauses) <= max(pauses) <= 125


async def test_late_event_loop_does_not_make_a_write_of_the_thread_look_slow(
    driver: Driver, autojump_clock: trio.testing.MockClock
) -> None:
    seconds, ends = [0.0], []
    devices = Mock(begin_disk_call=lambda call, deliver: ends.append(partial(deliver, call)))
    writer, thread = driver.writer, Elsewhere.disk_thread
    with running_on(replace(REAL, perf_counter=lambda: seconds[0], devices=devices)), thread.needed():
        driver.member.submit(driver.owner, encode_group(0, 0, [(1, encode(OpenSession("a", TTL_MS)))]))
        driver.pump()
        seconds[0] = 0.005
        ends.pop()()
        seconds[0] = 0.9
        assert writer.write()
    assert writer.last_fsync_ms == 5
