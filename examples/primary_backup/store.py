"""A store with a primary and a backup. A write is acknowledged once both have it on disk.

`quorker sim test store.py` tests it under faults. `bugs.py` has versions with deliberate bugs.
"""

import json
from collections.abc import Callable
from dataclasses import dataclass

from simpy.events import ProcessGenerator

from quorker_core.disk.filesystem import SECTOR_BYTES, FileSystem
from quorker_sim import CustomFault, Host, Hosts, SimulatedClient, Simulation, Stream, Workload

PRIMARY = 1
BACKUP = 2
REPEAT_MS = 50


@dataclass(frozen=True)
class Put:
    """The client asks for a write. The primary replies when the write is safe."""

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
        self.waiting: dict[Put, Callable[[object], None]] = {}
        self.repeat()

    def on_request(self, request: Put, reply: Callable[[object], None]) -> None:
        self.waiting[request] = reply
        if request not in self.log.records:  # The client repeats a request that got no reply.
            self.log.append(request)
        self.replicate()

    def on_message(self, source: int, message: Have) -> None:
        self.copied = message.count
        for record in self.log.records[: self.copied]:
            if reply := self.waiting.pop(record, None):
                reply("stored")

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


class Writes(Workload):
    """Checks the guarantee that both hosts have every acknowledged write."""

    def setup(self, client: SimulatedClient) -> None:
        self.asked = 0
        self.acknowledged: set[Put] = set()

    def request(self, client: SimulatedClient, draw: Stream) -> ProcessGenerator:
        self.asked += 1
        put = Put(draw.choice("abc"), self.asked)
        while put not in self.acknowledged:
            call = yield client.ask(PRIMARY, put, timeout_ms=2 * REPEAT_MS)
            if call.ok:
                self.acknowledged.add(put)
        self.check(client)

    def check(self, client: SimulatedClient) -> None:
        for number, host in self.cluster.hosts.items():
            lost = self.acknowledged.difference(host.log.records)
            assert not lost, f"n{number} lacks {len(lost)} acknowledged writes, such as {min(lost, key=str)}"


class FailingMachine(CustomFault):
    """An fsync fails, and the power fails a little later."""

    def strike(self, draw: Stream) -> ProcessGenerator:
        yield self.cluster.inject("fsync-error", draw.choice((PRIMARY, BACKUP)), ms=1)
        yield self.cluster.sleep(draw.between(50, 300))
        yield self.cluster.inject("power-cut", ms=5)


simulation = Simulation(Hosts(Primary, Backup), Writes, FailingMachine)
