"""A task that waits for other jobs does not block them through a concurrency limit."""

import pytest

from quorker import NO_RETRY, App, Limit

SHARED = Limit(2, group="reports")


@pytest.mark.parametrize("options", [{"tenant": "acme"}, {"concurrency": SHARED}], ids=["tenant", "key"])
def test_children_use_the_concurrency_slots_of_their_waiting_parents(options):
    app = App("shop")

    @app.task(name="render", **options)
    async def render(page: int) -> int:
        return page

    @app.task(name="export", retry=NO_RETRY, **options)
    async def export() -> list[int]:
        children = await app.aenqueue_many([render.call(page) for page in range(3)])
        return await app.aresults(children, timeout=30)

    with app.testing() as quorker:
        app.tenants.set("*", concurrency=2)
        jobs = [export.enqueue() for _ in range(6)]
        quorker.run("5m")
        assert [job.result() for job in jobs] == [[0, 1, 2]] * 6
