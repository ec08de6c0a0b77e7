"""A deployment can remove a safeguard or break a premise, and has faults that come by degrees."""

import pytest

from quorker.cli import main
from quorker_sim import NotTested, run, sweep
from quorker_sim.cluster.cases.deployments.safeguards import SAFEGUARDS
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.pictures.torn_write import _recovery
from quorker_sim.verification.mutants.catalogue import with_bug
from tests.sim.cluster.files.test_deployments import file
from tests.sim.deployment.test_runs import WRITES, at, leases, starts

pytestmark = pytest.mark.slow

JOB = at(1, "enqueue", work="14s")
CUT_OFF = at(2, "partition", worker=1, for_="12s")
INCIDENTS = {
    "pre-vote": ("A2", [WRITES, at(2, "partition", member=3, for_="4s")]),
    "check-quorum": ("A1", [WRITES, at(2, "deaf", target="leader", for_="5s")]),
    "fsync": ("D1", [at(1, "write"), at(1.1, "power-cut", for_="1s"), at(6, "write")]),
    "local-deadline": ("T3", [JOB, CUT_OFF]),
    "log-time": ("T3", [JOB, at(2, "wrong-clock", target="leader", by="6m")]),
    "sequence-numbers": ("C1", [at(1, "write", worker=2), at(0.9, "deaf", member=2, for_="2200ms")]),
}


def incident(name, *without, more=()):
    embedded = {"embedded": True, "election_timeout": "1500ms"} if name == "sequence-numbers" else {}
    return file(*INCIDENTS[name][1], *more, workers=2, without=[*without], **embedded)


@pytest.mark.parametrize("name", SAFEGUARDS)
def test_incident_is_harmless_with_the_safeguard_and_a_lesson_without_it(name):
    safe = run(incident(name)).check()
    unsafe = run(incident(name, name)).check()
    story = unsafe.tell()
    guarantee = INCIDENTS[name][0]
    assert f"As expected, {guarantee} is broken, because the cluster runs without {name}." in story
    assert f"<- breaks {guarantee}" in story
    assert "Every guarantee held" not in story
    assert not safe.report.lessons
    assert run(incident(name)).report.digest == safe.report.digest, "the safeguard is back"


def test_safeguard_that_nothing_needs_teaches_nothing():
    result = run(file(WRITES, without=[*SAFEGUARDS])).check()
    assert not result.report.lessons
    assert "Nothing in this run needed pre-vote" in result.tell()


def test_other_breach_fails_also_after_a_lesson():
    later = at(9, "enqueue", work="14s"), at(12, "partition", target="holder", for_="12s")
    with with_bug("holders-do-not-stop"):
        result = run(incident("pre-vote", "pre-vote", more=later))
    assert [each.violation.oracle for each in result.report.lessons] == ["stable leader [A2]"]
    assert result.violation.oracle == "no overlap [T3]"


def test_breach_that_follows_from_a_lesson_is_told_too():
    result = run(file(JOB, at(2, "deaf", target="leader", for_="15s"), without=["check-quorum"])).check()
    oracles = [each.violation.oracle for each in result.report.lessons]
    assert oracles == ["succession [A1]", "one failure costs no lease"]
    assert "Worker 1 loses its lease and job A, although it is healthy" in result.tell()


def test_saved_lesson_passes_on_the_command_line(tmp_path, capsys):
    run(incident("fsync", "fsync")).save_scenario(path := tmp_path / "lesson.toml")
    assert main(["sim", "run", str(path)]) == 0
    assert "As expected, D1 is broken" in capsys.readouterr().out
    assert main(["sim", "run", str(path), "--output", "json"]) == 0
    assert "state-machine safety" in capsys.readouterr().out


def partition_without(without):
    return incident("pre-vote", *without)


def count_lessons(result):
    return {"lessons": len(result.report.lessons)}


def test_sweep_removes_the_safeguard_in_its_own_processes():
    values = [[], ["pre-vote"], []]
    rows = sweep(partition_without, {"without": values}, count_lessons, seeds=1, jobs=2)
    assert [row["lessons"] for row in rows] == [0, 1, 0]


@pytest.mark.parametrize(
    ("rate", "is_premise_broken", "overlaps"), [(0.9, False, False), (0.85, True, False), (0.7, True, True)]
)
def test_slow_clock_of_a_holder_is_safe_within_the_premise(rate, is_premise_broken, overlaps):
    result = run(file(JOB, at(0, "clock-rate", worker=1, rate=rate), CUT_OFF, workers=2)).check()
    first, second = result.leases()
    assert (first["to_ms"] > second["from_ms"], bool(result.report.lessons)) == (overlaps, overlaps)
    assert ("the premise is that no clock runs more than 10 %" in result.tell()) == is_premise_broken


def test_lossy_link_delays_calls_only_while_it_lasts():
    writes = at(0.1, "write", every="250ms", times=48)
    calls = (
        run(file(writes, at(1, "lossy-link", target="members", from_="clients", share=0.2, for_="5s")))
        .check()
        .calls()
    )
    late = [call["called_ms"] for call in calls if call["wait_ms"] > 200]
    assert late
    assert 1_000 <= min(late) <= max(late) < 9_000


def test_damaged_member_notices_the_damage_and_votes_again_after_it_has_caught_up():
    result = run(file(WRITES, at(3, "damaged-disk", member=2, for_="1s"))).check()
    story = result.tell()
    assert story.index("Member 2 has found a wrong checksum") < story.index("Member 2 has caught up")


@pytest.mark.parametrize("seed", range(3))
def test_torn_power_cut_tears_a_write_with_each_seed(seed):
    burst = at(1, "enqueue", every="0s", times=30)
    result = run(file(burst, at(1, "power-cut", torn=True, for_="1s")), seed).check()
    (torn,) = facts_of(result.story).torn_writes
    assert torn.member == 1
    written = len(facts_of(result.story).log_at(1, torn.at_ns)[0])
    assert _recovery(result.story, torn)[0] == written - 1, "the picture shows that the torn entry is gone"
    assert [job["state"] for job in result.jobs()] == 30 * ["Succeeded"]


@pytest.mark.parametrize("length", [{}, {"for_": "1s"}])
def test_torn_power_cut_without_a_large_write_is_not_tested(length):
    with pytest.raises(NotTested, match="`torn` waits for a write of over 512 bytes"):
        run(file(at(1, "write"), at(1, "power-cut", torn=True, **length))).check()


def test_added_worker_takes_a_waiting_job():
    jobs = at(1, "enqueue", work="4s", every="0s", times=2)
    result = run(file(jobs, at(2, "add-worker"), slots=1)).check()
    assert (leases(result), starts(result)) == ([(1, 1, 5), (2, 2, 6)], [("c2", 2)])


def test_partition_of_a_zone_holds_for_a_worker_that_is_added_later():
    lines = at(1, "partition", zone="c", for_="4s"), at(2, "add-worker", zone="c"), at(1, "enqueue")
    result = run(file(*lines, workers=0, zones=["a", "b", "c"])).check()
    assert result.leases()[0]["from_ms"] >= 5_000
