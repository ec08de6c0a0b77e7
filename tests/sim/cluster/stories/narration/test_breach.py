"""The story of a failure follows the subjects of its violation, and ends with the breach."""

import pickle
import re
from dataclasses import replace
from functools import cache

import pytest

from quorker_core.disk import storage_open
from quorker_core.jobs.commands.catalogue import ReleaseLock
from quorker_core.jobs.commands.outcome import done
from quorker_core.jobs.locks import handlers as locks
from quorker_core.raft.core import Raft
from quorker_sim import run
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.broken_guarantees import breach_label
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnCore, JobsOnStack
from quorker_sim.cluster.stories.narration.breach import FAULTS_TOLD, LINES_MAX, has_struck
from quorker_sim.cluster.stories.narration.process_steps import UNAPPLIED
from quorker_sim.cluster.stories.narration.sentences import Narration
from quorker_sim.cluster.stories.narration.summary import failure_lines
from quorker_sim.runner.any_case import run_case
from quorker_sim.runner.narrated import narrated
from quorker_sim.search.shrink import shrink
from quorker_sim.stack_engine.operator import Operator
from quorker_sim.stories.diagram import content_of
from quorker_sim.stories.events import Trait
from quorker_sim.stories.foreign_text import JOB, recognized
from quorker_sim.stories.story import Story
from quorker_sim.verification.mutants.cases import diverging, store_alone
from quorker_sim.verification.mutants.catalogue import MUTANTS, _cost
from quorker_sim.verification.mutants.hunt import hunt
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.workloads.jobs_on_core.client import SimClient
from quorker_sim.workloads.trials.disks import Trial, trial
from quorker_sim.world.violation import Violation
from quorker_transport.directory.snapshot_receiver import SnapshotReceiver
from tests.support.application_cases import using

RAW = re.compile(rf"{JOB.pattern}|\b(?:token \d{{5}}|session \d|[nc]\d+\b|1152921\d{{12}})")
DOUBLED = re.compile(r"\b(?:member|node|worker|client) (?:member|worker) \d", re.IGNORECASE)
# For these oracles, the estimated cost would choose a bug that takes much longer to find.
CHEAPEST = {
    "calls keep their order [F3]": "places-are-lent-at-any-time",
    "finished jobs are kept [D6]": "commands-ignore-the-history",
    "honest refusal [C3]": "real-client-denies-its-doubts",
    "members change as asked": "removal-leaves-no-majority",
    "raised when all support it": "learners-do-not-delay-the-raise",
    "readers get what was stored": "app-result-loses-its-type",
}
# The catalogue shows that a campaign finds these bugs. For a story, a narrower case is enough.
NARROW_CASES = {
    "anybody-releases-locks": store_alone("locks"),
    "app-result-loses-its-type": lambda seed: using("burst", seed=seed),
    "backup-loses-a-recalled-job": lambda seed: using("burst", *5 * ["read"], "back-up", seed=seed),
    "commands-ignore-the-history": lambda seed: using("burst", *5 * ["read"], "recall", seed=seed),
    "debounced-calls-overtake": store_alone("tenants"),
    "follower-commits-unverified": diverging,
    "removal-leaves-no-majority": lambda seed: using(*3 * ["hand-over"], voters=3, seed=seed),
    "stale-tokens-write-steps": lambda seed: Case(JobsOnCore(voters=1, jobs=JobsKnobs(durable_jobs=8)), seed),
    "unique-keys-are-not-looked-up": store_alone("tenants"),
    "weights-are-ignored": store_alone("tenants"),
}
# Several oracles can report these bugs, so the search goes on until this one does.
SHARED = {
    "a loaded store continues identically": "wake-ups-widen-the-quota",
    "commit within log": "one-too-many-is-committed",
    "elected by majorities": "vote-quorum-too-small",
    "in the order of its key [F3]": "debounced-calls-overtake",
    "jobs end as declared": "replay-changes-the-winner",
    "leader completeness": "vote-for-the-longest-log",
    "one holder": "granted-jobs-stay-in-the-queue",
    "one vote": "a-pre-vote-frees-the-vote",
}


