"""Watches what a fault does, without asking the code that injects it or reading its story.

Hosts and programs report what they feel: gaps in their ticks, late or lost messages, wrong clocks
and failed writes. Members cannot run such code, so their processes and devices are sampled.
"""

import asyncio
import os
import time
from collections import defaultdict
from contextlib import closing, suppress
from functools import partial
from itertools import permutations

from quorker_sim import Host, Hosts
from quorker_sim.programs.processes.process import here
from quorker_sim.stack_engine.computers import Harm
from quorker_sim.world.crash_states import UNLIMITED
from quorker_sim.world.units import MS
from tests.support.function_hosts import with_functions

TICK_MS, LATENCY_MS, LATE_MS = 10, 12, 25
NODES = (1, 2, 3)
NAMES = {1: "a", 2: "b", 3: "c"}


class Symptoms:
    """Holds the times, in milliseconds, at which each node, client or link had each symptom."""

    def __init__(self):
        self.times = defaultdict(lambda: defaultdict(list))
        self.under_way = set()
        self._last = {}

    def note(self, symptom, who, *times):
        self.times[symptom][who] += times

    def note_change(self, symptom, who, now, value):
        if self._last.setdefault((symptom, who), value) != value:
            self._last[symptom, who] = value
            self.note(symptom, who, now)

    def note_connections(self, link, now, connections):
        if any(each not in connections for each in self._last.get(link, ())):
            self.note("reset", link, now)
        self._last[link] = connections

    def note_clocks(self, who, now, monotonic, wall):
        for symptom, error in (("clock", monotonic - now), ("wall", wall - monotonic)):
            if abs(self._last.setdefault((symptom, who), error) - error) > 1.5:
                self.note_change(symptom, who, now, error)

    def tick(self, who, process, now):
        before, earlier = self._last.get(who, (now, process))
        if now - before > LATE_MS:
            self.note("frozen" if earlier is process else "down", who, before, now)
        self._last[who] = now, process

    def receive(self, link, sent, now):
        if now - sent <= LATE_MS:
            self.under_way.discard((link, sent))

    def spans(self, symptom, begin, end):
        """Return who had the symptom in this period, each with its first and last time after
        `begin`. A message that was sent just before can have it too."""
        for link, sent in self.under_way:
            self.note("link", link, sent)
        found = {
            who: [at - begin for at in times if begin - 50 <= at <= end]
            for who, times in self.times[symptom].items()
        }
        return {who: (min(times), max(times)) for who, times in found.items() if times}


