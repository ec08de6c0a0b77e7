"""Saves each item in a task of huey."""

import notes
from huey import SqliteHuey

huey = SqliteHuey(filename="/data/huey.db")
app = notes.web(huey.task(retries=3)(notes.save))
