"""Stands in for the providers of all SDKs. It saves the body of each request."""

import notes
from flask import Flask, request

app = Flask("provider")


@app.post("/", defaults={"_": ""})
@app.post("/<path:_>")
def receive(_):
    notes.save(request.get_data(as_text=True))
    return {"id": "1", "MessageId": "1", "object": "customer", "choices": []}


@app.get("/list")
def listing():
    return str(notes.sql("select * from items"))