def feeling_hosts(seen):
    class Feeling(Host):
        def boot(self):
            now = self.machine.world.kernel.now // MS
            seen.tick(self.id, self, now)
            seen.note_clocks(self.id, now, self.now_ms, self.wall_ms)
            for other in {*NODES} - {self.id}:
                seen.under_way.add(((self.id, other), now))
                self.send(other, (now, 2_000 * "."))
            try:
                self.files.fsync_dir("")
            except OSError:
                seen.note("disk", self.id, now)
            self.after(TICK_MS, self.boot)

        def on_message(self, source, message):
            seen.receive((source, self.id), message[0], self.machine.world.kernel.now // MS)

    return Hosts(Feeling, Feeling, Feeling)


def true_ms():
    return here().world.now_ns() // MS


async def send_until_closed(seen, who, to):
    reader, writer = await asyncio.open_connection(NAMES[to], 7000)
    with closing(writer):  # A client's call is cancelled when its time runs out.
        while not (reader.at_eof() or writer.is_closing()):
            seen.under_way.add(((who, to), true_ms()))
            writer.write(f"{who} {true_ms()}".ljust(200).encode() + b"\n")
            await asyncio.sleep(TICK_MS / 1000)


async def keep_sending(seen, who, to):
    while True:
        with suppress(OSError):
            await send_until_closed(seen, who, to)
        seen.note("link", (who, to), true_ms())
        await asyncio.sleep(TICK_MS / 1000)


async def keep_ticking(seen, who):
    with open("/data/ticks", "ab", buffering=0) as file:  # noqa: ASYNC230  # a simulated file
        while True:
            seen.tick(who, here(), true_ms())
            seen.note_clocks(who, true_ms(), 1000 * time.monotonic(), 1000 * time.time())
            try:
                file.write(b".")
                os.fsync(file.fileno())
            except OSError:
                seen.note("disk", who, true_ms())
            await asyncio.sleep(TICK_MS / 1000)


async def feel(seen, who):
    """Run as the host with this number, or as the client with this name."""

    async def handle(reader, writer):
        with suppress(OSError, EOFError), closing(writer):
            while True:
                source, sent = (await reader.readuntil()).decode().split()
                seen.receive((int(source) if source.isdigit() else source, who), int(sent), true_ms())

    async with await asyncio.start_server(handle, "0.0.0.0", 7000):
        senders = (keep_sending(seen, who, to) for to in NODES if to != who)
        await asyncio.gather(keep_ticking(seen, who), *senders)


def feeling_programs(seen):
    return with_functions({name: partial(feel, seen, number) for number, name in NAMES.items()})


def sample_core_engine(seen, cluster):
    run, ns = cluster._run, cluster.env.now
    now, states = ns // MS, {}
    for who, process in {**run.nodes, **{f"c{n}": each for n, each in run.clients.items()}}.items():
        states["down", who] = process.raft is None if who in NODES else not process.alive
        states["frozen", who] = process.paused
        seen.note_clocks(who, now, process.clock.monotonic_ms(ns), process.clock.wall_ms(ns))
    for who, node in run.nodes.items():
        disk = node.disk
        is_full = run.case.disk.files and disk.fs.capacity != UNLIMITED
        states["disk", who] = disk.stalled or disk.full or disk.slowness > 1 or is_full
        states["campaigns", who] = node.raft is not None and "candidate" in node.raft.role.value
        states["slow applier", who] = node.apply_ns
        seen.note_change("damage", who, now, run.case.disk.files and disk.damaged)
        seen.note_change("snapshot", who, now, disk.durable.snapshot)
    for number, client in run.clients.items():
        for who, node in run.nodes.items():
            pair, lines = (
                (f"c{number}", who),
                [each for each in node.member.clients if each.client is client] if node.raft else [],
            )
            states["link", pair] = any(each.stalled for each in lines)
            seen.note_connections(pair, now, lines)
    for pair in permutations(NODES, 2):
        link = run.world.network.link(*pair)
        bad = link.hardship
        states["link", pair] = (
            link.cuts or link.clogs or (bad and (bad.slow_ns or bad.widths or any(bad.swallowed.values())))
        )
        seen.note_connections(pair, now, [link.connection] if link.connection else [])
    return states


def sample_stack_engine(seen, cluster):
    world, stack, ns = cluster._run.world, cluster._run.stack, cluster.env.now
    now, states = ns // MS, {}
    whose = {name: int(name[1:]) if name.startswith("n") else name for name in stack.processes}
    for name, who in whose.items():
        process, computer = stack.processes[name], stack.computers[name]
        states["down", who], states["frozen", who] = process.is_dead, process in world.frozen
        node = stack.nodes.get(name)
        states["campaigns", who] = node is not None and "candidate" in node.replica.raft.role.value
        is_full = process.files.capacity != UNLIMITED
        states["disk", who] = computer.is_disk_stalled or computer.disk_slowness > 1 or is_full
        seen.note_change("damage", who, now, computer.harm != Harm())
        seen.note_clocks(who, now, computer.clock.monotonic_ms(ns), computer.clock.wall_ms(ns))
        seen.note_change(
            "snapshot", who, now, [path for path in process.files.image() if path.endswith(".snap")]
        )
    for one, other in permutations(whose, 2):
        if whose[other] in NODES:
            pair = whose[one], whose[other]
            states["link", pair] = world.cuts[one, other] or (one, other) in world.delays
            sockets = [each for each in stack.processes[one].sockets if each.other.process.name == other]
            seen.note_connections(pair, now, sockets)
            states["dropped", pair] = any(each.is_dropped for each in sockets)
    return states
