"""No task computes with a value that has changed on its way."""

from collections import namedtuple
from dataclasses import dataclass, make_dataclass
from datetime import datetime
from decimal import Decimal
from typing import Any
from uuid import UUID, uuid4

import msgspec
import pytest
from django.utils.datastructures import MultiValueDict
from pydantic import BaseModel, Field, RootModel, computed_field, create_model, model_validator
from typing_extensions import TypedDict
from werkzeug.datastructures import MultiDict

from quorker import App, BadPayload, JobFailed, ResultNotStored, current_job
from quorker.admin.enqueueing import JobRequest, new_job
from quorker.values import typed_values
from quorker.values.failure import UNFIT
from quorker.values.job_arguments import job_arguments
from quorker.values.payload import decode_result, encode_call, encode_result, stored_result, with_change
from tests.app.values.test_kinds import annotated, as_argument
from tests.support.value_kinds import Color


@dataclass
class Event:
    data: dict[str, Any]


@dataclass
class Refund:
    order: int
    cents: int | None = None


class Order(BaseModel):
    refunds: list[Refund] = []
    note: str = Field("", alias="Note")


CHANGING = Event({"refund": Refund(19)})


@pytest.fixture
def app():
    return App("shop", runs_in="thread")


@pytest.fixture
def store(app):
    with app.testing() as opened:
        yield opened


@pytest.fixture
def total(app):
    @app.task
    def total() -> Event:
        return CHANGING

    return total


@pytest.mark.parametrize(
    ("value", "wanted"),
    [
        ({"order": 1, "cent": 5}, Refund),
        ([{"order": 1, "cent": 5}], set[int] | tuple[Refund, ...]),
        ({"notes": ""}, Order),
        ({"note": "the alias is Note"}, Order),
        ({"refunds": [{"order": 1, "cents": 5, "why": ""}]}, Order),
    ],
)
def test_dict_with_a_key_that_is_no_field_is_refused_and_left_unless_it_is_old(value, wanted):
    with pytest.raises(BadPayload, match="without the keys that are no fields"):
        as_argument(value, wanted)
    by_name = new_job(JobRequest(task="task", args=[value], kwargs={}, options={}))
    with pytest.raises(BadPayload, match="without the keys that are no fields") as raised:
        job_arguments(annotated(value=wanted), by_name.args)
    assert UNFIT in vars(raised.value)
    assert job_arguments(annotated(value=wanted), encode_call([value], {}, bytes_max=1000))


def test_object_inside_a_dict_for_a_dataclass_must_not_change():
    with pytest.raises(BadPayload, match=r"args\[0\].data\[...\] is a Refund, and arrives as dict"):
        as_argument({"data": CHANGING.data}, Event)


def test_model_may_say_that_it_ignores_other_keys():
    kind = create_model("Hook", __config__={"extra": "ignore"}, order=(int, ...))
    assert as_argument({"order": 1, "more": 2}, kind) == kind(order=1)


def test_dump_of_a_model_may_have_its_computed_fields(app):
    class Cart(BaseModel):
        count: int

        @computed_field
        def total(self) -> int:
            return 2 * self.count

        @computed_field(alias="isEmpty")
        def is_empty(self) -> bool:
            return not self.count

    task = app.task(annotated(value=Cart))
    for by_alias in (False, True):
        packed = task.new_job(Cart(count=2).model_dump(by_alias=by_alias)).args
        assert job_arguments(task.function, packed)[0] == [Cart(count=2)]


@pytest.mark.parametrize("kind", [MultiValueDict, MultiDict])
def test_form_data_is_refused_if_a_key_would_lose_values(kind):
    assert as_argument(kind({"size": ["S"]}), dict) == {"size": "S"}
    with pytest.raises(BadPayload, match="only one of the values"):
        as_argument(kind({"size": ["S", "M"]}), dict)


def test_named_tuple_loses_its_names_only_if_its_annotation_says_so():
    point = namedtuple("Point", "x y")(1, 2)  # noqa: PYI024
    assert as_argument(point, tuple[int, int]) == (1, 2)
    with pytest.raises(BadPayload, match="is a Point, and arrives as list"):
        as_argument(point, Any)


def test_decimal_that_is_not_a_number_arrives():
    assert as_argument(Decimal("NaN"), Decimal).is_nan()


