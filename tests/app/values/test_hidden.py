"""Arguments that people do not see."""

import json
import stat
import traceback
from dataclasses import dataclass
from datetime import date
from enum import Enum
from ipaddress import IPv4Address
from typing import TypedDict
from uuid import UUID

import pytest
import trio
from pydantic import BaseModel, field_validator

from quorker import NO_RETRY, App, Limit, Ordered, Rate, Retry
from quorker.admin.enqueueing import JobRequest, new_job
from quorker.cli import main
from quorker.dashboard.api.parsing import field_value
from quorker.errors import BadPayload
from quorker.values import folders
from quorker.values.conversion import to_type
from quorker.values.hidden import SHOWN, shown_values
from quorker.values.typed_values import checked_value
from quorker_core.errors import InvalidInput, Rejected
from quorker_jepsen_like.waiting import poll, until
from tests.app.dashboard.conftest import dashboard_of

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


class Login(BaseModel):
    user: str
    password: str
    server: IPv4Address

    @field_validator("password")
    @classmethod
    def is_long(cls, password):
        raise ValueError(f"{password} is too short")


@dataclass
class Pin:
    digits: str

    def __post_init__(self):
        raise ValueError(f"{self.digits!r} has no digits")


@pytest.mark.parametrize(
    ("wanted", "data", "reason"),
    [
        (Login, {"user": "x" * 200, "password": SECRET}, "password: .* is too short; server: Field required"),
        (list[Login], [{"user": [SECRET]}], "user: Input should be a valid string"),
        (Pin, {"digits": SECRET}, "has no digits"),
        (Pin, SECRET, "Expected `object`, got `str`"),
        (Enum("Plan", {"FREE": "free"}), SECRET, "Invalid enum value"),
        (IPv4Address, SECRET, "Expected 4 octets"),
    ],
)
def test_error_of_a_conversion_has_the_reason_but_no_value(wanted, data, reason):
    with pytest.raises(BadPayload, match=reason) as raised:
        to_type(data, wanted, "login")
    assert SECRET not in "".join(traceback.format_exception(raised.value))


class Wallet(BaseModel, extra="forbid"):
    cards: dict[str, int] = {}
    weights: dict[str, float] = {}
    by_number: dict[int, int] = {}


class Bag(BaseModel, extra="allow"):
    pass


class Purse(TypedDict):
    day: date


@dataclass
class Safe:
    cards: dict[str, int]

    def __post_init__(self):
        if not all(self.cards.values()):
            raise ValueError(f"{[*self.cards]} are empty")


@pytest.mark.parametrize(
    ("wanted", "data", "reason"),
    [
        (dict[str, date | UUID], {"a": "2027-01-01", SECRET: 5}, r"token\[<key 2>\] is no"),
        (dict[date, int], {SECRET: 5}, "Invalid RFC3339"),
        (Wallet, {"cards": {SECRET: "x"}}, "cards.<key>: Input should be a valid integer"),
        (Wallet, {"cards": {"q": "x"}}, "cards.<key>: Input"),
        (Wallet, {"by_number": {4111: "x"}}, "by_number.<key>: Input"),
        (list[Wallet], [{SECRET: 1}], "<key>: Extra inputs"),
        (Safe, {"cards": {SECRET: 0}}, r"\[<key>\] are empty"),
        (Purse, {"day": 5}, r"\$.day"),
    ],
)
def test_error_of_a_conversion_names_fields_but_no_key_of_a_dict(wanted, data, reason):
    with pytest.raises(BadPayload, match=reason) as raised:
        to_type(data, wanted, "token")
    assert SECRET not in "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize(
    ("wanted", "value"),
    [
        (dict, {SECRET: {1}}),
        (dict, {(SECRET,): 1}),
        (dict, {SECRET + "\ud800": 1}),
        (dict[str, date], {SECRET: "soon"}),
        (dict[str, date], {SECRET: object()}),
        (dict[str, Safe], {SECRET: Wallet()}),
        (Wallet, Wallet(weights={SECRET: float("nan")})),
        (Wallet, Wallet.model_construct(cards={SECRET: "x"})),
        (Bag, Bag(**{SECRET: {1}})),
        (Safe, {"cards": {}, SECRET: 1}),
    ],
)
@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_refusal_of_a_hidden_dict_names_none_of_its_keys(wanted, value):
    def pay(token): ...

    pay.__annotations__["token"] = wanted
    with pytest.raises(BadPayload) as raised:
        App("shop").task(name="pay", hide=["token"])(pay).new_job(value)
    assert SECRET not in "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize("key", ["{token}" + "x" * 2000, int, lambda token: [token]])
