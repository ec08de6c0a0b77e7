"""Serves the items with tornado."""

import asyncio

import notes
from tornado.web import Application, RequestHandler


class Items(RequestHandler):
    def post(self, item):
        notes.save(item)

    def get(self):
        self.write(str(notes.sql("select * from items")))


async def serve():
    Application([("/add/(.+)", Items), ("/list", Items)]).listen(8000, "0.0.0.0")
    await asyncio.Event().wait()


asyncio.run(serve())
