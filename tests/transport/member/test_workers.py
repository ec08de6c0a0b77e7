"""What a member keeps of the workers that are connected to it."""

import pytest

from quorker_core.errors import InvalidInput
from quorker_transport.member.workers import WorkerReports


def test_worker_is_forgotten_with_its_session():
    workers = WorkerReports()
    for session in (1, 2):
        workers.report({"session": session, "version": "1.0", "memory_mib": 40.5}, {1, 2})
    assert workers.read({1, 2}) == [(1, "1.0", 40.5), (2, "1.0", 40.5)]
    assert workers.read({2}) == [(2, "1.0", 40.5)]
    assert workers.read({1, 2}) == [(2, "1.0", 40.5)]


@pytest.mark.parametrize(
    "given",
    [
        {},
        {"session": "1", "version": "1.0", "memory_mib": 1},
        {"session": 9, "version": "1.0", "memory_mib": 1},
        {"session": 1, "version": "x" * 65, "memory_mib": 1},
    ],
)
def test_malformed_worker_report_is_refused(given):
    workers = WorkerReports()
    with pytest.raises(InvalidInput, match="report_worker"):
        workers.report(given, {1})
    assert workers.read({1}) == []
