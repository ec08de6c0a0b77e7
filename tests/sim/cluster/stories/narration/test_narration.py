"""One narrator tells the jobs, fetches, locks, reads and moves of both engines."""

import re
from functools import cache
from unittest.mock import patch

import pytest

from quorker_core.errors import InvalidInput
from quorker_core.jobs.records import job_map
from quorker_sim import run
from quorker_sim.cluster.stories.holders import ledger_of
from quorker_sim.cluster.stories.narration.sentences import Narration
from quorker_sim.commands import replay
from quorker_sim.runner import any_case
from quorker_sim.runner.narrated import narrated
from quorker_sim.stack_engine.oracles.log import CommittedLog
from quorker_sim.stories.diagram import content_of
from quorker_sim.stories.story import Story
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.workloads.profiles import PROFILES, expand
from tests.support.changed_cases import changed

pytestmark = pytest.mark.slow
both_engines = pytest.mark.parametrize("real", [False, True], ids=["twins", "real"])

FREEZE = """
jobs = { clients = 2, colocated = 0, reliable = true, work = "3s" }
ops = [{ kind = "enqueue", node = 1, at = "2s" }]
plan = [{ kind = "client-pause", target = "holder", at = "3s", for = "7s" }]
"""
FETCH = """
jobs = { clients = 2, colocated = 1, reliable = true, invisibility = "3s" }
ops = [
  { kind = "offer", node = 1, at = "2s" },
  { kind = "fetch", node = 1, at = "2.5s", work = "100ms", then = "requeue" },
  { kind = "fetch", node = 1, at = "3s", work = "4s", renew = false },
  { kind = "fetch", node = 2, at = "4s", work = "2500ms", wait_for = "5s" },
]
"""
LOCK = """
jobs = { clients = 2, colocated = 2, reliable = true }
ops = [
  { kind = "lock", node = 1, at = "2s", hold = "8s" },
  { kind = "lock", node = 2, at = "2.5s", hold = "1s", wait_for = "9s" },
]
plan = [{ kind = "isolate", node = 1, at = "3s", for = "8s" }]
"""
READS = """
jobs = { clients = 2, colocated = 2, reliable = true }
ops = [
  { kind = "increment", node = 2, at = "5s", counter = "visits" },
  { kind = "read-local", node = 1, at = "4s", counter = "visits", every = "2s", times = 4 },
  { kind = "read-linear", node = 2, at = "4998ms", counter = "visits", every = "1ms", times = 8 },
]
plan = [{ kind = "isolate", node = 1, at = "2s", for = "6500ms" }]
"""
NO_ANSWER = """
voters = 1
jobs = { clients = 1, colocated = 0, reliable = true }
ops = [{ kind = "enqueue", node = 1, at = "3s", patience = "20s" }]
plan = [{ kind = "pause", node = 1, at = "2990ms", for = "2500ms" }]
"""
RESTARTS = """
jobs = { clients = 1, colocated = 0 }
plan = [
  { kind = "crash", node = 1, at = "2s", for = "1s" },
  { kind = "crash", node = 2, at = "4s", for = "1s" },
  { kind = "crash", node = 3, at = "6s", for = "1s" },
]
"""


@cache
def ran(text, real):
    return run(f'real = {str(real).lower()}\ntiming = "fast"\n{text}').check()


def assert_told(story, *patterns):
    assert re.search(".*".join(patterns), story, re.DOTALL), story


def drawn(picture):
    (axes,) = picture.figure.axes
    return [each.get_text() for each in axes.texts]


def held(finished):
    return [(each["story_what"], each["story_token"]) for each in finished.leases()]


