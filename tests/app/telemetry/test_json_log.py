"""`--log-format json`: lines of processes that run jobs."""

import json
import logging
from pathlib import Path

import pytest

from quorker import NO_RETRY, App
from quorker.members.local_members import LocalMembers
from quorker.telemetry.task_logging import JsonFormatter
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
HEADERS = {"traceparent": f"00-{TRACE}-00f067aa0ba902b7-01"}

SHOP = """
import logging
from quorker import NO_RETRY, App
app = App("shop")
log = logging.getLogger("shop")

@app.task(retry=NO_RETRY)
async def pay(order):
    log.info("order %s\\nis paid", order)
    raise ValueError("no receipt")

@app.task
def count():
    log.info("counted in another process")
"""


@pytest.mark.slow
@pytest.mark.trio
async def test_json_log_lines_include_the_job_id_the_task_and_the_trace_id(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "shop.py").write_text(SHOP)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    members = LocalMembers(tmp_path, 1, "shop:app", options=("--log-format", "json"), log_level="info")
    await members.start_all()
    sender = App("shop")

    @sender.task(retry=NO_RETRY)
    async def pay(order: int) -> None: ...

    @sender.task
    def count() -> None: ...

    async def about_jobs() -> list[dict[str, str]] | None:
        lines = [json.loads(line) for line in members.log_path(1).read_text().splitlines()]
        found = [line for line in lines if "job" in line]
        return found if len(found) == 3 else None

    try:
        async with sender.connect(members.addresses[1]):
            paid = await pay.using(headers=HEADERS).aenqueue(7)
            counted = await count.aenqueue()
            await counted.aresult()
            found = await poll(about_jobs, "three lines about jobs", PROCESS_PATIENCE_SECONDS)
    finally:
        await members.stop_all()
    by_message = {line["message"]: line for line in found}
    inside = by_message["order 7\nis paid"]
    assert (inside["job"], inside["task"], inside["trace"]) == (paid.id, "pay", TRACE)
    assert (inside["level"], inside["logger"]) == ("info", "shop")
    failed = next(line for line in found if line["level"] == "error")
    assert (failed["job"], failed["trace"], failed["logger"]) == (paid.id, TRACE, "quorker.worker")
    assert by_message["counted in another process"]["job"] == counted.id


def test_traceback_is_one_field_of_the_json_log_line() -> None:
    try:
        raise ValueError("gone")
    except ValueError as error:
        info = type(error), error, error.__traceback__
    record = logging.LogRecord("shop", logging.ERROR, "", 0, "order %s", (7,), info)
    line = json.loads(JsonFormatter().format(record))
    assert line["message"] == "order 7"
    assert line["exception"].endswith("ValueError: gone")
    assert "job" not in line
