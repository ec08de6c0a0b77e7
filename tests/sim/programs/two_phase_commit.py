"""A two-phase commit on asyncio streams. It uses only what docs/simulate/programs.md describes.

The planted bug: a participant that has voted yes aborts by itself if no decision arrives in time.
"""

import asyncio
import os
from contextlib import closing, suppress
from functools import partial

from quorker_sim import Simulation, Workload
from tests.support.function_hosts import with_functions

PARTICIPANTS = ("east", "west")


class Decisions(dict):
    def __init__(self):
        self.save()
        with open("/data/decisions") as file:
            self.update(line.split() for line in file.read().replace("\0", "").splitlines())

    def save(self, transaction="", state=""):
        with open("/data/decisions", "a") as file:
            if transaction:
                file.write(f"{transaction} {state}".ljust(31) + "\n")
                self[transaction] = state
            file.flush()
            os.fsync(file.fileno())


async def ask(host, *words):
    reader, writer = await asyncio.open_connection(host, 9000)
    with closing(writer):
        writer.write(" ".join(words).encode() + b"\n")
        return (await reader.readuntil()).decode().strip()


async def try_to_ask(host, *words):
    with suppress(OSError, EOFError):
        return await asyncio.wait_for(ask(host, *words), 0.2)
    return None


async def listen(answer):
    async def handle(reader, writer):
        with closing(writer):
            writer.write(f"{await answer(*(await reader.readuntil()).decode().split())}\n".encode())

    return await asyncio.start_server(handle, "0.0.0.0", 9000)


async def coordinator():
    decisions, running = Decisions(), set()

    async def answer(verb, transaction):
        if verb == "begin":
            running.add(transaction)
            votes = await asyncio.gather(*(try_to_ask(each, "prepare", transaction) for each in PARTICIPANTS))
            decisions.save(transaction, "commit" if set(votes) == {"prepared"} else "abort")
        return decisions.get(transaction, "prepared" if transaction in running else "abort")

    await (await listen(answer)).serve_forever()


async def participant(is_impatient):
    states = Decisions()

    async def answer(verb, transaction):
        if verb == "prepare":
            states.save(transaction, "prepared")
        return states.get(transaction, "abort")

    await listen(answer)
    while True:
        await asyncio.sleep(0.05)
        for transaction in [each for each, state in states.items() if state == "prepared"]:
            decision = await try_to_ask("coordinator", "decision", transaction)
            if decision is None and is_impatient:
                decision = "abort"
            if decision in ("commit", "abort"):
                states.save(transaction, decision)


class Transactions(Workload):
    requests = 8

    def setup(self, client):
        self.begun = []

    def request(self, client, draw):
        self.begun.append(transaction := f"t{draw.below(10**9)}")
        yield client.call(ask, "coordinator", "begin", transaction)

    def check(self, client):
        yield self.cluster.sleep(1_000)
        for transaction in self.begun:
            states = []
            for host in ("coordinator", *PARTICIPANTS):
                call = yield client.call(ask, host, "decision", transaction)
                states.append(call.value)
            assert set(states) in ({"commit"}, {"abort"}), f"{transaction} ends as {states}"


def commits(is_impatient):
    hosts = {"coordinator": coordinator, **dict.fromkeys(PARTICIPANTS, partial(participant, is_impatient))}
    return Simulation(with_functions(hosts), Transactions)


simulation = commits(is_impatient=True)
fixed = commits(is_impatient=False)
