"""Saves each item a second later, with APScheduler."""

from datetime import UTC, datetime, timedelta

import notes
from apscheduler.schedulers.background import BackgroundScheduler


def add(item):
    scheduler.add_job(notes.save, "date", [item], run_date=datetime.now(UTC) + timedelta(seconds=1))


scheduler = BackgroundScheduler()
scheduler.start()
notes.web(add).run("0.0.0.0", 8000)
