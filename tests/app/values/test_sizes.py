"""A value means the same at every size, and a large one is not converted on the loop of leases."""

import sqlite3
import threading
from collections import OrderedDict
from dataclasses import dataclass
from datetime import datetime
from zoneinfo import ZoneInfo

import msgpack
import pytest
import trio
from pydantic import BaseModel, create_model

from quorker import App, BadPayload, current_job
from quorker.admin.editing import edit_job
from quorker.client.operations import run_sync
from quorker.values.payload import decode_call, decode_result
from quorker.values.typed_values import checked_value, packed_arguments, packed_value, typed_arguments
from tests.app.values.test_kinds import as_argument
from tests.support.value_kinds import portrait

NOON = datetime(2027, 7, 1, 12, tzinfo=ZoneInfo("Europe/Oslo"))


class Patch(BaseModel):
    id: int
    at: datetime | None = None
    email: str | None = None


def update(note: str, patches: list[Patch], more: list[Patch] = ()): ...


def patches(count):
    return [Patch(id=at, at=NOON) if at % 2 else Patch(id=at, email="a") for at in range(count)]


def test_long_lists_keep_unset_fields_and_zones_in_a_table_that_other_readers_ignore(caplog):
    sent = ["a", patches(700)], {"more": patches(701)[1:]}
    packed = packed_arguments(update, *sent, 2**16)
    assert portrait(typed_arguments(update, *decode_call(packed))) == portrait(sent)
    assert msgpack.unpackb(packed)[0][1] == [each.model_dump(mode="json") for each in sent[0][1]]
    assert not caplog.text


@pytest.mark.parametrize("count", [500, 1400])
def test_long_signal_keeps_unset_fields_and_zones(count, caplog):
    packed = packed_value(sent := patches(count), "signal", 2**16)
    assert portrait(checked_value(decode_result(packed), list[Patch], "signal")) == portrait(sent)
    assert not caplog.text


def test_arguments_whose_unset_fields_do_not_fit_are_refused():
    sent = ["a", patches(100)]
    size = len(msgpack.packb(msgpack.unpackb(packed_arguments(update, sent, {}, 2**16))))
    with pytest.raises(
        BadPayload, match=r"would change, because it is too close to the size limit .* App\(large_values"
    ):
        packed_arguments(update, sent, {}, size)


def test_job_with_a_table_can_be_edited():
    app, sent = App("shop"), patches(1000)

    @app.task
    async def count(note: str, items: list[Patch]) -> list[object]:
        return [note, portrait(items) == portrait(sent)]

    with app.testing():
        job = count.enqueue("old", sent)
        edited = ["new", [each.model_dump(mode="json") for each in sent]]
        run_sync(app, "edit", edit_job("ann", job.id, edited, {}))
        assert job.result() == ["new", True]


def test_damaged_table_is_a_bad_payload():
    packed = packed_arguments(update, ["a", patches(1000)], {}, 2**16)
    with pytest.raises(BadPayload, match="damaged"):
        decode_call(packed.replace(b"\x78\x9c", b"\x78\x00", 1))


def test_unset_fields_arrive_in_a_subclass_of_dict():
    kind = create_model("Patches", by_name=(OrderedDict[str, Patch], ...))
    sent = kind(by_name={"a": Patch(id=1)})
    assert portrait(as_argument(sent, kind)) == portrait(sent)


def test_classes_of_one_name_in_a_union_are_not_confused():
    first, second = create_model("Event", count=(int, 0)), create_model("Event", name=(str, ...))
    assert as_argument(second(name="a"), first | second) == second(name="a")


@pytest.mark.slow
def test_large_value_may_use_objects_of_the_callers_thread(tmp_path):
    app, local, database = App("shop", runs_in="trio"), threading.local(), sqlite3.connect(":memory:")
    local.shop = "north"

    @dataclass
    class Row:
        name: str

        def __post_init__(self):
            database.execute("select 1")

    @app.task(unique=lambda rows: local.shop)
    async def echo(rows: list[Row]) -> list[Row]:
        return rows

    async def run():
        async with app.node(tmp_path / "data", workers=1):
            job = await echo.aenqueue(rows := [Row(f"row number {at}") for at in range(1500)])
            assert await job.aresult(60) == rows

    trio.run(run)
    database.close()


@pytest.mark.slow
def test_job_gets_its_arguments_as_they_were_at_the_call(tmp_path):
    app, numbers = App("shop", runs_in="trio"), [*range(2000)]

    @app.task
    async def count(numbers: list[int]) -> int:
        return len(numbers)

    async def run():
        async with app.node(tmp_path / "data", workers=1):
            trio.lowlevel.current_trio_token().run_sync_soon(numbers.clear)
            job = await count.aenqueue(numbers)
            assert await job.aresult(60) == 2000

    trio.run(run)


threads = []


@dataclass
class Watched:
    name: str

    def __post_init__(self):
        threads.append(threading.current_thread())


@pytest.mark.slow
@pytest.mark.parametrize(("count", "is_on_loop"), [(2, True), (1500, False)])
@pytest.mark.parametrize("durable", [False, True])
def test_only_small_values_are_converted_on_the_loop(tmp_path, durable, count, is_on_loop):
    app = App("shop", runs_in="trio")

    @app.step
    async def keep(items: list[Watched]) -> list[Watched]:
        return items

    @app.task(durable=durable)
    async def echo(items: list[Watched]) -> list[Watched]:
        if durable:
            await current_job.apublish("items", items)
        return await keep(items) if durable else items

    items = [Watched(f"item number {at}") for at in range(count)]
    threads.clear()

    async def run():
        async with app.node(tmp_path / "data", workers=1):
            job = await (echo.aenqueue(items) if is_on_loop else trio.to_thread.run_sync(echo.enqueue, items))
            assert await job.aresult(60) == items

    trio.run(run)
    assert {each is threading.current_thread() for each in threads} == {is_on_loop}
