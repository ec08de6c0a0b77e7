"""An edit stores exactly what it says, or it is refused and the job keeps its arguments."""

import html
import re
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from urllib.parse import urlencode
from zoneinfo import ZoneInfo

import msgpack
import pytest
import trio
from celery import Celery
from dramatiq import Message

from quorker import Limit
from quorker.contrib.dramatiq import QuorkerBroker
from tests.support.dashboard_login import fresh_form

pytestmark = [pytest.mark.slow, pytest.mark.trio]
OWN = {"Sec-Fetch-Site": "same-origin"}
JSON_VALUES = [
    "100\u00a0EUR",
    '</textarea> &amp; \\xa0 "quoted"\r\n\t\x00\x7f',
    "\u200b\u202e\ue000\U000e0001 \U0001f600 ä",
    "<hidden>",
    2**64 - 1,
    -(2**63),
    2**53 + 1,
    [1, 1.0, True, -0.0, 0.1, 5e-324, 1e308, None],
    {"bytes": "00ff", "1": {}},
]
OTHER_VALUES = [
    b"\x00\xff",
    {1: "one", None: [b"two"]},
    float("-inf"),
    msgpack.Timestamp(1_700_000_000, 5),
    msgpack.ExtType(5, b"data"),
]


@pytest.fixture
def anything(shop):
    @shop.task
    async def anything(*args, **kwargs) -> None: ...

    return anything


async def form_of(browser, job):
    answer = await browser.get(f"/jobs/{job.id}/edit")
    assert answer.status_code == 200, answer.text
    areas = re.findall(r'(?s)<textarea[^>]* name="(\w+)"[^>]*>(.*?)</textarea>', answer.text)
    return {name: html.unescape(text).replace("\n", "\r\n") for name, text in areas}


async def stored(shop, job):
    """Return the arguments as text, in which 1, 1.0 and True differ."""
    summary = (await shop.monitoring.ajob(job.id)).summary
    return repr((list(summary.args), summary.kwargs))


async def refusal(browser, job, **body):
    answer = await browser.post(f"/api/v1/jobs/{job.id}/edit", json=body)
    assert answer.status_code == 400, (body, answer.text)
    return answer.json()["error"]["message"]


async def test_editing_one_argument_leaves_the_other_arguments_unchanged(shop, anything, open_dashboard):
    async with open_dashboard(workers=0) as browser:
        for value in JSON_VALUES + OTHER_VALUES:
            job = await anything.aenqueue(value, "before", named=value)
            form = await form_of(browser, job)
            form["args"] = form["args"].replace("before", "form")
            answer = await browser.post(f"/jobs/{job.id}/edit", data=form, headers=OWN)
            assert answer.status_code == 303, answer.text
            assert await stored(shop, job) == repr(([value, "form"], {"named": value}))

            shown = (await browser.get(f"/api/v1/jobs/{job.id}")).json()
            body = {"args": [shown["args"][0], "api"], "kwargs": shown["kwargs"]}
            assert (await browser.post(f"/api/v1/jobs/{job.id}/edit", json=body)).status_code == 200
            assert await stored(shop, job) == repr(([value, "api"], {"named": value}))


async def test_typed_arguments_reach_the_task_with_their_types(shop, open_dashboard):
    @shop.task
    async def bill(at: datetime, amount: Decimal) -> str:
        return repr((at, amount))

    async with open_dashboard() as browser:
        job = await bill.using(delay=3600).aenqueue(datetime(2020, 1, 2, tzinfo=UTC), Decimal("9.90"))
        form = await form_of(browser, job)
        form["args"] = form["args"].replace("2020", "2021")
        await browser.post(f"/jobs/{job.id}/edit", data=form, headers=OWN)
        await job.arequeue()
        assert await job.aresult(timeout=20) == repr((datetime(2021, 1, 2, tzinfo=UTC), Decimal("9.90")))


