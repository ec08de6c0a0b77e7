"""Adds the task with a model to quorker's app. Workers without it need not import pydantic."""

import orders
import work
from on_quorker import OPTIONS, app


@app.task(queue="order", **OPTIONS)
def receive_model(number: int, order: orders.Order) -> None:
    work.finish(number, order)
