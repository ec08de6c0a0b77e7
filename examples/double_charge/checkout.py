"""An HTTP service that charges orders in the background. It imports no simulator.

`checkout_sim.py` finds its bug: if the reply to a request is lost, the customer's app retries, and
the order is charged twice. `POST /v2/orders/{order}` has the fix.
"""

import uvicorn
from fastapi import FastAPI

from quorker import App, current_job

app = App("shop")
web = FastAPI(lifespan=app.lifespan(app.connect("127.0.0.1:7701")))
charges: dict[str, int] = {}  # a fake payment provider: the order of each idempotency key


@app.task
def charge(order: int) -> None:
    charges[current_job.id] = order  # A job that runs twice has one id, so it charges once.


@web.post("/v1/orders/{order}", status_code=202)
async def pay(order: int) -> None:
    await charge.aenqueue(order)


@web.post("/v2/orders/{order}", status_code=202)
async def pay_once(order: int) -> None:
    # Without `unique_for`, the key is free again as soon as the first job has finished.
    await charge.using(unique="charge:{order}", unique_for="1d").aenqueue(order)


async def serve() -> None:
    await uvicorn.Server(uvicorn.Config(web, host="0.0.0.0", port=8000)).serve()
