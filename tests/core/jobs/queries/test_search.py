"""Searches find the same jobs as a full scan, in pages of bounded cost; statistics of tasks."""

from fnmatch import fnmatchcase
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.catalogue import (
    Command,
    CompleteJob,
    CreateJob,
    DeleteJob,
    EnqueueJobs,
    FailJob,
    FetchJobs,
    NewJob,
    OpenSession,
    RetryPolicy,
    encode,
)
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.queries.form import QueryError
from quorker_core.jobs.queries.search import EXAMINE_ACCEPTED_MAX, EXAMINED_MAX, is_like
from quorker_core.jobs.store import JobStore

pytestmark = pytest.mark.slow

WT = 1_800_000_000_000
ONCE = RetryPolicy(attempts=0)
LATER = RetryPolicy(attempts=3, delays_ms=(60_000,))


class Store:
    """A job store with a manual clock."""

    def __init__(self) -> None:
        self.store = JobStore(level=NEWEST)
        self.lt = 0
        self.seq = 0
        self.session: int = self.apply(OpenSession("worker", 60_000))

    def apply(self, command: Command, session: int = 0) -> Any:
        self.seq += 1
        group = encode_group(session, 0, [(self.seq, encode(command))])
        entry = encode_entry(self.lt, WT + self.lt, [group])
        ((_, _, reply),) = self.store.apply(self.store.applied_index + 1, entry).replies
        assert reply[0] == 0, reply
        return reply[1]

    def enqueue(self, *jobs: NewJob, after_ms: int = 0) -> list[str]:
        self.lt += after_ms
        return list(self.apply(EnqueueJobs(jobs)))

    def start(self, queue: str = "default") -> tuple[str, int]:
        ((job_id, token, *_),) = self.apply(FetchJobs((queue,), 1), self.session)
        return job_id, token

    def succeed(self, wait_ms: int, work_ms: int, queue: str = "default") -> str:
        self.lt += wait_ms
        job_id, token = self.start(queue)
        self.lt += work_ms
        self.apply(CompleteJob(job_id, token), self.session)
        return job_id

    def fail(self, error_type: str, message: str, queue: str = "default") -> str:
        job_id, token = self.start(queue)
        self.apply(FailJob(job_id, token, error_type, message, ""), self.session)
        return job_id

    def search(self, **asked: Any) -> Any:
        return self.query("search_jobs", **asked)

    def query(self, name: str, /, **asked: Any) -> Any:
        return self.store.query(name, asked)

    def found(self, **asked: Any) -> list[str]:
        return [row["id"] for row in self.search(**asked)["rows"]]

    def found_in_pages(self, **asked: Any) -> list[str]:
        ids: list[str] = []
        after = None
        while True:
            page = self.search(after=after, **asked)
            ids += [row["id"] for row in page["rows"]]
            assert page["examined"] <= asked.get("examine", EXAMINED_MAX)
            after = page["next"]
            if after is None:
                return ids


@pytest.fixture
def store() -> Store:
    return Store()


# What is found ------------------------------------------------------------------------------------


def test_search_without_filters_lists_all_jobs_newest_change_first(store: Store) -> None:
    first, second, third = store.enqueue(NewJob("a"), NewJob("b"), NewJob("a"))
    store.apply(DeleteJob(second))
    assert store.found() == [second, third, first]


def test_search_by_task_name_and_pattern(store: Store) -> None:
    mail, text, other = store.enqueue(NewJob("send_mail"), NewJob("send_text"), NewJob("resend"))
    assert store.found(task="send_mail") == [mail]
    assert store.found(task="send_*") == [text, mail]
    assert store.found(task="*send*") == [other, text, mail]
    assert store.found(task="send_t?xt") == [text]
    assert store.found(task="post_*") == []


def test_search_by_queue_tag_and_state(store: Store) -> None:
    red, blue = store.enqueue(NewJob("a", tags=("red",)), NewJob("a", queue="mail", tags=("blue", "red")))
    store.apply(DeleteJob(red))
    assert store.found(queue="mail") == [blue]
    assert store.found(tag="red") == [blue, red]
    assert store.found(tag="red", states=["Deleted"]) == [red]
    assert store.found(states=["Deleted", "Enqueued"]) == [red, blue]
    assert store.found(tag="green") == []


