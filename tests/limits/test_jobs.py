"""The limits of jobs, workflows and schedules, through the API of an app on a store in memory."""

from functools import reduce

import pytest

from quorker import NO_RETRY, App, JobFailed, Limit, Rate, Retry, current_job, recurring
from quorker.errors import BadPayload
from quorker.filters import Enqueuing
from quorker.values import failure, payload
from quorker.values.folders import LARGE_BYTES_MAX
from quorker_core.errors import InvalidInput, Rejected
from quorker_core.jobs.commands import bounds, job_log
from quorker_core.jobs.commands.new_job import HIDDEN_HEADER, UNIQUE_HEADER
from quorker_core.jobs.records.limits import STATES_MAX
from quorker_core.jobs.schedules import commands as schedules
from quorker_core.jobs.steps.commands import STEP_BYTES_MAX, STEP_RECORDS_MAX, UNREAD_SIGNALS_MAX
from quorker_core.session_terms import GROUP_BYTES_MAX
from tests.support.documented_limits import reaches

pytestmark = pytest.mark.slow

DAY_MS = 24 * 3600 * 1000
JOBS_MAX = bounds.JOBS_PER_COMMAND_MAX


async def identity(value=None):
    return value


@pytest.fixture
def app():
    return App("limits")


@pytest.fixture
def echo(app):
    return app.task(name="echo")(identity)


@pytest.fixture
def quorker(app, echo):
    with app.testing() as under_test:
        yield under_test


def bytes_that_fill(limit, encode):
    """Return a value whose encoded form has exactly `limit` bytes."""
    some = bytes(limit - 100)
    return bytes(len(some) + limit - len(encode(some, bytes_max=limit)))


def as_argument(value, bytes_max):
    return payload.encode_call([value], {}, bytes_max=bytes_max)


# Arguments and results ----------------------------------------------------------------------------


@reaches("Arguments of a job (payload)", payload.PAYLOAD_BYTES_MAX, bounds.WIDE_PAYLOAD_MAX)
@reaches("Result of a job")
@reaches("Arguments or result in a folder or bucket", LARGE_BYTES_MAX)
@pytest.mark.parametrize(
    "limit",
    [
        payload.PAYLOAD_BYTES_MAX,
        bounds.WIDE_PAYLOAD_MAX,
        LARGE_BYTES_MAX,
    ],
)
def test_size_of_arguments_and_results(limit, tmp_path):
    settings = {
        bounds.WIDE_PAYLOAD_MAX: {"payload_bytes_max": limit},
        LARGE_BYTES_MAX: {"large_values": str(tmp_path)},
    }
    app = App("limits", **settings.get(limit, {}))

    @app.task(retry=NO_RETRY)
    async def convert(value):
        return len(value) if isinstance(value, bytes) else bytes(value)

    argument, result = bytes_that_fill(limit, as_argument), bytes_that_fill(limit, payload.encode_result)
    with app.testing() as quorker:
        read, written, too_large = map(convert.enqueue, (argument, len(result), len(result) + 1))
        with pytest.raises(BadPayload, match=f"{limit + 1} bytes.*at most {limit}"):
            convert.enqueue(argument + b"x")
        quorker.drain()
        assert (read.result(), written.result() == result) == (len(argument), True)
        with pytest.raises(JobFailed, match=f"ResultNotStored.*at most {limit}"):
            too_large.result()


def test_payload_setting_beyond_its_limit_is_refused():
    with pytest.raises(InvalidInput, match=str(bounds.WIDE_PAYLOAD_MAX)):
        App("limits", payload_bytes_max=bounds.WIDE_PAYLOAD_MAX + 1)


def nested(depth, wrap):
    return reduce(lambda inner, _: wrap(inner), range(depth), 0)


@reaches("Nesting of lists and dicts", payload.DEPTH_MAX)
@pytest.mark.parametrize("wrap", [lambda inner: [inner], lambda inner: {"a": inner}], ids=["lists", "dicts"])
def test_nesting(echo, quorker, wrap):
    job = echo.enqueue(nested(payload.DEPTH_MAX, wrap))
    quorker.drain()
    assert job.result() == nested(payload.DEPTH_MAX, wrap)
    with pytest.raises(BadPayload, match=str(payload.DEPTH_MAX)):
        echo.enqueue(nested(payload.DEPTH_MAX + 1, wrap))


@reaches("Integers", payload._INT_MIN, payload._INT_MAX)
@pytest.mark.parametrize(("limit", "step"), [(payload._INT_MIN, -1), (payload._INT_MAX, 1)])
def test_integers(echo, quorker, limit, step):
    job = echo.enqueue(limit)
    quorker.drain()
    assert job.result() == limit
    with pytest.raises(BadPayload, match="64"):
        echo.enqueue(limit + step)


