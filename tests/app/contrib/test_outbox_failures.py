"""Each call of a relay fails in each documented way, before and after its effect. Each row must
still become one job, in order. A definite error after the effect means that another relay has sent
the same rows."""

from contextlib import contextmanager, suppress
from functools import partial
from itertools import count, product
from types import SimpleNamespace

import pytest
import sqlalchemy as sa

from quorker.client.gateway import SubmitOne
from quorker.contrib.sqlalchemy import Outbox
from quorker.errors import NotConnected
from quorker.worker import outbox_relay
from quorker_core.errors import Busy, NotApplied, OutOfSpace, Rejected, Unknown

pytestmark = pytest.mark.slow

STATEMENTS = "summary", "read", "delete", "set_aside"
CALLS_MAX = 200


class Killed(BaseException):
    """Ends the worker, so that the next relay knows nothing."""


OF_TABLE = {"killed": Killed, "database": partial(sa.exc.OperationalError, "", (), OSError("reset"))}
OF_CLUSTER = {
    "killed": Killed,
    **{each.__name__: partial(each, "no") for each in (NotApplied, Busy, OutOfSpace, Unknown, NotConnected)},
}
REFUSALS = {
    **{reason: partial(Rejected, reason) for reason in ("store_full", "over_quota", "a_future_reason")},
    "low_level": partial(Rejected, "bad_command", outbox_relay.LEVEL_HINT),
}
FAILURES = [
    pytest.param(call, error, id=f"{call}-{name}")
    for calls, errors in [
        (("open", *STATEMENTS), OF_TABLE),
        (("submit", "query"), OF_CLUSTER),
        (("submit",), REFUSALS),
    ]
    for call, (name, error) in product(calls, errors.items())
]


class Failing:
    """Passes on the calls of a relay. Of the calls with one name, those in `numbers` fail."""

    def __init__(self, name, error, has_effect, numbers):
        self.name, self.error, self.has_effect, self.numbers = name, error, has_effect, numbers
        self.calls, self.has_failed = [], False

    def call(self, name, real, *args):
        self.calls.append(name)
        if len(self.calls) > CALLS_MAX:
            pytest.fail(f"the relay never ends: {self.calls[-10:]}")
        if name != self.name or self.calls.count(name) not in self.numbers:
            return real(*args)
        self.has_failed = True
        if self.has_effect:
            with suppress(Rejected):
                real(*args)
        raise self.error()


def run_relay(app, outbox, failing):
    """Run the loop of a relay until it finds the table empty. Restart it if it is killed."""

    def read(table, most, except_tenants):
        if not (rows := failing.call("read", table.read, most, except_tenants)) and not except_tenants:
            thread.stopping.set()
        return rows

    @contextmanager
    def open_table():
        with Outbox.open_table(outbox) as table:
            failing.call("open", lambda: None)
            methods = {name: partial(failing.call, name, getattr(table, name)) for name in STATEMENTS}
            yield SimpleNamespace(**methods | {"read": partial(read, table)})

    def request(each):
        return failing.call(
            "submit" if type(each) is SubmitOne else "query", app.gateway().request_blocking, each
        )

    outbox.open_table, outbox.poll_seconds = open_table, 0
    thread = outbox_relay.RelayThread(outbox, SimpleNamespace(request_blocking=request))
    try:
        thread.run()
    except Killed:
        run_relay(app, outbox, failing)
    finally:
        thread.stopping.set()


@pytest.fixture
def check_with(app, monkeypatch):
    monkeypatch.setattr(outbox_relay, "PAUSE_SECONDS", 0)
    outbox = Outbox(app, engine := sa.create_engine("sqlite://"), sa.MetaData())
    outbox.table.create(engine)

    @app.task
    async def note(value): ...

    def check_with(failing, other_tenant=()):
        """The jobs in `other_tenant` have a tenant, and so an order of their own."""
        calls = {n: (note.using(tenant="other") if n in other_tenant else note).call(n) for n in (1, 2, 3, 4)}
        bad = note.using(after="0000000000ZZZ").call("bad")
        with engine.begin() as db:
            db.execute(outbox.table.delete())
            for call in (calls[1], bad, calls[2], calls[3].then(calls[4])):
                outbox.add(db, call)
        with app.testing() as quorker, engine.connect() as db:
            run_relay(app, outbox, failing)
            by_tenant = partial(sorted, key=lambda number: number in other_tenant)
            assert by_tenant(job.args[0] for job in quorker.jobs()) == by_tenant(calls), failing.calls
            assert [(row.id, bool(row.problem)) for row in db.execute(outbox.table.select())] == [(2, True)]

    yield check_with
    engine.dispose()


@pytest.mark.parametrize("has_effect", [False, True], ids=["before", "after"])
@pytest.mark.parametrize(("call", "error"), FAILURES)
def test_each_row_becomes_one_job_whichever_call_fails(check_with, call, error, has_effect):
    for first in count(1):
        check_with(once := Failing(call, error, has_effect, [first]))
        if not once.has_failed:
            break
        check_with(Failing(call, error, has_effect, range(first, first + 6)))  # This outlasts the halving.
    assert first > 1


@pytest.mark.parametrize("other_tenant", [(1,), (2,), (1, 2), (3, 4)], ids=str)
def test_rows_that_another_tenant_passes_still_become_jobs(check_with, other_tenant):
    for first, length in product(range(1, 5), repeat=2):
        check_with(
            Failing("submit", REFUSALS["over_quota"], False, range(first, first + length)), other_tenant
        )


@pytest.mark.parametrize("reason", sorted(outbox_relay.FINAL_REFUSALS))
def test_a_final_refusal_does_not_set_aside_a_row_that_is_a_job(check_with, reason):
    check_with(Failing("submit", partial(Rejected, reason), True, range(CALLS_MAX)))