@both_engines
def test_job_that_runs_twice_is_told_listed_and_drawn(real):
    finished = ran(FREEZE, real)
    first, second = (each["client"] for each in finished.leases())
    sentences = (
        f"Job A is leased to worker {first} with token 1.",
        f"The lease of worker {first} has expired, so job A must run again.",
        f"Job A is leased to worker {second} with token 2.",
        f"Worker {first} learns that its session has ended, and opens a new one.",
    )
    assert_told(finished.tell(), *sentences, "Of 1 job, 1 succeeded. The cluster lost none.")
    assert held(finished) == [("job A", 1), ("job A", 2)]
    assert {"lease expires", "the worker is frozen", "result accepted"} < {*drawn(finished.plot_lease())}
    page = content_of(finished.story)
    assert {*sentences} < {text for _, text in page["sentences"]}
    assert sum(span[0] == "hold" for span in page["spans"]) == 2
    assert page["sentences"][0][1] == finished.tell().splitlines()[0]
    lanes = {at: lane for at, lane in enumerate(page["lanes"]) if lane[0] == "c" and at not in page["probes"]}
    assert [*lanes.values()] == ["c1", "c2"]
    assert "life" not in {span[0] for span in page["spans"] if span[1] in lanes}
    assert {each["lane"] for each in finished.table("commit")} == {"n1", "n2", "n3"}


@both_engines
def test_first_line_says_what_ran(real):
    engine = "production code in simulated time" if real else "the simulator's stand-ins"
    line = f"This run uses {engine}, with an election timeout of 400 ms and a lease of 5 s."
    assert ran(FREEZE, real).tell().splitlines()[0] == line


def test_first_line_compares_other_timeouts_with_those_of_production():
    line = run({"chaos": "100ms", "raft": {"election": "50ms"}}).tell().splitlines()[0]
    assert line.endswith("with an election timeout of 50 ms (production: 1 s).")


@both_engines
def test_fetch_is_followed_through_its_requeues(real):
    finished = ran(FETCH, real)
    assert_told(
        finished.tell(),
        "Worker 1 requeues job A",
        "Worker 1 fetches job A with token 2",
        r" 6\d\d\d ms  The fetch of worker 1 has reached the invisibility timeout, so job A is requeued",
        "Worker 2 fetches job A with token 3",
        "The store refuses the acknowledgement of job A: token 2 is out of date",
        "Worker 2 renews its fetch of job A",
        "Worker 2 acknowledges job A",
    )
    assert held(finished) == [("the fetch of job A", token) for token in (1, 2, 3)]
    shown = {*drawn(finished.plot_lease("A"))}
    assert {"worker 1", "holds the fetch", "not renewed in time", "acknowledgement accepted"} < shown


@both_engines
def test_lock_is_followed_and_the_probe_is_not(real):
    finished = ran(LOCK, real)
    assert_told(
        story := finished.tell(),
        "Worker 1 gets the lock on resource 0 with token 1",
        "Worker 1 stops using the lock",
        "so it loses the lock",
        "Worker 2 takes over the lock on resource 0 with token 2",
        "Worker 2 releases the lock",
    )
    assert "job" not in story.lower()
    assert held(finished) == [("lock resource 0", 1), ("lock resource 0", 2)]
    title, *shown = drawn(finished.plot_lease())
    assert title.endswith(": the lock on resource 0")
    assert {"holds the lock", "uses the lock", "the worker is cut off"} < {*shown}
    assert drawn(finished.plot_lease("lock resource 0")) == [title, *shown]


@both_engines
def test_lock_with_a_ttl_ends_at_its_time_even_if_no_member_sends_anything(real):
    lock = '{ kind = "leased-lock", node = 1, at = "2s", ttl = "300ms", release = false }'
    finished = ran(f"voters = 1\njobs = {{ clients = 1, colocated = 0 }}\nops = [{lock}]", real)
    (lease,) = finished.leases()
    assert (lease["client"], lease["what"]) == (1, "lock leased 0")
    assert lease["to_ms"] - lease["from_ms"] == pytest.approx(300, abs=20)
    assert "The lock of worker 1 on leased 0 expires." in finished.tell()


@both_engines
def test_only_a_read_that_lacks_an_earlier_write_is_stale(real):
    story = ran(READS, real).tell()
    stale = re.findall(r"Worker (\d) reads 0 from .*, which has been stale for ([\d.]+) (m?s)", story)
    ages = [(worker, round(float(age) / (1000 if unit == "ms" else 1))) for worker, age, unit in stale]
    assert ages == [("1", 1), ("1", 3)], story
    assert "2 reads were stale, by up to " in story


@both_engines
def test_repeated_command_is_told(real):
    story = ran(NO_ANSWER, real).tell()
    assert "Worker 1 has sent the enqueue of job A again, and the store applies it only once." in story


