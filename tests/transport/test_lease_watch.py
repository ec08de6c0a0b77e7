"""`on_lost` gets the reason exactly if it takes an argument."""

from functools import partial, wraps

from quorker_transport.lease_watch import call_on_lost


def test_each_kind_of_function_is_called_once():
    calls = []

    def plain(*, option=None):
        calls.append(option)

    without_reason = [plain, partial(calls.append, None), wraps(plain)(lambda *args: plain(*args))]
    with_reason = [
        calls.append,
        lambda reason="": calls.append(reason),
        lambda *args: calls.extend(args),
        wraps(plain)(lambda reason: plain(option=reason)),
    ]
    for on_lost in without_reason + with_reason:
        call_on_lost(on_lost, "why")
    assert calls == [None] * 3 + ["why"] * 4
