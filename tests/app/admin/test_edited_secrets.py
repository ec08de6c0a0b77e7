"""An edit never moves, loses or shows a secret."""

import inspect
import json
from dataclasses import dataclass

import pytest
from pydantic import AliasPath, BaseModel, Field, RootModel, Secret, SecretBytes, SecretStr, create_model

from quorker import App
from quorker.admin.editing import StoredArguments
from quorker.admin.text import json_text
from quorker.values.job_arguments import job_arguments
from quorker.values.marks import storable
from quorker.values.payload import encode_call
from quorker.values.secret_places import UNDECLARED, SecretPlaces, places_of
from quorker_core.errors import InvalidInput
from tests.support.value_kinds import CONVERTED, EQUAL, REFUSED, WARNED

H = {"quorker:value": "<hidden>"}


class Login(BaseModel):
    user: str
    password: SecretStr | None


class Row(dict):
    """The part of a job's row that an edit reads."""

    def __init__(self, job):
        super().__init__(headers=dict(job.headers))
        self.args = job.args


def login(user, password=None):
    return Login(user=user, password=password or f"PW-{user}")


def shown(user, password=H):
    return {"user": user, "password": password}


ANN, BOB, NEW = login("ann"), login("bob"), SecretStr("PW-new")
A, B = SecretStr("PW-a"), SecretStr("PW-b")


def edit(function, stored, args, kwargs=None, hide=(), declared=None):
    """Return the arguments that the task gets after an edit, which must show no password."""
    task = App("shop").task(name="edited", hide=hide)(function)
    job = task.new_job(*stored)
    published = json.dumps(places_of(function, task.signature).to_json())
    declared = declared or SecretPlaces.from_json(json.loads(published))
    call = StoredArguments(Row(job)).edited(args, kwargs or {}, declared)
    packed = encode_call(*map(storable, call), bytes_max=1 << 20)
    after = StoredArguments(Row(job._replace(args=packed)))
    assert "PW-" not in json_text([after.shown_args, after.shown_kwargs])
    args, kwargs = job_arguments(function, packed)
    return [*args, *kwargs.values()]


def edit_field(wanted, stored, edited, declared=None):
    """Like `edit`, for the only field of a model."""
    model = create_model("Settings", value=(wanted, ...))

    def task(settings): ...

    task.__annotations__["settings"] = model
    (arrived,) = edit(task, [model(value=stored)], [{"value": edited}], declared=declared)
    return arrived.value


@pytest.mark.parametrize(
    ("wanted", "stored", "edited", "expected"),
    [
        (Login, ANN, shown("anne"), login("anne", "PW-ann")),
        (Login, ANN, shown("ann", "PW-new"), login("ann", NEW)),
        (Login, ANN, shown("ann", {"quorker:value": "PW-new"}), login("ann", NEW)),
        (Login, ANN, shown("ann", None), Login(user="ann", password=None)),
        (SecretStr, A, "PW-new", NEW),
        (SecretBytes, SecretBytes(b"PW-a"), "PW-new", SecretBytes(b"PW-new")),
        (list[Login], [ANN, BOB], [shown("bob")], [BOB]),
        (list[Login], [ANN, BOB], [shown("bob"), shown("ann")], [BOB, ANN]),
        (list[Login], [ANN, BOB], [shown("ann"), shown("rob")], [ANN, login("rob", "PW-bob")]),
        (list[Login], [ANN, BOB], [shown("rob", "PW-new")], [login("rob", NEW)]),
        (list[Login], [ANN], [shown("eve", "PW-eve"), shown("ann")], [login("eve"), ANN]),
        (
            list[Login],
            [ANN, Login(user="bob", password=None)],
            [shown("ann"), shown("bob", "PW-bob")],
            [ANN, BOB],
        ),
        (list[SecretStr], [A, B], [H, H, "PW-new"], [A, B, NEW]),
        (tuple[str, SecretStr], ("ann", A), ["anne", H], ("anne", A)),
        (tuple[str, SecretStr], ("ann", A), ["anne", "PW-new"], ("anne", NEW)),
        (dict[str, SecretStr], {"a": A, "b": B}, {"b": H}, {"b": B}),
        (dict[str, SecretStr], {"a": A, "b": B}, {"b": H, "c": "PW-new"}, {"b": B, "c": NEW}),
        (
            dict[str, Login],
            {"a": ANN},
            {"a": shown("ann"), "b": shown("bob", "PW-bob")},
            {"a": ANN, "b": BOB},
        ),
    ],
)
def test_edit_keeps_each_secret_with_its_owner_and_hides_new_ones(wanted, stored, edited, expected):
    assert edit_field(wanted, stored, edited) == expected


