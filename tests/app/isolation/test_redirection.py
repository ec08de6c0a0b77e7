"""A redirected function calls its switch through every reference, and is unchanged afterwards."""

import gc
import math
import sys
import weakref
from contextlib import ExitStack
from datetime import UTC, datetime

import pytest

from quorker.isolation.redirection import Redirection
from quorker_core.errors import ConfigurationError


def in_python(first=1, second=2):
    return first + second


def wrapping(real):
    return lambda *args, **named: ["switched", real(*args, **named)]


@pytest.mark.parametrize(
    ("function", "args", "named"),
    [
        ("text".upper, (), {}),
        ("-".join, ("ab",), {}),
        (datetime.fromtimestamp, (0,), {"tz": UTC}),
        (in_python, (), {"second": 5}),
    ],
)
def test_switch_gets_the_arguments_until_the_end(function, args, named):
    result = function(*args, **named)
    with ExitStack() as undo:
        Redirection(function, wrapping).apply(undo)
        gc.collect(0)
        assert function(*args, **named) == ["switched", result]
    assert function(*args, **named) == result


def test_call_that_the_interpreter_has_specialized_follows():
    join = "-".join

    def calls():
        return [join("ab") for _ in range(1000)][-1]

    calls()
    with ExitStack() as undo:
        Redirection(join, wrapping).apply(undo)
        assert calls() == ["switched", "a-b"]
    assert calls() == "a-b"


def test_no_reference_is_lost_or_kept():
    def switch():
        pass

    owner = [1]
    copy = owner.copy
    before = sys.getrefcount(owner)
    with ExitStack() as undo:
        Redirection(copy, lambda _, switch=switch: switch).apply(undo)
    reference = weakref.ref(switch)
    del switch
    assert (reference(), sys.getrefcount(owner)) == (None, before)


def test_unknown_calling_convention_is_refused():
    with ExitStack() as undo, pytest.raises(ConfigurationError, match="gcd has the unknown calling"):
        Redirection(math.gcd, wrapping).apply(undo)
    assert math.gcd(4, 6) == 2
