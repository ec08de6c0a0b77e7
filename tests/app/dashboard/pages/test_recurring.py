"""The page of the recurring jobs."""

import re
from datetime import UTC, datetime
from typing import get_type_hints

import pytest

from quorker import Retry
from quorker.dashboard.pages.recurring import DAY_MS, clock_warning, day_ticks
from quorker_core.jobs.queries.rows import RecurringRow
from quorker_jepsen_like.waiting import poll

pytestmark = pytest.mark.slow

NOON = round(datetime(2026, 12, 14, 12, 30, tzinfo=UTC).timestamp() * 1000)


def row(cron="", zone="UTC", **more):
    return RecurringRow.of(dict.fromkeys(get_type_hints(RecurringRow)), cron=cron, zone=zone, **more)


@pytest.fixture
def recurring_shop(shop):
    shop.recurring("30 2 * * *", tz="Europe/Berlin", id="nightly", args=[7, "<b>"])(shop.tasks["welcome"])
    shop.recurring("*/20 * * * *", id="often", args=[8])(shop.tasks["welcome"])
    return shop


async def until_stored(app):
    async def are_stored():
        return len(await app.schedules.alist()) == len(app.declared) or None

    await poll(are_stored, "the member has stored its recurring jobs")


@pytest.mark.trio
async def test_recurring_job_is_shown_in_words(recurring_shop, open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        await until_stored(recurring_shop)
        listed = see((await browser.get("/recurring")).text)
        assert "Recurring 2" in listed.text
        assert "At 02:30 every day" in listed.text
        assert "Every 20 minutes" in listed.text
        shown = see((await browser.get("/recurring?name=nightly")).text).text
        assert "welcome(7, '<b>')" in shown
        assert "Next 5 runs" in shown
        assert "Clocks go" in shown
        assert "the code of app shop" in shown


@pytest.mark.trio
async def test_page_shows_start_and_end_dates_and_warns_of_an_oversized_cron_step(
    shop, open_dashboard, see, monkeypatch
):
    monkeypatch.setattr("quorker_core.jobs.schedules.cron.mistakes", lambda cron: [])  # 0.11.0 stored it.
    async with open_dashboard(workers=0) as browser:
        call = shop.tasks["welcome"].call(7)
        await shop.schedules.aset(
            "past", call, cron="*/90 * * * *", end_date=datetime(2020, 1, 1, tzinfo=UTC)
        )
        await shop.schedules.aset("future", call, every=60, start_date=datetime(2200, 1, 1, tzinfo=UTC))

        async def once_ended():
            text = see((await browser.get("/recurring?name=past")).text).text
            return text if "Ended" in text else None

        shown = await poll(once_ended, "the leader has planned the schedule")
        assert "until 2020-01-01 00:00:00+00:00" in shown
        assert "from 2200-01-01 00:00:00+00:00" in shown
        assert "Ended" in shown
        assert "the step in */90 is larger than its range" in shown


def test_timeline_marks_only_runs_between_the_start_and_end_dates():
    dates = {"start_wt": NOON + DAY_MS // 24, "end_wt": NOON + DAY_MS // 8}
    assert day_ticks(row("@hourly", **dates), NOON) == [120, 180]
    assert day_ticks(row(every_ms=60_000, ended=True), NOON) == []


@pytest.mark.trio
async def test_recurring_job_is_run_paused_and_removed(recurring_shop, open_dashboard, see, press):
    async with open_dashboard() as browser:
        await until_stored(recurring_shop)
        assert "nightly has enqueued a job." in await press(browser, "/recurring/trigger", name="nightly")
        (last,) = [job.last_job for job in await recurring_shop.schedules.alist() if job.id == "nightly"]
        assert f"/jobs/{last}" in see((await browser.get("/recurring")).text).links()
        paused = await press(browser, "/recurring/pause", name="nightly", reason="audit")
        assert "Recurring job nightly is paused." in paused
        assert ": audit" in paused
        assert "is not paused." in await press(browser, "/recurring/resume", name="nightly")
        asked = see((await browser.get("/recurring/remove?name=nightly")).text).text
        assert "it comes back when a member or a worker starts" in asked
        assert "Removed." in await press(browser, "/recurring/remove", name="nightly")
        assert [job.id for job in await recurring_shop.schedules.alist()] == ["often"]


@pytest.mark.trio
async def test_missing_recurring_job_is_explained(open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        assert "No recurring jobs." in see((await browser.get("/recurring?name=gone")).text).text
        for action in ("trigger", "pause", "resume", "remove"):
            answer = await browser.post(
                f"/recurring/{action}", data={"name": "gone"}, headers={"Sec-Fetch-Site": "same-origin"}
            )
            assert answer.status_code == 404
            assert "no recurring job gone" in see(answer.text).text


@pytest.mark.parametrize(
    ("given", "ticks"),
    [
        (row("0 18,9 * * *"), [360, 1260]),
        (row("15 12 * * *"), []),  # it ran 15 minutes ago
        (row("45 12 * * *", paused=True), []),
        (row(every_ms=12 * 3_600_000, next_wt=NOON + 60_000), [31, 751]),
    ],
)
def test_timeline_marks_runs_in_minutes_since_the_start_of_the_current_hour(given, ticks):
    assert day_ticks(given, NOON) == ticks


def test_timeline_of_a_frequent_schedule_has_one_mark_every_ten_minutes():
    assert len(day_ticks(row("* * * * *"), NOON)) == 141
    assert len(day_ticks(row(every_ms=1000, next_wt=NOON), NOON)) == 141


@pytest.mark.parametrize(
    ("cron", "after_days", "day", "text"),
    [
        (
            "30 2 * * *",
            0,
            "2027-03-28",
            "runs at 03:00. Clocks go forward, so 02:30 does not exist that day.",
        ),
        ("30 2 * * *", 120, "2027-10-31", "runs once. Clocks go back, so 02:30 comes twice that day."),
        ("*/30 2 * * *", 120, "2027-10-31", "runs twice. Clocks go back, so 02:00 comes twice that day."),
    ],
)
def test_daylight_saving_change_that_affects_a_run_causes_a_warning(cron, after_days, day, text):
    at, found = clock_warning(row(cron, "Europe/Berlin"), NOON + after_days * DAY_MS)
    assert (f"{at:%Y-%m-%d}", found) == (day, text)


@pytest.mark.parametrize(
    "given",
    [
        row("0 4 * * *", "Europe/Berlin"),
        row("30 * * * *", "Europe/Berlin"),
        row("30 2 * * *", "Asia/Tokyo"),
        row(every_ms=60_000),
    ],
)
def test_daylight_saving_change_that_affects_no_run_causes_no_warning(given):
    assert clock_warning(given, NOON) is None


@pytest.mark.trio
async def test_skipped_slots_are_shown_with_the_job_that_holds_the_key(shop, open_dashboard, see):
    @shop.recurring(every=1, unique="poll", retry=Retry(max=1, delays=["1d"]))
    async def poll_service():
        raise ConnectionError

    async with open_dashboard() as browser:

        async def once_skipping():
            rows = (await browser.get("/api/v1/recurring")).json()["recurring"]
            return rows[0]["skipping"] if rows else None

        job_id = (await poll(once_skipping, "a slot is skipped"))["job_id"]
        shown = see((await browser.get("/recurring?name=poll_service")).text).text
        assert re.search(r"Skipped \d+ slots? ?A job waits for a retry", shown)
        assert f"because job {job_id} holds its unique key and waits for a retry at" in shown