async def test_values_that_json_cannot_express_are_not_converted(shop, anything, open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        job = await anything.aenqueue(b"\x01", counts={1: 2})
        before, data, counts = await stored(shop, job), {"bytes": "01"}, {"counts": {"1": 2}}
        assert "args[0], counts" in see((await browser.get(f"/jobs/{job.id}/edit")).text).text
        for args, kwargs, name in (
            ([{"bytes": "02"}], counts, "args[0]"),
            ([data], {"counts": {"1": 3}}, "counts"),
            ([], {"data": data, **counts}, "args[0]"),
            ([7, data], counts, "args[1]"),
        ):
            assert name in await refusal(browser, job, args=args, kwargs=kwargs)
        assert await stored(shop, job) == before
        await browser.post(f"/api/v1/jobs/{job.id}/edit", json={"args": [None], "kwargs": counts})
        assert await stored(shop, job) == repr(([None], {"counts": {1: 2}}))


async def test_placeholder_of_a_hidden_argument_is_never_stored(shop, open_dashboard):
    @shop.task(hide=["token"])
    async def sync(account: int, token: str) -> None: ...

    async with open_dashboard(workers=0) as browser:
        job = await sync.aenqueue(1, "secret")
        for args, kwargs in (
            ([], {"account": 2, "token": "<hidden>"}),
            (["<hidden>"], {}),
            ([1, {"bearer": ["<hidden>"]}], {}),
        ):
            message = await refusal(browser, job, args=args, kwargs=kwargs)
            assert "<hidden>" in message
            assert "secret" not in message
        assert await stored(shop, job) == repr(([1, "secret"], {}))
        await browser.post(f"/api/v1/jobs/{job.id}/edit", json={"args": [1, "another"]})
        assert await stored(shop, job) == repr(([1, "another"], {}))


async def test_missing_or_ambiguous_input_changes_nothing(shop, anything, open_dashboard):
    async with open_dashboard(workers=0) as browser:
        job = await anything.aenqueue(7, cents=990)
        assert "kwargs is missing" in await refusal(browser, job, args=[8])
        assert "args is missing" in await refusal(browser, job, args=None, kwargs={"cents": 99})
        assert "is missing" in await refusal(browser, job)
        for path, body, text in (
            ("", b"", "is missing"),
            ("", b"args=[8]", "kwargs is missing"),
            ("", b"args=[8]&args=[9]&kwargs={}", "twice"),
            ("", b'args=["%ff"]&kwargs={}', "UTF-8"),
            ("", b'args=[8]&kwargs={"cents":1,"cents":2}', "twice"),
            ("", b"args=[1e999]&kwargs={}", "1e999"),
            ("", b"args=[18446744073709551616]&kwargs={}", "64 bits"),
            ("/api/v1", b'{"args": [8], "kwargs": {"cents": 1, "cents": 2}}', "twice"),
        ):
            form = await fresh_form(browser, f"/jobs/{job.id}/edit")
            hidden = b"" if path else f"{urlencode(form)}&".encode()
            answer = await browser.post(f"{path}/jobs/{job.id}/edit", content=hidden + body, headers=OWN)
            assert (answer.status_code, text in answer.text) == (400, True), body
        assert await stored(shop, job) == repr(([7], {"cents": 990}))
        await browser.post(f"/api/v1/jobs/{job.id}/edit", json={"args": [], "kwargs": {}})
        assert await stored(shop, job) == repr(([], {}))


async def test_page_names_the_keys_that_an_edit_does_not_change(shop, open_dashboard, see):
    @shop.task(concurrency=Limit(1, key="{customer}"))
    async def export(customer: str) -> None: ...

    async with open_dashboard(workers=0) as browser:
        job = await export.using(unique="export-ada").aenqueue("ada")
        text = see((await browser.get(f"/jobs/{job.id}/edit")).text).text
        assert f"limit key stays {(await shop.monitoring.ajob(job.id)).limit_key}" in text
        assert "unique key stays export-ada" in text


def send_messages(url):
    with Celery("shop", broker=url, set_as_current=False) as app:
        app.send_task("shop.refund", (990,))
    broker = QuorkerBroker(url)
    broker.enqueue(Message("default", "refund", (990,), {}, {}))
    broker.close()


async def test_messages_of_celery_and_dramatiq_cannot_be_edited(shop, open_dashboard_of, see, tmp_path):
    node = shop.node(tmp_path, listen="127.0.0.1:0", profile="fast", workers=0)
    async with node as opened, open_dashboard_of(opened.address) as browser:
        await trio.to_thread.run_sync(send_messages, f"quorker://{opened.address}")
        jobs = (await shop.monitoring.ajobs()).items
        assert len(jobs) == 2
        for job in jobs:
            before, path = await stored(shop, job), f"/jobs/{job.id}"
            assert "Edit…" not in see((await browser.get(path)).text).text
            for answer in (
                await browser.get(f"{path}/edit"),
                await browser.post(f"{path}/edit", data={"args": "[99]", "kwargs": "{}"}, headers=OWN),
                await browser.post(f"/api/v1{path}/edit", json={"args": [99], "kwargs": {}}),
            ):
                assert (answer.status_code, "Celery or Dramatiq" in answer.text) == (409, True)
            assert await stored(shop, job) == before


@dataclass
class Visit:
    at: datetime
    guests: int


@pytest.mark.parametrize(
    ("entered", "arrives"),
    [
        ("2027-01-05T10:00:00+01:00", "2027-01-05 10:00 CET"),
        ("2027-07-05 10:00+02:00", "2027-07-05 10:00 CEST"),
        ("2027-07-05T10:00:00+01:00", "2027-07-05 11:00 CEST"),
        ("2027-01-05T10:00:00Z", "2027-01-05 10:00 UTC"),
    ],
)
async def test_edited_datetime_keeps_its_zone_unless_it_gets_a_foreign_offset(
    shop, open_dashboard, entered, arrives
):
    @shop.task
    async def book(at: datetime, times: list[datetime], visit: Visit) -> list[str]:
        return [f"{each:%F %R %Z}" for each in (at, *times, visit.at)]

    at = datetime(2027, 1, 2, 10, tzinfo=ZoneInfo("Europe/Berlin"))
    async with open_dashboard() as browser:
        job = await book.using(delay=3600).aenqueue(at, [at], Visit(at, 2))
        form = await form_of(browser, job)
        form["args"] = form["args"].replace(at.isoformat(), entered)
        await browser.post(f"/jobs/{job.id}/edit", data=form, headers=OWN)
        await job.arequeue()
        assert await job.aresult(timeout=20) == [arrives] * 3


@pytest.mark.parametrize(
    ("old", "new", "doubt"),
    [
        ("41", '"41"', "args[0] was a number and would become text"),
        ("42", "[]", "args[1].guests was a number and would become a list"),
        ('"guests"', '"people"', "args[1] would lack its field guests"),
    ],
)
async def test_edit_that_the_task_may_not_accept_is_saved_only_after_a_warning(
    shop, open_dashboard, see, old, new, doubt
):
    @shop.task
    async def book(table: int, visit: Visit) -> None: ...

    async with open_dashboard() as browser:
        job = await book.using(delay=3600).aenqueue(41, Visit(datetime(2027, 1, 2, tzinfo=UTC), 42))
        before = await stored(shop, job)
        form = await form_of(browser, job)
        form["args"] = form["args"].replace(old, new)
        page = see((await browser.post(f"/jobs/{job.id}/edit", data=form, headers=OWN)).text)
        assert doubt in page.text
        assert await stored(shop, job) == before
        (form["warned"],) = [it["value"] for _, it in page.tags if it.get("name") == "warned"]
        assert (await browser.post(f"/jobs/{job.id}/edit", data=form, headers=OWN)).status_code == 303
        assert await stored(shop, job) != before
