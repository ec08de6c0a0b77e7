"""A job that runs in the worker's own process does not change the arithmetic of the next job."""

import decimal

import pytest

from quorker import App


def lower_precision() -> int:
    decimal.getcontext().prec -= 1
    return decimal.getcontext().prec


async def lower_precision_on_a_loop() -> int:
    return lower_precision()


@pytest.mark.trio
@pytest.mark.parametrize("runs_in", ["thread", "trio", "asyncio"])
async def test_each_job_begins_with_the_precision_of_the_worker(app: App, serve, runs_in) -> None:
    task = app.task(runs_in=runs_in)(lower_precision if runs_in == "thread" else lower_precision_on_a_loop)
    with decimal.localcontext(prec=40):
        async with serve(app, workers=1):
            assert [await (await task.aenqueue()).aresult() for _ in range(2)] == [39, 39]
