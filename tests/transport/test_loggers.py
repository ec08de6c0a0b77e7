"""The program's logging may raise, and quorker goes on."""

import logging
import re
import sys
from pathlib import Path
from traceback import walk_stack
from unittest.mock import Mock

import pytest

from quorker import App, JobFailed, Retry
from quorker.worker.log_forwarding import write_forwarded
from quorker_transport.loggers import get_logger
from tests.support.task_sites import SOURCE

log = get_logger("quorker.worker")


def fail(*_):
    raise LookupError("no request")


@pytest.fixture
def handler(caplog):
    caplog.set_level(logging.INFO, "quorker")
    logging.getLogger("quorker").addHandler(handler := logging.Handler())
    handler.emit = fail
    yield handler
    logging.getLogger("quorker").removeHandler(handler)


@pytest.mark.parametrize("part", ["handler", "filter of a handler", "filter of a logger"])
def test_record_that_cannot_be_logged_is_printed_without_its_values(part, handler, monkeypatch, capfd):
    if part != "handler":
        monkeypatch.setattr(handler if part == "filter of a handler" else log, "filters", [fail])
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", Mock(write=fail))  # Celery redirects it to a logger.
        log.warning("job %s\x1b\nfaked", "secret", exc_info=ValueError("secret"))
    first, second, reason = capfd.readouterr().err.splitlines()
    assert (first.partition(" WARNING ")[2], second) == ("quorker.worker: job %s\\x1b", "  faked")
    assert f"LookupError at {__file__}:" in reason


def test_handler_that_walks_the_stack_finds_the_code_that_logged(handler):
    """This is how loguru's handler for the standard library finds the origin of a record."""
    files = []
    handler.emit = lambda _: files.extend(each.f_code.co_filename for each, _ in walk_stack(sys._getframe(1)))
    log.warning("job 7")
    assert next(each for each in files if each != logging.__file__) == __file__


def test_record_is_logged_without_a_factory_that_fails(monkeypatch, caplog):
    monkeypatch.setattr(logging, "_logRecordFactory", fail)
    log.warning("job %s", "secret", exc_info=ValueError("secret"))
    (record,) = caplog.records
    assert (record.message.partition(" (")[0], record.pathname) == ("job %s", __file__)
    assert "secret" not in caplog.text


def test_record_that_cannot_be_printed_either_is_dropped(handler, monkeypatch):
    log.warning(Mock(__str__=fail), 7)
    monkeypatch.setattr(sys, "__stderr__", None)
    log.warning("job 7")


def test_interrupts_and_errors_of_other_loggers_are_raised(handler, monkeypatch):
    monkeypatch.setattr(own := logging.getLogger("shop"), "handlers", [handler])
    with pytest.raises(LookupError):
        own.warning("order 7")
    handler.emit = Mock(side_effect=KeyboardInterrupt)
    with pytest.raises(KeyboardInterrupt):
        log.warning("job 7")


def test_record_of_a_worker_process_is_printed_too(handler, capfd):
    write_forwarded("quorker", '{"levelno": 30, "msg": "secret", "pathname": "shop.py", "lineno": 7}')
    assert ": a message from shop.py:7\n" in capfd.readouterr().err


@pytest.mark.slow
def test_member_outlives_a_failing_handler(handler, tmp_path, capfd):
    app = App("shop")

    @app.task(retry=Retry(max=0))
    async def task():
        raise KeyError

    with app.node(tmp_path, listen="127.0.0.1:0", profile="fast", workers=1):
        with pytest.raises(JobFailed):
            task.enqueue().result(timeout=60)
        with app.lock("a"):
            assert "failed in attempt" in capfd.readouterr().err


def test_wrong_format_still_fails_one_of_our_tests():
    with pytest.raises(pytest.fail.Exception):
        log.error("job %d", "seven")


def test_each_logger_is_guarded():
    files = [file for folder in SOURCE for file in Path(folder).rglob("*.py")]
    assert [each for each in files if re.search(r'getLogger\((f?"quorker|__name__)', each.read_text())] == []