def test_error_about_a_key_has_no_value(key):
    app = App("shop")

    @app.task(hide=["token"], unique=key)
    async def charge(token):
        pass

    with pytest.raises(InvalidInput, match="unique key") as raised:
        charge.new_job(SECRET)
    assert SECRET not in "".join(traceback.format_exception(raised.value))


def test_error_about_a_misplaced_call_signal_or_request_has_no_value():
    app = App("shop")

    @app.task(name="charge", hide=["token"], unique="{token}")
    async def charge(token):
        pass

    call = charge.call(SECRET)
    assert repr(call.then(call)) == "Call('charge', parent=Call('charge'))"
    for mistake in (
        lambda: call.then([call]),
        lambda: charge.using(after=call),
        lambda: checked_value(SECRET, int, "the signal"),
        lambda: field_value({"args": {"token": SECRET}}, "args", list, "a list"),
    ):
        with pytest.raises((InvalidInput, BadPayload)) as raised:
            mistake()
        assert SECRET not in str(raised.value)


@pytest.mark.slow
@pytest.mark.trio
async def test_no_command_page_or_log_shows_a_key_with_a_hidden_argument(tmp_path, capsys, caplog):
    app = App("shop")
    hide = {"hide": ["token"], "retry": NO_RETRY}

    @app.task(name="full", **hide, concurrency=Limit(1, key="{token}"), unique="{token}:{n}")
    async def full(token, n):
        await trio.sleep_forever()

    @app.task(name="idle", **hide, rate=Rate(1, "1h", key=lambda token: token))
    async def idle(token):
        pass

    @app.task(name="held", **hide, ordered=Ordered("{token}", on_failure="hold"))
    async def held(token):
        raise ValueError

    @app.task(name="plain", **hide, rate=Rate(1, "1h", key="{user}"), unique="of-{user}")
    async def plain(token, user):
        pass

    async def is_held():
        return await app.limits.aheld() or None

    async with app.node(tmp_path, profile="fast", shutdown_timeout=0) as node:
        calls = [full.call(SECRET, 1), full.call(SECRET, 2), held.call(SECRET), held.call(SECRET)]
        jobs = await app.aenqueue_many([*calls, idle.call(SECRET), plain.call(SECRET, "ada")])
        for job in jobs[-2:]:
            await job.aresult(timeout=20)
        await poll(is_held, "the held key")
        ids = [job.id for job in jobs]
        commands = ["limit ls", "limit held", "job ls", "status", f"job show {' '.join(ids)}"]
        for words in (f"{command} {form}" for command in commands for form in ("", "-o json")):
            await trio.to_thread.run_sync(main, [*words.split(), "--address", node.address])
        shown = "".join(capsys.readouterr())
        paths = ["", "limits", "jobs", *(f"jobs/{each}{page}" for each in ids[1:4] for page in ("", "/edit"))]
        api = ["limits", "limits/held", "health", "jobs", "jobs.csv", "jobs.jsonl", f"jobs/{ids[1]}"]
        async with dashboard_of(node.address) as browser:
            for path in [*paths, *(f"api/v1/{each}" for each in api)]:
                shown += (await browser.get(f"/{path}")).raise_for_status().text
        with pytest.raises(Rejected, match="unique key <hidden> of") as refused:
            async with app.batch("more") as batch:
                await full.using(batch=batch).aenqueue(SECRET, 2)
        assert (await app.monitoring.ajob(ids[1])).unique_key == f"{SECRET}:2"
    assert not [line for line in f"{shown}{caplog.text}{refused.value}".splitlines() if SECRET in line]
    for text in ("full/<hidden>", "idle/<hidden>", "held/<hidden>", "plain/ada", "of-ada"):
        assert text in shown


@pytest.mark.slow
def test_recording_and_a_new_folder_for_large_values_are_private(tmp_path):
    (tmp_path / "old").mkdir()
    (tmp_path / "old").chmod(0o755)
    for name in ("old", "new"):
        folders.write(str(tmp_path / name), "a/b", b"")
    with App("shop").node(tmp_path / "data", record=tmp_path / "recording", workers=0):
        pass
    modes = [stat.S_IMODE((tmp_path / name).stat().st_mode) for name in ("old", "new", "recording")]
    assert modes == [0o755, 0o700, 0o600]
