"""Lets a slow or stalled sync block the event loop of a member.

A running task cannot be suspended, so the sync returns at once, and the time passes afterwards.
Until then the process is frozen, what it has sent since the sync is held back, and its
`perf_counter` is ahead. The member so measures the duration of its write by itself.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import trio

from quorker_core.disk.filesystem import SECTOR_BYTES
from quorker_core.disk.identity import IDENT, decode_identity
from quorker_core.errors import CorruptionError
from quorker_sim.cluster.cases.stack_times import blocking_sync_ns
from quorker_sim.cluster.stories.facts import facts_of, sectors_of_log
from quorker_sim.disks.damage import LOG
from quorker_sim.stack_engine.computers import Computer
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.stories.events import EventKind, Note
from quorker_sim.world.crash_states import Image
from quorker_transport.machine import REAL, running_on

TEARS_MAX: Final = 32  # the states after a crash among which a torn one is chosen


class MemberProcess(Process):
    """A process that syncs its log in its event loop."""

    def __init__(self, world: StackWorld, computer: Computer) -> None:
        super().__init__(world, computer)
        self.slow_syncs = self.blocking_syncs = 0
        self.guest: Process | None = None  # runs a user's App in this process
        self._is_beside_loop = False
        self._synced_at = 0.0
        self.must_tear = False  # whether a crash tears the write that is not synced yet

    @property
    def has_slow_disk(self) -> bool:
        case = self.world.case
        computer = self.computer
        median_ns = case.disk.median_ns * computer.disk_slowness
        return computer.is_disk_stalled or median_ns >= blocking_sync_ns(case)

    @property
    def family(self) -> Sequence[Process]:
        return [self] if self.guest is None or self.guest.is_dead else [self, self.guest]

    def kill(self, how: str | Note = "loses power") -> None:
        super().kill(how)
        if self.guest is not None:
            self.guest.kill(how)

    def has_large_write(self) -> bool:
        """Return whether the log has an unsynced write that is longer than a sector."""
        logs = (contents for path, contents in self.files.unsynced().items() if path.startswith(LOG))
        return any(len(new.rstrip(b"\0")) - len(old.rstrip(b"\0")) > SECTOR_BYTES for old, new in logs)

    def _image_after_crash(self) -> Image:
        image = super()._image_after_crash()
        story = self.world.trace.story
        if not (self.must_tear or story) or self.world.is_over:
            return image
        unsynced = self.files.unsynced()
        if self.must_tear:
            images = self.files.crash_images(TEARS_MAX, self.draw.getrandbits(32))
            torn = [each for each in images if all(sectors_of_log(unsynced, each))]
            image = self.draw.choice(torn or [image])
        if story is not None and all(sectors_of_log(unsynced, image)):
            with suppress(CorruptionError):
                identity = decode_identity(image.get(IDENT) or b"", IDENT)
                facts_of(story).on_disk_crashed(self.name.number, identity.dir_uuid, unsynced, image)
        return image

    def perf_counter(self) -> float:
        return max(self.world.seconds(), self._synced_at)

    def resume(self) -> None:
        self.is_paused = False
        if self.is_dead or not self.is_syncing:
            super().resume()

    async def in_thread[T](self, call: Callable[[], T]) -> T:
        def beside_loop() -> T:
            self._is_beside_loop = True
            try:
                return call()
            finally:
                self._is_beside_loop = False

        return await super().in_thread(beside_loop)

    def _before_file_call(self, operation: str, path: str) -> None:
        super()._before_file_call(operation, path)
        if operation == "fdatasync" and not self.is_dead:
            for act in self.world.before_sync:
                act(self)
        if operation == "fdatasync" and self.has_slow_disk and not self.is_dead:
            self.slow_syncs += 1
            if not (self._is_in_thread or self._is_beside_loop):
                self._block()

    def _block(self) -> None:
        self.blocking_syncs += 1
        seconds = self.disk_latency() * self.computer.disk_slowness
        self._synced_at = max(self.perf_counter() + seconds, self.computer.stall_ends_at)
        if not self.is_syncing:
            self.is_syncing = True
            self.held_back = self.held_back or []
            self.world.frozen.update(self.family)
            with running_on(REAL):  # A task of this process would be frozen too.
                self.world.nursery.start_soon(self._wait_for_sync)

    async def _wait_for_sync(self) -> None:
        if is_stalled := self.computer.is_disk_stalled and not self.is_dead:
            self.world.tell(self.name, EventKind.PAUSE, "is frozen")
            await self._wait_for_disk()
        else:
            await trio.sleep_until(self._synced_at)
        self.is_syncing = False
        self._synced_at = 0.0
        if not (self.world.settings.takes_shortcuts or self.is_dead):
            self.on_io()  # The story learns what the sync has committed.
        if is_stalled and not self.is_paused:
            self.resume()
        elif not self.is_paused:
            self._thaw()
