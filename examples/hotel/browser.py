"""Sends the requests of the simulated clients."""

import json
from urllib.parse import urlencode
from urllib.request import urlopen


def post(view, **fields):
    with urlopen(f"http://web:8000/{view}", urlencode(fields).encode()) as reply:
        return json.load(reply)


def book(view, room, guest):
    return post(view, room=room, guest=guest)["booked"]
