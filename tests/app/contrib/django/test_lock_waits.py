"""Which lock waits end, given what PostgreSQL reports. `project/on_postgres.py` has the tests with
a real server."""

from types import SimpleNamespace

import pytest

from quorker.runtime import django_lock_waits
from quorker.runtime.django_lock_waits import _PostgresCalls, _Session

WAITER, BEHIND_POOLER = 1, -1


@pytest.fixture(autouse=True)
def stalled(monkeypatch):
    monkeypatch.setattr(django_lock_waits, "_stalled", stalled := set())
    return stalled


def chain(*idle_seconds, began="noon"):
    """Return the waiting query and further sessions, of which each waits for the next."""
    last = WAITER + len(idle_seconds)
    return {
        pid: _Session(pid, [pid + 1] * (pid < last), idle, None if idle is None else began)
        for pid, idle in enumerate((0, *idle_seconds), WAITER)
    }


def gives_up(seconds, sessions, pid=WAITER, is_on_host_loop=True):
    job = SimpleNamespace(thread=None, neighbours=lambda _: [], endangers_lease=lambda _: False)
    job.is_on_host_loop = is_on_host_loop
    calls = _PostgresCalls(SimpleNamespace(wrap_database_errors=None), job)
    calls._ask_for_sessions = lambda: sessions
    return bool(calls._find_holder(pid, seconds))


@pytest.mark.parametrize("pid", [WAITER, BEHIND_POOLER])
@pytest.mark.parametrize(
    ("sessions", "limit"),
    [
        pytest.param(chain(1000), 30, id="idle holder"),
        pytest.param(chain(0, 1000), 30, id="idle holder behind another waiter"),
        pytest.param(chain(None), 30, id="holder of another role"),
        pytest.param(chain(0), 300, id="long statement"),
        pytest.param(chain(1), 300, id="holder that polls"),
        pytest.param(chain(None, 0), 300, id="long statement behind a waiter of another role"),
        pytest.param({WAITER: _Session(WAITER, [0], 0, "noon")}, 300, id="prepared transaction"),
        pytest.param({}, 300, id="no answer"),
    ],
)
def test_each_wait_has_a_limit(stalled, sessions, limit, pid):
    stalled.add("an unrelated transaction")  # The server is then asked about short waits too.
    assert not gives_up(limit - 1, sessions, pid)
    assert gives_up(limit, sessions, pid)


@pytest.mark.parametrize("pid", [WAITER, BEHIND_POOLER])
def test_slow_query_has_no_limit(pid):
    assert not gives_up(1000, chain(), pid)


def test_working_holder_does_not_hide_an_idle_one():
    waiter = _Session(WAITER, [2, 3], 0, "noon")
    assert gives_up(30, {WAITER: waiter, 2: _Session(2, [], 0, "noon"), 3: _Session(3, [], 30, "noon")})


def test_idle_holder_does_not_fail_the_backlog_of_a_separate_worker():
    assert gives_up(30, chain(30), is_on_host_loop=False)
    assert not gives_up(29, chain(59), is_on_host_loop=False)


def test_stalled_transaction_is_remembered_until_it_ends(stalled):
    assert gives_up(30, chain(30))
    assert not gives_up(0.3, chain(0.01))  # It works again.
    assert gives_up(0.3, chain(0.3))
    assert not gives_up(0.3, chain(0.3, began="later"))
    assert not stalled


@pytest.mark.parametrize(("idle_seconds", "pid"), [(None, WAITER), (30, BEHIND_POOLER)])
def test_holder_that_is_only_suspected_is_not_remembered(stalled, idle_seconds, pid):
    assert gives_up(30, chain(idle_seconds), pid)
    assert not stalled
