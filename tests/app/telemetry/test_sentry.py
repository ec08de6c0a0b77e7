"""Failed jobs reach the real Sentry SDK. Its transport appends each event to a file."""

import json
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

TRACKING = """
import json, logging, os
import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration

class ToFile(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if (event := envelope.get_event()) is not None:
            with open("events", "a") as file:
                file.write(json.dumps(event) + "\\n")

def start(*, log_events=False):
    more = [LoggingIntegration(event_level=logging.WARNING)] if log_events else []
    # The search for other libraries would import all that are installed, which takes seconds.
    sentry_sdk.init("http://key@127.0.0.1/1", transport=ToFile, integrations=more, auto_enabling_integrations=False)
    sentry_sdk.set_tag("region", "eu")
"""

SHOP = """
import os, sentry_sdk, tracking
from quorker import NO_RETRY, App

app = App("shop")
AT_IMPORT

def look_up(order):
    sentry_sdk.set_tag(f"order-{order}", "yes")
    sentry_sdk.add_breadcrumb(category="shop", message=f"order {order}")
    if order:
        try:
            {}[order]
        except KeyError as error:
            raise LookupError(f"no order {order}") from error

def in_process(order, token=""):
    look_up(order)

async def on_loop(order, token=""):
    look_up(order)

for place in ("process", "thread", "asyncio", "trio"):
    function = on_loop if place in ("asyncio", "trio") else in_process
    app.task(name=place, runs_in=place, retry=NO_RETRY)(function)
app.task(name="hides", hide=["token"], retry=NO_RETRY)(in_process)
app.task(name="hides_async", hide=["token"], retry=NO_RETRY)(on_loop)

@app.task(retry=NO_RETRY)
def dies():
    os._exit(3)
"""

MAIN = """
import contextlib, quorker, time, tracking
from shop import app

def run(task, *args):
    with contextlib.suppress(quorker.JobFailed):
        app.tasks[task].enqueue(*args).result(60)

IN_MAIN
with app.node("data", workers=1, profile="fast"):
    for place in ("process", "thread", "asyncio", "trio"):
        run(place, 0)
        run(place, 7)
    for task in ("hides", "hides_async"):
        run(task, 7, "-".join(["top", "secret"]))
    other_version = quorker.App("shop").task(name="process", runs_in="thread")(lambda coupon: None)
    left = app.tasks["process"].enqueue_job(other_version.new_job(coupon=1))
    while not left.log().lines:  # Leaving a job to another worker is no event.
        time.sleep(0.01)
    run("dies")
"""


def events_of(folder, at_import="", in_main=""):
    (folder / "tracking.py").write_text(TRACKING)
    (folder / "shop.py").write_text(SHOP.replace("AT_IMPORT", at_import))
    (folder / "main.py").write_text(MAIN.replace("IN_MAIN", in_main))
    ran = subprocess.run([sys.executable, "main.py"], cwd=folder, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    text = (folder / "events").read_text()
    assert "top-secret" not in text
    events = [json.loads(line) for line in text.splitlines()]
    tasks = [event.get("transaction") for event in events]
    assert tasks == ["process", "thread", "asyncio", "trio", "hides", "hides_async", "dies"]
    assert events[-1]["exception"]["values"][0]["type"] == "WorkerProcessDied"
    return dict(zip(tasks, events, strict=True))


def frames_of(event):
    """Check the exception of a task, and return its stack frames."""
    cause, error = event["exception"]["values"]
    assert (cause["type"], error["type"], error["value"]) == ("KeyError", "LookupError", "no order 7")
    assert (error["mechanism"]["type"], error["mechanism"]["handled"]) == ("quorker", False)
    frames = error["stacktrace"]["frames"]
    assert [frame["module"] for frame in frames] == ["shop", "shop"]
    assert frames[1]["function"] == "look_up"
    assert "raise LookupError" in frames[1]["context_line"]
    return frames


@pytest.mark.parametrize("log_events", [False, True])
def test_each_failed_attempt_becomes_one_sentry_event_without_data_of_other_jobs(tmp_path, log_events):
    events = events_of(tmp_path, at_import=f"tracking.start(log_events={log_events})")
    for place in ("process", "thread", "asyncio", "trio"):
        event = events[place]
        assert frames_of(event)[1]["vars"]["order"] == "7"
        assert event["tags"].pop("quorker.job")
        assert event["tags"] == {
            "region": "eu",
            "order-7": "yes",
            "quorker.task": place,
            "quorker.queue": "default",
            "quorker.attempt": "1",
        }
        assert [
            crumb["message"] for crumb in event["breadcrumbs"]["values"] if crumb["category"] == "shop"
        ] == ["order 7"]
    assert len({event["contexts"]["trace"]["trace_id"] for event in events.values()}) == len(events)


def test_worker_sends_the_sentry_event_if_its_worker_process_has_no_sentry_client(tmp_path):
    events = events_of(tmp_path, in_main="tracking.start()")
    assert not frames_of(events["process"])[1]["vars"]
