"""Seeds draw sequences of deploys of a state machine, on real members in virtual time.

No acknowledged answer may change, the state must pass through every version, and each step that
"Change the code" in docs/simulate/state-machines.md describes must work.
"""

import itertools
import os
from contextlib import suppress
from functools import partial
from random import Random

import pytest
import trio

from quorker.admin.backups import back_up
from quorker.machines import MachineConnection, StateMachine
from quorker_core.disk.identity import Identity
from quorker_core.disk.storage import StorageSettings
from quorker_core.errors import NotApplied, Unknown
from quorker_core.member import restore
from quorker_core.member.state_machine import cluster_name
from quorker_core.wire.handshake import cluster_id_of
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.subjects import JobsOnStack
from quorker_sim.stack_engine.backups import open_bytes
from quorker_sim.stack_engine.computers import Computer
from quorker_sim.stack_engine.loop import JumpingClock, run_loop
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.stack import DATA_DIR, address_of
from quorker_sim.stack_engine.world import SECRET, StackWorld
from quorker_sim.stories.trace import Trace
from quorker_sim.world.process_ids import client_id, member_id
from quorker_transport.client.client import open_client
from quorker_transport.machine import running_on
from quorker_transport.member.backup import write_first_state
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.request_handler import ConnectedClient
from quorker_transport.member.start import open_node

pytestmark = pytest.mark.slow

SEEDS = int(os.environ.get("QUORKER_TEST_DEPLOYS", "3"))
MEMBERS = {node: address_of(node) for node in (1, 2, 3)}
SEGMENT_BYTES = 1 << 18


class Till(StateMachine):
    """`path` has each version that the state has passed through."""

    name = "Till"
    fault = ""
    on_failure = None

    def __init__(self):
        self.state = {"path": [1], "sales": [], "sold_ms": 0}

    def apply(self, sale):
        self.state["sales"].append(answer := [sale, self.code_version])
        self.state["sold_ms"] = self.now_ms
        return answer

    def read(self, query):
        return self.state

    def snapshot(self):
        return self.state

    def restore(self, state):
        self.state = state
        if state["path"][-1] == self.code_version:
            return
        # A trial has the time of the last command, and the switch has a later one.
        fails = {"always": True, "after its trial": self.now_ms > state["sold_ms"]}.get(self.fault)
        if fails and state["sales"]:
            self.on_failure()
            raise KeyError("currency")
        state["path"].append(self.code_version)


def till(version, **attributes):
    previous = till(version - 1) if version > 1 else None
    return type("Till", (Till,), {"code_version": version, "previous_code": previous, **attributes})


CLUSTER = cluster_name(Till, "default")


async def until(condition, what):
    with trio.move_on_after(60):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.1)
        return
    raise AssertionError(f"never happened: {what}")


