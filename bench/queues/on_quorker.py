"""Defines the jobs on quorker. As in most projects, each task has a timeout and a retry rule."""

import work
lazy import on_quorker_models
lazy import orders

from quorker import App, Retry

app = App("bench", runs_in="asyncio")
OPTIONS = {"timeout": 600, "retry": Retry(max=3)}


@app.task(queue="sync", **OPTIONS)
def finish(number: int, text: str) -> None:
    work.finish(number, text)


@app.task(queue="sleep", **OPTIONS)
async def sleep(number: int, text: str) -> None:
    await work.sleep(number, text)


@app.task(queue="hold", **OPTIONS)
def hold(number: int, text: str) -> None:
    work.hold(number, text)


@app.task(queue="order", **OPTIONS)
def receive_json(number: int, text: str) -> None:
    work.receive(number, text)


TASKS = {"parked": finish.using(queue="parked"), "sync": finish, "sleep": sleep, "hold": hold}
TASKS["hold-fresh"] = hold.using(queue="hold-fresh")
TASKS |= dict.fromkeys(work.ORDERS, receive_json)


def argument_of(kind):
    return orders.with_lines(work.MODELS[kind]) if kind in work.MODELS else work.text_of(kind)


async def connect(stack):
    TASKS.update(dict.fromkeys(work.MODELS, on_quorker_models.receive_model))
    async with app.connect(timeout=120):
        await asend("parked", 0)  # waits for the first election
    await stack.enter_async_context(app.connect())


def send(kind, number):
    TASKS[kind].enqueue(number, argument_of(kind))


async def asend(kind, number):
    await TASKS[kind].aenqueue(number, argument_of(kind))


async def send_many(kind, numbers):
    await app.aenqueue_many([TASKS[kind].call(number, argument_of(kind)) for number in numbers])
