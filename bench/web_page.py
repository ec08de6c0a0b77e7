"""The web process of `web_outage.py`: a page without jobs, and one that enqueues a job."""

import os
from typing import Final

from fastapi import FastAPI, Response

from quorker import NotApplied, Unknown
from quorker_jepsen_like.recorded_tasks import app

ALLOWED_SECONDS: Final = 1.0
ADDRESSES: Final = "ADDRESSES"

web = FastAPI(lifespan=app.lifespan(app.connect(*os.environ.get(ADDRESSES, "").split(","))))


@web.get("/plain")
async def plain() -> str:
    return "hello"


@web.get("/job")
async def job() -> Response:
    try:
        await app.tasks["deliver"].using(enqueue_timeout=ALLOWED_SECONDS).aenqueue(0.0, b"")
    except (NotApplied, Unknown) as error:
        return Response(str(error), status_code=503)
    return Response("enqueued")
