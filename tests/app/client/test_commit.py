"""The jobs of one commit share a deadline and their requests, but succeed or fail one by one."""

import random
import socket
import traceback
from concurrent.futures import Future

import pytest

from quorker import App, Filter, InvalidInput, JobNotFound, NotApplied, PartlyEnqueued, QuorkerError, Unknown
from quorker.client import commit_requests, large_values
from quorker.client.commit import NAMED_MAX, Commit, commit_all
from quorker.client.gateway import LoopGateway
from quorker.testing.memory_gateway import MemoryGateway
from quorker.values.folders import FolderUnavailable

NO_JOB = "0000000000ZZZ"


def echo_of(app):
    @app.task(hide=["token"])
    def echo(value, token=""):
        return value

    return echo


@pytest.fixture
def echo(app):
    return echo_of(app)


class Cluster:
    """Records the requests to a store in memory. Each takes `seconds`. The next ones get the errors
    in `errors`, after their whole timeout; None lets a request pass."""

    def __init__(self, monkeypatch):
        self.requests = []
        self.errors = []
        self.seconds = 0
        self.now_ms = 0
        answer = MemoryGateway.request_blocking

        def request_blocking(gateway, request):
            self.requests.append(request)
            error = self.errors.pop(0) if self.errors else None
            if error is not None:
                self.now_ms += 1000 * (request.timeout or 30)
                raise error
            self.now_ms += 1000 * self.seconds
            return answer(gateway, request)

        monkeypatch.setattr(MemoryGateway, "request_blocking", request_blocking)
        monkeypatch.setattr(commit_requests, "monotonic_ms", lambda: self.now_ms)

    def sizes(self):
        return [len(request.command.jobs) for request in self.requests]


@pytest.fixture
def cluster(quorker, monkeypatch):
    return Cluster(monkeypatch)


def deferred(*calls):
    return [call.deferred() for call in calls]


def with_callbacks_between(calls):
    return [work for each in deferred(*calls) for work in (each, lambda: None)]


def arguments(quorker):
    return [job.args[0] for job in quorker.jobs()]


def named_by(caught):
    return [line.strip() for line in caught.value.__notes__[-1].splitlines()[1:]]


# ---------------------------------------- shared requests


def test_consecutive_jobs_and_chains_share_one_request(quorker, cluster, echo):
    chain = echo.call(2).then(echo.call(3))
    commit_all(deferred(echo.call(1), chain, echo.using(unique="key", enqueue_timeout=60).call(4)))
    assert (cluster.sizes(), cluster.requests[0].timeout) == ([4], 60)
    quorker.drain()
    assert [job.result for job in quorker.jobs()] == [1, 2, 3, 4]


@pytest.mark.parametrize(("count", "size", "requests"), [(1000, 1, 1), (1001, 1, 2), (20, 60_000, 2)])
def test_commit_uses_as_many_requests_as_its_jobs_need(quorker, cluster, echo, count, size, requests):
    commit_all(deferred(*[echo.call(number, "x" * size) for number in range(count)]))
    assert (len(cluster.requests), arguments(quorker)) == (requests, [*range(count)])


def test_refused_job_fails_alone_and_the_others_keep_their_order(quorker, echo):
    calls = [echo.using(after=NO_JOB if number in (3, 6) else None).call(number) for number in range(9)]
    with pytest.raises(JobNotFound) as caught:
        commit_all(deferred(*calls))
    assert arguments(quorker) == [0, 1, 2, 4, 5, 7, 8]
    assert named_by(caught) == ["not stored: echo(3)", "not stored: echo(6)"]


def test_jobs_of_two_clusters_do_not_share_a_request(quorker, echo):
    other = App("other")
    with other.testing() as elsewhere:
        commit_all(deferred(echo.call(1), echo_of(other).call(2), echo.call(3)))
        assert (arguments(quorker), arguments(elsewhere)) == ([1, 3], [2])


