"""Arguments that people do not see."""

from __future__ import annotations

import json

import pytest

from quorker import App, Retry
from quorker.admin.enqueueing import JobRequest, new_job
from quorker.cli import main
from quorker.values.hidden import SHOWN, shown_values
from quorker_core.errors import InvalidInput
from quorker_jepsen_like.waiting import until

SECRET = "s3cret-token"


@pytest.fixture
def app():
    app = App("shop")

    @app.task(hide=["token"])
    async def charge(order_id, token, note=""):
        return token

    return app


@pytest.mark.trio
async def test_task_gets_the_real_values_of_hidden_arguments(app, tmp_path):
    async with app.node(tmp_path, profile="fast"):
        job = await app.tasks["charge"].aenqueue(1, SECRET)
        assert await job.aresult(timeout=20) == SECRET
        assert (await app.monitoring.ajob(job.id)).summary.args == (1, SECRET)
        # A search cannot be used to guess the secret.
        assert not (await app.monitoring.ajobs(where={"token": SECRET})).items


@pytest.mark.slow
def test_commands_hide_arguments_without_the_code_of_the_task(app, tmp_path, capsys):
    with app.node(tmp_path, listen="127.0.0.1:0", profile="fast", workers=0) as node:
        charge = app.tasks["charge"].using(retry=Retry(max=1))
        ids = [charge.enqueue(1, SECRET).id, charge.enqueue(2, token=SECRET, note="x").id]
        address = ("--address", node.address)
        assert main(["job", "enqueue", "other", SECRET, "--hide", "0", "--unchecked", *address]) == 0
        capsys.readouterr()
        assert main(["job", "ls", *address]) == 0
        listed = capsys.readouterr().out
        for call in ("charge(1, <hidden>)", "charge(2, token=<hidden>, note='x')", "other(<hidden>)"):
            assert call in listed
        assert main(["job", "show", *ids, *address]) == 0
        assert main(["job", "ls", "-o", "json", *address]) == 0
        assert main(["job", "show", ids[0], "-o", "json", *address]) == 0
        printed = capsys.readouterr().out
        assert SECRET not in listed + printed
        assert json.loads(printed[printed.rindex("\n{") :])["args"] == [1, "<hidden>"]


def test_recurring_jobs_hide_their_arguments_too(tmp_path, capsys):
    app = App("shop")

    @app.recurring("0 3 * * *", hide=["token"], kwargs={"token": SECRET})
    async def sync(token):
        pass

    with app.node(tmp_path, listen="127.0.0.1:0", profile="fast", workers=0) as node:
        until(app.schedules.list, "the declared recurring job")
        for command in ("ls", "show sync", "ls -o json"):
            assert main(["cron", *command.split(), "--address", node.address]) == 0
            printed = capsys.readouterr().out
            assert (SECRET in printed, "<hidden>" in printed) == (False, True)


def test_hide_option_refuses_a_name_that_is_not_a_parameter_of_the_task():
    app = App("shop")
    with pytest.raises(InvalidInput, match=r"no argument 'tokn'\. It has: token"):

        @app.task(hide=["tokn"])
        async def charge(token):
            pass

    with pytest.raises(InvalidInput, match="hide"):

        @app.task(hide="token")
        async def refund(token):
            pass


@pytest.mark.parametrize(
    ("hide", "args", "kwargs"),
    [
        (["kwargs"], [1, 2, 3], {"note": 4, "first": SHOWN, "token": SHOWN}),
        (["args"], [1, SHOWN, SHOWN], {"note": 4, "first": 5, "token": 6}),
        (["kwargs", "note"], [1, 2, 3], {"note": SHOWN, "first": SHOWN, "token": SHOWN}),
    ],
)
def test_hiding_args_or_kwargs_hides_every_value_that_they_collect(app, hide, args, kwargs):
    async def call(first, /, *args, note="", **kwargs): ...

    def shown(job):
        return shown_values({"args": job.args, "args_size": len(job.args), "headers": dict(job.headers)})

    given = {"note": 4, "first": 5, "token": 6}
    assert shown(app.task(name="hides", hide=hide)(call).call(1, 2, 3, **given).job) == (args, kwargs)
    request = JobRequest(task="shows", args=[1, 2, 3], kwargs=given, options={"hide": hide})
    assert shown(new_job(request, app.task(name="shows")(call))) == (args, kwargs)
