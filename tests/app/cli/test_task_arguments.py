"""`quorker job enqueue` reads each argument as the annotation of its parameter says."""

from collections.abc import Sequence
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from enum import IntEnum
from typing import Annotated, Any, Literal, NewType, TypedDict

import pytest

from quorker import InvalidInput
from quorker.admin.declared_tasks import find_task, publish
from quorker.admin.parsing import argument
from quorker.cli.task_arguments import read_call, refuse_broken_call
from quorker.client.operations import run_operation_sync


@dataclass
class Order:
    number: int


class Size(IntEnum):
    SMALL = 1


class Address(TypedDict):
    city: str


def read(word, annotation):
    def task(value: annotation): ...

    return read_call([word], [], task)[0][0]


@pytest.mark.parametrize(
    ("word", "annotation", "value"),
    [
        *(
            (word, str, word)
            for word in ("15550100", "1.10", "true", "None", "1e999", "[1]", "['a']", '{"a"')
        ),
        ('"42"', str, "42"),
        ("42", NewType("Phone", str), "42"),
        ("42", Annotated[str, "phone"], "42"),
        ("42", int | str, 42),
        ("42", str | None, "42"),
        ("null", str | None, None),
        ("None", int | None, None),
        ("False", bool, False),
        ("false", bool, False),
        ("3", float, 3),
        ("abc", bytes, b"abc"),
        ("1", Literal["1", "2"], "1"),
        ("1.10", Decimal, "1.10"),
        ("1", Size, 1),
        ('[{"number": 1}]', list[Order], [{"number": 1}]),
        ('[1, "a"]', tuple[int, str], [1, "a"]),
        ('{"city": "Ulm"}', Address, {"city": "Ulm"}),
        ("[urgent] call back", str | None, "[urgent] call back"),
        ('"[urgent] call back"', Any, "[urgent] call back"),
        ("{a", bytes, b"{a"),
        ('\ufeff{"city": "Ulm"}', Address, {"city": "Ulm"}),
        ("\ufeffUlm", str, "Ulm"),
        ("42", "NotImported", 42),
    ],
)
def test_argument_is_converted_to_its_annotated_type(word, annotation, value, capsys):
    found = read(word, annotation)
    assert (found, type(found)) == (value, type(value))
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    ("word", "annotation"),
    [
        *((word, bool) for word in ("no", "0", "", "null")),
        *((word, int) for word in ("abc", "1.5", "true", "1,000", "None")),
        ("1,5", float),
        ("a,b", Sequence[str]),
        ("[1]", list[str]),
        ("[1]", tuple[int, int]),
        ('{"1": 2}', dict[int, int]),
        ("c", Literal["a", "b"]),
        ("null", Order),
        ("Ulm", Address),
    ],
)
def test_argument_that_does_not_fit_its_type_is_passed_with_a_note(word, annotation, capsys):
    assert read(word, annotation) == argument(word)
    assert "argument value does not fit, because the task takes" in capsys.readouterr().err


@pytest.mark.parametrize("word", ["False", "None"])
def test_constant_of_python_is_passed_as_text_with_a_note_without_the_app(word, capsys):
    assert read_call([], [f"flag={word}"], None) == ([], {"flag": word})
    assert "argument flag is not valid JSON" in capsys.readouterr().err


@pytest.mark.parametrize("annotation", [Any, dict, Order, str | list[str], int])
@pytest.mark.parametrize(
    "word", ["['s3cret']", "{s3cret: 1}", ' \n["s3cret",]', "\ufeff{\u201cs3cret\u201d: 1}"]
)
def test_broken_json_is_refused_without_quoting_it(word, annotation):
    with pytest.raises(InvalidInput, match=r"argument value is not valid JSON.*as a JSON string") as raised:
        read(word, annotation)
    assert "s3cret" not in str(raised.value)


def test_without_the_app_only_a_declared_text_may_look_like_json(app):
    @app.task
    async def mail(subject: str, order: dict, **more: str): ...

    with app.testing():
        run_operation_sync(publish(app.tasks), app.gateway())
        found = run_operation_sync(find_task(mail.name), app.gateway())
    refuse_broken_call(["[urgent]", "{}"], ["note={"], found.signature, found.texts)
    with pytest.raises(InvalidInput, match="argument order is not valid JSON"):
        refuse_broken_call(["[urgent]"], ["order={"], found.signature, found.texts)


def test_note_does_not_quote_an_argument_because_it_may_be_hidden(capsys):
    read("s3cret", int)
    note = capsys.readouterr().err
    assert "The job gets a value of the type str" in note
    assert "s3cret" not in note


def test_last_value_of_a_duplicate_key_is_passed_with_a_note(capsys):
    assert read_call(['{"a": 1, "a": 2}'], [], None) == ([{"a": 2}], {})
    assert "argument args[0]: 'a' is given twice" in capsys.readouterr().err


def test_argument_that_is_nested_too_deeply_is_refused():
    with pytest.raises(InvalidInput, match="nested too deeply"):
        read_call(["[" * 100_000], [], None)


def test_valid_json_that_is_too_deep_for_its_class_is_refused():
    order = make_dataclass("Order", [("lines", list)])

    def place(new): ...

    place.__annotations__ = {"new": order}
    with pytest.raises(InvalidInput, match="argument new is nested too deeply"):
        read_call(['{"lines": ' + "[" * 2000 + "]" * 2000 + "}"], [], place)


def test_annotations_convert_positional_keyword_and_variadic_arguments():
    def task(first: int, /, *rest: str, unknown: Missing, flag: bool, **others: str): ...  # noqa: F821

    found = read_call(["1", "2"], ["unknown=3", "flag=True", "more=4"], task)
    assert found == ([1, "2"], {"unknown": 3, "flag": True, "more": "4"})
