"""The pages of the batches."""

from types import SimpleNamespace

import pytest

from quorker.dashboard.pages.batches import LINE, lay_out

HOSTILE = "<b>import</b>"


@pytest.mark.slow
@pytest.mark.trio
async def test_batch_is_shown_as_a_graph_and_cancelled(shop, open_dashboard, see, press):
    welcome = shop.tasks["welcome"]
    async with open_dashboard(workers=0) as browser:
        async with shop.batch(HOSTILE, then=welcome.call(3)) as batch:
            first = await welcome.using(batch=batch).aenqueue(1)
            second = await welcome.using(batch=batch, after=first).aenqueue(2)
        listed = see((await browser.get("/batches")).text)
        assert f"{HOSTILE} 0 of 2" in listed.text
        assert f"/batches/{batch.id}" in listed.links()
        shown = see((await browser.get(f"/batches/{batch.id}")).text)
        jobs = [link for link in shown.links() if link.startswith("/jobs/")]
        assert jobs == [f"/jobs/{job.id}" for job in (first, second, *batch.callbacks)]
        asked = see((await browser.get(f"/batches/{batch.id}/cancel")).text).text
        assert "Cancel 2 jobs" in asked
        assert "Cancelled: 2 jobs deleted." in await press(browser, f"/batches/{batch.id}/cancel")
        assert await first.astate() == "Deleted"


@pytest.mark.trio
async def test_unknown_batch_is_explained(open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        assert "No batches." in see((await browser.get("/batches")).text).text
        for batch_id in ("gone", "a b"):
            answer = await browser.get(f"/batches/{batch_id}")
            assert answer.status_code == 404
            assert batch_id in see(answer.text).text


def job(job_id, parent_id="", part="member"):
    return SimpleNamespace(id=job_id, parent_id=parent_id, part=part, task="t", has_all_arguments=False)


def test_continuations_are_drawn_to_the_right_of_their_parents():
    jobs = [
        job("a"),
        job("b"),
        job("c", "a"),
        job("d", "a"),
        job("e", "c"),
        job("f", "gone"),
        job("g", "batch#1", "callback"),
    ]
    graph = lay_out(jobs)
    columns = sorted({node.x for node in graph.nodes})
    places = {node.job.id: (columns.index(node.x), node.y // LINE) for node in graph.nodes}
    assert places == {
        "a": (0, 0),
        "c": (1, 0),
        "e": (2, 0),
        "d": (1, 1),
        "b": (0, 2),
        "f": (0, 3),
        "g": (3, 0),
    }
    assert graph.height == 4 * LINE
    assert [node.job.id for node in graph.nodes if not node.from_x] == ["a", "b", "f"]
