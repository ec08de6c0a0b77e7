"""A value arrives equal to what was sent, or as the annotated type of its plain data."""

import dataclasses
import gc
import ipaddress
import json
import math
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from datetime import UTC, date, datetime, time
from decimal import Decimal
from http.cookies import SimpleCookie
from pathlib import Path
from typing import Annotated, Any, Literal, NewType, NotRequired, TypedDict
from uuid import UUID

import attrs
import msgspec
import numpy as np
import pytest
from django.utils.safestring import SafeString
from pydantic import BaseModel, Field, HttpUrl, SecretStr
from starlette.datastructures import FormData
from werkzeug.datastructures import MultiDict

from quorker import App, BadPayload, ResultNotStored, current_job
from quorker.admin.editing import edit_job
from quorker.admin.enqueueing import JobRequest, new_job
from quorker.admin.text import json_text
from quorker.cli.task_arguments import read_call
from quorker.client.operations import run_sync
from quorker.values import exact, typed_values
from quorker.values.differences import collected_losses
from quorker.values.failure import UNFIT
from quorker.values.job_arguments import job_arguments
from quorker.values.payload import as_unchecked, decode_call, encode_call, readable_call
from quorker.values.typed_values import packed_result, whole_result
from quorker_core.errors import InvalidInput
from tests.app.values.newer_kinds import NEWER, SINGLES
from tests.app.values.test_kinds import annotated, as_argument, as_published, as_result, as_signal
from tests.support import value_kinds as kinds
from tests.support.value_kinds import EQUAL, ID, NOON, Charge, Markup, in_dataclass, portrait


@pytest.mark.parametrize("name", NEWER)
@pytest.mark.parametrize("send", [as_argument, as_result])
def test_value_needs_no_annotation_and_keeps_an_annotated_class(name, send, caplog):
    assert portrait(send(*NEWER[name])) == portrait(NEWER[name][0])
    assert not caplog.text


@pytest.mark.parametrize("name", [name for name in NEWER if "field" in name or "in a model" in name])
def test_field_of_a_published_value_arrives_as_it_was_sent(name):
    assert portrait(as_published(*NEWER[name])) == portrait(NEWER[name][0])


@pytest.mark.parametrize("name", ["OrderedDict in a field", "Counter in a field"])
def test_field_of_a_signal_keeps_an_annotated_class(name, caplog):
    assert portrait(as_signal(*NEWER[name])) == portrait(NEWER[name][0])
    assert not caplog.text


@pytest.mark.parametrize("name", {**EQUAL, **NEWER})
def test_step_result_loses_nothing_in_the_code_that_has_stored_it(name):
    value, wanted = {**EQUAL, **NEWER}[name]
    step = annotated(**{"return": wanted})
    with collected_losses() as losses:
        assert portrait(whole_result(step, packed_result(step, value, 2**16))) == portrait(value)
    assert not losses


def test_single_values_need_no_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "msgspec", None)
    assert portrait(as_argument(SINGLES, list)) == portrait(SINGLES)
    assert as_argument("a.csv", Path) == Path("a.csv")
    assert type(as_argument(OrderedDict(a=1), OrderedDict[str, int])) is OrderedDict


class Cents(Decimal): ...


@pytest.mark.parametrize(
    ("value", "plain"),
    [
        (Markup("a"), "a"),
        (OrderedDict(a=[Counter("b")]), {"a": [{"b": 1}]}),
        (defaultdict(list, {Markup("a"): bytearray(b"b")}), {"a": b"b"}),
        (frozendict(a=Cents(1)), {"a": Decimal(1)}),
        (MultiDict({"size": ["S"]}), {"size": "S"}),
    ],
)
@pytest.mark.parametrize("send", [as_argument, as_result])
def test_subclass_arrives_as_its_equal_base_class_at_any_depth(send, value, plain):
    assert portrait(send([value], Any)) == portrait([plain])
    for hint in (Any, object, type(plain)):
        holder, wanted = in_dataclass(hint, value)
        assert portrait(send(holder, wanted).item) == portrait(plain)


class Money(Decimal):
    __slots__ = ("currency",)

    def __new__(cls, amount, currency="EUR"):
        money = super().__new__(cls, amount)
        money.currency = currency
        return money


class Page(list):
    def __init__(self, items=(), total=0):
        super().__init__(items)
        self.total = total