def test_search_by_time_of_creation_and_change(store: Store) -> None:
    (old,) = store.enqueue(NewJob("a"))
    (new,) = store.enqueue(NewJob("a"), after_ms=1000)
    store.lt += 1000
    store.apply(DeleteJob(old))
    assert store.found(created_from=WT + 1000) == [new]
    assert store.found(created_until=WT + 1000) == [old]
    assert store.found(changed_from=WT + 2000) == [old]
    assert store.found(changed_until=WT + 2000) == [new]


@pytest.mark.parametrize("asked", [{}, {"states": ["Enqueued"]}, {"task": "a"}, {"tag": "red"}])
@pytest.mark.parametrize("since", ["created_from", "changed_from"])
def test_search_by_time_stops_at_the_first_job_that_is_too_old(
    store: Store, since: str, asked: dict[str, Any]
) -> None:
    """It stops at the first job that is too old. `changed_from` reads all jobs of a task, because
    an old job may have changed recently."""
    store.enqueue(*[NewJob("a", tags=("red",))] * 50)
    new = store.enqueue(*[NewJob("a", tags=("red",))] * 2, after_ms=1000)
    page = store.search(**{since: WT + 1000}, **asked)
    assert [row["id"] for row in page["rows"]] == new[::-1]
    reads_all = since == "changed_from" and page["by"] == "created"
    assert (page["examined"], page["next"]) == (52 if reads_all else 3, None)


def test_search_finds_the_last_error_of_a_job_whatever_states_followed(store: Store) -> None:
    store.enqueue(NewJob("a", retry=ONCE), NewJob("a", retry=LATER), NewJob("a", retry=ONCE))
    dead = store.fail("ConnectionError", "mx1.example.org refused")
    retried = store.fail("TimeoutError", "MX1.EXAMPLE.ORG did not answer")
    other = store.fail("KeyError", "'name'")
    assert sorted(store.found(error="mx1.example.org")) == sorted([dead, retried])
    assert store.found(error="keyerror") == [other]
    assert store.found(error="refused", states=["Failed"]) == [dead]
    rows = {row["id"]: row["error"] for row in store.search()["rows"]}
    assert rows[retried] == ("TimeoutError", "MX1.EXAMPLE.ORG did not answer")


def test_search_needs_all_given_parts_of_the_arguments(store: Store) -> None:
    first, second = store.enqueue(NewJob("a", b"user=1 kind=x"), NewJob("a", b"user=2 kind=x"))
    assert store.found(args_hold=[b"kind=x"]) == [second, first]
    assert store.found(args_hold=[b"kind=x", b"user=1"]) == [first]
    assert store.found(args_hold=[b"user=3"]) == []


def test_search_counts_its_matches_by_task_state_tag_error_or_queue(store: Store) -> None:
    store.enqueue(NewJob("a", retry=ONCE, tags=("red", "eu")), NewJob("b", tags=("red",)), NewJob("a"))
    store.fail("KeyError", "'name'")
    page = store.search(count_by=["task", "state", "tag", "error"], queue="default", count=1)
    assert (page["rows"], page["next"]) == ([], None)
    assert page["counts"] == {
        "task": {"a": 2, "b": 1},
        "state": {"Enqueued": 2, "Failed": 1},
        "tag": {"red": 2, "eu": 1},
        "error": {"KeyError": 1},
    }
    assert store.search(count_by=["queue"], task="b")["counts"] == {"queue": {"default": 1}}


def test_page_says_how_far_back_it_searched(store: Store) -> None:
    store.enqueue(NewJob("a"))
    store.enqueue(NewJob("a"), after_ms=1000)
    assert store.search(queue="mail", examine=1)["reached_wt"] == WT + 1000
    assert store.search(queue="mail")["reached_wt"] == WT
    assert store.search(task="b")["reached_wt"] == 0


# Pages --------------------------------------------------------------------------------------------


