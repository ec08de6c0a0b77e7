"""Serves the items with Quart."""

import asyncio

import notes
from quart import Quart

app = Quart("notes")


@app.post("/add/<item>")
async def add(item):
    await asyncio.to_thread(notes.save, item)
    return "ok"


@app.get("/list")
def listing():
    return str(notes.sql("select * from items"))
