"""Arguments and results are converted to the types of a task's annotations."""

import sys
from collections.abc import Awaitable, Generator, Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from io import FileIO
from threading import Thread
from typing import Any, Literal, NamedTuple, Never, Protocol, TypedDict, TypeVar
from uuid import UUID

import attrs
import pytest
from pydantic import BaseModel, ConfigDict, HttpUrl, SecretStr, computed_field, create_model
from pydantic.alias_generators import to_camel

from quorker import NO_RETRY, App, BadPayload, JobFailed
from quorker.values.payload import decode_call
from quorker.values.typed_values import typed_arguments, typed_result
from quorker_core.errors import ConfigurationError


class Size(Enum):
    SMALL = "s"
    LARGE = "l"


@dataclass
class Line:
    article: UUID
    size: Size
    price: Decimal = Decimal(0)
    raw: bytes = b""


@attrs.define
class Customer:
    number: int
    since: datetime


class Order(BaseModel):
    customer: int
    lines: list[Line]


class Guest(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, extra="forbid")
    guest_id: int

    @computed_field
    def label(self) -> str:
        return f"guest {self.guest_id}"


class Point(NamedTuple):
    x: int
    seen: date | None = None


LINE = Line(UUID(int=7), Size.LARGE, Decimal("9.90"), b"\xff")
SINCE = datetime(2027, 1, 2, 3, 4, 5, tzinfo=UTC)


def join(order: Order, customer: Customer | None, *tags: set[str], wait: timedelta = timedelta(0)) -> Order:
    assert (type(order), type(order.lines[0])) == (Order, Line)
    assert customer is None or customer.since == SINCE
    assert all(type(tag) is set for tag in tags)
    return Order(customer=len(tags) + int(wait.total_seconds()), lines=order.lines)


def plain(number: int, words: list[str]) -> list[str]:
    return words * number


def test_arguments_and_results_are_converted_back_to_their_annotated_classes() -> None:
    app = App("shop")
    task = app.task(join)
    with app.testing() as quorker:
        job = task.enqueue(
            Order(customer=1, lines=[LINE]), Customer(5, SINCE), {"a"}, {"b"}, wait=timedelta(hours=1)
        )
        quorker.run()
        assert job.result() == Order(customer=3602, lines=[LINE])
        assert app.job(job.id).result() == Order(customer=3602, lines=[LINE])
        without = task.enqueue(Order(customer=1, lines=[LINE]), None)
        quorker.run()
        assert without.result().customer == 0


def test_objects_are_encoded_as_primitive_data() -> None:
    packed = (
        App("shop").task(join).new_job(Order(customer=1, lines=[LINE]), None, wait=timedelta(seconds=90)).args
    )
    line = {"article": str(LINE.article), "size": "l", "price": "9.90", "raw": b"\xff"}
    assert decode_call(packed) == ([{"customer": 1, "lines": [line]}, None], {"wait": "PT90S"})


def test_primitive_data_of_other_programs_becomes_objects() -> None:
    """The command line sends such data."""
    app = App("shop")
    task = app.task(join)
    with app.testing() as quorker:
        job = task.enqueue({"customer": 1, "lines": [{"article": str(LINE.article), "size": "s"}]}, None)  # type: ignore[arg-type]
        quorker.run()
        assert job.result().lines == [Line(LINE.article, Size.SMALL)]


def carried(value: Any, wanted: Any) -> Any:
    """`value` after encoding and decoding as an argument with the annotation `wanted`."""

    def take(value: Any) -> None: ...

    take.__annotations__["value"] = wanted
    (packed,), _ = decode_call(App("shop").task(runs_in="thread")(take).new_job(value).args)
    return typed_arguments(take, [packed], {})[0][0]


def test_pydantic_aliases_and_computed_fields_survive() -> None:
    guest = Guest(guestId=7)  # type: ignore[call-arg]
    assert carried(guest, Guest) == guest
    assert carried([guest], list[Guest]) == [guest]


def test_pydantic_urls_survive_and_secrets_are_not_stored_masked() -> None:
    hook = create_model("Hook", url=(HttpUrl, ...))(url="https://shop.example/paid?order=7")
    assert carried(hook, type(hook)) == hook
    assert carried(hook.url, HttpUrl | Guest) == hook.url
    login = create_model("Login", password=(SecretStr, ...))(password="x")
    assert carried(login, type(login)).password.get_secret_value() == "x"


def test_union_of_types_that_are_stored_alike_keeps_the_type() -> None:
    assert carried("ann", UUID | str) == "ann"
    assert carried(LINE.article, UUID | str) == LINE.article
    assert carried(SINCE, date | datetime) == SINCE
    assert carried(SINCE.date(), date | datetime) == SINCE.date()
    assert carried({"a": [SINCE, None]}, dict[str, list[date | datetime | None]]) == {"a": [SINCE, None]}
    assert carried({LINE.article: SINCE}, dict[UUID, date | datetime]) == {LINE.article: SINCE}
    assert carried([1], list[int] | set[int]) == [1]
    assert carried({"a": 1}, dict[str, int] | Guest) == {"a": 1}
    with pytest.raises(BadPayload, match=r"args\[0\] is no datetime.date | uuid.UUID"):
        carried("ann", date | UUID)