def test_hook_that_refuses_a_job_fails_only_that_job(app, quorker):
    class Odd(Filter):
        def enqueuing(self, call):
            if call.arguments()[0][0] % 2 == 0:
                raise ValueError("even")

        def enqueued(self, call):
            ids.append(call.job_id)

    @app.task(filters=[Odd()])
    def odd(number): ...

    ids = []
    with pytest.raises(ValueError, match=r"not stored: odd\(2\)"):
        commit_all(deferred(*map(odd.call, (1, 2, 3))))
    assert (arguments(quorker), [*filter(None, ids)]) == ([1, 3], [job.id for job in quorker.jobs()])


def random_outcomes(seed, at_one_commit):
    """Enqueue random calls, and return what each caller was told and what the store has."""
    draw = random.Random(seed)
    app = App("random")
    echo = echo_of(app)
    with app.testing() as quorker:
        parents = [echo.enqueue(-1).id, echo.using(unique="a").enqueue(-2).id, NO_JOB]
        with app.batch("open") as batch:
            batch.add(echo.call(-3))

        def link(number, **options):
            key = draw.choice([None, None, "a", "b", "c"])
            return echo.using(unique=key, batch=draw.choice([None, None, None, batch]), **options).call(
                number
            )

        told = {}
        works = []
        for number in range(12):
            call = link(number, after=draw.choice([None] * 6 + parents))
            works.append((call.then(link(100 + number)) if draw.random() < 0.3 else call).deferred())
            works[-1].done = lambda job, number=number: told.update({number: (job.id, job.existed)})
        for part in [works] if at_one_commit else [[work] for work in works]:
            try:
                commit_all(part) if at_one_commit else part[0].run_at_once()
            except QuorkerError:
                continue
        value_of = {job.id: job.args[0] for job in quorker.jobs()}
        stored = [(job.args[0], job.state) for job in quorker.jobs()]
        parents = [value_of.get(getattr(app.monitoring.job(each).parent, "id", None)) for each in value_of]
        return {number: (value_of[job], existed) for number, (job, existed) in told.items()}, stored, parents


@pytest.mark.parametrize("seed", range(30))
def test_joined_jobs_have_the_outcomes_of_single_enqueues(seed):
    assert random_outcomes(seed, at_one_commit=True) == random_outcomes(seed, at_one_commit=False)


# ---------------------------------------- the deadline


def test_outage_costs_a_commit_one_timeout(app, echo, monkeypatch):
    sent = []
    send = LoopGateway.request_blocking
    monkeypatch.setattr(LoopGateway, "request_blocking", lambda *given: (sent.append(1), send(*given))[1])
    app.enqueue_seconds = 0.1
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        connection = app.connect(f"127.0.0.1:{closed.getsockname()[1]}", wait=False, timeout=0.2)
        with connection, pytest.raises(NotApplied) as caught:
            commit_all(with_callbacks_between(map(echo.call, range(3))))
    assert (len(sent), named_by(caught)) == (1, [f"not stored: echo({number})" for number in range(3)])


def test_query_for_a_large_argument_waits_no_longer_than_an_enqueue(tmp_path):
    app = App("large", large_values=str(tmp_path), enqueue_timeout=0.1)
    echo = echo_of(app)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        connection = app.connect(f"127.0.0.1:{closed.getsockname()[1]}", wait=False, timeout=20)
        with connection, pytest.raises(NotApplied, match=r"did not answer within 0\.1 s") as caught:
            commit_all(deferred(echo.call("x" * 100_000), echo.call("small")))
    assert len(named_by(caught)) == 2


def test_time_of_answered_requests_and_of_callbacks_does_not_count(quorker, cluster, echo):
    def slow_callback():
        cluster.now_ms += 3_600_000

    cluster.seconds = 29
    commit_all([work for each in deferred(*map(echo.call, range(5))) for work in (each, slow_callback)])
    assert (arguments(quorker), {each.timeout for each in cluster.requests}) == ([*range(5)], {None})