@pytest.mark.parametrize(
    ("wanted", "stored", "edited", "reason"),
    [
        (list[Login], [ANN, BOB], [shown("rob")], "not certain"),
        (list[Login], [ANN, BOB], [shown("rob"), shown("anne")], "not certain"),
        (list[Login], [ANN, BOB], [shown("bob"), shown("bob")], "not certain"),
        (list[Login], [ANN], [shown("ann"), shown("eve")], "not certain"),
        (list[Login], [ANN, login("ann", "PW-2")], [shown("ann")], "not certain"),
        (list[SecretStr], [A, B], [H], "not certain"),
        (list[SecretStr], [A, B], [H, "PW-new"], "not certain"),
        (dict[str, SecretStr], {"a": A}, {"b": H}, "not certain"),
        (dict[str, Login], {"a": ANN, "b": BOB}, {"a": shown("bob")}, "not certain"),
        (dict[str, Login], {"a": ANN, "b": BOB}, {"a": shown("bob"), "b": shown("ann")}, "not certain"),
        (Login, ANN, shown("ann", "<hidden>"), "not certain"),
        (Login, ANN, {"user": "ann", "pasword": "PW-new"}, "would be shown"),
        (Login, ANN, [shown("ann", "PW-new")], "would be shown"),
        (Login, ANN, shown("ann", 1234), "must be text"),
    ],
)
def test_edit_is_refused_if_the_place_of_a_secret_is_not_certain(wanted, stored, edited, reason):
    with pytest.raises(InvalidInput, match=reason) as raised:
        edit_field(wanted, stored, edited)
    assert "PW-" not in str(raised.value)


def pair(first: Login, second: Login | None = None, token: str = ""): ...


def many(*tokens): ...


@pytest.mark.parametrize(
    ("function", "stored", "args", "kwargs", "hide"),
    [
        (pair, [ANN], [], {"first": shown("ann")}, []),
        (pair, [ANN], [], {"first": shown("ann", "PW-new")}, []),
        (pair, [ANN, BOB], [shown("bob")], {}, []),
        (pair, [ANN, BOB], [shown("bob"), shown("ann")], {}, []),
        (many, ["PW-a", "PW-b"], ["<hidden>"], {}, ["tokens"]),
    ],
)
def test_edit_is_refused_if_an_argument_with_a_secret_has_moved(function, stored, args, kwargs, hide):
    with pytest.raises(InvalidInput, match=r"not certain|would be shown"):
        edit(function, stored, args, kwargs, hide)


def test_list_of_logins_follows_the_same_rules_as_an_argument():
    def logins(items: list[Login]): ...

    assert edit(logins, [[ANN, BOB]], [[shown("bob")]]) == [[BOB]]
    assert edit(logins, [[ANN, BOB]], [[shown("rob", "PW-new")]]) == [[login("rob", NEW)]]
    with pytest.raises(InvalidInput, match="not certain"):
        edit(logins, [[ANN, BOB]], [[shown("rob")]])


def test_secret_and_hidden_argument_of_one_job_are_both_kept():
    edited = edit(pair, [ANN, BOB, "PW-token"], [shown("anne"), shown("bob"), "<hidden>"], hide=["token"])
    assert edited == [login("anne", "PW-ann"), BOB, "PW-token"]


# Fields that hold no secret before the edit -----------------------------------------------------


class Tree(BaseModel):
    child: Tree | None = None
    key: SecretStr | None = Field(None, alias="apiKey")


class Nested(BaseModel):
    key: SecretStr = Field(validation_alias=AliasPath("auth", "key"))


class Keys(RootModel[dict[str, SecretStr]]): ...


class Account(BaseModel):
    note: str | None = None