class Deploys:
    def __init__(self, seed, rejoin_if_empty=None):
        self.rejoin_if_empty = rejoin_if_empty
        self.world = StackWorld(Case(JobsOnStack(), seed, events_max=10**7), Trace(), JumpingClock())
        self.draw = Random(seed)
        self.version = 2 + seed % 2
        self.computers = {node: Computer(member_id(node)) for node in MEMBERS}
        self.installed = dict.fromkeys(MEMBERS, till(self.version))
        self.processes, self.nodes, self.answers, self.failures = {}, {}, [], []
        self.sales = itertools.count()
        self.selling = trio.Lock()

    def run(self, story):
        async def main():
            async with trio.open_nursery() as self.world.nursery:
                with self.world.course:
                    Process(self.world, Computer(client_id(1))).start(partial(self._operate, story))
                    await trio.sleep_forever()
                self.world.nursery.cancel_scope.cancel()

        with self.world.scratch_directory():
            run_loop(self.world, main)
        if self.world.violation:
            raise self.world.violation

    async def _operate(self, story, process):
        self.process = process
        addresses = [*MEMBERS.values()]
        async with open_client(addresses, secret=SECRET, wait=False) as self.client:
            self.till = MachineConnection(self.client)
            await story(self)
            self.world.end()

    # ------------------------------------------------------------------ members and sales

    def start(self, *nodes):
        for node in nodes:
            self.processes[node] = Process(self.world, self.computers[node])
            self.processes[node].start(partial(self._serve, node))

    async def _serve(self, node, process):
        config = NodeConfig(
            machine=self.installed[node], cluster=CLUSTER, data_dir=DATA_DIR, node_id=node, members=MEMBERS,
            listen=MEMBERS[node], secret=SECRET, unix_socket=False, segment_bytes=SEGMENT_BYTES,
            reserve_bytes=0, low_bytes=0, history_database=process.history,
            rejoin_if_empty=self.rejoin_if_empty,
        )  # fmt: skip
        async with open_node(config) as self.nodes[node]:
            await process.stopping.wait()

    def kill(self, *nodes):
        for node in nodes:
            self.processes[node].kill()
            self.nodes.pop(node, None)

    async def install(self, machine, nodes=MEMBERS):
        for node in self.draw.sample([*nodes], len(nodes)):
            if self.draw.random() < 0.5:
                self.processes[node].stop(0)
                await until(lambda node=node: self.processes[node].is_dead, "a member stops")
            self.kill(node)
            await trio.sleep(self.draw.random())
            self.installed[node] = machine
            self.start(node)
            await until(lambda node=node: node in self.nodes, "a member starts")
            await trio.sleep(self.draw.random())

    async def sell(self):
        async with self.selling:
            self.answers.append(await self.till.submit(next(self.sales)))
            return self.answers[-1][1]

    async def keep_selling(self):
        while True:
            await trio.sleep(2 * self.draw.random())
            with suppress(NotApplied, Unknown):
                await self.sell()

    def findings(self):
        return [str(each) for node in self.nodes.values() for each in node.machine_service.findings()]

    def all_show_the_code(self):
        return [node.machine_service.code_version for node in self.nodes.values()] == 3 * [self.version]

    async def check(self):
        await until(lambda: self.all_show_the_code() and not self.findings(), f"code {self.version}")
        assert await self.sell() == self.version
        answers, state = [*self.answers], await self.till.read()
        assert state["path"] == [*range(1, self.version + 1)]
        assert [sale for sale in state["sales"] if sale in answers] == answers

    # ------------------------------------------------------------------ what a seed draws

    async def forward(self, versions=1):
        self.version += versions
        await self.install(till(self.version))
        if self.draw.random() < 0.5:
            await self.crash()

    async def skip(self):
        await self.forward(self.draw.randint(2, 3))

    async def interrupt(self):
        some = self.draw.sample([*MEMBERS], self.draw.randint(1, 2))
        await self.install(till(self.version + 1), some)
        await self.crash()
        assert await self.sell() == self.version
        await self.install(till(self.version), some)

    async def fail(self, fault):
        """Deploy a class whose migration fails, and return its version."""
        version = self.version + (self.draw.randint(1, 2) if fault == "always" else 1)
        await self.install(till(version, fault=fault, on_failure=lambda _: self.failures.append(version)))
        await until(lambda: any("KeyError: 'currency'" in each for each in self.findings()), "a finding")
        await trio.sleep(2)
        await until(self.all_show_the_code, "the old code")
        failures = len(self.failures)
        await trio.sleep(11)
        assert (len(self.failures), await self.sell()) == (failures, self.version)
        return version

    async def roll_back(self, fault):
        await self.fail(fault)
        await self.install(till(self.version))

    async def repair(self, fault):
        await self.forward(await self.fail(fault) - self.version)

    async def crash(self):
        await trio.sleep(2 * self.draw.random())
        self.kill(*(nodes := self.draw.sample([*MEMBERS], self.draw.randint(1, 3))))
        self.start(*nodes)
        await until(lambda: len(self.nodes) == 3, "all members start")

    async def back_up(self):
        content = bytearray()

        async def receive(data):
            content.extend(data)

        self.backup = content, [*self.answers]
        await back_up(self.client, receive, pytest.fail, stale=False, history=False)

    async def restore(self):
        """Restore the last backup, whose code may be several versions old."""
        async with self.selling:
            self.kill(*MEMBERS)
            content, self.answers = self.backup[0], [*self.backup[1]]
            for node in MEMBERS:
                source = open_bytes(bytes(content))
                store = source.store if node == 1 else restore.placeholder_for(source.store)
                if node == 1:
                    source.begin_anew(restore.first_position(store, 0, 0, 40 + next(self.sales)))
                self.computers[node] = Computer(member_id(node), starts=self.computers[node].starts)
                identity = Identity(cluster_id_of(CLUSTER), node, restore_epoch=store.epoch)
                settings = StorageSettings(
                    SEGMENT_BYTES, reserve_bytes=0, level=store.level, supports=store.level
                )
                process = Process(self.world, self.computers[node])
                with running_on(process.machine):
                    write_first_state(DATA_DIR, identity, MEMBERS, store, settings)
                process.kill()
            self.start(*MEMBERS)
            await until(self.all_show_the_code, "the restored cluster has the newest code")
            with suppress(NotApplied, Unknown):  # The client's session has ended with its cluster.
                await self.till.submit("first")


