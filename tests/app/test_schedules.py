"""Dates, time zones and steps of schedules, as users write them."""

from datetime import UTC, date, datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest

from quorker import InvalidInput
from quorker.recurring import coming_slots, read_timing
from quorker_core.jobs.queries.rows import RecurringRow

BERLIN = ZoneInfo("Europe/Berlin")


@pytest.fixture
def report(app):
    @app.task
    async def report(): ...

    return report


def test_start_and_end_dates_cover_whole_days_in_the_time_zone_of_the_schedule(app, quorker, report):
    days = {"start_date": date(2026, 1, 3), "end_date": date(2026, 1, 4)}
    app.schedules.set("r", report.call(), cron="0 0,23 * * *", tz=BERLIN, **days)
    expected = [datetime(2026, 1, day, hour, tzinfo=BERLIN) for day in (3, 4) for hour in (0, 23)]
    assert app.schedules.next("r", 10) == expected
    before = app.schedules.get("r")
    assert (before.start_date, before.end_date.date(), before.has_ended) == (
        expected[0],
        days["end_date"],
        False,
    )
    quorker.advance(days=7)
    after = app.schedules.get("r")
    assert (after.fired, after.last_slot, after.next_slot, after.has_ended) == (4, expected[-1], None, True)
    assert app.schedules.next("r") == []
    assert app.schedules.trigger("r").state() == "Enqueued"


def test_declared_interval_counts_from_its_start_date(app, quorker, report):
    start = datetime(2026, 1, 5, 9, 30, tzinfo=UTC)
    app.recurring(every=timedelta(days=14), start_date=start)(report)
    assert app.schedules.next("report", 2) == [start, start + timedelta(days=14)]


@pytest.mark.parametrize("when", [{"cron": "* * * * *", "every_ms": 0}, {"cron": "", "every_ms": 60_000}])
def test_upcoming_run_times_of_a_new_schedule_begin_at_its_start_date(when):
    dates = {"start_wt": 600_000, "anchor_wt": 600_000, "end_wt": 660_000}
    row = RecurringRow(zone="UTC", paused=False, suspended=False, error="", next_wt=None, **when, **dates)
    assert [slot.timestamp() for slot in coming_slots(row, 5, 0)] == [600, 660]


def test_end_date_in_the_past_is_accepted_and_never_fires(app, quorker, report):
    app.schedules.set("r", report.call(), every=60, end_date=date(2020, 1, 1))
    quorker.advance(minutes=5)
    assert (app.schedules.get("r").fired, app.schedules.get("r").has_ended) == (0, True)


@pytest.mark.parametrize(
    ("dates", "message"),
    [
        ({"start_date": "2027-01-01"}, r"start_date='2027-01-01': write a date"),
        ({"end_date": datetime(2027, 1, 1)}, "end_date=.* has no time zone"),
        ({"end_date": date.max}, "before the year 9999, or None"),
        ({"start_date": date.min}, "from 1970 on"),
        ({"start_date": date(2027, 2, 1), "end_date": date(2027, 1, 1)}, "2027-01-01 is before start_date"),
        ({"start_date": date(2027, 1, 2), "end_date": date(2027, 1, 31)}, "would never fire"),
    ],
)
def test_wrong_dates_are_refused(app, dates, message):
    with pytest.raises(InvalidInput, match=message):
        app.recurring("@monthly", **dates)


@pytest.mark.parametrize("tz", ["utc", "Utc", UTC, ZoneInfo("UTC"), timezone(timedelta(0))])
def test_all_spellings_of_utc_are_accepted(tz):
    assert read_timing("@daily", tz=tz).zone == "UTC"


@pytest.mark.parametrize("tz", [BERLIN, "europe/berlin"])
def test_zone_is_stored_under_its_name(tz):
    assert read_timing("@daily", tz=tz).zone == "Europe/Berlin"


def test_zone_without_a_name_is_refused():
    with pytest.raises(InvalidInput, match="has no name that the members could look up"):
        read_timing("@daily", tz=timezone(timedelta(hours=2)))


@pytest.mark.parametrize(
    ("cron", "field"),
    [
        ("*/90 * * * *", "minute"),
        ("0 */48 * * *", "hour"),
        ("*/61 * * * * *", "second"),
        ("0 0 */45 * *", "day of month"),
        ("0 0 1 */18 *", "month"),
        ("0 0 * * */14", "day of week"),
        ("0 0 * * mon-fri/6", "day of week"),
        ("0 3,9-17/12 * * *", "hour"),
        ("0 22-2/6 * * *", "hour"),
    ],
)
def test_cron_step_beyond_its_range_is_refused(app, quorker, report, cron, field):
    with pytest.raises(InvalidInput, match=f"recurring job 'report': .*field {field!r}.*every="):
        app.recurring(cron)(report)
    with pytest.raises(InvalidInput, match=f"recurring job 'r': .*field {field!r}.*every="):
        app.schedules.set("r", report.call(), cron=cron)


@pytest.mark.parametrize(
    "cron", ["*/60 */24 * * *", "5/15 * * * *", "0 22-2/2 * * *", "0 0 * * 1-7/2", "0 0 L * MON#2", "@daily"]
)
def test_sensible_cron_steps_cause_no_warning(app, report, caplog, cron):
    app.recurring(cron)(report)
    assert caplog.messages == []


@pytest.mark.parametrize(
    ("options", "timing", "days"),
    [
        ({"timeout": 900}, {}, 7),
        ({"queue": "slow"}, {}, 7),
        ({}, {"misfire": "all"}, 7),
        ({}, {"end_date": datetime(2030, 1, 1, tzinfo=UTC)}, 7),
        ({}, {"every": "8d"}, 6 + 8),
    ],
)
def test_only_a_new_interval_restarts_the_interval(app, quorker, options, timing, days):
    backup, began = app.task(name="backup")(lambda: None), quorker.now
    app.schedules.set("backup", backup.call(), every="7d")
    quorker.advance("6d")
    assert app.schedules.set("backup", backup.using(**options).call(), **{"every": "7d", **timing})
    assert app.schedules.next("backup", 1) == [began + timedelta(days=days)]