def test_rare_match_is_found_over_pages_of_bounded_cost(store: Store) -> None:
    (rare,) = store.enqueue(NewJob("a", b"needle"))
    store.enqueue(*[NewJob("a", b"hay") for _ in range(100)])
    page = store.search(args_hold=[b"needle"], examine=30)
    assert (page["rows"], page["examined"], page["next"] is None) == ([], 30, False)
    assert store.found_in_pages(args_hold=[b"needle"], examine=30) == [rare]


def test_search_that_asks_to_examine_more_than_the_bound_continues_on_the_next_page(store: Store) -> None:
    (rare,) = store.enqueue(NewJob("a", b"needle"))
    for _ in range(EXAMINED_MAX // 500):
        store.enqueue(*[NewJob("a", b"hay")] * 500)
    assert store.search(args_hold=[b"needle"], examine=5000)["examined"] == EXAMINED_MAX
    assert store.found_in_pages(args_hold=[b"needle"], examine=5000) == [rare]


def test_later_pages_of_a_search_use_the_same_index_as_the_first_page(store: Store) -> None:
    made = store.enqueue(*[NewJob("a") for _ in range(3)], *[NewJob("b") for _ in range(9)])
    page = store.search(task="a", states=["Enqueued"], count=1)
    assert (page["by"], [row["id"] for row in page["rows"]]) == ("created", [made[2]])
    store.enqueue(*[NewJob("a") for _ in range(20)])
    for job_id in made[3:]:
        store.apply(DeleteJob(job_id))
    rest = store.search(task="a", states=["Enqueued"], after=page["next"])
    assert (rest["by"], [row["id"] for row in rest["rows"]]) == ("created", [made[1], made[0]])


def test_search_by_task_and_state_uses_the_index_with_fewer_jobs(store: Store) -> None:
    (rare,) = store.enqueue(NewJob("a"))
    store.apply(DeleteJob(rare))
    store.enqueue(*[NewJob("a") for _ in range(50)])
    page = store.search(task="a", states=["Deleted"])
    assert (page["by"], page["examined"]) == ("changed", 1)


@pytest.mark.parametrize("task", ["a", "*"])
def test_search_by_task_alone_is_in_the_order_of_creation_and_has_jobs_without_a_state(store, task) -> None:
    """The task's list is then longer than the lists of all states together."""
    (old,) = store.enqueue(NewJob("a"))
    store.apply(CreateJob("bare", "a", b"", "default", (), 60_000))
    page = store.search(task=task)
    assert (page["by"], [row["id"] for row in page["rows"]]) == ("created", ["bare", old])


TASKS = st.sampled_from(["send_mail", "send_text", "count"])
JOBS = st.tuples(
    TASKS,
    st.sampled_from([b"one", b"two", b"one two"]),
    st.sampled_from(["default", "mail"]),
    st.lists(st.sampled_from(["red", "blue"]), max_size=2, unique=True).map(tuple),
).map(lambda of: NewJob(of[0], of[1], of[2], tags=of[3]))
QUESTIONS = st.fixed_dictionaries(
    {"count": st.integers(1, 4), "examine": st.integers(1, 7)},
    optional={
        "states": st.lists(st.sampled_from(["Enqueued", "Deleted", "Failed"]), unique=True),
        "task": st.sampled_from(["send_mail", "send_*", "*", "none"]),
        "queue": st.sampled_from(["default", "mail"]),
        "tag": st.sampled_from(["red", "blue"]),
        "created_from": st.integers(0, 60).map(WT.__add__),
        "changed_from": st.integers(0, 60).map(WT.__add__),
        "changed_until": st.integers(0, 60).map(WT.__add__),
        "args_hold": st.lists(st.sampled_from([b"one", b"two"]), max_size=2),
    },
)


@given(st.lists(st.tuples(JOBS, st.booleans()), max_size=20), QUESTIONS)
def test_pages_together_equal_a_scan_of_all_jobs(
    steps: list[tuple[NewJob, bool]], question: dict[str, Any]
) -> None:
    store = Store()
    for job, is_deleted in steps:
        (job_id,) = store.enqueue(job, after_ms=3)
        if is_deleted:
            store.apply(DeleteJob(job_id))
    wanted = {
        job.id
        for job in store.store.jobs.values()
        if (not question.get("states") or job.state in question["states"])
        and fnmatchcase(job.spec.task, question.get("task", "*"))
        and job.spec.queue == question.get("queue", job.spec.queue)
        and ("tag" not in question or question["tag"] in job.spec.tags)
        and job.created_wt >= question.get("created_from", 0)
        and (job.current is None or job.current.at_wt < question.get("changed_until", 2**60))
        and (job.current is not None and job.current.at_wt >= question.get("changed_from", 0))
        and all(needle in job.spec.args for needle in question.get("args_hold", ()))
    }
    found = store.found_in_pages(**question)
    assert sorted(found) == sorted(wanted)


@given(st.text("ab*?", max_size=8), st.text("ab", max_size=8))
def test_patterns_match_like_those_of_the_shell(pattern: str, name: str) -> None:
    assert is_like(name, pattern) == fnmatchcase(name, pattern)


def test_pattern_with_many_stars_is_fast() -> None:
    assert not is_like("a" * 200, "*a" * 90 + "b")


@pytest.mark.parametrize(
    ("asked", "word"),
    [
        ({"after": ["sideways", 3]}, "after"),
        ({"after": 7}, "after"),
        ({"count": 0}, "count"),
        ({"examine": EXAMINE_ACCEPTED_MAX + 1}, "examine"),
        ({"args_hold": [b"x" * 2000]}, "args_hold"),
    ],
)
def test_error_of_an_invalid_search_names_the_argument(
    store: Store, asked: dict[str, Any], word: str
) -> None:
    with pytest.raises(QueryError, match=word):
        store.search(**asked)


# Tasks --------------------------------------------------------------------------------------------


def test_tasks_are_listed_by_name_with_their_job_counts(store: Store) -> None:
    store.enqueue(NewJob("b"), NewJob("a"), NewJob("b"))
    assert store.query("tasks") == [{"task": "a", "jobs": 1}, {"task": "b", "jobs": 2}]
    assert store.query("tasks", start=1, count=1) == [{"task": "b", "jobs": 2}]


def test_task_statistics_summarize_the_jobs_of_the_task(store: Store) -> None:
    for wait_ms in range(1, 101):
        store.enqueue(NewJob("a"))
        store.succeed(wait_ms, 2 * wait_ms)
    store.enqueue(NewJob("a", queue="mail", retry=ONCE), NewJob("a"))
    store.fail("KeyError", "", "mail")
    figures = store.query("task_figures", task="a")
    assert (figures["total"], figures["sampled"]) == (102, 102)
    assert figures["states"] == {"Enqueued": 1, "Succeeded": 100, "Failed": 1}
    assert figures["latency_ms"] == {"p50": 50, "p90": 90, "p95": 95, "p99": 99, "max": 100}
    assert figures["duration_ms"] == {"p50": 100, "p90": 180, "p95": 190, "p99": 198, "max": 200}


def test_statistics_cover_the_newest_jobs(store: Store) -> None:
    for work_ms in (900, 5, 7):
        store.enqueue(NewJob("a"))
        store.succeed(0, work_ms)
    figures = store.query("task_figures", task="a", sample=2)
    assert (figures["total"], figures["sampled"]) == (3, 2)
    assert figures["duration_ms"] == {"p50": 5, "p90": 7, "p95": 7, "p99": 7, "max": 7}


def test_statistics_of_an_unknown_task_are_empty(store: Store) -> None:
    figures = store.query("task_figures", task="nobody")
    assert figures["total"] == 0
    assert figures["latency_ms"] is None


def test_search_by_task_and_state_leaves_out_a_job_without_a_state(store: Store) -> None:
    store.apply(CreateJob("bare", "rare", b"", "default", (), 60_000))
    wanted, *_ = store.enqueue(NewJob("rare"), *[NewJob("common")] * 3)
    assert store.found(task="rare", states=["Enqueued"]) == [wanted]
