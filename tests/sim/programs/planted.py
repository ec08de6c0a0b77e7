"""Ordinary programs with one planted bug each, and their simulations.

`BUGS` has the simulation of each bug, and `FIXED` those of the corrected programs.
"""

import asyncio
import os
import ssl
from contextlib import suppress
from functools import partial
from pathlib import Path

import httpx2 as httpx
import trio
import uvicorn
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route

from quorker_sim import Simulation, Workload
from tests.support.function_hosts import with_functions

TLS = ssl.create_default_context()  # Otherwise each client loads all certificates.
RECORD = 16  # bytes; a record never crosses a sector, so a crash keeps it whole or leaves zeros


class Records:
    """A file of short words."""

    def __init__(self, syncs=True):
        self.path, self.syncs = Path("/data/records"), syncs
        self.add(None)  # The last process may have died before its fsync.

    def add(self, word):
        with self.path.open("ab") as file:
            file.write(b"" if word is None else word.encode().ljust(RECORD))
            file.flush()
            if self.syncs:
                os.fsync(file.fileno())

    def words(self):
        return self.path.read_bytes().replace(b"\0", b" ").decode().split()


class Writes(Workload):
    """Calls `write` with new words. Each of `reads` must then return each acknowledged word."""

    requests = 10

    def __init__(self, write, *reads, once=True):
        self.write, self.reads, self.once = write, reads, once

    def setup(self, client):
        self.acknowledged = []

    def request(self, client, draw):
        word = f"word-{draw.below(10**9):09}"
        if (yield client.call(self.write, word, timeout_ms=5_000)).ok:
            self.acknowledged.append(word)

    def check(self, client):
        for read in self.reads:
            words = (yield client.call(read)).value
            assert set(words) >= set(self.acknowledged), "an acknowledged word is lost"
            assert not self.once or len(words) == len(set(words)), "a word is stored twice"


# ---------------------------------------------------------------------- trio: a mirrored journal


async def read_all(stream):
    return b"".join([chunk async for chunk in stream])


async def exchange(host, request):
    while True:
        with trio.move_on_after(0.4), suppress(OSError, trio.BrokenResourceError):
            if (answer := await exchange_once(host, request)).endswith(b"."):
                return answer[:-1].decode().split()
        await trio.sleep(0.1)


async def exchange_once(host, request):
    async with await trio.open_tcp_stream(host, 5000) as stream:
        await stream.send_all(f"{request}.".encode())
        await stream.send_eof()
        return await read_all(stream)


async def journal(mirror, syncs, frames):
    records = Records(syncs)

    async def answer(stream):
        request = (await (read_all(stream) if frames else stream.receive_some())).decode()
        if frames and not request.endswith("."):
            return
        if (word := request.removesuffix(".")) != "?":
            records.add(word)
            if mirror:
                await exchange(mirror, word)
        await read_all(stream)
        await stream.send_all(" ".join(records.words() if word == "?" else ()).encode() + b".")

    async def handle(stream):
        try:
            await answer(stream)
        except trio.BrokenResourceError:
            return

    await trio.serve_tcp(handle, 5000)


async def append(word):
    await exchange("primary", word)


def journals(syncs=True, frames=True):
    hosts = {
        "primary": partial(journal, "mirror", syncs, frames),
        "mirror": partial(journal, "", syncs, frames),
    }
    reads = (partial(exchange, host, "?") for host in hosts)
    return Simulation(with_functions(hosts, runs_in="trio"), Writes(append, *reads, once=False))


# ---------------------------------------------------------------------- asyncio streams: a tally


async def tally(remembers):
    records = Records()

    async def handle(reader, writer):
        try:
            word = (await reader.readuntil()).decode().strip()
            if word != "?" and not (remembers and word in records.words()):
                records.add(word)
            writer.write(" ".join(records.words()).encode() + b"\n")
        finally:
            writer.close()

    await (await asyncio.start_server(handle, port=5000)).serve_forever()


async def count(word):
    while True:
        try:
            async with asyncio.timeout(0.4):
                return await count_once(word)
        except OSError, EOFError:
            await asyncio.sleep(0.1)


async def count_once(word):
    reader, writer = await asyncio.open_connection("tally", 5000)
    try:
        writer.write(f"{word}\n".encode())
        return (await reader.readuntil()).decode().split()
    finally:
        writer.close()


def tallies(remembers=True):
    return Simulation(
        with_functions({"tally": partial(tally, remembers)}), Writes(count, partial(count, "?"))
    )


# ---------------------------------------------------------------------- uvicorn and httpx: orders


async def shop(remembers):
    records = Records()

    async def orders(request):
        if request.method == "POST" and not ((word := await request.json()) in records.words() and remembers):
            records.add(word)
        return JSONResponse(records.words())

    web = Starlette(routes=[Route("/orders", orders, methods=["GET", "POST"])])
    await uvicorn.Server(uvicorn.Config(web, host="0.0.0.0", port=80, log_config=None)).serve()


async def order(word=None):
    headers = {"Accept-Encoding": "identity"}  # The default depends on the version of Python.
    async with httpx.AsyncClient(headers=headers, timeout=0.4, verify=TLS, trust_env=False) as client:
        while True:
            try:
                response = await client.request("POST" if word else "GET", "http://shop/orders", json=word)
                return response.raise_for_status().json()
            except httpx.HTTPError:
                await asyncio.sleep(0.1)


def shops(remembers=True):
    return Simulation(with_functions({"shop": partial(shop, remembers)}), Writes(order, order))


BUGS = {
    "no fsync": journals(syncs=False),
    "one read is taken for one message": journals(frames=False),
    "a retry counts twice": tallies(remembers=False),
    "a retried POST orders twice": shops(remembers=False),
}
FIXED = {"trio": journals(), "asyncio": tallies(), "http": shops()}