# Options ------------------------------------------------------------------------------------------

HEADER_NAME_MAX, HEADER_VALUE_MAX, TAG_MAX = 100, 1000, 64  # `bounds` has them only inside its checks.
OPTIONS = {
    "task name": (bounds.TASK_CHARS_MAX, lambda n: {"name": "t" * n}),
    "queue": (bounds.QUEUE_CHARS_MAX, lambda n: {"queue": "q" * n}),
    "highest priority": (bounds.PRIORITY_MAX, lambda n: {"priority": n}),
    "lowest priority": (bounds.PRIORITY_MAX, lambda n: {"priority": -n}),
    "tags": (bounds.TAGS_MAX, lambda n: {"tags": [f"tag{each}" for each in range(n)]}),
    "tag": (TAG_MAX, lambda n: {"tags": ["é" * n]}),
    "header name": (HEADER_NAME_MAX, lambda n: {"headers": {"é" * n: ""}}),
    "header value": (HEADER_VALUE_MAX, lambda n: {"headers": {"a": "é" * n}}),
    "unique key": (bounds.KEY_CHARS_MAX, lambda n: {"unique": "é" * n}),
    "limit key": (bounds.KEY_CHARS_MAX, lambda n: {"concurrency": Limit(1, key="é" * (n - 2), group="g")}),
    "tenant": (bounds.NAME_CHARS_MAX, lambda n: {"tenant": "é" * n}),
    "rate": (1000, lambda n: {"rate": Rate(n, per=1)}),
    "rate period": (bounds.RATE_MS_MAX, lambda n: {"rate": Rate(1, per=n / 1000)}),
    "burst": (bounds.BURST_MAX, lambda n: {"rate": Rate(1, burst=n)}),
}


