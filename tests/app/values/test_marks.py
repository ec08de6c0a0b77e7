"""Objects arrive with the class and the field values that they were sent with."""

import dataclasses
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from enum import Enum
from typing import Annotated, Any, Generic, NamedTuple, TypedDict, TypeVar
from uuid import UUID

import attrs
import msgpack
import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import AfterValidator, BaseModel, ConfigDict, Field, RootModel, field_serializer

from quorker import App, BadPayload, InvalidInput, current_job
from quorker.admin.editing import edit_job
from quorker.client.operations import run_sync
from quorker.values.payload import decode_result, encode_result
from quorker.values.typed_values import checked_value, packed_result, primitive_value, typed_result

T = TypeVar("T")


@dataclass(frozen=True)
class Paid:
    order: int


@dataclass(frozen=True)
class Refunded:
    order: int


@dataclass(frozen=True)
class Declined:
    order: int
    reason: str


@dataclass(frozen=True, slots=True)
class PaidByCard(Paid):
    card: str


@dataclass
class Yes: ...


@dataclass
class No: ...


class Cat(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True)
    pet_name: str = Field(alias="petName")


class Dog(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True)
    pet_name: str = Field(alias="petName")


class Puppy(Dog):
    weeks: int


class Home(BaseModel):
    pets: list[Cat | Dog]
    notes: Any = None


class Up(msgspec.Struct, frozen=True, rename="upper"):
    floors: int


class Down(msgspec.Struct, frozen=True, rename="upper"):
    floors: int


class Trip(msgspec.Struct, frozen=True):
    move: Up | Down


@attrs.frozen
class Left:
    steps: int


@attrs.frozen
class Right:
    steps: int


class Width(NamedTuple):
    size: int


class Height(NamedTuple):
    size: int


class Color(Enum):
    RED = 1


class Size(Enum):
    SMALL = 1


@dataclass
class Receipt:
    outcome: Paid | Refunded
    day: date = date(2027, 1, 2)


@dataclass
class Box(Generic[T]):
    items: list[T]


class Report(TypedDict):
    outcome: Paid | Refunded


class Pet(RootModel[Cat | Dog]): ...


class Price(BaseModel):
    cents: Annotated[int, AfterValidator(lambda euros: euros * 100)] = Field(alias="euros")


class Bill(BaseModel):
    prices: list[Price]


@dataclass
class Fee:
    cents: int
    made: datetime = field(init=False)

    def __post_init__(self):
        self.cents *= 100
        self.made = datetime.now(UTC)


@attrs.frozen
class Tip:
    cents: int = attrs.field(converter=lambda euros: euros * 100)


def returning(wanted):
    def function(): ...

    function.__annotations__["return"] = wanted
    return function


def stored(value, wanted):
    return packed_result(returning(wanted), value, 2**20)


def carried(value, wanted):
    return typed_result(returning(wanted), decode_result(stored(value, wanted)))


def signalled(value, wanted):
    packed = encode_result(primitive_value(value, "signal"), bytes_max=2**20)
    return checked_value(decode_result(packed), wanted, "its value")


DOG, PUPPY = Dog(petName="rex"), Puppy(petName="bo", weeks=9)
RECORDS = [
    (Declined(1, "no funds"), Paid | Declined),
    (Refunded(1), Paid | Refunded | None),
    (Paid(1), Paid | dict),
    (PaidByCard(1, "visa"), Paid),
    (PaidByCard(1, "visa"), Declined | Paid),
    (No(), Yes | No),
    (DOG, Cat | Dog),
    (PUPPY, Cat | Dog),
    (Down(2), Up | Down),
    (Right(2), Left | Right),
    (Receipt(Refunded(1)), Receipt),
    (Receipt(PaidByCard(1, "visa")), Receipt),
    (Trip(Down(2)), Trip),
    (Home(pets=[DOG, Cat(petName="tom"), PUPPY]), Home),
    (Pet(DOG), Pet),
    ([Paid(1), Refunded(2)], list[Paid | Refunded] | None),
    ([Refunded(2)], list[Paid] | list[Refunded]),
    ((Refunded(2), 3), tuple[Paid | Refunded, int]),
    ({Refunded(2)}, set[Paid | Refunded]),
    ({UUID(int=1): [Refunded(2)]}, dict[UUID, list[Paid | Refunded]]),
    ({"outcome": Refunded(2)}, Report | list[Paid]),
    (Price(euros=5), Price),
    (Bill(prices=[Price(euros=5)]), Bill),
    ([Fee(5)], list[Fee]),
    (Tip(5), Tip | Paid),
]
OTHERS = [
    (Height(1), Width | Height),
    (Size.SMALL, Color | Size),
    ([Size.SMALL], list[Color] | list[Size]),
    (Box([Refunded(1)]), Box[Paid | Refunded]),
]


@pytest.mark.parametrize(("value", "wanted"), RECORDS + OTHERS)
def test_value_arrives_as_it_was_sent(value, wanted):
    assert repr(carried(value, wanted)) == repr(value)


