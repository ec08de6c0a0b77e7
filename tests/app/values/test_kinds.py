"""Each kind of value arrives as it was sent, or is refused."""

import pytest

from quorker import App, BadPayload, ResultNotStored
from quorker.values.payload import decode_result, stored_result
from quorker.values.typed_values import (
    checked_value,
    packed_result,
    packed_value,
    typed_result,
    whole_arguments,
)
from tests.support.value_kinds import CONVERTED, EQUAL, NOON, REFUSED, WARNED, Color, Report, Width, portrait


def annotated(**annotations):
    def task(value=None): ...

    task.__annotations__.update(annotations)
    return task


def as_argument(value, wanted):
    function = annotated(value=wanted)
    job = App("shop").task(runs_in="thread")(function).new_job(value)
    return whole_arguments(function, job.args)[0][0]


def as_result(value, wanted):
    function = annotated(**{"return": wanted})
    return typed_result(function, decode_result(packed_result(function, value, 2**16)))


def as_signal(value, wanted):
    packed = packed_value(value, "signal", 2**16, is_signal=True)
    return checked_value(decode_result(packed), wanted, "signal")


def as_published(value, wanted):
    return checked_value(decode_result(packed_value(value, "published", 2**16)), wanted, "published")


# The sender of a signal knows no annotation, so these classes have no place for their name.
UNNAMED_IN_SIGNALS = {"second enum of a union", "second named tuple of a union"}


@pytest.mark.parametrize("name", EQUAL)
@pytest.mark.parametrize("send", [as_argument, as_result, as_signal])
def test_value_arrives_as_it_was_sent_and_without_a_warning(name, send, caplog):
    value, wanted = EQUAL[name]
    if send is as_signal and name == "mixed set":
        with pytest.raises(BadPayload, match="'<' not supported"):  # A signal's sets are sorted.
            send(value, wanted)
        return
    arrived = send(value, wanted)
    if send is as_signal and name in UNNAMED_IN_SIGNALS:
        assert "arrives as the first of them" in caplog.text
    else:
        assert portrait(arrived) == portrait(value)
        assert not caplog.text


EXACT = {
    "path": REFUSED["path"],
    **{
        name: WARNED[name]
        for name in ("bytearray", "OrderedDict", "Counter", "UUID or text", "time in a zone", "zone in a key")
    },
}
"""Release 0.12.0 refused these values."""


@pytest.mark.parametrize("name", EXACT)
@pytest.mark.parametrize("send", [as_argument, as_result])
def test_value_in_the_exact_form_arrives_as_it_was_sent(name, send, caplog):
    assert portrait(send(*EXACT[name])) == portrait(EXACT[name][0])
    assert not caplog.text


@pytest.mark.parametrize("name", sorted(REFUSED.keys() - EXACT))
def test_value_that_cannot_arrive_is_refused_by_the_call(name):
    with pytest.raises(BadPayload):
        as_argument(*REFUSED[name])


@pytest.mark.parametrize("name", REFUSED)
def test_result_that_the_call_would_refuse_never_changes_without_a_word(name, caplog):
    try:
        arrived = as_result(*REFUSED[name])
    except ResultNotStored:
        return
    except BadPayload:
        arrived = None
    assert caplog.text or portrait(arrived) == portrait(REFUSED[name][0])


HARMLESS = {
    "tuple without an annotation": [1, 2],
    "tuple inside a Sequence of anything": [[1]],
    "IntEnum without an annotation": [9],
    "first enum of a union with equal values": Color.RED,
}


@pytest.mark.parametrize("name", HARMLESS)
@pytest.mark.parametrize("send", [as_argument, as_result])
def test_tuple_may_become_a_list_and_an_enum_its_equal_value(name, send):
    assert portrait(send(*WARNED[name])) == portrait(HARMLESS[name])


@pytest.mark.parametrize("name", sorted(WARNED.keys() - HARMLESS - EXACT.keys()))
def test_value_that_would_change_is_refused(name):
    value, wanted = WARNED[name]
    with pytest.raises(BadPayload, match=r"arrive|is no UUID"):
        as_argument(value, wanted)
    packed = packed_result(annotated(**{"return": wanted}), value, 2**16)
    with pytest.raises(ResultNotStored, match="would arrive changed"):
        decode_result(packed)
    assert stored_result(packed) is not None


@pytest.mark.parametrize("name", CONVERTED)
def test_plain_data_becomes_the_annotated_type(name, caplog):
    value, wanted, expected = CONVERTED[name]
    assert portrait(as_argument(value, wanted)) == portrait(expected)
    assert not caplog.text


def test_refusal_names_the_task_and_the_place_and_shows_no_value():
    with pytest.raises(BadPayload, match=r"task: args\[0\]\[...\]\[...\] is a Width") as raised:
        as_argument({"hunter2": [Width("hunter3")]}, dict)
    assert "hunter" not in str(raised.value)


def test_signal_is_refused_only_for_changes_that_no_annotation_could_prevent(caplog):
    value = {"at": NOON.replace(tzinfo=None), "plan": "free"}
    assert as_signal(value, Report) == value
    assert not caplog.text
    with pytest.raises(BadPayload, match=r"the value\[...\].item is a Charge, and arrives as dict"):
        as_signal([WARNED["object in a field without a type"][0]], list)
