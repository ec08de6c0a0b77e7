"""The stand-in for an exception that was raised in a worker process."""

import copy
import pickle
import traceback

import msgpack

from quorker import Failure
from quorker.values.failure import raised_failure
from quorker.values.remote_errors import EXCEPTIONS_MAX, outline, stand_in


class CardError(Exception):
    pass


def caught(function):
    try:
        function()
    except BaseException as error:  # noqa: BLE001
        return error
    raise AssertionError("nothing was raised")


def sent(error):
    return stand_in(msgpack.unpackb(msgpack.packb(outline(error))))


def lines(error):
    """Return the traceback without the lines that mark columns."""
    return [line for line in "".join(traceback.format_exception(error)).splitlines() if line.strip("| ^~")]


def test_remote_error_prints_like_the_original_exception():
    def look_up():
        return {}["card"]

    def charge():
        try:
            look_up()
        except KeyError as missing:
            error = CardError("no card")
            error.add_note("order 7")
            raise error from missing

    def clean_up():
        try:
            look_up()
        finally:
            raise SystemExit(3)

    def both():
        raise BaseExceptionGroup("two failed", [caught(charge), caught(clean_up)])

    for function in (charge, clean_up, both):
        error = caught(function)
        assert lines(sent(error)) == lines(error)


def test_circular_unprintable_and_huge_exceptions_can_be_sent_to_the_worker():
    class UnprintableError(Exception):
        def __str__(self):
            raise ValueError

    circular = ValueError("\udcff")
    circular.__cause__ = circular
    assert str(sent(circular)) == "\\udcff"
    assert str(sent(UnprintableError())) == "<it cannot be shown>"
    assert len(sent(ExceptionGroup("many", [OSError() for _ in range(1000)])).exceptions) < EXCEPTIONS_MAX


def test_filters_can_copy_and_pickle_a_failure():
    failure = raised_failure(ValueError(lambda: None))
    for other in (copy.deepcopy(failure), pickle.loads(pickle.dumps(failure))):
        assert (type(other), other) == (Failure, failure)
