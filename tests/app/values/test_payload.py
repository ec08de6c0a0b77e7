"""Encoding of arguments and results. Errors name the unsupported value."""

import math
from collections import OrderedDict
from typing import Any

import msgpack  # type: ignore[import-untyped]  # no stubs are published
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from quorker import App
from quorker.errors import BadPayload
from quorker.values.payload import (
    DEPTH_MAX,
    decode_call,
    decode_result,
    encode_call,
    encode_result,
    readable_call,
)

scalars = (
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats(allow_nan=False)
    | st.text()
    | st.binary()
)
calm = settings(deadline=None, max_examples=60, suppress_health_check=[HealthCheck.too_slow])
values = st.recursive(
    scalars,
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=12,
)


def encode(*args: object, **kwargs: object) -> bytes:
    return encode_call(args, kwargs, bytes_max=65536)


def refusal(*args: object, **kwargs: object) -> str:
    with pytest.raises(BadPayload) as caught:
        encode(*args, **kwargs)
    return str(caught.value)


@pytest.mark.slow
@calm
@given(st.lists(values), st.dictionaries(st.text("abc", min_size=1), values))
def test_call_survives_encoding_and_decoding(args: list[Any], kwargs: dict[str, Any]) -> None:
    assert decode_call(encode(*args, **kwargs)) == (args, kwargs)


@pytest.mark.slow
@calm
@given(values)
def test_result_survives_encoding_and_decoding(value: Any) -> None:
    assert decode_result(encode_result(value, bytes_max=65536)) == value


def test_tuples_come_back_as_lists_and_int_keys_stay() -> None:
    assert decode_call(encode((1, 2), table={1: "a"})) == ([[1, 2]], {"table": {1: "a"}})


def test_infinities_are_accepted() -> None:
    assert decode_call(encode(math.inf, -math.inf)) == ([math.inf, -math.inf], {})


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (App("shop").job("1"), "JobHandle is not encodable; pass value.id"),
        ({1, 2}, "set is not encodable; pass list(value)"),
        (2**64, "the int has more than 64 bits; pass str(value)"),
        (-(2**63) - 1, "the int has more than 64 bits; pass str(value)"),
        (math.nan, "NaN is not encodable; pass None"),
        ("\ud800", "a lone surrogate at index 0 is not valid text; pass bytes"),
        ({(1, 2): 3}, "key 1 is a tuple; use text or numbers as keys"),
    ],
)
def test_refusal_names_the_location_and_an_alternative(value: object, expected: str) -> None:
    assert refusal("fine", {"when": [0, value]}) == f"args[1][<key 1>][1]: {expected}"
    assert refusal(1, when=value) == f"when: {expected}"


def test_error_names_a_dict_key_that_contains_a_lone_surrogate() -> None:
    assert refusal({"\udfff": 1}) == (
        "key 1 of args[0]: a lone surrogate at index 0 is not valid text; pass bytes"
    )


def test_object_is_refused_with_advice() -> None:
    assert "args[0]: object is not encodable; pass plain data" in refusal(object())


def test_nesting_that_could_not_be_decoded_is_refused() -> None:
    deep: list[Any] = []
    for _ in range(1100):
        deep = [deep]
    assert "nested more than 100 levels deep" in refusal(deep)


def test_value_that_contains_itself_is_refused() -> None:
    loop: list[Any] = []
    loop.append(loop)
    assert "or it contains itself" in refusal(loop)


def test_large_arguments_are_refused_with_the_sizes() -> None:
    with pytest.raises(BadPayload, match=r"the arguments are 1\d\d bytes, at most 100 .*pass its key"):
        encode_call((b"x" * 100,), {}, bytes_max=100)


def test_large_result_is_refused() -> None:
    with pytest.raises(BadPayload, match=r"the result is \d+ bytes, at most 10 .*return its key"):
        encode_result("x" * 100, bytes_max=10)


def test_error_says_which_part_of_a_result_cannot_be_encoded() -> None:
    with pytest.raises(BadPayload, match=r"result\['a'\]: set is not encodable"):
        encode_result({"a": {1}}, bytes_max=100)


def test_dict_subclass_is_decoded_as_a_plain_dict() -> None:
    assert decode_call(encode(OrderedDict([("a", 1)])))[0] == [{"a": 1}]


def test_empty_result_bytes_mean_none() -> None:
    assert decode_result(b"") is None


@pytest.mark.parametrize(
    "data", [b"", b"\xc1", b"\x90", b"\x92\x90", b"\x92\x90\x81\x01\x02", b"\x00", b"\x92\x80\x80"]
)
def test_decode_call_refuses_bytes_that_are_not_an_encoded_call(data: bytes) -> None:
    with pytest.raises(BadPayload):
        decode_call(data)


@calm
@given(st.binary(max_size=64))
def test_arbitrary_bytes_decode_or_are_refused(data: bytes) -> None:
    try:
        args, kwargs = decode_call(data)
    except BadPayload:
        return
    assert isinstance(args, list)
    assert all(isinstance(key, str) for key in kwargs)


def test_nesting_is_refused_beyond_its_limit() -> None:
    def nested(levels: int) -> object:
        value: object = 1
        for _ in range(levels):
            value = [value]
        return value

    assert decode_call(encode_call((nested(DEPTH_MAX),), {}, bytes_max=1000))[0] == [nested(DEPTH_MAX)]
    for call in (((nested(DEPTH_MAX + 1),), {}), ((), {"tree": nested(990)})):
        with pytest.raises(BadPayload, match="nested more than 100 levels deep"):
            encode_call(*call, bytes_max=100_000)
    stored_by_0_1_0 = msgpack.packb([[nested(500)], {}])
    with pytest.raises(BadPayload, match="nested more than 100"):
        readable_call(stored_by_0_1_0)
    assert decode_call(stored_by_0_1_0)
