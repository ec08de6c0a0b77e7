"""Objects arrive with the class and the field values that they were sent with."""

import dataclasses
from contextlib import nullcontext
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from enum import Enum
from typing import Annotated, Any, Generic, List, NamedTuple, TypedDict, TypeVar, Union  # noqa: UP035
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgpack
import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    Field,
    RootModel,
    SecretStr,
    create_model,
    field_serializer,
)

from quorker import App, BadPayload, InvalidInput, current_job
from quorker.admin.declared_tasks import publish
from quorker.admin.editing import edit_job
from quorker.client.operations import run_sync
from quorker.records import result_value
from quorker.values.differences import difference
from quorker.values.payload import decode_result
from quorker.values.typed_values import checked_value, packed_result, packed_value, typed_result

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
class Box(Generic[T]):  # noqa: UP046  # Users write this form too.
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


def received(value, sent_as, wanted):
    return typed_result(returning(wanted), decode_result(stored(value, sent_as)))


def signalled(value, wanted):
    packed = packed_value(value, "signal", 2**20)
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


@pytest.mark.slow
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
    ("value", "sent_as", "wanted"),
    [
        (Paid(1), Paid, Refunded | Paid),
        (Paid(1), Paid | Refunded, Refunded | Paid),
        ([Paid(1)], List[Union[Paid, Refunded]], list[Refunded | Paid]),  # noqa: UP006, UP007
        ({"a": (Paid(1),)}, dict[str, tuple[Paid]], dict[str, tuple[Refunded | Paid]]),
        ({Paid(1)}, set[Paid], set[Refunded | Paid]),
        (Box([Paid(1)]), Box[Paid], Box[Refunded | Paid]),
        (Yes(), Yes | No, No | Yes),
    ],
)
def test_object_keeps_its_class_when_a_union_grows_or_changes_its_order(value, sent_as, wanted):
    assert received(value, sent_as, wanted) == value


def test_object_inside_a_model_keeps_its_class_when_the_union_of_its_field_grows():
    old, new = (create_model("Kennel", pets=(list[each], ...)) for each in (Dog, Cat | Dog))
    assert received(old(pets=[DOG]), old, new).pets == [DOG]


def test_object_never_becomes_another_class_that_replaces_its_own():
    with pytest.raises(BadPayload, match=r"sent as .*Refunded, .* would become a Paid: keep the class"):
        received(Refunded(1), Refunded, Paid)
    deleted = dataclasses.make_dataclass("Expired", [("order", int)])
    with pytest.raises(BadPayload, match=r"sent as .*Expired, .* would become a Paid"):
        received(deleted(1), deleted | Paid, Paid)


def test_signal_of_another_class_with_the_same_fields_arrives_with_a_warning(caplog):
    assert signalled(Left(1), Right) == Right(1)
    assert "Left arrives as Right" in caplog.text


def test_value_near_the_size_limit_is_stored_without_its_classes(caplog):
    orders = [Receipt(Paid(order)) for order in range(20)]
    size = len(msgspec.msgpack.encode(orders))
    packed = packed_result(returning(list[Receipt]), orders, size)
    assert typed_result(returning(list[Receipt]), decode_result(packed)) == orders
    assert "too close to the size limit" in caplog.text


def test_objects_of_one_class_in_a_list_share_a_mark():
    orders = [*map(Paid, range(100)), Refunded(1), Paid(1), Paid(2)]
    assert stored(orders, list[Paid | Refunded]).count(b":Paid") == 2
    assert received(orders, list[Paid | Refunded], list[Refunded | Paid]) == orders


def test_secret_arrives_but_is_not_shown_and_earlier_releases_do_not_take_its_mask():
    login = create_model("Login", password=(SecretStr, ...))(password="hunter2")
    assert carried(login, type(login)).password.get_secret_value() == "hunter2"
    packed = stored(login, type(login))
    assert "hunter2" not in repr(result_value(packed))
    with pytest.raises(ValueError, match="password"):
        type(login).model_validate(msgpack.unpackb(packed))


def test_zone_of_a_datetime_is_invisible_to_other_readers():
    noon = datetime(2027, 3, 27, 12, 0, 0, 999_999, ZoneInfo("Europe/Berlin"))
    text = msgpack.unpackb(packed := stored(noon, datetime))
    assert msgspec.convert(text, datetime) == datetime.fromisoformat(text) == noon
    assert result_value(packed) == noon.isoformat()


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
    other_paid = dataclasses.make_dataclass("Paid", [("order", int)])
    assert received(PaidByCard(1, "visa"), Paid, other_paid) == other_paid(1)
    assert "PaidByCard arrives as its base class Paid" in caplog.text
    old, renamed = (dataclasses.make_dataclass(name, [("order", int)]) for name in ("Undone", "Returned"))
    assert received(old(1), Paid | old, renamed) == renamed(1)
    assert "Undone arrives as Returned" in caplog.text
    with pytest.raises(BadPayload, match=r"was sent as .*Undone, .* fits Paid and Returned"):
        received(old(1), Paid | old, Paid | renamed)


def test_renamed_class_is_found_under_its_old_name(monkeypatch):
    old = dataclasses.make_dataclass("Undone", [("order", int)])
    old.__module__ = __name__
    monkeypatch.setitem(globals(), "Undone", Refunded)
    assert received(old(1), old, Paid | Refunded) == Refunded(1)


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

    with pytest.raises(BadPayload, match="text arrives with another value"):
        book.call(Total(5))
    with pytest.raises(BadPayload, match=r"a key of counts is a Size, and arrives as Color"):
        book.call(counts={Size.SMALL: 1})


class Change(BaseModel):
    pet_name: str | None = Field(None, alias="petName")
    email: str | None = None
    phone: str | None = None


@pytest.mark.parametrize(
    ("wanted", "value", "edited", "expected"),
    [
        (Paid | Refunded, Refunded(1), {"order": 1}, Refunded(1)),
        (Paid | Refunded, Refunded(1), {"order": 2}, Refunded(2)),
        (list[Paid | Refunded], [Refunded(1)], [{"order": 2}, {"order": 3}], [Refunded(2), Refunded(3)]),
        (list[Paid | Refunded], [Paid(1), Refunded(2)], [{"order": 2}], [Refunded(2)]),
        (list[Paid | Refunded], [Paid(1), Refunded(2)], [{"order": 3}], None),
        (Price, Price(euros=5), {"euros": 600}, None),
        (
            Change,
            Change(email="a"),
            {"petName": "b", "email": "a", "phone": None},
            Change(petName="b", email="a"),
        ),
    ],
)
def test_editing_a_job_keeps_the_classes_of_its_arguments_or_is_refused(wanted, value, edited, expected):
    app, seen = App("shop"), []

    async def book(outcome):
        seen.append(outcome)

    book.__annotations__["outcome"] = wanted
    task = app.task(book)
    with app.testing():
        run_sync(app, "", publish(app.tasks))
        job = task.enqueue(value)
        refusal = pytest.raises(InvalidInput, match=r"args\[0\] contains a .*, which would become")
        with refusal if expected is None else nullcontext():
            run_sync(app, "", edit_job("ann", job.id, [edited], None))
        job.result()
    assert not difference(expected or value, seen[0], "outcome")


def test_warning_is_logged_if_the_data_of_a_signal_fits_two_classes_of_a_union(caplog):
    assert signalled({"steps": 1}, Left | Right) == Left(1)
    assert "fits Left and Right" in caplog.text
