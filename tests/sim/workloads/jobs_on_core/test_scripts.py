"""Scripted fetches, locks and reads do what their keys say, on both engines."""

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import NotTested, run
from quorker_sim.scenario_files.scenario import dump, parse

OFFER = {"kind": "offer", "node": 1, "at": "1500ms"}
FETCH = {"kind": "fetch", "node": 1, "at": "2s", "work": "3s"}
RIVAL = {"kind": "fetch", "node": 2, "at": "2500ms", "work": "1s", "wait_for": "4s"}
LOCK = {"kind": "lock", "node": 1, "at": "2s", "hold": "2s"}
WAITER = {"kind": "lock", "node": 2, "at": "2500ms", "hold": "1s", "wait_for": "9s"}


def scenario(ops, plan=(), **jobs):
    usual = {"clients": 2, "colocated": 0, "reliable": True, "invisibility": "1500ms", "ttl": "5s"}
    return {"timing": "fast", "jobs": usual | jobs, "ops": ops, "plan": plan}


@pytest.fixture(
    params=[pytest.param(False, id="twins"), pytest.param(True, id="real", marks=pytest.mark.slow)]
)
def play(request):
    def play(ops, plan=(), chaos="3s", **jobs):
        return run({"real": request.param, "chaos": chaos, **scenario(ops, plan, **jobs)}).check()

    return play


def held(result):
    """Return each lease as its holder, start and end, to half a second."""
    return [
        (each["client"], *(round(each[key] / 500) / 2 for key in ("from_ms", "to_ms")))
        for each in result.leases()
    ]


def outcomes(result, kind):
    return [(each["client"], each["outcome"]) for each in result.calls(kind)]


def at_holder(kind, length):
    return [{"kind": kind, "target": "holder", "at": "2200ms", "for": length}]


def test_renewed_fetch_outlasts_its_timeout_and_the_chaos(play):
    result = play([OFFER, FETCH, RIVAL])
    assert held(result) == [(1, 2, 5)]
    assert outcomes(result, "acknowledge") == [(1, "ok")]


def test_fetch_without_renewal_overlaps_with_the_next_and_is_refused(play):
    result = play([OFFER, FETCH | {"renew": False}, RIVAL])
    assert held(result) == [(1, 2, 5), (2, 3.5, 4.5)]
    assert outcomes(result, "acknowledge") == [(2, "ok"), (1, "failed")]


@pytest.mark.parametrize(("then", "start"), [("requeue", 3), ("forget", 3.5)])
def test_unacknowledged_job_returns(play, then, start):
    result = play([OFFER, FETCH | {"work": "1s", "renew": False, "then": then}, RIVAL])
    assert held(result) == [(1, 2, 3), (2, start, start + 1)]


def test_frozen_holder_of_a_fetch_stops_when_it_resumes(play):
    result = play([OFFER, FETCH, RIVAL], at_holder("client-pause", "1800ms"), chaos="5s")
    assert held(result) == [(1, 2, 4), (2, 3.5, 4.5)]
    assert outcomes(result, "acknowledge") == [(2, "ok")]


def test_holder_that_is_cut_off_stops_before_its_fetch_returns(play):
    cut = [{"kind": "isolate", "node": 1, "at": "2200ms", "for": "4s"}]
    first, second = held(play([OFFER, FETCH, RIVAL], cut, chaos="7s", colocated=2))
    assert first == (1, 2, 3)
    assert second[1] >= 3.5


def test_hold_of_an_awaited_lock_counts_from_the_grant(play):
    assert held(play([LOCK, WAITER])) == [(1, 2, 4), (2, 4, 5)]


def test_wait_for_a_lock_ends(play):
    result = play([LOCK, WAITER | {"wait_for": "1s"}])
    assert held(result) == [(1, 2, 4)]
    assert outcomes(result, "lock") == [(1, "ok"), (2, "failed")]


def test_lock_of_a_dead_holder_is_free_after_its_lease(play):
    assert held(play([LOCK, WAITER], at_holder("client-crash", "6s"), chaos="9s"))[1] == (2, 7, 8)


def test_client_reads_what_another_has_written_unless_it_is_cut_off(play):
    writes = {"kind": "increment", "node": 1, "at": "1500ms", "counter": "visits", "every": "1s", "times": 2}
    reads = [{"kind": "read-local", "node": node, "at": "4500ms", "counter": "visits"} for node in (2, 3)]
    cut = [{"kind": "isolate", "node": 3, "at": "2s", "for": "3s"}]
    calls = play([writes, *reads], cut, chaos="5s", clients=3, colocated=3).calls("read-local")
    assert [each["story_result"] for each in calls] == ["2", "1"]


def test_script_survives_a_dump():
    read = parse(scenario([OFFER, FETCH | {"renew": False, "then": "forget"}, RIVAL, WAITER]))
    assert parse(dump(read)).case == read.case


def test_script_that_cannot_work_says_why():
    with pytest.raises(InvalidInput, match=r"ops\[1\].work: .* add reliable = true"):
        parse(scenario([OFFER, FETCH], reliable=False))
    with pytest.raises(InvalidInput, match="all printable"):
        parse(scenario([{"kind": "increment", "node": 1, "at": "1s", "counter": "\x1b[2J"}]))
    with pytest.raises(NotTested, match="only the jobs of `offer`"):
        run(scenario([FETCH])).check()


def test_story_of_many_writes_tells_the_scripted_read(play):
    writes = {"kind": "increment", "at": "2s", "counter": "hits", "every": "20ms", "times": 20}
    read = {"kind": "read-linear", "node": 2, "at": "2900ms", "counter": "hits"}
    assert (
        "Worker 2 reads 40" in play([writes | {"node": 1}, writes | {"node": 2, "at": "2010ms"}, read]).tell()
    )