@pytest.mark.parametrize(
    ("whole", "changed", "base"), [(Money(1), Money(1, "USD"), Decimal), (Page([1]), Page([1], 50), list)]
)
@pytest.mark.parametrize("place", [lambda hint, value: (value, hint), in_dataclass])
def test_annotated_subclass_never_arrives_with_other_attributes(place, whole, changed, base):
    kind = type(whole)
    value, wanted = place(kind, whole)
    assert portrait(as_argument(value, wanted)) == portrait(value)
    with pytest.raises(BadPayload, match=f"annotate it as {base.__name__}"):
        as_argument(*place(kind, changed))
    with pytest.raises(ResultNotStored, match="other attributes"):
        as_result(*place(kind, changed))
    as_argument(*place(base, changed))
    as_argument(*in_dataclass(tuple[base, str], (base(changed), "USD")))


@pytest.mark.parametrize("value", [Money(5, "JPY"), Page([1], 50)])
@pytest.mark.parametrize("place", [lambda hint, value: (value, hint), in_dataclass])
def test_subclass_without_an_annotation_never_loses_its_attributes(place, value):
    with pytest.raises(BadPayload, match="arrives without its attributes"):
        as_argument(*place(Any, value))
    with pytest.raises(ResultNotStored, match="arrives without its attributes"):
        as_result(*place(Any, [value]))


@dataclasses.dataclass
class Output(dict):
    """Has its fields as items too, like the outputs of Hugging Face's models."""

    score: int

    def __post_init__(self):
        self["score"] = self.score


@pytest.mark.parametrize(("value", "wanted"), [(Output(1), Output), ([Output(1)], list[Output])])
def test_dataclass_that_is_a_dict_does_not_crash_the_interpreter(value, wanted):
    arrived = as_argument(value, wanted)
    gc.collect(0)
    assert repr(arrived) == repr(value)


def test_plain_tuples_are_sent_without_a_trial(monkeypatch):
    monkeypatch.delattr(typed_values, "_usual_or_exact")
    assert as_argument({"a": (1, ("b",))}, Any) == {"a": [1, ["b"]]}


def test_plain_text_never_becomes_safe_html():
    assert type(as_argument(SafeString("<b>"), SafeString)) is SafeString
    assert type(as_argument("<b>", SafeString)) is str
    page = TypedDict("page", {"id": UUID, "html": SafeString})  # noqa: UP013
    assert type(as_argument({"id": ID, "html": "<b>"}, page)["html"]) is str
    with pytest.raises(BadPayload, match="is plain text, and arrives as SafeString"):
        as_argument((ID, "<b>"), tuple[UUID, SafeString])
    for text in ("<b>", SafeString("<b>")):
        assert type(as_argument(*in_dataclass(SafeString, text)).item) is type(text)


def test_form_data_with_several_values_is_refused_in_a_signal_too():
    with pytest.raises(BadPayload, match="only one of the values"):
        as_signal({"form": MultiDict({"size": ["S", "M"]})}, dict)


def test_word_of_the_command_line_stays_text_for_a_path():
    assert read_call(["2027"], [], annotated(value=Path))[0] == ["2027"]


@pytest.mark.parametrize("other", [str, Literal["-"], Markup, object])
def test_text_stays_text_if_a_union_with_a_path_allows_it(other):
    assert as_argument("-", Path | other) == "-"


def test_worker_leaves_a_job_with_a_zone_that_it_lacks():
    packed = encode_call([NOON], {}, bytes_max=1000).replace(b"Berlin", b"Atlant")
    with pytest.raises(BadPayload, match="pip install tzdata") as raised:
        job_arguments(annotated(), packed)
    assert UNFIT in vars(raised.value)


@pytest.mark.parametrize(
    "stored", [["Fraction", "1", ""], ["UUID", 1, ""], ["Decimal", "x", ""], ["timedelta", "", ""], 1]
)
def test_damaged_value_is_a_bad_payload(stored):
    extension = msgspec.msgpack.Ext(113, msgspec.msgpack.encode(stored))
    with pytest.raises(BadPayload, match="cannot be decoded"):
        decode_call(exact.in_exact_form(msgspec.msgpack.encode([[extension], {}])))


# ---------------------------------------- no annotation turns the checks off


class Refund(BaseModel):
    cents: int = Field(le=100)


