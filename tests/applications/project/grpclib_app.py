"""Serves the items with grpclib. Its messages are plain text, so it needs no generated code."""

import notes
from grpclib.client import Channel, UnaryUnaryMethod
from grpclib.const import Cardinality, Handler
from grpclib.encoding.base import CodecBase
from grpclib.server import Server


class Text(CodecBase):
    __content_subtype__ = "text"

    def encode(self, message, message_type):
        return message.encode()

    def decode(self, data, message_type):
        return data.decode()


class Items:
    def __mapping__(self):
        return {"/Items/Add": Handler(self.add, Cardinality.UNARY_UNARY, str, str)}

    async def add(self, stream):
        notes.save(await stream.recv_message())
        await stream.send_message(str(notes.sql("select * from items")))


async def serve():
    server = Server([Items()], codec=Text())
    await server.start("0.0.0.0", 8000)
    await server.wait_closed()


async def add(item):
    async with Channel("web", 8000, codec=Text()) as channel:
        return await UnaryUnaryMethod(channel, "/Items/Add", str, str)(item)


async def listing():
    return await add("listing")
