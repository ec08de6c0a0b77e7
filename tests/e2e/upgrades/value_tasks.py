"""A program whose newer code has one more field. As a script, it works until its input ends."""

import dataclasses
import os
import sys
from decimal import Decimal
from typing import Any

from quorker import App, Retry, current_job

app = App("values", runs_in="thread")
ADDED = [] if os.environ.get("CODE") == "older" else [("cents", int | None, None)]
Refund = dataclasses.make_dataclass("Refund", [("order", int), *ADDED], module="value_tasks")
Event = dataclasses.make_dataclass("Event", [("data", Any)], module="value_tasks")
Paid = dataclasses.make_dataclass("Paid", [("amount", Decimal)], module="value_tasks")


@app.task(name="describe", retry=Retry(max=1000))
def describe(value, refund: Refund | None = None) -> str:
    return repr((value, getattr(refund, "cents", None)))


@app.step
def price(is_exact: bool):
    return Decimal("9.90") if is_exact else "9.90"


@app.task(name="flow", durable=True)
def flow(is_exact: bool) -> str:
    return repr((price(is_exact), current_job.receive("go", Event).data))


@app.task(name="payments", durable=True)
def payments() -> str:
    return repr((current_job.receive("paid", Paid), current_job.receive("paid")))


if __name__ == "__main__":
    with app.connect(sys.argv[1], workers=1):
        sys.stdin.read()
