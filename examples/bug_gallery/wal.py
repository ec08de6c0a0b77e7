"""A set of numbers with a write-ahead log, and a checkpoint after every four records.

A checkpoint is written to a new file, synced and renamed. Only when the directory is synced too may
the log be emptied.
"""

import os
import re
from functools import partial
from pathlib import Path

from json_calls import rpc, serve

from quorker_sim import Programs, Simulation, Workload

LOG = Path("/data/log")
CHECKPOINT = Path("/data/checkpoint")
DRAFT = Path("/data/new")


def sync_directory():
    directory = os.open("/data", os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)


class Store:
    def __init__(self):
        self.log = LOG.open("ab", buffering=0)
        sync_directory()
        texts = [path.read_bytes() for path in (CHECKPOINT, LOG) if path.exists()]
        self.items = {int(each) for text in texts for each in re.findall(rb"<(\d+)>", text)}

    async def add(self, item):
        self.log.write(b"<%d>" % item)
        os.fsync(self.log.fileno())
        self.items.add(item)
        if len(self.items) % 4 == 0:
            self.compact()

    async def everything(self):
        return sorted(self.items)

    def compact(self):
        self.write_checkpoint()
        sync_directory()
        self.empty_log()

    def write_checkpoint(self):
        with DRAFT.open("wb", buffering=0) as draft:
            draft.write(b"".join(b"<%d>" % each for each in sorted(self.items)))
            os.fsync(draft.fileno())
        DRAFT.replace(CHECKPOINT)

    def empty_log(self):
        self.log.truncate(0)
        os.fsync(self.log.fileno())


class SkipsDirectorySync(Store):
    """Bug: a power cut can undo the rename, although the log is already empty."""

    def compact(self):
        self.write_checkpoint()
        self.empty_log()


class EmptiesLogFirst(Store):
    """Bug: for a moment, the newest records are in neither file."""

    def compact(self):
        self.empty_log()
        self.write_checkpoint()
        sync_directory()


class Adding(Workload):
    def setup(self, client):
        self.count = 0
        self.added = set()

    def request(self, client, draw):
        self.count = item = self.count + 1
        call = yield client.call(rpc, "store", "add", item)
        if call.ok:
            self.added.add(item)

    def check(self, client):
        call = yield client.call(rpc, "store", "everything")
        lost = self.added - set(call.value)
        assert not lost, f"lost: {sorted(lost)}"


def simulate(store):
    hosts = {"store": partial(serve, store)}
    return Simulation(Programs(hosts, keeps_variables=[*hosts]), Adding)


correct = simulate(Store)
no_directory_sync = simulate(SkipsDirectorySync)
log_emptied_first = simulate(EmptiesLogFirst)
