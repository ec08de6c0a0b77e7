"""Processes without the code of a task learn its parameters and options from the cluster."""

import json
from datetime import timedelta

import pytest
from pydantic import BaseModel, SecretStr

from quorker import NO_RETRY, InvalidInput, Limit, Rate, Retry
from quorker.admin.declared_tasks import KEY, find_task, publish
from quorker.admin.editing import edit_job
from quorker.admin.enqueueing import JobRequest, new_job, prepare_jobs
from quorker.admin.reads import find_job, run
from quorker.admin.search import search_page
from quorker.admin.search_language import read_search
from quorker.values.hidden import shown_values
from quorker.values.job_arguments import job_arguments
from quorker_core.jobs.commands.catalogue import EnqueueJobs, SetRangeInHash
from quorker_core.jobs.commands.new_job import HIDDEN_HEADER

pytestmark = pytest.mark.trio


async def charge(customer, cents, currency="EUR", *, token="default secret"): ...


async def published(app, memory, **options):
    task, connection = app.task(**options)(charge), memory.connect()
    await run(connection, publish(app.tasks))
    return task, connection


async def by_name(connection, *args, **options):
    request = JobRequest(task="charge", args=args, kwargs={}, options=options)
    return (await run(connection, prepare_jobs([request], None))).jobs[0]


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"queue": "payments", "priority": 3, "timeout": "1m", "retry": NO_RETRY, "hide": ["cents", "token"]},
        {"retry": Retry(max=2, delays=[1, 5], on=[KeyError]), "retention": {"Failed": 60}, "expires": 30},
        {"unique": "pay:{customer}:{currency}", "unique_for": 60},
        {"concurrency": Limit(2, key="{customer}"), "rate": Rate(3, per=timedelta(minutes=1), burst=2)},
        {"mutex": True, "unique": "fixed", "unique_while": "queued"},
    ],
)
async def test_job_enqueued_by_name_equals_the_job_enqueued_in_code(app, memory, options):
    task, connection = await published(app, memory, **options)
    assert await by_name(connection, "ann", 5) == task.new_job("ann", 5)
    assert await by_name(connection, "ann", 5, queue="other") == task.using(queue="other").new_job("ann", 5)
    assert "default secret" not in str((await connection.query("hash_entries", {"key": KEY})).value)


@pytest.mark.parametrize("key", [lambda customer, cents: customer, "{customer.id}", "{customer:%Y}"])
async def test_enqueue_by_name_must_give_or_waive_each_key_that_needs_the_code(app, memory, key):
    _, connection = await published(
        app, memory, queue="payments", unique=key, concurrency=Limit(1, key=key), rate="1/s"
    )
    for given, field in (({}, "unique"), ({"unique": "a"}, "limit_key"), ({"limit_key": None}, "unique")):
        with pytest.raises(InvalidInput, match=f'would lack the option .* send "{field}"'):
            await by_name(connection, "ann", 5, **given)
    job = await by_name(connection, "ann", 5, unique=None, limit_key=None)
    assert (job.queue, job.unique_key, job.start) == ("payments", "", None)
    assert (await run(connection, find_task("charge"))).unknown == ("unique", "concurrency", "rate")


def of_customer(customer, cents):
    return customer


@pytest.mark.parametrize(
    ("options", "field"),
    [
        ({"unique": of_customer, "unique_for": 60}, "unique"),
        ({"unique": of_customer, "debounce": 5}, "unique"),
        ({"tenant": of_customer}, "tenant"),
        ({"ordered": of_customer, "rate": "1/s"}, "ordered"),
        ({"concurrency": Limit(2, key=of_customer, group="bank"), "rate": "1/s"}, "limit_key"),
    ],
)
async def test_key_of_a_request_gives_the_job_that_the_code_would_enqueue(app, memory, options, field):
    task, connection = await published(app, memory, **options)
    with pytest.raises(InvalidInput, match=f'send "{field}"'):
        await by_name(connection, "{ann}", 5)
    assert await by_name(connection, "{ann}", 5, **{field: "{ann}"}) == task.new_job("{ann}", 5)


