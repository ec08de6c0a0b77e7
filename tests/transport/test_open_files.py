"""A member raises its limit of open files as far as the system allows."""

import resource

import pytest

from quorker_transport.open_files import raise_file_limit

NONE = resource.RLIM_INFINITY


@pytest.mark.parametrize(
    ("soft", "hard", "allowed", "expected"),
    [
        (1_024, 500_000, 500_000, 65_536),
        (1_024, 4_096, 4_096, 4_096),
        (100_000, 500_000, 500_000, 100_000),
        (256, 256, 256, 256),
        (256, NONE, 24_576, 10_240),  # macOS
        (20_000, NONE, 24_576, 20_000),
    ],
)
def test_limit_is_raised_and_never_lowered(monkeypatch, soft, hard, allowed, expected):
    limits = [(soft, hard)]

    def set_limit(_, limit):
        if limit[0] > allowed:
            raise ValueError("not allowed")
        limits.append(limit)

    monkeypatch.setattr(resource, "getrlimit", lambda _: limits[-1])
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    raise_file_limit()
    assert limits[-1] == (expected, hard)