def test_job_with_a_longer_timeout_gets_what_is_left_and_its_answer_ends_the_outage(quorker, cluster, echo):
    cluster.errors = [Unknown("no reply")]
    calls = [echo.using(enqueue_timeout=seconds).call(seconds) for seconds in (5, 4, 60, 3)]
    with pytest.raises(Unknown) as caught:
        commit_all(with_callbacks_between(calls))
    assert ([each.timeout for each in cluster.requests], arguments(quorker)) == ([5, 55, 3], [60, 3])
    assert named_by(caught) == ["may be stored: echo(5)", "not stored: echo(4)"]


def test_outage_of_one_cluster_does_not_stop_the_jobs_of_another(cluster, echo):
    other = App("other")
    cluster.errors = [NotApplied("no leader")]
    with other.testing() as elsewhere:
        with pytest.raises(NotApplied):
            commit_all(deferred(echo.call(1), echo_of(other).call(2)))
        assert arguments(elsewhere) == [2]


def test_outage_of_the_folder_for_large_arguments_is_awaited_once(tmp_path, monkeypatch):
    class Hanging(Future):
        def result(self, timeout=None):
            waits.append(1)
            raise FolderUnavailable("it did not answer")

    waits = []
    app = App("large", large_values=str(tmp_path))
    echo = echo_of(app)
    with app.testing() as quorker:
        monkeypatch.setattr(large_values, "start_in_thread", lambda *_: Hanging())
        with pytest.raises(NotApplied) as caught:
            commit_all(deferred(echo.call("x" * 100_000), echo.call("small"), echo.call("y" * 100_000)))
        assert (len(waits), len(named_by(caught)), arguments(quorker)) == (1, 2, ["small"])


# ---------------------------------------- the error


def test_error_names_lost_jobs_without_their_hidden_arguments(cluster, echo, caplog):
    cluster.errors = [NotApplied("no leader")]
    secret = "hunter" + "2"
    with pytest.raises(NotApplied) as caught:
        commit_all(deferred(echo.call(1, secret), echo.call(value="x" * 999, token=secret)))
    first, second = named_by(caught)
    assert (first, len(second) < 250) == ("not stored: echo(1, <hidden>)", True)
    assert (secret in "".join(traceback.format_exception(caught.value)), caplog.text) == (False, "")


def test_error_counts_the_jobs_that_it_cannot_name(cluster, echo):
    cluster.errors = [NotApplied("no leader")]
    with pytest.raises(NotApplied) as caught:
        commit_all(deferred(*map(echo.call, range(NAMED_MAX + 2))))
    assert named_by(caught)[-2:] == [f"not stored: echo({NAMED_MAX - 1})", "and 2 more"]


def test_long_list_keeps_its_place_and_names_only_its_lost_part(app, quorker, cluster, echo):
    _, long_list = app._deferred([*map(echo.call, range(1002))])
    cluster.errors = [None, None, Unknown("no reply")]
    with pytest.raises(PartlyEnqueued) as caught:
        commit_all([echo.call("before").deferred(), long_list, echo.call("after").deferred()])
    assert arguments(quorker) == ["before", *range(1000)]
    assert named_by(caught) == [
        "may be stored: echo(1000)",
        "may be stored: echo(1001)",
        "not stored: echo('after')",
    ]


def test_error_of_a_callback_also_names_the_lost_jobs(cluster, echo):
    cluster.errors = [NotApplied("no leader")]
    commit = Commit()
    commit.attempt(lambda: 1 / 0)
    commit.do(deferred(echo.call(1)))
    with pytest.raises(ZeroDivisionError, match=r"not stored: echo\(1\)"):
        commit.finish()


def test_jobs_that_were_stored_before_their_call_failed_are_not_named_as_lost(app, quorker):
    notes = []

    @app.task(unique="poll")
    def poll():
        with pytest.raises(InvalidInput, match="later run") as raised:
            commit_all(deferred(poll.using(delay=60).call()))
        notes.append(getattr(raised.value, "__notes__", []))

    poll.enqueue()
    quorker.drain()
    assert notes == [[]]