class Keys(TypedDict):
    cents: int
    refund: NotRequired[Refund]


type Alias = Refund
type Several[T: Refund] = list[T]
type Short = Annotated[list[Refund], msgspec.Meta(max_length=1)]
type Plain = dict[str, int]


def bound[T: Refund](value: T) -> T: ...
def bound_in_list[T: Refund](value: list[T] | None) -> list[T] | None: ...
def constrained[T: (Refund, date)](value: T) -> T: ...
def unknown_bound[T: Refund | Missing](value: list[T]): ...  # noqa: F821
def beside_unknown(value: Refund, other: Missing = None) -> Refund: ...  # noqa: F821


def taking(hint):
    return annotated(value=hint, **{"return": hint})


def itself(value):
    return value


BYPASSES = {
    "alias": (taking(Alias), itself),
    "NewType": (taking(NewType("Small", Refund)), itself),
    "alias with a bound": (taking(Several), lambda each: [each]),
    "TypedDict": (taking(Keys), lambda each: {"cents": 1, "refund": each}),
    "bound": (bound, itself),
    "bound in a list": (bound_in_list, lambda each: [each]),
    "constraints": (constrained, itself),
    "beside an unknown name": (beside_unknown, itself),
}


@pytest.mark.parametrize("name", BYPASSES)
def test_new_value_is_checked_and_a_stored_one_is_read_as_before(name):
    function, around = BYPASSES[name]
    task, invalid = App("shop").task(function), around({"cents": 101})
    for valid in (around({"cents": 5}), around(Refund(cents=5))):
        assert job_arguments(function, task.new_job(valid).args)[0] == [around(Refund(cents=5))]
    with pytest.raises(
        BadPayload, match=r"less than or equal to 100.*correct the value or its annotation|is no "
    ):
        task.new_job(invalid)
    with pytest.raises(BadPayload, match="without the keys that are no fields"):
        task.new_job(around({"cents": 5, "typo": 1}))
    with pytest.raises(ResultNotStored, match="is no "):
        whole_result(function, packed_result(function, invalid, 1000))
    by_name = new_job(JobRequest(task="task", args=[invalid], kwargs={}, options={}))
    with pytest.raises(BadPayload, match="is no ") as raised:
        job_arguments(function, by_name.args)
    assert UNFIT in vars(raised.value)
    assert job_arguments(function, encode_call([invalid], {}, bytes_max=1000))[0] == [invalid]


def test_constraint_inside_an_alias_is_checked():
    with pytest.raises(BadPayload, match="length <= 1"):
        as_argument([{"cents": 1}] * 2, Short)


def test_unknown_name_in_a_bound_accepts_plain_data():
    assert job_arguments(unknown_bound, App("shop").task(unknown_bound).new_job([1]).args)[0] == [[1]]


@pytest.mark.parametrize(
    ("value", "wanted"), [({"cents": 1, "refund": {"cents": 1}}, Keys), ({"a": "b"}, Plain)]
)
def test_plain_data_for_a_typed_dict_or_a_plain_alias_needs_no_extra(monkeypatch, value, wanted):
    monkeypatch.setitem(sys.modules, "msgspec", None)
    assert as_argument(value, wanted) == value


@pytest.mark.parametrize("count", [0, 1, 16, 70_000])
def test_unchecked_call_has_the_same_data(count):
    for args in ([1] * count, [ID] * min(count, 16)):
        packed = encode_call(args, {"a": 1}, bytes_max=10**6)
        assert decode_call(as_unchecked(packed, 10**6)) == (args, {"a": 1})


def test_replay_gets_the_values_of_a_release_that_ignored_the_annotation(monkeypatch):
    app = App("shop", runs_in="thread")
    note, child = app.step(annotated(), name="note"), app.task(annotated(value=Alias), name="child")

    @app.task(durable=True)
    def order[T: Charge](entry: T, file: Path):
        note([entry, file])
        child.enqueue({"cents": 101})
        current_job.receive("go")
        return repr([entry, file])

    with app.testing() as store:
        with monkeypatch.context() as earlier:
            earlier.setattr(
                typed_values,
                "_in_use",
                lambda wanted: wanted and (wanted if wanted.how == "lenient" else None),
            )
            earlier.setattr(typed_values, "refuse_new_call", lambda _: None)
            job = order.enqueue({"order": 1, "cents": 0}, "./a")
            store.drain()
        job.signal("go")
        assert job.result() == repr([{"order": 1, "cents": 0}, "./a"])


