"""A setup frees its garbage, and libraries do not keep the modules of earlier runs."""

import gc
import weakref

import pytest
from django.dispatch import Signal

from quorker_sim import Postgres, Redis
from quorker_sim.programs.disk.garbage import THRESHOLDS
from tests.sim.programs.running import value_of
from tests.support.postgres import needs_postgres

pytestmark = pytest.mark.slow
WITH_CELERY = """
import weakref, celery.bin.celery, kombu

def leave():
    assert kombu.Connection("redis://cache").channel().qos
    return [*map(weakref.ref, (celery.bin.celery.report, celery.local.Proxy, kombu.Connection))]
"""
WITH_SQLALCHEMY = """
import functools, weakref, sqlalchemy

@sqlalchemy.event.listens_for(sqlalchemy.Engine, "connect")
def leave(*_):
    return [weakref.ref(leave)]

sqlalchemy.event.listen(sqlalchemy.Engine, "begin", functools.partial(leave))
"""


class Cycle:
    def __init__(self, *parts):
        self.parts = self, *parts

    def receive(self, **_): ...


@needs_postgres
@pytest.mark.parametrize("collects", [False, True])
def test_setup_frees_plain_cycles_and_calls_finalizers_only_on_request(collects, tmp_path):
    called, seen, signal = [], [], Signal()

    class Saver:
        def __del__(self):
            called.append("del")
            (tmp_path / "real").touch()

    class SavingCycle(Saver, Cycle): ...

    def setup():
        plain, watched = weakref.ref(Cycle()), weakref.ref(Cycle(), called.append)
        weakref.finalize(Cycle(), called.append, "finalize")
        Cycle(Saver()), SavingCycle()
        signal.connect(plain().receive)
        living = Saver()
        for _ in range(THRESHOLDS[0]):
            Cycle()
        seen.extend([plain() is None, watched() is None, len(called)])
        del living
        if collects:
            gc.collect()
        seen.append(len(called))

    before = gc.get_threshold(), [*gc.callbacks]
    value_of(int, {"db": Postgres(setup)})
    gc.collect()
    assert seen == [True, False, 0, 5 if collects else 1]
    assert not [*tmp_path.iterdir()]
    assert (gc.get_threshold(), gc.callbacks) == before


@pytest.mark.parametrize("program", [WITH_CELERY, WITH_SQLALCHEMY], ids=["Celery", "SQLAlchemy"])
def test_modules_of_an_earlier_run_are_freed(program, tmp_path, monkeypatch):
    (tmp_path / "leaving.py").write_text(program)
    monkeypatch.syspath_prepend(tmp_path)
    earlier, _ = (value_of("leaving:leave", {"cache": Redis()}) for _ in range(2))
    gc.collect()
    assert {each() for each in earlier} == {None}