async def any_deploys(cluster):
    cluster.start(*MEMBERS)
    if cluster.draw.random() < 0.5:
        assert (await cluster.till.read())["path"][-1] == cluster.version
    assert await cluster.sell() == cluster.version
    await cluster.back_up()
    cluster.process.spawn(cluster.keep_selling)
    faults = cluster.draw.sample(["always", "after its trial"], 2)
    steps = [
        cluster.forward,
        cluster.skip,
        cluster.interrupt,
        cluster.crash,
        cluster.back_up,
        cluster.restore,
    ]
    steps += [partial(cluster.roll_back, faults[0]), partial(cluster.repair, faults[1])]
    for step in cluster.draw.sample(steps, len(steps)):
        await step()
        await cluster.check()


@pytest.mark.parametrize("seed", range(SEEDS))
def test_no_sequence_of_deploys_changes_an_answer_or_leaves_no_way_on(seed):
    Deploys(seed).run(any_deploys)


def test_new_cluster_without_one_member_warns_and_switches_when_it_comes(monkeypatch):
    async def story(cluster):
        cluster.start(1, 2)
        assert await cluster.sell() == 1
        cluster.start(3)
        await cluster.check()

    warnings = []
    monkeypatch.setattr(
        "quorker_transport.member.machine_versions.log.warning", lambda *words: warnings.append(words[0])
    )
    Deploys(0, rejoin_if_empty=False).run(story)  # By default, a new cluster waits for all members.
    assert sum("needs all members" in each for each in warnings) == 1


def test_new_cluster_whose_migration_fails_shows_the_old_code():
    async def story(cluster):
        cluster.installed = dict.fromkeys(MEMBERS, broken)
        cluster.version = 1
        cluster.start(*MEMBERS)
        await until(lambda: cluster.findings() and cluster.all_show_the_code(), "a finding and the old code")
        await cluster.forward()
        await cluster.check()

    broken = till(2, snapshot=lambda self: {"own": self.state}, restore=lambda _, state: state["own"])
    Deploys(0).run(story)


def test_commands_cost_as_many_log_entries_with_waiters_as_without(monkeypatch):
    async def entries_of_ten_commands(cluster):
        await trio.sleep(5)
        raft = cluster.nodes[1].replica.raft
        before = raft.last_index
        for _ in range(10):
            await cluster.sell()
            await trio.sleep(0.1)
        return raft.last_index - before

    async def story(cluster):
        cluster.start(*MEMBERS)
        await cluster.sell()
        without = await entries_of_ten_commands(cluster)
        for _ in range(20):
            cluster.process.spawn(partial(cluster.till.wait_for_change, None, True))
        # Renewals of sessions and comparisons make a few entries, whenever they are due.
        assert await entries_of_ten_commands(cluster) < without + 10

    monkeypatch.setattr(Till, "read", lambda self, _: self.now_ms >= 0)
    Deploys(0).run(story)


def test_backup_stays_with_a_member_that_is_silent_while_it_saves(monkeypatch):
    async def slow_copy(client, request):
        asked.append(request.begins)
        await trio.sleep(5 * request.begins)
        return await copy(client, request)

    async def story(cluster):
        cluster.start(*MEMBERS)
        await cluster.sell()
        await cluster.back_up()

    asked, copy = [], ConnectedClient._copy
    monkeypatch.setattr(ConnectedClient, "_copy", slow_copy)
    Deploys(0).run(story)
    assert sum(asked) == 1
