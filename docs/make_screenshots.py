"""Takes the pictures of the dashboard in docs/images: `make screenshots`. Needs Chromium."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import HTTPCookieProcessor, build_opener, install_opener, urlopen

from PIL import Image

from quorker_jepsen_like.waiting import until

IMAGES: Final = Path(__file__).resolve().parent / "images"
BYTES_MAX: Final = 120_000
DEMO: Final = (
    sys.executable,
    IMAGES.parents[1] / "examples/dashboard_demo/demo.py",
    "--listen",
    "127.0.0.1:0",
)


def read(address: str) -> str:
    with urlopen(address, timeout=60) as answer:
        text: str = answer.read().decode()
    return text


def all_are_up(address: str) -> bool:
    with suppress(HTTPError):  # no leader yet
        return "3 of 3 members up" in read(address)
    return False


def pages(address: str) -> Iterator[tuple[str, str]]:
    """The name of each picture, and its page."""

    def first(what: str, **query: str) -> Any:
        parameters = "&".join(f"{name}={quote(value)}" for name, value in query.items())
        return json.loads(read(f"{address}/api/v1/{what}?{parameters}"))[what][0]["id"]

    yield "overview", "/"
    yield "jobs", "/jobs?q=" + quote("state:failed queue:payments")
    yield "failed-job", "/jobs/" + first("jobs", q="state:failed task:charge_card")
    yield "waiting-job", "/jobs/" + first("jobs", q="task:fulfil_order")
    yield "tenants", "/tenants"
    yield "tasks", "/tasks"
    yield "task", "/tasks?name=charge_card&by=hour"
    yield "queue", "/queues?name=catalogue"
    yield "retries", "/retries"
    yield "members", "/cluster"
    yield "timeline", "/timeline?last=10m"
    yield "recurring", "/recurring?name=" + quote(first("recurring"))


def take(program: str, address: str, path: Path) -> None:
    """Writes a picture of the page at `address`."""
    with tempfile.TemporaryDirectory() as profile:
        options = ["--headless", "--disable-gpu", "--hide-scrollbars", f"--user-data-dir={profile}"]
        options += ["--no-first-run", "--disable-background-networking", "--disable-component-update"]
        options += ["--no-sandbox"] if os.geteuid() == 0 else []
        command = [program, *options, "--window-size=1280,800", f"--screenshot={path}", address]
        subprocess.run(command, check=True, capture_output=True, timeout=60)
    with Image.open(path) as picture:
        picture.convert("RGB").quantize(method=Image.Quantize.MAXCOVERAGE).save(path, optimize=True)
    if (found := path.stat().st_size) > BYTES_MAX:
        raise SystemExit(f"{path} has {found} bytes: at most {BYTES_MAX} are allowed")
    print(path, found)


def main() -> None:
    program = shutil.which("chromium") or shutil.which("google-chrome")
    if program is None:
        raise SystemExit("the pictures need Chromium: install it, then run `make screenshots` again")
    IMAGES.mkdir(exist_ok=True)
    with subprocess.Popen(DEMO, stdout=subprocess.PIPE, text=True) as demo:
        assert demo.stdout is not None
        try:
            words = next(line.split() for line in demo.stdout if "the dashboard is at" in line)
            address = words[4]
            login = f"token={Path(words[9]).read_text()}"
            install_opener(build_opener(HTTPCookieProcessor()))
            read(f"{address}/?{login}")
            print("a member is killed in a minute, so that there is something to see", flush=True)
            next(line for line in demo.stdout if "is killed" in line)
            until(lambda: not all_are_up(address), "the member is missed")
            until(lambda: all_are_up(address), "the member is back")
            for name, page in pages(address):
                link = f"{address}{page}{'&' if '?' in page else '?'}{login}"
                take(program, link, IMAGES / f"dashboard-{name}.png")
        finally:
            demo.terminate()
            demo.stdout.read()


if __name__ == "__main__":
    main()