async def test_limit_that_an_earlier_release_has_not_published_is_never_dropped_silently(app, memory):
    _, connection = await published(app, memory, concurrency=Limit(2, key=of_customer))
    stored = json.loads((await connection.query("hash_value", {"key": KEY, "field": "charge"})).value)
    del stored["keyless"]
    await connection.submit(SetRangeInHash(KEY, (("charge", json.dumps(stored)),)))
    with pytest.raises(InvalidInput, match="first start a worker of this version"):
        await by_name(connection, "ann", 5, limit_key="ann")
    assert (await by_name(connection, "ann", 5, limit_key=None)).start is None


@pytest.mark.parametrize("option", ["unique", "tenant", "concurrency", "ordered"])
async def test_edit_cannot_change_an_argument_of_which_a_key_was_made(app, memory, option):
    key = Limit(1, key="{customer}") if option == "concurrency" else "{customer}"
    task, connection = await published(app, memory, **{option: key})
    (job_id,) = await connection.submit(EnqueueJobs((task.new_job("ann", 5),)))
    with pytest.raises(InvalidInput, match="was made of the argument customer"):
        await run(connection, edit_job("eve", job_id, ["bob", 5], {}))
    with pytest.raises(InvalidInput, match="missing a required argument: 'cents'"):
        await run(connection, edit_job("eve", job_id, ["ann"], {}))
    await run(connection, edit_job("eve", job_id, [], {"customer": "ann", "cents": 6}))
    assert shown_values(await run(connection, find_job(job_id))) == ([], {"customer": "ann", "cents": 6})


async def test_job_is_enqueued_by_name_even_if_its_arguments_do_not_fit_the_known_signature(app, memory):
    _, connection = await published(app, memory, queue="payments", unique="{cents}", hide=["customer"])
    with pytest.raises(InvalidInput, match=r"would lack the option unique .* 'cents'"):
        await by_name(connection, "ann")
    job = await by_name(connection, "ann", unique="5")
    assert (job.queue, dict(job.headers)[HIDDEN_HEADER]) == ("payments", "customer 0")


async def test_request_cannot_reveal_arguments_that_the_task_hides(app, memory):
    _, connection = await published(app, memory, hide=["cents"])
    job = await by_name(connection, "ann", 5, hide=["customer"])
    assert set(dict(job.headers)[HIDDEN_HEADER].split()) == {"customer", "0", "cents", "1"}


async def test_search_finds_positional_arguments_by_name_unless_they_are_hidden(app, memory):
    task, connection = await published(app, memory, hide=["cents"])
    ann, _ = await connection.submit(EnqueueJobs((task.new_job("ann", 5), task.new_job("bob", 5))))
    for text, ids in {"args.customer:ann": [ann], "args.cents:5": []}.items():
        rows, _ = await run(connection, search_page(read_search(text, 0), 9))
        assert [row.id for row in rows] == ids


@pytest.mark.parametrize("text", ["{", "[]", '{"parameters": [{"name": "a b", "kind": "x"}]}'])
async def test_unreadable_stored_task_description_is_ignored(memory, text):
    connection = memory.connect()
    await connection.submit(SetRangeInHash(KEY, (("charge", text),)))
    assert (await by_name(connection, 1)).queue == "default"


class Login(BaseModel):
    user: str
    password: SecretStr | None = None


async def log_in(login: Login): ...


@pytest.mark.parametrize("way", ["by name", "with the app", "from code", "edit"])
async def test_json_for_a_secret_field_reaches_the_task_and_is_not_shown(app, memory, way):
    task = app.task(log_in)
    connection = memory.connect()
    await run(connection, publish(app.tasks))
    args = [{"user": "ann", "password": "PW-new"}]
    request = JobRequest(task="log_in", args=args, kwargs={}, options={})
    jobs = {
        "by name": (await run(connection, prepare_jobs([request], None))).jobs[0],
        "with the app": new_job(request, task),
        "from code": task.new_job(*args),
        "edit": task.new_job(Login(user="ann")),
    }
    (job_id,) = await connection.submit(EnqueueJobs((jobs[way],)))
    if way == "edit":
        await run(connection, edit_job("ann", job_id, args, {}))
    row = await run(connection, find_job(job_id))
    assert "PW-" not in str(shown_values(row))
    assert job_arguments(log_in, row.args)[0] == [Login(user="ann", password="PW-new")]
