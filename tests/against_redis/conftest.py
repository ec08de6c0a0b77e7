"""`make against-redis` runs the same programs on a real Redis and on quorker, and compares them.

The files are not named `test_*.py`, so only that target runs them. A program returns what it has
observed. Where the two differ on purpose, the test states both values and the row of the docs.
"""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from quorker.members.loopback_addresses import is_free
from quorker_jepsen_like.waiting import until

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture(scope="session")
def urls(tmp_path_factory):
    """Start Redis, which is installed if it is missing, and one member."""
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(ROOT / "bench")
        from celery_brokers import members
        from servers import redis
    folder = tmp_path_factory.mktemp("servers")
    with redis(folder) as server, members(1, folder) as quorker_url:
        until(lambda: not is_free(int(quorker_url.rpartition(":")[2])), "the member listens")
        yield server.url, quorker_url


class Comparison:
    """Runs a program on both sides at the same time, each side always in the same thread."""

    def __init__(self, sides, threads):
        self._sides = list(zip(sides, threads, strict=True))

    def _run(self, program):
        runs = [thread.submit(program, side) for side, thread in self._sides]
        errors = {name: run.exception() for name, run in zip(("Redis", "quorker"), runs, strict=True)}
        if error := errors["quorker"] or errors["Redis"]:
            raise AssertionError(f"the program raised {errors}") from error
        return [run.result() for run in runs]

    def same(self, program):
        on_redis, on_quorker = self._run(program)
        assert repr(on_quorker) == repr(on_redis)
        assert "Timeout" not in repr(on_redis), "a program that only times out compares nothing"

    def differs(self, page, row, *, redis, quorker):
        def check(program):
            assert self._run(program) == [redis, quorker]
            assert f"\n| {row} |" in (ROOT / "docs/frameworks" / page).read_text()

        return check


@pytest.fixture(scope="module")
def compare(sides):
    with ThreadPoolExecutor(1) as first, ThreadPoolExecutor(1) as second:
        yield Comparison(sides, (first, second))
