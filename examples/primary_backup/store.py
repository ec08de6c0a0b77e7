"""A store with a primary and a backup. A write is acknowledged once both have it on disk.

`quorker_sim.protocol` tests it under faults. `bugs.py` has versions with planted bugs.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass

from quorker_core.disk.filesystem import SECTOR_BYTES, FileSystem
from quorker_sim.protocol import Host, Service
from quorker_sim.world.randomness import Stream

CLIENT, PRIMARY, BACKUP = 0, 1, 2
REPEAT_MS = 50


@dataclass(frozen=True)
class Put:
    """The client asks for a write. The primary sends it back when it is safe."""

    key: str
    value: int


@dataclass(frozen=True)
class Append:
    """The primary's log from record `start` on."""

    start: int
    records: list[Put]


@dataclass(frozen=True)
class Have:
    """The backup has this many records on disk."""

    count: int


class Log:
    """Records on disk. Each has its own sector, which a power cut never leaves half written."""

    def __init__(self, files: FileSystem) -> None:
        self.files = files
        if "log" not in files.listdir(""):
            files.close(files.create("log"))
        files.fsync_dir("")
        self.handle = files.open("log")
        content = files.pread(self.handle, files.size(self.handle), 0)
        self.make_durable(content)
        self.records = [Put(*json.loads(line)) for line in content.replace(b"\0", b"").splitlines()]

    def make_durable(self, content: bytes) -> None:
        """Write the records again, because the last process may have died before or during its
        fsync."""
        self.files.pwrite(self.handle, content, 0)
        self.sync()

    def append(self, record: Put) -> None:
        line = json.dumps([record.key, record.value]).encode() + b"\n"
        self.files.pwrite(self.handle, line.ljust(SECTOR_BYTES, b"\0"), len(self.records) * SECTOR_BYTES)
        self.sync()
        self.records.append(record)

    def sync(self) -> None:
        self.files.fdatasync(self.handle)


class Primary(Host):
    open_log = Log

    def boot(self) -> None:
        self.log = self.open_log(self.files)
        self.copied = 0  # how many records the backup has
        self.repeat()

    def on_message(self, source: int, message: Put | Have) -> None:
        match message:
            case Put() if message not in self.log.records:
                self.log.append(message)
                self.replicate()
            case Put() if self.log.records.index(message) < self.copied:
                self.send(CLIENT, message)  # the first answer was lost
            case Have(count):
                for record in self.log.records[self.copied : count]:
                    self.send(CLIENT, record)
                self.copied = count

    def replicate(self) -> None:
        self.send(BACKUP, Append(self.copied, self.log.records[self.copied :]))

    def repeat(self) -> None:
        """Send the records again, because a broken connection may have lost any of them."""
        self.replicate()
        self.after(REPEAT_MS, self.repeat)


class Backup(Host):
    open_log = Log

    def boot(self) -> None:
        self.log = self.open_log(self.files)

    def on_message(self, source: int, message: Append) -> None:
        for record in message.records[len(self.log.records) - message.start :]:
            self.log.append(record)
        self.send(PRIMARY, Have(len(self.log.records)))


class Stores(Service):
    """Checks the guarantee that every acknowledged write is on both disks."""

    hosts = (Primary, Backup)

    def begin(self) -> None:
        self.asked = 0
        self.acknowledged: set[Put] = set()

    def request(self, draw: Stream) -> None:
        self.asked += 1
        self.put(Put(draw.choice("abc"), self.asked))

    def put(self, put: Put) -> None:
        """Asks again until there is an answer."""
        if put not in self.acknowledged:
            self.send(PRIMARY, put)
            self.after(REPEAT_MS, lambda: self.put(put))

    def on_answer(self, source: int, message: Put) -> None:
        self.acknowledged.add(message)

    def has_recovered(self) -> bool:
        return len(self.acknowledged) == self.asked

    def judge(self, hosts: Mapping[int, Primary | Backup]) -> None:
        for number, host in hosts.items():
            lost = self.acknowledged.difference(host.log.records)
            assert not lost, f"n{number} lost {len(lost)} acknowledged writes, such as {min(lost, key=str)}"