def bare_record(shape, *names):
    """Return an annotation with a record whose data does not name its fields, and a value."""
    fields = dict.fromkeys(names, int)
    if shape.endswith("row"):
        row = msgspec.defstruct("Refund", [*fields.items()], array_like=True, tag=shape != "row")
        return list[row], [row(*[1] * len(names))]
    keys = TypedDict("Refund", fields | {"price": Decimal})
    value = dict.fromkeys(names, 1) | {"price": Decimal(1)}
    outer = {
        "dict": dict[str, keys],
        "dataclass": make_dataclass("Call", [("refund", keys)]),
        "model": create_model("Call", refund=(keys | None, None)),
        "root": RootModel[keys],
    }[shape]
    return outer, outer(value) if shape == "root" else outer(refund=value)


@pytest.mark.parametrize("shape", ["dict", "dataclass", "model", "root", "row", "tagged row"])
def test_worker_leaves_a_job_with_an_unknown_field_of_a_typed_dict_or_a_row(app, shape):
    sent, value = bare_record(shape, "order", "cents")
    packed = app.task(annotated(value=sent)).new_job(value).args
    assert job_arguments(annotated(value=sent), packed)[0] == [value]
    with pytest.raises(BadPayload, match="arrives without"):
        job_arguments(annotated(value=bare_record(shape, "order")[0]), packed)


def with_validator(mode, *fields):
    """Return a model whose validator reads the former name of the field `amount`."""

    def before(cls, data):
        return {"amount": data["sum"], **data} if "sum" in data else data

    def wrap(cls, data, handler):
        return handler(before(cls, data))

    validators = {"renamed": model_validator(mode=mode)(before if mode == "before" else wrap)}
    made = (UUID, Field(default_factory=uuid4))
    return create_model("Refund", __validators__=validators, id=made, **dict.fromkeys(fields, (int, 0)))


@pytest.mark.parametrize("mode", ["before", "wrap"])
@pytest.mark.parametrize("amount", [0, 5])
def test_worker_leaves_a_job_with_a_field_that_its_validator_does_not_read(app, mode, amount):
    def arrived(key):
        sent = model(key)
        packed = app.task(annotated(value=sent), name=key).new_job(sent(**{key: amount})).args
        return job_arguments(annotated(value=with_validator(mode, "amount")), packed)[0][0]

    assert arrived("sum").amount == amount
    if amount:
        with pytest.raises(BadPayload, match="arrives without its field 'cents'"):
            arrived("cents")
    else:
        assert arrived("cents").amount == 0


def test_worker_leaves_a_job_with_an_unread_field_although_its_validator_makes_up_a_value(app):
    with_id = model_validator(mode="before")(lambda cls, data: {"id": uuid4(), **data})
    known = create_model("Refund", __validators__={"with_id": with_id}, id=(UUID, ...), amount=(int, 0))
    sent = model("amount", "cents")
    packed = app.task(annotated(value=sent)).new_job(sent(amount=1, cents=2)).args
    with pytest.raises(BadPayload, match="arrives without its field 'cents'"):
        job_arguments(annotated(value=known), packed)


def model(*fields):
    return create_model("Refund", **dict.fromkeys(fields, (int, 0)))


def record(*fields):
    return make_dataclass("Refund", [(name, int, 0) for name in fields])


@pytest.mark.parametrize("make", [model, record])
@pytest.mark.parametrize("known", [["order"], ["order", "amount"]])
@pytest.mark.parametrize("shape", ["object", "dict", "list", "union"])
def test_worker_leaves_a_job_with_a_field_that_it_does_not_know(app, make, known, shape):
    new, old = make("order", "cents"), make(*known)
    value = {"dict": {"order": 1, "cents": 5}, "list": [new(cents=5)] * 2}.get(shape, new(cents=5))
    sent, wanted = [{"list": list[each], "union": each | dict}.get(shape, each) for each in (new, old)]
    packed = app.task(annotated(value=sent)).new_job(value).args
    with pytest.raises(BadPayload, match="arrives without") as raised:
        job_arguments(annotated(value=wanted), packed)
    assert UNFIT in vars(raised.value)
    assert job_arguments(annotated(value=sent), packed)


def test_job_succeeds_although_nobody_can_read_its_result(app, store, total):
    job = total.enqueue()
    with pytest.raises(ResultNotStored, match=r"result.data\[...\] is a Refund, and arrives as dict"):
        job.result()
    assert job.state() == "Succeeded"
    assert app.monitoring.job(job.id).result == {"data": {"refund": {"order": 19, "cents": None}}}