@pytest.mark.parametrize(("value", "wanted"), RECORDS)
def test_signal_arrives_as_it_was_sent(value, wanted):
    assert repr(signalled(value, wanted)) == repr(value)


_leaves = st.sampled_from(
    [Paid(1), Refunded(1), PaidByCard(1, "visa"), No(), DOG, PUPPY, Down(1), Size.SMALL, None]
)
ANY_LEAF = Paid | Refunded | Yes | No | Cat | Dog | Up | Down | Color | Size | None


@given(st.dictionaries(st.text(max_size=2), st.lists(_leaves, max_size=4), max_size=3))
def test_any_mix_of_union_members_keeps_its_classes(value):
    assert repr(carried(value, dict[str, list[ANY_LEAF]])) == repr(value)


def test_arguments_step_results_and_signals_keep_their_class():
    app, seen = App("shop"), []

    @app.step
    def charge() -> Paid | Refunded:
        return Refunded(1)

    @app.task(durable=True, runs_in="thread")
    def fulfil(pet: Cat | Dog, price: Price) -> Yes | No:
        seen[:] = pet, price.cents, charge(), current_job.receive("move", Up | Down)
        return No()

    with app.testing() as quorker:
        job = fulfil.enqueue(DOG, Price(euros=5))
        job.signal("move", Down(2))
        quorker.drain()
        assert job.result() == No()
    assert seen == [DOG, 500, Refunded(1), Down(2)]


@pytest.mark.parametrize(
    ("value", "wanted", "data"),
    [
        (DOG, Cat | Dog, {"petName": "rex"}),
        ([Refunded(2)], list[Paid | Refunded], [{"order": 2}]),
        (Price(euros=5), Price, {"euros": 500}),
    ],
)
def test_earlier_releases_ignore_the_type_marks_in_stored_values(value, wanted, data):
    assert msgpack.unpackb(stored(value, wanted)) == decode_result(stored(value, wanted)) == data


@pytest.mark.parametrize(
    ("value", "wanted"),
    [(Paid(1), Paid | Refunded), (Declined(1, ""), Paid | Declined), (Home(pets=[], notes=Paid(1)), Home)],
)
def test_data_whose_class_is_unambiguous_has_no_type_mark(value, wanted):
    assert b"quorker" not in stored(value, wanted)


def test_dict_becomes_the_union_class_that_its_keys_match_and_is_validated_once():
    assert carried({"order": 1, "reason": "no"}, Paid | Declined) == Declined(1, "no")
    assert carried({"euros": 5}, Price).cents == 500


def test_excluded_and_masked_fields_stay_out_of_the_store():
    class Login(Price):
        token: str = Field("", exclude=True)

    class Masked(BaseModel):
        token: str

        @field_serializer("token")
        def _mask(self, _):
            return "***"

    assert b"secret" not in stored(Login(euros=5, token="secret"), Price)
    assert b"secret" not in stored(Masked(token="secret"), Masked)


def test_value_of_an_unknown_class_arrives_as_a_fitting_class_unless_several_fit(caplog):
    def received(value, sent_as, wanted):
        return typed_result(returning(wanted), decode_result(stored(value, sent_as)))

    other_paid = dataclasses.make_dataclass("Paid", [("order", int)])
    assert received(PaidByCard(1, "visa"), Paid, other_paid) == other_paid(1)
    assert "PaidByCard arrives as its base class Paid" in caplog.text
    renamed = dataclasses.make_dataclass("Returned", [("order", int)])
    assert received(Refunded(1), Paid | Refunded, renamed) == renamed(1)
    with pytest.raises(BadPayload, match=r"was sent as .*Refunded, .* fits Paid and Returned"):
        received(Refunded(1), Paid | Refunded, Paid | renamed)


def test_value_that_cannot_be_sent_without_loss_is_refused():
    @dataclass
    class Total:
        cents: int

        def __post_init__(self):
            self.cents *= 100
            self.text = f"{self.cents} ct"

    app = App("shop")

    @app.task
    async def book(total: Total | None = None, counts: dict[Color | Size, int] | None = None): ...

    with pytest.raises(BadPayload, match="'text' would arrive with another value"):
        book.call(Total(5))
    with pytest.raises(BadPayload, match=r"the key <Size.SMALL: 1> would arrive as another class"):
        book.call(counts={Size.SMALL: 1})


def test_editing_a_job_keeps_the_classes_of_its_arguments():
    app = App("shop")

    @app.task
    async def book(outcome: Paid | Refunded, note: str) -> str:
        return f"{outcome} {note}"

    with app.testing():
        job = book.enqueue(Refunded(1), "old")
        with pytest.raises(InvalidInput, match=r"args\[0\] contains a .*Refunded, which would become"):
            run_sync(app, "", edit_job("ann", job.id, [{"order": 2}, "old"], None))
        run_sync(app, "", edit_job("ann", job.id, [{"order": 1}, "new"], None))
        assert job.result() == "Refunded(order=1) new"


def test_warning_is_logged_if_the_data_of_a_signal_fits_two_classes_of_a_union(caplog):
    assert signalled({"steps": 1}, Left | Right) == Left(1)
    assert "fits Left and Right" in caplog.text