@both_engines
def test_moves_of_a_client_are_told(real):
    story = ran(RESTARTS, real).tell()
    route = re.findall(r"(?:uses|moves from|to) member (\d)", story)
    assert len(route) >= 3
    assert route[:-1:2] == route[1::2]  # Each move begins where the last one has ended.


def test_command_that_applies_twice_makes_two_jobs_with_two_names():
    with planted(MUTANTS["repeats-are-new-commands"]):
        story = run(f'timing = "fast"\n{NO_ANSWER}').tell()
    assert_told(story, "Job A is created", r"Job [BC] is created in entry \d+, as a \w+ copy of job A")


def test_own_session_of_a_real_member_is_not_told_as_that_of_a_worker():
    plan = '[{ kind = "isolate", node = 1, at = "2s", for = "7s" }]'
    finished = ran(f"jobs = {{ clients = 1, colocated = 0 }}\nplan = {plan}", real=True)
    assert [*map(ledger_of(finished.story).holder, ledger_of(finished.story).expired)] == ["node-1"]
    assert "session" not in finished.tell()


def test_real_crash_is_told_once():
    plan = '[{ kind = "power-cut", at = "2s", for = "1s" }, { kind = "client-crash", client = 2, at = "5s", for = "1s" }]'
    story = ran(f"jobs = {{}}\nplan = {plan}", real=True).tell()
    told = ("lose power", "is killed", "takes effect now", "crashes.")
    assert [story.count(each) for each in told] == [1, 1, 0, 0]


@pytest.mark.parametrize(
    ("profile", "seed"), [(name, seed) for name in ("jobs", "real") for seed in range(3)]
)
def test_drawn_run_has_distinct_names_no_breach_and_the_same_course_when_told(profile, seed):
    case, story = expand(seed, PROFILES[profile]), Story()
    report, narration = narrated(case, story)
    assert (report.violation, report.digest) == (None, any_case.run_case(case).digest)
    assert [each for each in narration.sentences if each.tone == "bad"] == []
    assert len({*story.names.jobs.values()}) == len(story.names.jobs) > 0
    assert story.facts.probe_jobs.isdisjoint(story.names.jobs)


def test_ledger_follows_real_members_through_their_history_and_a_restore():
    case, story = changed(expand(4, PROFILES["history"]), restores=True), Story()
    with patch.object(CommittedLog, "tell", autospec=True, side_effect=CommittedLog.tell) as tell:
        narrated(case, story)
    assert ledger_of(story).store.chain == tell.call_args.args[0].store.chain
    assert {each.details["token"] for each in story.events if each.kind == "hold"} <= {
        *ledger_of(story).leases
    }


def test_calls_of_one_kind_are_drawn_alone():
    finished = ran(READS, real=False)
    assert [text for text in drawn(finished.plot_calls(kind="increment")) if text.startswith("worker")] == [
        "worker 2: increment"
    ]
    with pytest.raises(InvalidInput, match="no call of the kind 'fetch'"):
        finished.plot_calls(kind="fetch")


def test_long_run_is_told_and_drawn_in_seconds():
    ops = [{"kind": "enqueue", "node": 1, "at": "2m"}]
    finished = run({"timing": "default", "voters": 1, "jobs": {"clients": 1, "reliable": True}, "ops": ops})
    assert_told(finished.tell(), r" 120\.\d{3} s  Job A is committed")
    assert "100 s" in [each.get_text() for each in finished.plot_members().figure.axes[0].get_xticklabels()]


def test_story_decodes_a_job_only_when_it_changes():
    ops = [{"kind": "enqueue", "node": 1, "at": "200ms", "every": "5ms", "times": 100}]
    finished = run({"voters": 1, "jobs": {"clients": 1, "reliable": True, "work": "20ms"}, "ops": ops})
    narration = Narration(finished.case, finished.story)
    with patch.object(job_map, "unpack_job", wraps=job_map.unpack_job) as unpack:
        narration.follow()
    assert len(narration.board.by_id) == 100
    assert 0 < unpack.call_count <= 3 * 100


def test_replay_simulates_once(capsys):
    with patch.object(any_case, "report_of", wraps=any_case.report_of) as simulate:
        assert replay.replay("partition-leader") == 0
    assert simulate.call_count == 1
    assert "wins the election" in capsys.readouterr().out