class Admin(Account):
    key: SecretStr | None = None


@dataclass
class Mailbox:
    key: SecretStr | None = None


NOBODY = Login(user="ann", password=None)


@pytest.mark.parametrize(
    ("wanted", "stored", "edited", "expected"),
    [
        (SecretStr | None, None, "PW-new", NEW),
        (SecretBytes | None, None, "PW-new", SecretBytes(b"PW-new")),
        (Secret[list[str]] | None, None, ["PW-new"], Secret(["PW-new"])),
        (Login, NOBODY, shown("ann", "PW-ann"), ANN),
        (Login | None, None, shown("ann", "PW-ann"), ANN),
        (list[Login], [], [shown("ann", "PW-ann")], [ANN]),
        (list[SecretStr], [], ["PW-new"], [NEW]),
        (dict[str, SecretStr], {}, {"a": "PW-new"}, {"a": NEW}),
        (tuple[str, SecretStr] | None, None, ["ann", "PW-new"], ("ann", NEW)),
        (Tree, Tree(), {"child": {"apiKey": "PW-new"}}, Tree(child=Tree(apiKey=NEW))),
        (Nested | None, None, {"auth": {"key": "PW-new"}}, Nested(auth={"key": NEW})),
        (Keys | None, None, {"a": "PW-new"}, Keys({"a": NEW})),
        (Mailbox, Mailbox(), {"key": "PW-new"}, Mailbox(NEW)),
    ],
)
def test_value_for_an_empty_secret_field_is_hidden_or_else_refused(wanted, stored, edited, expected):
    assert edit_field(wanted, stored, edited) == expected
    with pytest.raises(InvalidInput, match=r"would be shown.*start a worker") as raised:
        edit_field(wanted, stored, edited, UNDECLARED)
    assert "PW-" not in str(raised.value)


def test_new_argument_has_its_secrets_hidden():
    assert edit(pair, [ANN], [shown("ann"), shown("bob", "PW-bob")]) == [ANN, BOB]
    assert edit(pair, [ANN], [shown("ann")], {"second": shown("bob", "PW-bob")}) == [ANN, BOB]


def test_secret_field_of_a_subclass_is_hidden_or_else_refused():
    def task(account: Account): ...

    edited = {"note": "shown", "key": "PW-new"}
    assert edit(task, [Admin()], [edited]) == [Admin(note="shown", key=NEW)]
    with pytest.raises(InvalidInput, match="imports its classes"):
        edit(task, [Admin()], [edited], declared=SecretPlaces.from_json({"classes": ["Account"]}))


def test_value_is_refused_where_it_cannot_be_stored_as_a_secret():
    def task(token: SecretStr | None = None): ...

    with pytest.raises(InvalidInput, match="only some of its types"):
        edit_field(SecretStr | str | None, None, "PW-new")
    with pytest.raises(InvalidInput, match="would be shown"):
        edit(task, [None], ["PW-new"])
    assert edit(task, [None], ["PW-new"], hide=["token"]) == ["PW-new"]


def test_edit_of_an_undeclared_task_may_change_what_is_shown_and_add_plain_arguments():
    edited = edit(pair, [ANN], [shown("anne"), None, "text"], declared=UNDECLARED)
    assert edited == [login("anne", "PW-ann"), None, "text"]


class Ping(RootModel["Pong | None"]): ...


class Pong(RootModel["Ping | SecretStr"]): ...


class Unusable(BaseModel, defer_build=True):
    thing: StoredArguments


@pytest.mark.parametrize("wanted", [BaseModel, RootModel, list[BaseModel], Ping, Unusable])
def test_any_model_can_be_declared_and_counts_as_possibly_secret(wanted):
    def task(value): ...

    task.__annotations__["value"] = wanted
    assert places_of(task, App("shop").task(task).signature).may_have_secrets()


def test_every_kind_of_annotation_can_be_declared():
    for name, (_, wanted, *_) in (EQUAL | REFUSED | WARNED | CONVERTED).items():

        def task(value): ...

        task.__annotations__["value"] = wanted
        places = places_of(task, inspect.signature(task))
        assert SecretPlaces.from_json(json.loads(json.dumps(places.to_json()))).classes == places.classes, (
            name
        )