@pytest.mark.parametrize("value", ["quorker:changed", ["quorker:changed", "why"], {"quorker:changed": "why"}])
def test_result_may_contain_the_label_of_a_change(value):
    packed = encode_result(value, bytes_max=100)
    assert decode_result(packed) == stored_result(with_change(packed, "why", 100)) == value


def test_changed_result_at_the_size_limit_is_stored_without_its_data():
    packed = with_change(encode_result("x" * 98, bytes_max=100), "why", 100)
    assert stored_result(packed) is None
    with pytest.raises(ResultNotStored, match="why"):
        decode_result(packed)


def test_continuation_is_quarantined_only_if_it_needs_the_result(app, store, total):
    @app.task
    def follow(needs_it):
        return needs_it and current_job.parent_result()

    parent = total.enqueue()
    needy, other = parent.then(follow.call(True)), parent.then(follow.call(False))
    with pytest.raises(JobFailed, match="would arrive changed"):
        needy.result()
    assert (needy.state(), other.result()) == ("Quarantined", False)
    assert needy.requeue()
    store.drain()
    assert needy.state() == "Quarantined"


@pytest.mark.parametrize("how", ["child", "step", "job in a step", "argument", "publish"])
def test_durable_job_is_quarantined_undoes_nothing_and_can_be_cancelled(app, store, total, how):
    undone, done = [], total.enqueue()
    store.drain()

    @app.step
    def release() -> Event:
        undone.append("reserve")
        return CHANGING  # Nothing needs the result of an undo.

    @app.step(undo=release)
    def reserve(): ...

    @app.step
    def load(of_child) -> Event:
        return done.result() if of_child else CHANGING

    @app.task
    def book(event: Event): ...

    calls = {
        "child": lambda: total.enqueue().result(),
        "step": lambda: load(False),
        "job in a step": lambda: load(True),
        "argument": lambda: book.enqueue(CHANGING),
        "publish": lambda: current_job.publish("event", CHANGING),
    }

    @app.task(durable=True)
    def order():
        reserve()
        calls[how]()

    job = order.enqueue()
    with pytest.raises(JobFailed, match="is a Refund, and arrives as dict"):
        job.result()
    assert (job.state(), undone) == ("Quarantined", [])
    job.cancel()
    store.drain()
    assert (job.state(), undone) == ("Deleted", ["reserve"])


def test_undo_that_needs_a_changed_result_does_not_run(app, store):
    @app.step
    def release(result):
        raise AssertionError

    @app.step(undo=release)
    def reserve() -> Event:
        return CHANGING

    job = app.task(durable=True, name="order")(lambda: reserve()).enqueue()
    store.drain()
    job.cancel()
    store.drain()
    assert job.state() == "Quarantined"


@pytest.mark.parametrize(
    ("price", "text"), [(Decimal(19), "19"), (datetime(2027, 1, 9), "2027-01-09T00:00:00"), (Color.RED, 1)]
)
def test_replay_repeats_the_calls_that_an_earlier_release_has_accepted(app, store, monkeypatch, price, text):
    event = Event({"price": price})

    @app.step
    def load() -> Event:
        return event

    @app.task
    def book(event: Event): ...

    @app.task(durable=True)
    def order():
        book.enqueue(event)
        app.job(current_job.id).signal("price", event)
        current_job.publish("event", event)
        price = load().data["price"]
        current_job.receive("go")
        return price

    with monkeypatch.context() as earlier:
        earlier.setattr(typed_values, "_first_change", lambda *_: "")
        job = order.enqueue()
        store.drain()
    job.signal("go")
    assert job.result() == text


@pytest.mark.parametrize("make", [model, record])
@pytest.mark.parametrize(("hours", "state"), [(0.5, "Scheduled"), (2, "Quarantined")])
def test_worker_leaves_a_job_whose_signal_has_a_field_that_it_does_not_know(app, store, make, hours, state):
    deployed = [make("order")]

    @app.task(durable=True)
    def refund():
        return getattr(current_job.receive("approved", deployed[0]), "cents", "all")

    job = refund.enqueue()
    store.drain()
    job.signal("approved", make("order", "cents")(order=1, cents=5))
    store.run(hours=hours)
    assert job.state() == state
    deployed[0] = make("order", "cents")
    job.requeue() if state == "Quarantined" else store.run("1m")
    assert job.result() == 5