def one_bug_for_each_oracle():
    """Prefer a cheap bug that no other oracle may report. Some oracles get no story, because
    another one finds their bugs first."""
    bugs = sorted(MUTANTS.values(), key=lambda each: (len(each.oracles) > 1, _cost(each)))
    names = {oracle: each.name for each in reversed(bugs) for oracle in each.oracles}
    chosen = {*(names | CHEAPEST).values()}
    return [*(("", name) for name in sorted(chosen)), *SHARED.items()]


@cache
def failed_run(name, oracle):
    bug = replace(MUTANTS[name], case=NARROW_CASES.get(name, MUTANTS[name].case))
    search, seed = hunt(bug), 0
    while oracle and search.violation.oracle != oracle and (seed := seed + search.runs) < bug.budget:
        search = hunt(bug, first_seed=seed)
    assert oracle in ("", search.violation.oracle)
    assert search.is_right, search.violation
    return search.report


def failure_of(name, oracle=""):
    found, story = failed_run(name, oracle), Story()
    with planted(MUTANTS[name]):
        report, narration = narrated(found.case, story)
    assert report.digest == found.digest
    return report.violation, story, failure_lines(story, report, narration)


def text_of(name):
    return "\n".join(failure_of(name)[2])


def names_of(violation, story):
    """Return how a story may name the subjects. A call has its command in backticks."""
    names = []
    for kind, value in violation.subjects:
        if kind == "job":
            names.append(f"job {story.names.job(value)}")
        elif kind == "token":
            names.append(f"token {story.names.token(value)}")
        elif kind in ("file", "read", "who"):
            names.append(f"{'member' if value[0] == 'n' else 'worker'} {value[1:]}")
        else:
            names.append(
                {
                    "entry": f"entry {value}",
                    "term": f"term {value}",
                    "session": "session",
                    "call": "`",
                    "operation": "operator",
                }.get(kind, value)
            )
    return names


def with_few_faults(case):
    """Shrink a case only until a story must have all of its faults, which saves most runs."""
    counts = [len(case.plan) + len(case.traps)]
    if counts[0] <= FAULTS_TOLD:
        return case
    return shrink(
        case,
        run_case,
        on_step=lambda step: counts.append(step.size[0]),
        is_stopped=lambda: counts[-1] <= FAULTS_TOLD,
    ).case


def assert_shrunk_story_has_each_fault(name, oracle):
    case, story = failed_run(name, oracle).case, Story()
    with planted(MUTANTS[name]):
        report, narration = narrated(with_few_faults(case), story)
    text = "\n".join(failure_lines(story, report, narration))
    faults = [narration.written(each.words) for each in story.events if has_struck(each)]
    assert [each for each in faults if text.count(each) < faults.count(each)] == [], text


