"""Validation is not skipped, no mask stands for a secret, and no field is dropped silently."""

import copy
import pickle
from dataclasses import make_dataclass
from enum import Enum
from typing import Annotated, Any, Literal, NamedTuple

import pytest
from pydantic import (
    AfterValidator,
    AliasChoices,
    BaseModel,
    BeforeValidator,
    Field,
    PlainSerializer,
    PositiveInt,
    Secret,
    SecretStr,
    create_model,
    field_validator,
    model_validator,
)
from typing_extensions import TypedDict

from quorker import App, BadPayload, InvalidInput, current_job
from quorker.values.job_arguments import job_arguments
from quorker.values.payload import decode_result
from quorker.values.typed_values import packed_result, typed_result
from quorker_core.jobs.queries.hidden_keys import hidden_words
from tests.app.values.test_kinds import annotated, as_argument, as_result


class Charge(BaseModel):
    cents: PositiveInt


class Span(BaseModel):
    start: int
    end: int

    @model_validator(mode="after")
    def check(self):
        if self.start > self.end:
            raise ValueError("the span ends before it starts")
        return self


class Token(SecretStr): ...


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
@pytest.mark.parametrize("cents", [-1500, "many"])
def test_model_that_breaks_its_constraint_is_refused_also_inside_another(cents, caplog):
    basket = create_model("Basket", charges=(list[Charge], ...))(charges=[charge := Charge(cents=1)])
    charge.cents = cents
    for value in (charge, basket):
        with pytest.raises(BadPayload, match=r"Charge\.cents is invalid"):
            as_argument(value, type(value))
    assert as_result(charge, Charge).cents == cents  # The work is done, so a result is kept.
    assert "Charge.cents is invalid" in caplog.text


def test_model_that_fails_its_validator_gives_a_warning(caplog):
    span = Span(start=1, end=2)
    span.end = 0
    as_argument(span, Span)
    assert "a validator of Span refuses its fields" in caplog.text


def test_valid_model_whose_validator_leaves_its_constraint_arrives(caplog):
    euros = Annotated[int, Field(le=10), AfterValidator(lambda euros: euros * 100)]
    tip = create_model("Tip", amount=(euros, ...), note=(str, None))(amount=5)
    assert as_argument(tip, type(tip)) == tip
    assert not caplog.text


class Tip(BaseModel):
    amount: int = Field(le=10)

    @model_validator(mode="after")
    def in_cents(self):
        self.amount *= 100
        return self


class LateTip(BaseModel):
    amount: int = Field(le=10)

    def model_post_init(self, _):
        self.amount = 500


@pytest.mark.parametrize("kind", [Tip, LateTip])
def test_model_whose_own_code_leaves_a_constraint_arrives_with_a_warning(kind, caplog):
    assert as_argument(kind(amount=5), kind).amount == 500
    assert "Tip.amount is invalid" in caplog.text


Color = Enum("Color", {"RED": "red"})
Number = Annotated[int, BeforeValidator(lambda text: int(text.strip("#")))]


class Ticket(TypedDict):
    number: Number


class Seat(NamedTuple):
    number: Number


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
@pytest.mark.parametrize(
    ("hint", "given"), [(Literal[Color.RED], Color.RED), (Ticket, {"number": "#1"}), (Seat, ["#1"])]
)
def test_valid_field_that_differs_from_its_input_is_not_refused(hint, given):
    field = hint, Field(validation_alias="given")
    kind = create_model("Order", __config__={"use_enum_values": True}, item=field)
    assert as_argument(kind(given=given), kind) == kind(given=given)


def test_mask_that_the_field_refuses_is_not_sent():
    digits = Annotated[str, Field(pattern=r"^\d+$"), PlainSerializer(lambda _: "****")]
    card = create_model("Card", number=(digits, ...))(number="4242")
    with pytest.raises(BadPayload, match=r"serializer of Card\.number"):
        as_argument(card, type(card))


@pytest.mark.parametrize(("hint", "kind"), [(Token, Token), (Token | None, Token), (Any, SecretStr)])
def test_secret_arrives_in_a_model_that_refuses_its_own_data(hint, kind):
    login = create_model("Login", token=(hint, Field(validation_alias="t")))(t=kind("hunter2"))
    assert as_argument(login, type(login)).token == kind("hunter2")


@pytest.mark.parametrize(
    "key",
    [
        "{login}",
        "{login.token}",
        lambda login: str([login]),
        lambda login: str(login.model_copy(deep=True)),
        lambda login: str(copy.copy(login.token)),
    ],
)
def test_different_secrets_give_different_unique_keys_that_do_not_show_them(key):
    kind = create_model("Login", token=(SecretStr, ...))

    def sign_in(login: kind): ...

    task = App("shop").task(sign_in, unique=key, runs_in="thread")
    keys = [task.new_job(kind(token=each)).unique_key for each in ("hunter2", "hunter3", "hunter2")]
    assert keys[0] == keys[2] != keys[1]
    assert "hunter" not in keys[0]


def test_key_function_that_changes_its_deep_copy_of_a_secret_leaves_the_argument_alone():
    kind = create_model("Login", token=(Secret[dict[str, int]], ...))

    def without_nonce(login):
        own = login.model_copy(deep=True)
        del own.token.get_secret_value()["nonce"]
        return str(own)

    def sign_in(login: kind): ...

    login = kind(token={"id": 1, "nonce": 2})
    App("shop").task(sign_in, unique=without_nonce, runs_in="thread").new_job(login)
    assert login.token.get_secret_value() == {"id": 1, "nonce": 2}


