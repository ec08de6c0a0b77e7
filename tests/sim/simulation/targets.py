"""Provides a small target of each kind, with a call that succeeds if the target is healthy."""

import runpy
from pathlib import Path

import trio

from quorker import App
from quorker_sim import Host, Hosts
from tests.support.function_hosts import with_functions

KeyValue = runpy.run_path(str(Path(__file__).parents[3] / "examples/key_value/key_value.py"))["KeyValue"]
app = App("targets")


@app.task
def work():
    pass


class Echo(Host):
    def on_request(self, request, reply):
        reply(request)

    def on_message(self, source, message):
        pass


async def serve():
    await trio.serve_tcp(lambda stream: stream.aclose(), 7000, host="0.0.0.0")


async def visit():
    async with await trio.open_tcp_stream("a", 7000) as stream:
        await stream.receive_some()


TARGETS = {
    "machine": (KeyValue, lambda client: client.submit(["put", "a", 1])),
    "hosts": (Hosts(Echo, Echo, Echo), lambda client: client.ask(1, "hello")),
    "app": (app, lambda client: client.call(work.enqueue)),
    "programs": (
        with_functions(dict.fromkeys("abc", serve), runs_in="trio"),
        lambda client: client.call(visit),
    ),
}
