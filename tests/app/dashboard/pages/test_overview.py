"""The overview, and the pages of queues and tasks."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from quorker.dashboard.pages import rendering
from quorker_transport.clock import wall_ms


@pytest.mark.slow
@pytest.mark.trio
async def test_queue_is_paused_with_a_reason_and_resumed(shop, open_dashboard, see, press):
    async with open_dashboard() as browser:
        for path in ("/", "/queues"):
            assert "/queues/pause?name=mail" in see((await browser.get(path)).text).links()
        assert "Pause queue mail" in see((await browser.get("/queues/pause?name=mail")).text).text
        paused = await press(browser, "/queues/pause", name="mail", reason="disk <full>")
        assert "Queue mail is paused." in paused
        assert ": disk <full>" in paused
        assert "Queue mail is not paused." in await press(browser, "/queues/resume", name="mail")


@pytest.mark.trio
async def test_late_queue_is_first_and_counted(shop, open_dashboard, see, monkeypatch):
    monkeypatch.setattr(rendering, "LATE_MS", -1)
    async with open_dashboard(workers=0) as browser:
        await shop.tasks["receipt"].aenqueue(1)
        await shop.tasks["welcome"].aenqueue(1)
        await shop.queues.apause("default")
        for path in ("/", "/queues"):
            shown = see((await browser.get(path)).text)
            assert "Queues 1 late" in shown.text
            assert [attrs["data-key"] for tag, attrs in shown.tags if "data-key" in attrs] == [
                "mail",
                "default",
            ]


def test_queue_is_late_after_five_minutes_unless_paused():
    soon, late = wall_ms() - 240_000, wall_ms() - 360_000
    assert rendering.is_late(SimpleNamespace(waiting_since_wt=late, paused=False))
    assert not rendering.is_late(SimpleNamespace(waiting_since_wt=late, paused=True))
    for since_wt in (0, soon):
        assert not rendering.is_late(SimpleNamespace(waiting_since_wt=since_wt, paused=False))