class Bearer(SecretStr):
    def __init__(self, token, realm="north"):
        super().__init__(f"Bearer {token.removeprefix('Bearer ')}")
        self.realm = realm


@pytest.mark.parametrize(
    "key",
    [
        "{login.token.realm}",
        lambda login: {Bearer("a", ""): "north"}[login.token],
        lambda login: pickle.loads(pickle.dumps(login.token)).realm,
    ],
)
def test_secret_in_a_unique_key_differs_only_in_its_text(key):
    kind = make_dataclass("Login", [("token", Bearer)])

    def sign_in(login: kind): ...

    task = App("shop").task(sign_in, unique=key, runs_in="thread")
    assert task.new_job(kind(token=Bearer("a", "north"))).unique_key == "north"


def test_unique_key_with_a_serialized_mask_is_refused():
    kind = create_model("Login", token=(SecretStr, ...))

    def sign_in(login: kind): ...

    task = App("shop").task(sign_in, unique=kind.model_dump_json, runs_in="thread")
    with pytest.raises(InvalidInput, match="has the mask of a secret"):
        task.new_job(kind(token="a"))
    with pytest.raises(InvalidInput, match="has the mask of a secret"):
        task.using(unique=str(kind(token="a"))).new_job(kind(token="a"))
    assert task.using(unique="************1111").new_job(kind(token="a")).unique_key == "************1111"


class Stripped(BaseModel):
    password: SecretStr

    @field_validator("password", mode="before")
    @classmethod
    def strip(cls, value):
        return value.strip() if isinstance(value, str) else value


@pytest.mark.parametrize(
    ("hint", "sent", "received", "is_hidden"),
    [
        (Stripped, {"password": " PW "}, Stripped(password="PW"), True),
        (list[Stripped], [{"password": "PW"}], [Stripped(password="PW")], True),
        (dict[str, Stripped], {"a": Stripped(password="PW")}, {"a": Stripped(password="PW")}, False),
        (Stripped, Stripped(password="PW"), Stripped(password="PW"), False),
        (SecretStr, "PW", "PW", True),
        (SecretStr | None, None, None, False),
    ],
)
def test_plain_text_for_a_secret_arrives_unchanged_and_hides_its_argument(hint, sent, received, is_hidden):
    def sign_in(login: hint, options: dict[str, int]): ...

    task = App("shop").task(sign_in, runs_in="thread")
    for job, word in (task.new_job(sent, {}), "0"), (task.new_job(login=sent, options={}), "login"):
        assert hidden_words(job.headers) == [word] * is_hidden
    assert job_arguments(sign_in, task.new_job(sent, {}).args)[0] == [received, {}]


def after_deploy(value, receiver):
    packed = packed_result(annotated(**{"return": type(value)}), value, 2**16)
    return typed_result(annotated(**{"return": receiver}), decode_result(packed))


def test_field_that_the_receiver_does_not_know_gives_a_warning(caplog):
    old, new = (
        make_dataclass("Refund", [("order", int)]),
        make_dataclass("Refund", [("order", int), ("cents", int)]),
    )
    assert after_deploy(new(7, 100), old) == old(7)
    assert "a Refund arrives without its field 'cents'" in caplog.text


def test_unknown_field_that_is_unset_or_has_an_alias_gives_no_warning(caplog):
    sender = create_model("Refund", order=(int, ...), cents=(int, 0))
    receiver = create_model("Refund", number=(int, Field(validation_alias=AliasChoices("number", "order"))))
    assert after_deploy(sender(order=7), receiver).number == 7
    assert not caplog.text


def test_dataclass_whose_keys_a_model_has_renamed_gives_no_warning(caplog):
    line = make_dataclass("Line", [("unit_price", int)])
    order = create_model("Order", __config__={"alias_generator": str.upper}, line=(line, ...))(LINE=line(1))
    assert after_deploy(order, type(order)) == order
    assert not caplog.text


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_field_that_was_set_to_its_own_default_is_accepted(caplog):
    order = create_model("Order", note=(str, None))(note="ring twice")
    order.note = None
    arrived = as_argument(order, type(order))
    assert (arrived.note, arrived.model_fields_set, caplog.text) == (None, {"note"}, "")
    order.note = 7
    with pytest.raises(BadPayload, match="note is invalid"):
        as_argument(order, type(order))


def test_workflow_passes_on_an_invalid_value_from_the_store(app, quorker, caplog):
    @app.task
    def book(charge: Charge) -> int:
        return charge.cents

    @app.step
    def load() -> Charge:
        return Charge.model_construct(cents=-5)

    @app.step
    def book_in_step(charge: Charge) -> None:
        book.enqueue(charge)

    @app.task(durable=True)
    def refund() -> int:
        book_in_step(charge := load())
        current_job.publish("charge", charge)
        return book.enqueue(charge).result()

    assert refund.enqueue().result() == -5
    assert "args[0]: Charge.cents is invalid" in caplog.text
    with pytest.raises(BadPayload):
        book.enqueue(Charge.model_construct(cents=-5))


def test_only_a_field_that_has_arrived_invalid_is_passed_on():
    kind = create_model(
        "Basket", charges=(list[Charge], Field(max_length=1)), ids=(list[int], Field(max_length=1))
    )
    stored = as_result(kind.model_construct(charges=[Charge(cents=1)] * 2, ids=[1]), kind)
    assert len(as_argument(stored, kind).charges) == 2
    stored.ids.append(2)
    with pytest.raises(BadPayload, match="ids is invalid"):
        as_argument(stored, kind)
