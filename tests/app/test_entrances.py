"""Every option at every entrance, with None, zero and a template.

A value must be followed, refused or warned about. To see what happens in each case, run
`pytest -s tests/app/test_entrances.py -k table`.
"""

import logging
from dataclasses import fields
from datetime import UTC, datetime

import pytest
import sqlalchemy as sa

from quorker import App, Enqueuing, InvalidInput, Retry
from quorker.admin.enqueueing import new_job, surprises
from quorker.cli.enqueueing import EnqueueOptions, job_request
from quorker.contrib.django.registering import DjangoTaskOptions
from quorker.contrib.sqlalchemy import Outbox
from quorker.dashboard.api import schemas
from quorker.dashboard.api.jobs import _job_request
from quorker.options import OPTIONS, options_at
from quorker.outbox import KEY_PREFIX
from quorker.task_options import RecurringOptions, TaskOptions, UsingOptions
from quorker.values import differences

pytestmark = pytest.mark.slow

JOB_ID, TEMPLATE = "0000000000001", "{user}"
OWN = {
    "queue": "mail", "priority": 5, "timeout": 60, "retry": Retry(max=3), "retention": 60, "unique": "own",
    "unique_for": 60, "unique_while": "queued", "tenant": "own", "concurrency": 2, "mutex": True, "rate": "1/s",
    "ordered": "own", "debounce": 60, "expires": 60, "delay": 60, "at": datetime(2030, 1, 1, tzinfo=UTC),
    "after": JOB_ID, "on": "any", "batch": JOB_ID, "tags": ["own"], "headers": {"own": "1"}, "hide": ["user"],
    "enqueue_timeout": 60, "enqueue_on_commit": False, "unique_group": "own",
}  # fmt: skip
"""The value that the task has before an entrance overrides it."""
BESIDE = {name: {"unique": "key"} for name in ("unique_for", "unique_while", "debounce")}
SPELLING = {"cli": {"retry": "retries", "timeout": "job_timeout"}, "http": {"retry": "retries"}}


def mail(user):
    pass


def task_with(name, *, has_own):
    """Return a task that has the option, or lacks it."""
    own = {**BESIDE.get(name, {}), **({name: OWN[name]} if has_own else {})}
    declared = {each: own.pop(each) for each in [*own] if each in options_at("task")}
    return App("shop").task(**declared)(mail).using(**own)


def how_sent(task):
    """Return the options that are not part of the job, or None if they have their defaults."""
    return task.options.enqueue_seconds if task.options.enqueue_on_commit else "at once"


def job_of(task):
    return task.new_job(7), how_sent(task)


def at_task(task, given):
    (name,) = given
    return job_of(App("shop").task(**BESIDE.get(name, {}), **given)(mail))


def at_using(task, given):
    return job_of(task.using(**given))


def at_filter(task, given):
    call = Enqueuing(task.new_job(7), task)
    call.change(**given)
    job = call.job
    return job._replace(start=job.start if job.start and job.start != type(job.start)() else None), None


def at_schedule(task, given):
    app = task.host if "hide" not in given else App("shop")
    app.recurring(every=60, args=[7], **given)(task if app is task.host else mail)
    job = app.declared["mail"].command.job
    return job._replace(headers=job.headers[:-1]), None  # The last header names the app.


def by_name(task, request):
    for warning in surprises(request, task):
        logging.getLogger("quorker").warning(warning)
    return new_job(request, task), None


def at_cli(task, given):
    return by_name(task, job_request("mail", [7], {}, EnqueueOptions(**given)))


def at_http(task, given):
    return by_name(task, _job_request({"task": "mail", "args": [7], **given}, None))


def at_outbox(task, given):
    """Return the job as a relay reads it, without the key that the outbox has added."""
    engine, used = sa.create_engine("sqlite://"), task.using(**given)
    outbox = Outbox(task.host, engine, metadata := sa.MetaData())
    try:
        with engine.begin() as connection:
            metadata.create_all(connection)
            outbox.add(connection, used, 7)
        with outbox.open_table() as table:
            ((job,),) = [row.decode() for row in table.read(2, ())]
    finally:
        engine.dispose()
    if job.unique_key.startswith(KEY_PREFIX):
        job = job._replace(unique_key="", unique_ms=used.options.unique_ms)
    return job, how_sent(used)


ENTRANCES = {
    "task": at_task, "using": at_using, "filter": at_filter, "schedule": at_schedule, "cli": at_cli, "http": at_http,
    "outbox": at_outbox,
}  # fmt: skip


