"""The log of `quorker node` and `quorker worker` when the app configures logging itself."""

import json
import logging
import subprocess
import sys
from datetime import date

import pytest

from quorker import NO_RETRY, App
from quorker.members.local_members import LocalMembers
from quorker.telemetry.task_logging import JsonFormatter
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll

COMMAND = """
import logging, logging.config, sys
from quorker import JobLogHandler
from quorker.telemetry.task_logging import FORMAT, app_may_configure_logging, log_tasks
logging.basicConfig(format=FORMAT, level=logging.WARNING)
own = logging.getLogger("quorker.worker")
log_tasks(int(sys.argv[2]), sys.argv[3])
with app_may_configure_logging():
    exec(sys.argv[1])
own.debug("detail")
own.info("news")
"""
CONSOLE = '"version": 1, "formatters": {"own": {"format": "own %(message)s"}}, "handlers": {"console": {"class": "logging.StreamHandler", "formatter": "own"}}'
DICT_CONFIG = f'logging.config.dictConfig({{{CONSOLE}, "root": {{"handlers": ["console"]}}}})'
ONE_LOGGER = (
    f'logging.config.dictConfig({{{CONSOLE}, "loggers": {{"quorker": {{"handlers": ["console"]}}}}}})'
)
INI = """
[loggers]
keys=root
[handlers]
keys=console
[formatters]
keys=own
[logger_root]
handlers=console
[handler_console]
class=StreamHandler
formatter=own
[formatter_own]
format=own %(message)s
"""
USUAL = "INFO quorker.worker: news"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("configure", "level", "log_format", "expected"),
    [
        ("logging.getLogger('shop').info('loading')", "INFO", "text", ["INFO shop: loading", USUAL]),
        ("logging.debug('this calls basicConfig')", "INFO", "text", [USUAL]),
        ("logging.root.addHandler(JobLogHandler())", "INFO", "text", [USUAL]),
        (
            "logging.basicConfig(level='DEBUG', format='own %(message)s')",
            "INFO",
            "text",
            ["own detail", "own news"],
        ),
        (
            "logging.basicConfig(level='ERROR', format='own %(message)s')",
            "DEBUG",
            "text",
            ["own detail", "own news"],
        ),
        ("logging.basicConfig(filename='log')", "INFO", "text", []),
        (DICT_CONFIG, "INFO", "text", ["own news"]),
        (DICT_CONFIG, "INFO", "json", ['"message": "news"}']),
        (ONE_LOGGER, "INFO", "text", ["own news"]),
        ("logging.config.fileConfig('log.ini')", "INFO", "text", ["own news"]),
    ],
)
def test_logging_configuration_of_the_app_is_respected(tmp_path, configure, level, log_format, expected):
    (tmp_path / "log.ini").write_text(INI)
    command = [sys.executable, "-c", COMMAND, configure, str(getattr(logging, level)), log_format]
    lines = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, check=True
    ).stderr.splitlines()
    assert [line[-len(end) :] for line, end in zip(lines, expected, strict=True)] == expected
    if not expected:
        assert "news" in (tmp_path / "log").read_text()


DJANGO_SHOP = f"""
import logging, django
from django.conf import settings
from quorker import NO_RETRY, App
app = App("shop")
settings.configure(LOGGING={{{CONSOLE}, "root": {{"handlers": ["console"]}}}})
django.setup()

def charge():
    raise ValueError("the card is blocked")

@app.task(retry=NO_RETRY)
def pay():
    logging.getLogger("shop").info("paying")
    charge()
"""


@pytest.mark.slow
@pytest.mark.trio
async def test_failure_of_a_sync_task_is_logged_once_with_djangos_logging(tmp_path, monkeypatch):
    (tmp_path / "shop.py").write_text(DJANGO_SHOP)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    members, sender = LocalMembers(tmp_path, 1, "shop:app", log_level="info"), App("shop")

    @sender.task(retry=NO_RETRY)
    def pay(): ...

    async def is_logged():
        return "permanently" in members.log_path(1).read_text() or None

    await members.start_all()
    try:
        async with sender.connect(members.addresses[1]):
            job = await pay.aenqueue()
            await poll(is_logged, "the failure in the log", PROCESS_PATIENCE_SECONDS)
    finally:
        await members.stop_all()
    log = members.log_path(1).read_text()
    assert log.count("own paying\n") == log.count("Traceback") == 1
    assert f"own job {job.id} (pay) failed in attempt 1 permanently" in log
    assert 'in charge\n    raise ValueError("the card is blocked")\nValueError: the card is blocked\n' in log


def test_failure_is_logged_with_its_exception_even_if_the_logger_was_disabled(caplog, monkeypatch):
    app = App("shop")
    error = ConnectionError("no route")

    @app.task(retry=NO_RETRY)
    async def ask():
        monkeypatch.setattr(logging.getLogger("quorker.worker"), "disabled", True)
        raise error

    with app.testing() as quorker:
        ask.enqueue()
        quorker.drain()
    (record,) = caplog.records
    assert record.exc_info[1] is error
    assert record.exc_info[2].tb_frame.f_code is ask.function.__code__


def test_json_log_lines_include_the_fields_of_the_extra_argument():
    circular = []
    circular.append(circular)
    extra = {
        "order": {"id": 7, "day": date(2020, 1, 2)},
        "level": "gold",
        "ratio": float("nan"),
        "loop": circular,
    }
    record = logging.getLogger("shop").makeRecord("shop", logging.INFO, "", 0, "paid", (), None, extra=extra)
    line = json.loads(JsonFormatter().format(record))
    assert line.pop("time")
    assert line.pop("loop").startswith("[[")
    assert line == {
        "level": "info",
        "logger": "shop",
        "message": "paid",
        "order": {"id": 7, "day": "2020-01-02"},
        "extra_level": "gold",
        "ratio": "nan",
    }