# ---------------------------------------- remedies

COOKIE = SimpleCookie("session=1")["session"]
Holder = dataclasses.make_dataclass("Holder", [("item", Any)])
Login = dataclasses.make_dataclass("Login", [("password", SecretStr)])
Noted = dataclasses.make_dataclass("Noted", [("cents", int), ("note", str)])
PASSED = [
    1j, App("shop").job("1"), {1}, deque([1]), range(2), {"a": 1}.keys(), Charge(1), Refund(cents=1), kinds.Tip(1),
    kinds.Color.RED, kinds.Width(1), HttpUrl("https://shop.example"), ipaddress.ip_network("10.0.0.0/8"), 2**64, math.nan,
    type(vars(int))({"a": 1}), MultiDict({"size": ["S", "M"]}), COOKIE, msgspec.defstruct("Spot", ["x"])(1),
]  # fmt: skip


def followed(value, error):
    """Return the value that the last `pass ...` of an error describes."""
    code = str(error).rpartition("pass ")[2].partition(", and ")[0]
    return eval(code, {"value": value, "dataclasses": dataclasses, "attrs": attrs, "msgspec": msgspec})


@pytest.mark.parametrize("value", PASSED, ids=lambda each: type(each).__name__)
@pytest.mark.parametrize("place", [itself, lambda each: {"a": [each]}])
def test_refusal_says_what_to_pass_instead(value, place):
    with pytest.raises(BadPayload, match="pass ") as raised:
        as_argument(place(value), Any)
    instead = place(followed(value, raised.value))
    assert as_argument(instead, Any) == instead
    if "annotate its class" in str(raised.value):
        assert as_argument(value, type(value)) == value


@pytest.mark.parametrize("kind", [FormData, MultiDict])
@pytest.mark.parametrize("is_annotated", [False, True])
def test_remedy_for_form_data_keeps_each_value(kind, is_annotated):
    form = kind([("size", "S"), ("size", "M")])
    with pytest.raises(BadPayload, match="pass ") as raised:
        as_argument(form, kind if is_annotated else Any)
    arrived = as_argument(followed(form, raised.value), Any)
    assert arrived in ({"size": ["S", "M"]}, [["size", "S"], ["size", "M"]])


@pytest.mark.parametrize("value", [ID, Decimal(5), NOON.date(), Path("a")])
@pytest.mark.parametrize("place", [in_dataclass, kinds.in_model])
@pytest.mark.parametrize("is_union", [False, True])
def test_signal_that_needs_the_exact_form_arrives_after_either_remedy(is_union, place, value):
    hint = str | type(value) if is_union else Any
    with pytest.raises(BadPayload, match="annotate its field with only its class, or pass ") as raised:
        as_signal(*place(hint, value))
    assert as_signal(*place(hint, followed(value, raised.value))).item == str(value)
    assert portrait(as_signal(*place(type(value), value)).item) == portrait(value)


def test_number_of_numpy_in_a_model_needs_no_exact_form():
    assert portrait(as_signal(*kinds.in_model(Any, np.int64(5))).item) == portrait(5)


def test_signal_with_a_time_in_a_named_zone_arrives_after_its_remedy():
    value = time(9, tzinfo=kinds.BERLIN)
    with pytest.raises(BadPayload, match="and the name of its zone beside it") as raised:
        as_signal(value, time)
    instead = followed(value, raised.value), "Europe/Berlin"
    assert as_signal(instead, tuple[time, str]) == (time(9), "Europe/Berlin")


def test_signal_whose_ordered_dict_would_be_sorted_arrives_after_its_remedy():
    value = OrderedDict(b=1, a=2)
    with pytest.raises(BadPayload, match=r"pass dict\(value\), and annotate that"):
        as_signal(*in_dataclass(OrderedDict[str, int], value))
    assert as_signal(*in_dataclass(dict[str, int], dict(value))).item == value