def outcome(entrance, name, value, caplog):
    """Return one word for what an entrance does with a value."""
    if value is None and entrance == "cli":
        return "n/a"  # A command line can only leave a flag out.
    if name == "hide" and value is None:
        return "n/a" if entrance == "http" else "unset"  # A job cannot hide less than its task.
    if name == "headers" and (value, entrance) == (None, "filter"):
        return "n/a"  # A filter only adds headers.
    task = task_with(name, has_own=entrance != "task")
    differences._log_once.cache_clear()
    caplog.clear()
    try:
        made = ENTRANCES[entrance](task, {SPELLING.get(entrance, {}).get(name, name): value})
    except InvalidInput:
        return "refused"
    if caplog.records:
        return "warned"
    unset = job_of(task_with(name, has_own=False))
    if name == "enqueue_on_commit" and value == 0:  # Its only other value is that of the task.
        return "LOST" if made == unset else "followed"
    if value is None:
        return "LOST" if made != unset else "unset" if entrance == "task" else "removed"
    if value == TEMPLATE:
        return "filled" if made == at_using(task_with(name, has_own=False), {name: "7"}) else "LOST"
    is_the_default = name in ("priority", "delay", "mutex")
    return (
        "followed"
        if (made == unset) == is_the_default and made != job_of(task_with(name, has_own=True))
        else "LOST"
    )


def test_table_of_options_and_entrances_loses_no_value(caplog):
    rows = [["None / 0 / {user}", *ENTRANCES]]
    for name in OPTIONS:
        cells = [
            " / ".join(outcome(entrance, name, value, caplog) for value in (None, 0, TEMPLATE))
            if name in options_at("using" if entrance == "outbox" else entrance)
            else "-"
            for entrance in ENTRANCES
        ]
        rows.append([name, *cells])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    table = "\n".join("  ".join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows)
    print(f"\n{table}")
    assert "LOST" not in table


@pytest.mark.parametrize("name", OPTIONS)
def test_outbox_keeps_an_option_or_refuses_it(name):
    task = task_with(name, has_own=True)
    if name in ("unique", "unique_for", "unique_while", "debounce"):
        with pytest.raises(InvalidInput, match="an outbox cannot keep"):
            at_outbox(task, {})
    else:
        assert at_outbox(task, {}) == job_of(task)


def test_annotations_flags_and_schema_have_the_options_of_the_table():
    flags = {each.name for each in fields(EnqueueOptions)}
    found = {
        "task": TaskOptions.__optional_keys__,
        "using": UsingOptions.__optional_keys__,
        "schedule": RecurringOptions.__optional_keys__,
        "cli": flags,
        "http": schemas.JOB_OPTIONS.keys(),
    }
    no_options_of_jobs = {
        "task": {"name", "runs_in", "filters", "durable", "version", "children", "deadline"},
        "schedule": {"name", "runs_in", "every", "tz", "start_date", "end_date", "misfire", "grace"},
        "cli": {"kw", "app", "unchecked", "wait", "debounce_at_most", "limit_key"},
        "http": {"debounce_at_most", "limit_key"},
    }
    for entrance, names in found.items():
        declared = {SPELLING.get(entrance, {}).get(name, name) for name in options_at(entrance)}
        assert names - no_options_of_jobs.get(entrance, set()) == declared, entrance
    assert DjangoTaskOptions.__optional_keys__ ^ {*options_at("task")} == {
        "name",
        "filters",
        "queue",
        "priority",
    }


@pytest.mark.parametrize("entrance", ["using", "filter", "schedule", "http"])
def test_none_is_silent_if_the_task_lacks_the_option(entrance, caplog):
    differences._log_once.cache_clear()
    for name in {*options_at(entrance)} - {"at"}:
        given = {SPELLING.get(entrance, {}).get(name, name): None}
        ENTRANCES[entrance](task_with(name, has_own=False), given)
    assert not caplog.records


def test_zero_as_unique_for_frees_the_key(app, quorker):
    later = app.task(unique="mail:{user}", unique_for=0)(mail).using(delay="2h")
    first = later.enqueue(1)
    quorker.advance("1s")
    assert later.enqueue(1) != first


def test_zero_as_unique_for_leaves_a_debounce_in_force(app, caplog):
    differences._log_once.cache_clear()
    assert app.task(unique="key", debounce=5, unique_for=0)(mail).new_job(1).start.debounce
    assert "unique_for=0 has no effect" in caplog.text