def test_tuples_arrive_as_tuples() -> None:
    """Tuples are stored as lists, so they must be converted back."""
    assert carried(Point(1), Point) == Point(1)
    assert type(carried(Point(1), Point)) is Point
    assert carried([Point(1, SINCE.date())], list[Point]) == [Point(1, SINCE.date())]
    assert carried((LINE, 2), tuple[Line, int]) == (LINE, 2)
    assert carried((1, "a"), tuple[int, str]) == (1, "a")
    assert carried((1, 2, 3), tuple[int, ...]) == (1, 2, 3)
    assert carried(((1, 2), [3]), tuple) == ([1, 2], [3])
    assert carried({"a": [(1, 2)]}, dict[str, list[tuple[int, int]]]) == {"a": [(1, 2)]}
    assert carried((1, (2, None)), tuple[int, tuple[int, None]] | None) == (1, (2, None))
    assert carried([(1, 2)], list[tuple[int, int]] | str) == [(1, 2)]
    assert carried([1], tuple[int, ...] | list[int]) == [1]


def test_tuples_of_primitive_values_are_restored_without_msgspec(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "msgspec", None)
    assert carried((1, "a"), tuple[int, int]) == (1, "a")
    assert carried((1, 2, 3), tuple[int, int]) == (1, 2, 3)
    assert carried("ab", tuple[str, str]) == "ab"


@pytest.mark.parametrize(
    ("value", "wanted", "said"),
    [
        (
            SINCE,
            date,
            r"args\[0\] is no date: Expected `date`, got `datetime`: correct the value or its annotation$",
        ),
        ("green", Size, r"args\[0\] is no Size: Invalid enum value <value>"),
        ({"number": "x"}, Customer, r"args\[0\] is no Customer: Expected `int`, got `str` - at `\$\.number`"),
        (Point("x"), Point, r"args\[0\] is no Point: Expected `int`, got `str`"),  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]  # wrong on purpose
    ],
)
def test_arguments_that_the_worker_could_not_convert_are_refused_when_enqueueing(
    value: Any, wanted: Any, said: str
) -> None:
    with pytest.raises(BadPayload, match=said):
        carried(value, wanted)


def test_data_of_the_wrong_type_fails_the_job_and_names_its_location() -> None:
    """Another program or older code may have written such data."""
    app = App("shop")

    def register(kind: Any) -> Any:
        def greet(guest: Any) -> None: ...

        greet.__annotations__["guest"] = kind
        return app.task(retry=NO_RETRY)(greet)

    with app.testing() as quorker:
        job = register(dict).enqueue({"number": "x"})
        register(Customer)
        quorker.run()
        with pytest.raises(
            JobFailed, match=r"args\[0\] is no Customer: Expected `int`, got `str` - at `\$\.number`"
        ):
            job.result()


def test_object_for_an_untyped_parameter_is_refused() -> None:
    with pytest.raises(BadPayload, match=r"args\[0\]: Customer is not encodable; annotate its class"):
        App("shop").task(plain).new_job(Customer(1, SINCE), [])  # type: ignore[arg-type]


def test_arguments_and_results_with_primitive_types_are_not_converted() -> None:
    args, kwargs = [2, ["a"]], {"x": 1}
    assert typed_arguments(plain, args, kwargs) == (args, kwargs)
    assert typed_result(plain, args) is args


def test_error_names_the_argument_that_contains_an_unsupported_object() -> None:
    bad = Customer(object(), SINCE)  # type: ignore[arg-type]
    with pytest.raises(BadPayload, match=r"args\[1\]: Customer is not encodable: object is no data; pass"):
        App("shop").task(join).new_job(Order(customer=1, lines=[]), bad)


def test_missing_msgspec_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "msgspec", None)
    with pytest.raises(
        ConfigurationError, match=r"args\[0\] is a Order: objects need `pip install 'quorker\[typed\]'`"
    ):
        App("shop").task(join).new_job(Order(customer=1, lines=[]), None)


class Base:
    """Some of its subclasses can be stored."""


class Named(Base, str): ...


class Readable(Protocol):
    def read(self) -> bytes: ...


class Options(TypedDict):
    size: int


T = TypeVar("T")


@pytest.mark.parametrize(
    "returned", [Thread, Iterator[int], Generator[int], complex, Thread | FileIO, tuple[int, Thread]]
)
def test_result_that_can_never_be_stored_is_refused_by_the_call(returned: Any) -> None:
    def charge(order): ...

    charge.__annotations__["return"] = returned
    task = App("shop").task(charge)
    for _ in range(2):
        with pytest.raises(BadPayload, match=r"^charge returns .*, which can never be stored as a result: "):
            task.call(7)


@pytest.mark.parametrize(
    "returned",
    [
        *(
            None,
            Any,
            object,
            int,
            Size,
            Order,
            Base,
            Readable,
            Options,
            T,
            Literal["x"],
            Never,
            Iterable[int],
        ),
        *(
            Thread | None,
            list[Thread],
            tuple[Thread, ...],
            dict[str, Thread],
            Awaitable[int],
            "Unknown",
            Mapping[str, int],
        ),
    ],
)
def test_result_type_that_may_be_storable_is_checked_when_the_job_runs(returned: Any) -> None:
    def charge(order): ...

    charge.__annotations__["return"] = returned
    App("shop").task(charge).call(7)