REMEDIES = [
    ("annotate its class", (Holder(Charge(1)), Holder), in_dataclass(Charge, Charge(1))),
    ("annotate its class", (kinds.Refund(1), Charge), (kinds.Refund(1), kinds.Refund)),
    ("put it in a field of a dataclass", (SecretStr("a"), SecretStr), (Login(SecretStr("a")), Login)),
    ("remove them", ({"order": 1, "note": ""}, Charge), ({"order": 1}, Charge)),
    ("correct the value or its annotation", (NOON, date), (NOON, datetime)),
    ("correct the value or its annotation", ("ann", kinds.UserId), (ID, kinds.UserId)),
    (
        "give it a ZoneInfo or UTC",
        (NOON.replace(tzinfo=kinds.SummerZone()), Any),
        (NOON.astimezone(UTC), Any),
    ),
    ("store it in a field", kinds.WARNED["attribute that is no field"], (Noted(1, "a"), Noted)),
    ("store it in a field", kinds.WARNED["excluded field"], kinds.in_model(str, "a", default="")),
    ("leave it unchanged", kinds.WARNED["private attribute of a model"], kinds.own(kinds.Session(user=1))),
    ("use text or numbers as keys", ({(1, 2): 3}, dict), ({"1,2": 3}, dict)),
    ("pass bytes", ("\ud800", str), ("\ud800".encode(errors="surrogatepass"), bytes)),
    ("annotate it as str", ((ID, "a"), tuple[UUID, SafeString]), ((ID, "a"), tuple[UUID, str])),
    (
        "pass dict(value), and annotate that",
        (defaultdict(lambda: 5), defaultdict[str, int]),
        ({}, dict[str, int]),
    ),
    ("pass a key", (object(), Any), (7, Any)),
]


@pytest.mark.parametrize(("remedy", "refused", "corrected"), REMEDIES)
def test_value_arrives_once_the_remedy_is_carried_out(remedy, refused, corrected):
    with pytest.raises(BadPayload) as raised:
        as_argument(*refused)
    assert remedy in str(raised.value)
    as_argument(*corrected)


# ---------------------------------------- pages and commands


def test_exact_form_is_shown_as_the_text_of_the_usual_form():
    values = [each for each in SINGLES if getattr(getattr(each, "tzinfo", None), "key", None) is None]
    shown = msgspec.to_builtins(values, enc_hook=str)
    assert readable_call(encode_call([values], {}, bytes_max=10**4))[0] == [shown]
    assert json.loads(json_text(values)) == shown


@pytest.fixture
def echo():
    app = App("shop", runs_in="thread")

    @app.task(hide=["token"])
    def echo(order, title: Markup, token=None):
        return order, title, token, type(title).__name__

    with app.testing():
        yield app, echo


def test_exact_form_is_shown_searched_and_hidden(echo):
    app, task = echo
    job = task.enqueue({"id": ID, ID: NOON}, Markup("a"), token=UUID(int=8))
    task.enqueue({"id": UUID(int=9)}, "b")
    job.result()
    shown = {"id": str(ID), str(ID): "2027-03-27T12:00:00+01:00"}
    record = app.monitoring.job(job.id)
    assert (list(record.summary.args), record.result[:2]) == ([shown, "a"], [shown, "a"])
    for where in ({"args[0].id": str(ID)}, {"args[0].id": ID}, {"args[1]": "a"}):
        assert [each.id for each in app.monitoring.jobs(where=where)] == [job.id]
    assert not [*app.monitoring.jobs(where={"token": str(UUID(int=8))})]


def test_edit_keeps_the_classes_of_the_exact_form(echo):
    app, task = echo
    job = task.enqueue({"at": NOON, "prices": [Decimal(1)], "by_id": {ID: 1}, "n": 1}, Markup("a"), token=ID)
    shown = {"at": "2027-03-27T12:00:00+01:00", "prices": ["1"], "by_id": {str(ID): 1}, "n": 1}

    def edit(**changes):
        args = [shown | changes, "b"]
        run_sync(app, "edit", edit_job("ann", job.id, args, {"token": "<hidden>"}))

    with pytest.raises(InvalidInput, match="has a Decimal whose new text is none"):
        edit(prices=["one"])
    edit(at="2027-07-01T09:00:00+02:00", prices=["1", "2.50"], by_id={str(ID): 2})
    order = {
        "at": NOON.replace(month=7, day=1, hour=9),
        "prices": [Decimal(1), Decimal("2.50")],
        "by_id": {ID: 2},
        "n": 1,
    }
    assert portrait(job.result()) == portrait([order, "b", ID, "Markup"])
