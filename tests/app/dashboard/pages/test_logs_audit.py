"""The page that lists who did what."""

import pytest

from quorker.dashboard.pages import logs

OWN = {"Sec-Fetch-Site": "same-origin"}


@pytest.mark.trio
async def test_each_action_adds_an_entry_to_the_audit_trail(shop, open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        assert "No actions in the last 90 days." in see((await browser.get("/audit")).text).text
        job = await shop.tasks["welcome"].aenqueue(1)
        await browser.post(f"/jobs/{job.id}/cancel", headers=OWN)
        await browser.post("/queues/pause", data={"name": "mail"}, headers=OWN)
        await job.arequeue()
        await browser.delete(f"/api/v1/jobs/{job.id}")
        shown = see((await browser.get("/audit")).text)
        order = [shown.text.index(text) for text in ("Delete: job", "Pause: queue mail", "Cancel: job")]
        assert order == sorted(order)
        assert "program at 127.0.0.1" in shown.text
        assert f"/jobs/{job.id}" in shown.links()


@pytest.mark.trio
async def test_edits_and_bulk_changes_add_entries_to_the_audit_trail(shop, open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        job = await shop.tasks["welcome"].aenqueue(1)
        async with shop.batch("letters") as batch:
            await shop.tasks["welcome"].using(batch=batch).aenqueue(2)
        await browser.post(f"/jobs/{job.id}/edit", data={"args": "[3]", "kwargs": "{}"}, headers=OWN)
        await browser.post(f"/batches/{batch.id}/cancel", headers=OWN)
        await browser.post("/api/v1/jobs/requeue", json={"q": "state:deleted", "at_most": 5})
        shown = see((await browser.get("/audit")).text).text
        for entry in (f"Edit: job {job.id}", "Cancel: batch letters", "1 job matching state:deleted"):
            assert entry in shown


@pytest.mark.trio
async def test_audit_trail_drops_its_oldest_entries_at_its_limit(shop, open_dashboard, see, monkeypatch):
    monkeypatch.setattr("quorker_core.jobs.operators.audit.AUDIT_ENTRIES_MAX", 3)
    monkeypatch.setattr(logs, "AUDIT_ENTRIES", 2)
    async with open_dashboard(workers=0) as browser:
        for number in range(5):
            await browser.post("/queues/pause", data={"name": f"q{number}"}, headers=OWN)
        first = see((await browser.get("/audit")).text)
        (older,) = [attrs["href"] for _, attrs in first.tags if attrs.get("rel") == "next"]
        second = see((await browser.get(older)).text)
        assert [f"queue q{number}" in first.text for number in range(5)] == [False, False, False, True, True]
        assert [f"queue q{number}" in second.text for number in range(5)] == [
            False,
            False,
            True,
            False,
            False,
        ]
        assert (await browser.get("/audit?after=x")).status_code == 400
