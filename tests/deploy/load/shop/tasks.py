"""An app in place of the shop: each job notes its number."""

import os
from pathlib import Path

from quorker import App

app = App("shop")
NOTES = Path(os.environ.get("NOTES", "/notes"))


@app.task
def note(number: int) -> None:
    with (NOTES / "ran").open("a") as file:
        file.write(f"{number}\n")