@pytest.mark.slow
@pytest.mark.parametrize(("oracle", "name"), one_bug_for_each_oracle())
def test_story_has_its_subject_and_its_faults_and_ends_with_the_breach(oracle, name):
    violation, story, lines = failure_of(name, oracle)
    text = "\n".join(lines)
    assert 1 < len(lines) <= LINES_MAX, text
    assert lines[-1].endswith(f"{story.breach[1:].removesuffix('.')}.   <- {breach_label(violation.oracle)}")
    assert text.count("   <- ") == 1
    assert RAW.findall(text) == []
    assert DOUBLED.findall(text) == []
    is_named = any(each.lower() in text.lower() for each in names_of(violation, story))
    assert is_named or violation.oracle == "event budget", text
    assert_shrunk_story_has_each_fault(name, oracle)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "steps"),
    [
        (
            "real-storage-lock-is-never-lost",
            [
                r"gets the lock on (\w+)",
                r"starts using the lock on \1",
                r"last time.* must stop by (\d+ ms)",
                r"\2  Worker \d keeps using",
            ],
        ),
        ("real-fetch-is-renewed-too-late", [r"fetches (job \w+) .* must stop by", r"loses the fetch of \1"]),
        (
            "stale-reports-are-accepted",
            [r"Job (\w+) is leased", r"loses job \1", r"accepts .* job \1 with the old token"],
        ),
    ],
)
def test_story_of_a_lease_leads_from_its_grant_to_the_breach(name, steps):
    text = text_of(name)
    assert re.search("(?s:.*)".join(steps), text), text
    assert not re.search(r" 0 ms  Worker \d logs", text)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "beginning"),
    [
        ("backup-loses-a-recalled-job", r"The operator begins a backup, and is answered by member \d\."),
        ("real-restore-reuses-tokens", r"The operator begins a backup, and is answered by member \d\."),
        ("real-client-ignores-a-restore", r"The operator restores the backup as of entry \d+\."),
        ("removal-leaves-no-majority", r"The operator makes the request to remove member \d"),
    ],
)
def test_story_has_the_beginning_of_the_operators_operation(name, beginning):
    _, story, lines = failure_of(name)
    assert len(re.findall(beginning, "\n".join(lines))) == 1, lines
    assert any(Trait.OPERATOR_BEGINS in story[each].traits for each in story.key_events)


@pytest.mark.slow
def test_story_leaves_out_the_backups_that_have_no_part_in_the_breach(monkeypatch):
    back_up = Operator.back_up

    async def fail_in_other_work():
        raise Violation("acknowledged is not lost", "an audit fails")

    async def back_up_and_plan(operator):
        await back_up(operator)
        operator.plan(fail_in_other_work)

    monkeypatch.setattr(Operator, "back_up", back_up_and_plan)
    story = Story()
    report, narration = narrated(using("burst", "back-up", seed=0), story)
    assert report.violation.detail == "an audit fails"
    assert any(Trait.OPERATOR_BEGINS in each.traits for each in story.events)
    assert "begins a backup" not in "\n".join(failure_lines(story, report, narration))


@pytest.mark.parametrize("name", ["acknowledgements-of-former-terms-count", "commit-old-terms-by-counting"])
def test_story_says_that_the_new_leader_has_led_before(name):
    _, story, lines = failure_of(name)
    words = r"Member (\d) wins the election, and leads term (\d+)\. It has led before: it won term (\d+) at"
    [(member, term, earlier)] = re.findall(words, "\n".join(lines))
    wins = (each for each in story.events if each.details.get("role") == "leader")
    assert [each.details["term"] for each in wins if each.lane == f"n{member}"][-2:] == [
        int(earlier),
        int(term),
    ]


@pytest.mark.slow
def test_story_does_not_call_a_command_unapplied_that_waited_for_the_history():
    text = text_of("backup-loses-a-recalled-job")
    assert "is now Enqueued" in text
    assert UNAPPLIED not in text


def test_story_has_the_election_of_a_blamed_leader():
    text = text_of("leaders-are-always-new")
    assert re.search(r"(?s)(Member \d) wins the election.*\1 answers a read", text), text


@pytest.mark.slow
@pytest.mark.parametrize("name", ["real-fetch-outlives-its-limit", "real-timeout-hides-a-stale-fetch"])
def test_story_has_the_earlier_fetch_of_the_holder(name):
    """The bug can also strike in a holder's first fetch, so this looks at several failures."""

    def tells_two_fetches(seed):
        story = Story()
        with planted(MUTANTS[name]):
            report, narration = narrated(MUTANTS[name].case(seed), story)
        if report.violation is None:
            return False
        [token] = (story.names.token(value) for kind, value in report.violation.subjects if kind == "token")
        fetches = rf"(?s)(Worker \d) fetches job .*\1 fetches job \w+ with token {token}\."
        return re.search(fetches, "\n".join(failure_lines(story, report, narration)))

    assert any(map(tells_two_fetches, range(MUTANTS[name].budget)))