@reaches("Task name", bounds.TASK_CHARS_MAX)
@reaches("Queue name", bounds.QUEUE_CHARS_MAX)
@reaches("Priority", -bounds.PRIORITY_MAX, bounds.PRIORITY_MAX)
@reaches("Tags of a job", bounds.TAGS_MAX, TAG_MAX)
@reaches("Header name, header value", HEADER_NAME_MAX, HEADER_VALUE_MAX)
@reaches("Unique key", bounds.KEY_CHARS_MAX)
@reaches("Limit key or ordered key", bounds.KEY_CHARS_MAX)
@reaches("Name of a tenant", bounds.NAME_CHARS_MAX)
@reaches("Rate limit", bounds.RATE_MS_MAX // DAY_MS)
@reaches("Burst of a rate limit", bounds.BURST_MAX)
@pytest.mark.parametrize("option", OPTIONS)
def test_option_of_a_job(app, option):
    limit, options_at = OPTIONS[option]

    def enqueue(name="echo", **options):
        return (app.tasks.get(name) or app.task(name=name)(identity)).using(**options).enqueue(7)

    with app.testing(queues=["default", "q" * bounds.QUEUE_CHARS_MAX]) as quorker:
        job = enqueue(**options_at(limit))
        quorker.drain()
        assert job.result() == 7
        with pytest.raises(InvalidInput, match=rf"{limit}|{limit:,}|31 days|millisecond"):
            enqueue(**options_at(limit + 1))


@reaches("Name of a lock", bounds.KEY_CHARS_MAX)
def test_name_of_a_lock(app, quorker):
    with app.lock("é" * bounds.KEY_CHARS_MAX) as held:
        assert not held.is_lost
    with pytest.raises(InvalidInput, match=str(bounds.KEY_CHARS_MAX)):
        app.lock("é" * (bounds.KEY_CHARS_MAX + 1))


@reaches("Weight of a tenant", bounds.WEIGHT_MAX)
def test_weight_of_a_tenant(app, echo, quorker):
    app.tenants.set("large", weight=bounds.WEIGHT_MAX)
    jobs = [echo.using(tenant=name).enqueue(name) for name in ("large", "small")]
    quorker.drain()
    assert app.results(jobs) == ["large", "small"]
    with pytest.raises(InvalidInput, match=str(bounds.WEIGHT_MAX)):
        app.tenants.set("large", weight=bounds.WEIGHT_MAX + 1)


# With these options, quorker adds as many headers of its own as it can.
RETRY = Retry(delays=lambda number: 1, on=[OSError], not_on=[FileNotFoundError])
DEMANDING = {"retry": RETRY, "hide": ["value"], "durable": True, "unique": "{value}"}
JOB_HEADERS_MAX = bounds.HEADERS_MAX - len((*RETRY.headers(), HIDDEN_HEADER, UNIQUE_HEADER))
RECURRING_HEADERS_MAX = JOB_HEADERS_MAX - len((*schedules.OWN_HEADERS, recurring.MANAGED))


def headers(count):
    return {f"h{number}": "é" * HEADER_VALUE_MAX for number in range(count)}


@reaches("Headers of a job", JOB_HEADERS_MAX, RECURRING_HEADERS_MAX)
def test_headers(app, quorker):
    @app.task(**DEMANDING)
    async def count_headers(value=None):
        return len(current_job.headers)

    count_headers.using(tenant="a", headers=headers(JOB_HEADERS_MAX)).enqueue()
    app.recurring(every=60, id="at", headers=headers(RECURRING_HEADERS_MAX))(count_headers)
    quorker.run(seconds=61)
    assert [job.result for job in quorker.jobs()] == [JOB_HEADERS_MAX, RECURRING_HEADERS_MAX]
    with pytest.raises(InvalidInput, match=f"{JOB_HEADERS_MAX + 1} headers.*at most {bounds.HEADERS_MAX}"):
        count_headers.using(headers=headers(JOB_HEADERS_MAX + 1)).enqueue()
    with pytest.raises(InvalidInput, match="headers"):
        app.recurring(every=60, id="past", headers=headers(RECURRING_HEADERS_MAX + 1))(count_headers)


def test_filter_cannot_add_more_headers_than_fit(app):
    call = Enqueuing(app.task(**DEMANDING)(identity).using(headers=headers(JOB_HEADERS_MAX)).new_job())
    with pytest.raises(InvalidInput, match=f"at most {bounds.HEADERS_MAX}"):
        call.change(headers={"traceparent": "x"})


# Retries, logs and tracebacks ---------------------------------------------------------------------


@reaches("Retries", bounds.RETRIES_MAX)
@reaches("State changes of a job", STATES_MAX)
def test_retries(app, quorker, caplog):
    caplog.set_level("CRITICAL", "quorker")

    @app.task(retry=Retry(max=bounds.RETRIES_MAX, delays=[0]))
    async def fail():
        raise OSError

    fail.enqueue()
    assert quorker.drain() == 1 + bounds.RETRIES_MAX
    (job,) = quorker.jobs()
    assert (job.state, job.history[-1], len(job.history)) == ("Failed", "Failed", STATES_MAX)
    with pytest.raises(InvalidInput, match=str(bounds.RETRIES_MAX)):
        app.task(retry=Retry(max=bounds.RETRIES_MAX + 1))(identity)


@reaches("Log of a job", job_log.LINES_MAX, job_log.CHARS_MAX)
@reaches("Line of a job's log", job_log.LINE_CHARS_MAX)
@pytest.mark.parametrize(
    ("count", "length"),
    [(job_log.LINES_MAX, 3), (job_log.CHARS_MAX // 512, 512), (1, job_log.LINE_CHARS_MAX)],
)
def test_log_of_a_job(app, quorker, count, length):
    @app.task
    async def write(lines):
        for line in lines:
            current_job.log(line)

    lines = [str(number).rjust(length) for number in range(count)]
    full, overfull = write.enqueue(lines), write.enqueue(["x", *lines] if count > 1 else [lines[0] + "x"])
    quorker.drain()
    assert [line.text for line in full.log().lines] == lines
    kept = [line.text for line in overfull.log().lines]
    assert kept == lines if count > 1 else len(kept[0]) == length


@reaches("Message of an exception", failure.MESSAGE_CHARS_MAX)
@reaches("Traceback", failure.TRACE_BYTES_MAX)
def test_failure_of_a_job(app, quorker):
    @app.task(retry=NO_RETRY)
    async def fail(length, causes):
        error = None
        for _ in range(causes):
            error, cause = OSError("é" * length), error
            error.__cause__ = cause
        raise error

    fail.enqueue(failure.MESSAGE_CHARS_MAX, 1)
    fail.enqueue(failure.MESSAGE_CHARS_MAX + 1, 100)
    quorker.drain()
    full, overfull = quorker.jobs()
    assert full.message == "é" * failure.MESSAGE_CHARS_MAX
    assert len(overfull.message) <= failure.MESSAGE_CHARS_MAX
    assert 0.9 * failure.TRACE_BYTES_MAX < len(overfull.trace.encode()) <= failure.TRACE_BYTES_MAX


# Workflows ----------------------------------------------------------------------------------------


def chain_of(task, count, value=None):
    return reduce(lambda chain, _: chain.then(task.call(value)), range(count - 1), task.call(value))


@reaches("Jobs in a chain", JOBS_MAX, GROUP_BYTES_MAX)
@pytest.mark.parametrize(("count", "size"), [(JOBS_MAX, 0), (16, GROUP_BYTES_MAX // 16 - 100)])
def test_chain(echo, quorker, count, size):
    last = chain_of(echo, count, bytes(size)).enqueue()
    assert quorker.drain() == count
    assert last.result() == bytes(size)
    with pytest.raises(InvalidInput, match=f"at most {JOBS_MAX} jobs and {GROUP_BYTES_MAX} bytes"):
        chain_of(echo, count + 1, bytes(size)).enqueue()
    assert len(quorker.jobs()) == count


@reaches("Jobs that `enqueue_many` or a batch stores atomically")
@pytest.mark.parametrize(("count", "parts"), [(JOBS_MAX, 1), (JOBS_MAX + 1, 2)])
def test_atomic_enqueue(app, echo, quorker, count, parts):
    store = quorker._memory.store
    before = store.applied_index
    assert len({job.id for job in app.enqueue_many([echo] * count)}) == count
    assert store.applied_index - before == parts
    before = store.applied_index
    with app.batch("all") as batch:
        for _ in range(count):
            batch.add(echo)
    assert (store.applied_index - before == 1, len(batch.members())) == (parts == 1, count)


@reaches("Callbacks of a batch", bounds.CALLBACKS_MAX)
def test_callbacks(app, echo, quorker):
    with app.batch("at", then=[echo.call(n) for n in range(bounds.CALLBACKS_MAX)]) as batch:
        batch.add(echo)
    assert quorker.drain() == 1 + bounds.CALLBACKS_MAX
    with pytest.raises(InvalidInput, match=f"at most {bounds.CALLBACKS_MAX}"):
        app.batch("past", then=[echo.call(n) for n in range(bounds.CALLBACKS_MAX + 1)])


@reaches("Direct continuations that are restored with a deleted job", JOBS_MAX)
def test_restored_continuations(app, echo, quorker):
    parent = echo.enqueue()
    app.enqueue_many([echo.using(after=parent)] * (JOBS_MAX + 1))
    parent.delete()
    parent.restore()
    (left,) = quorker.jobs(state="deleted")
    assert app.job(left.id).restore()
    assert len(quorker.jobs(state="awaiting")) == JOBS_MAX + 1


@reaches("Step records of a durable job", STEP_RECORDS_MAX, STEP_BYTES_MAX)
@pytest.mark.parametrize(("count", "size"), [(STEP_RECORDS_MAX, 0), (128, STEP_BYTES_MAX // 128)])
def test_step_records(app, quorker, count, size):
    @app.step
    async def work():
        return bytes(size)

    @app.task(durable=True)
    async def flow():
        for _ in range(count + 1):
            await work()

    job = flow.enqueue()
    quorker.drain()
    assert len(job.steps()) == count
    (row,) = quorker.jobs()
    assert row.state in ("Failed", "Quarantined")
    assert "restart" in row.reason + row.message


@reaches("Unread signals of a durable job", UNREAD_SIGNALS_MAX, payload.PAYLOAD_BYTES_MAX)
def test_unread_signals(app, quorker):
    @app.task(durable=True)
    async def flow():
        return [len(await current_job.areceive("go", bytes)) for _ in range(UNREAD_SIGNALS_MAX)]

    job, largest = flow.enqueue(), bytes_that_fill(payload.PAYLOAD_BYTES_MAX, payload.encode_result)
    with pytest.raises(BadPayload, match=f"at most {payload.PAYLOAD_BYTES_MAX}"):
        job.signal("go", largest + b"x")
    values = [largest, *[b""] * (UNREAD_SIGNALS_MAX - 1)]
    assert all(job.signal("go", value) for value in values)
    with pytest.raises(Rejected, match=f"unread signals of {UNREAD_SIGNALS_MAX}"):
        job.signal("go", b"")
    quorker.drain()
    assert job.result() == [*map(len, values)]


# Schedules ----------------------------------------------------------------------------------------


@reaches("Cron expression", schedules.CRON_CHARS_MAX)
def test_cron_expression(app, echo, quorker):
    longest = "0," * ((schedules.CRON_CHARS_MAX - 10) // 2) + "30 * * * *"
    assert len(longest) == schedules.CRON_CHARS_MAX
    app.schedules.set("at", echo, cron=longest)
    assert quorker.run(minutes=61) == 2
    with pytest.raises(InvalidInput, match=str(schedules.CRON_CHARS_MAX)):
        app.schedules.set("past", echo, cron="1" + longest)


@reaches("Interval of a recurring job", schedules.EVERY_MIN_MS / 1000)
def test_interval(app, echo, quorker):
    app.schedules.set("at", echo, every=schedules.EVERY_MIN_MS / 1000)
    assert quorker.run(milliseconds=10 * schedules.EVERY_MIN_MS) == 10
    with pytest.raises(InvalidInput, match=r"0\.01|10 ms"):
        app.schedules.set("past", echo, every=(schedules.EVERY_MIN_MS - 1) / 1000)