def test_story_says_that_a_worker_dies_with_its_member():
    text = text_of("dead-members-get-new-jobs")
    steps = r"(?s)Member (\d) is killed.*Worker \1 dies with member \1,.*its member \1 is disconnected"
    assert re.search(steps, text), text


@pytest.mark.parametrize(
    ("detail", "words"),
    [
        ("member n1 and node n2 fail", "members 1 and 2 fail"),
        ("worker c1 waits for client c2", "worker 1 waits for worker 2"),
        ("a member needs the client c10x", "a member needs the client c10x"),
    ],
)
def test_process_keeps_one_noun_in_a_sentence_and_its_own_in_the_trace(detail, words):
    assert recognized(detail) == detail
    assert Narration(Case(BareRaft()), Story()).in_story_names(recognized(detail)) == words


def test_story_and_timeline_have_only_the_election_that_went_wrong():
    violation, story, lines = failure_of("stale-votes-count")
    terms = re.findall(r"wins the election, and leads term (\d+)", "\n".join(lines))
    assert [("term", int(each)) for each in terms] == 2 * [*violation.subjects]
    page = content_of(story)
    assert {*story.key_events} <= {*page["subject"]}
    assert all(text in line for (_, text), line in zip(page["sentences"][1:], lines, strict=True))


@pytest.mark.parametrize("name", ["stale-votes-count", "fsync-skipped"])
def test_same_case_tells_no_breach_without_its_bug(name):
    story = Story()
    report, narration = narrated(failed_run(name, "").case, story)
    assert (report.violation, story.breach, failure_lines(story, report, narration)) == (None, "", [])
    assert "bad" not in {each.tone for each in narration.sentences}


def test_subjects_reach_another_process():
    violation = Violation("oracle", "detail", blames="c1", job="a", token=(7, 0, 8)).about(entry=3)
    copy = pickle.loads(pickle.dumps(violation))
    assert (copy.blames, copy.subjects) == ("c1", {("job", "a"), ("token", 7), ("token", 8), ("entry", 3)})


def test_subclass_of_violation_keeps_its_own_attributes():
    class Late(Violation):
        subjects = property(lambda _: ["maths"])

        def __init__(self, at_ns):
            self.at_ns = at_ns
            super().__init__("on time", "the lesson is late")

    assert (Late(3).at_ns, Late(3).subjects) == (3, ["maths"])


def test_violation_refuses_a_misspelled_keyword():
    with pytest.raises(TypeError, match="'blame'"):
        Violation("oracle", "detail", blame="n1")


def story_of_two_lockers():
    ops = [{"at": f"{500 + 10 * each}ms", "kind": "lock", "node": each, "hold": "50ms"} for each in (1, 2)]
    return run({"name": "lockers", "chaos": "1s", "ops": ops, "jobs": {"clients": 2, "colocated": 0}}).tell()


def test_story_survives_a_malformed_answer_of_the_store(monkeypatch):
    monkeypatch.setattr(locks, "done", lambda value: done(value[1]))
    assert story_of_two_lockers().endswith("<- fails an internal check")


@pytest.mark.slow
@pytest.mark.parametrize("is_real", [False, True])
def test_exception_is_about_the_member_that_raises_it(monkeypatch, is_real):
    applied = Raft.applied
    monkeypatch.setattr(Raft, "applied", lambda raft, *to: 1 / 0 if raft.node_id == 2 else applied(raft, *to))
    report, _ = narrated(Case(JobsOnStack() if is_real else JobsOnCore()), Story())
    assert report.violation.oracle == "exception"
    assert [lane for kind, lane in report.violation.subjects if kind == "who"] == ["n2"]


def test_story_invents_no_worker_for_a_lock_without_a_holder(monkeypatch):
    monkeypatch.setattr(locks, "_hold", lambda *_: 1 / 0)
    assert "An unknown client gets the lock" in story_of_two_lockers()


def test_story_says_once_where_the_store_has_raised(monkeypatch):
    def hold_wrongly(*_):
        raise AssertionError

    monkeypatch.setattr(locks, "_hold", hold_wrongly)
    ending = r"cannot apply entry \d+: AcquireLock: AssertionError in test_story_says_\w+\.   <- [\w ]+$"
    assert re.search(ending, story_of_two_lockers())


def test_story_names_the_sender_of_a_release_and_not_the_holder(monkeypatch):
    submit, clients = SimClient.submit, {}

    def release_through_worker_2(client, command, *more):
        clients[client.id] = client
        submit(clients[2] if isinstance(command, ReleaseLock) else client, command, *more)

    monkeypatch.setattr(SimClient, "submit", release_through_worker_2)
    assert re.search(r"(?s)Worker 1 gets the lock.*Worker 2 releases the lock", story_of_two_lockers())


@pytest.mark.slow
def test_story_tells_the_loss_of_a_disk_long_after_that_fault_has_ended(monkeypatch):
    monkeypatch.setattr(storage_open, "_open_replaced", lambda *_: [])
    story = Story()
    report, narration = narrated(trial(0, Trial.unexpected_empty_directory), story)
    assert "gets an empty disk" in "\n".join(failure_lines(story, report, narration))


def test_story_names_the_command_that_takes_a_lease_away(monkeypatch):
    def release_first(tables, resource):
        if lock := tables.locks.get(resource):
            locks.pass_on(tables, lock)

    monkeypatch.setattr(locks, "current_lock", release_first)
    taken = r"from worker 1 before its lease is over, while it applies .*`AcquireLock` of worker 2"
    assert re.search(taken, story_of_two_lockers())


def test_story_tells_each_call_that_is_merged_into_a_new_job():
    *lines, last = failure_of("debounce-keeps-the-first-arguments")[2]
    used, given = re.findall(r"'\w+'", last)
    assert re.search(f"args {used}.*args {given}", " ".join(lines))


@pytest.mark.parametrize("counter", ["c1", "n2", "worker 100", "token 1048577", "000000000P002"])
def test_counter_keeps_a_name_that_looks_like_one_of_the_story(counter):
    ops = [
        {"at": f"{600 + 100 * at}ms", "kind": kind, "node": 1, "counter": counter}
        for at, kind in enumerate(("increment", "read-linear"))
    ]
    scenario = {"chaos": "1s", "ops": ops, "jobs": {"clients": 1, "colocated": 0, "reliable": True}}
    assert run(scenario).tell().count(f"the counter `{counter}`") == 2


@pytest.mark.slow
def test_story_of_a_member_that_stays_behind_tells_the_failed_transfers(monkeypatch):
    monkeypatch.setattr(SnapshotReceiver, "on_begin", lambda *_: None)
    sends = [{"at": f"{300 * each}ms", "kind": "send", "node": 1, "queue": "default"} for each in range(1, 6)]
    story = run(
        {
            "chaos": "3s",
            "calm": "15s",
            "real": True,
            "disk_trial": True,
            "machine": {"snapshot_every": 7},
            "jobs": {"clients": 1, "colocated": 0},
            "plan": [{"at": "500ms", "kind": "crash", "for": "1500ms", "target": "follower"}],
            "ops": sends,
        }
    ).tell()
    assert re.search(
        r"sends a snapshot to (member \d) again, .* times since(?s:.*)\1 does not catch up", story
    )


@pytest.mark.slow
def test_story_of_a_forgotten_member_has_the_lossy_network_and_the_last_message_to_it():
    case = failed_run(name := "lost-appends-stop-the-flow", "").case
    with planted(MUTANTS[name]):
        story = run(case).tell()
    assert re.search(r"the network has [\d.]+% lost messages", story), story
    assert re.search(r"tells (member \d).* After that, nobody sends \1 entries or a snapshot", story), story
