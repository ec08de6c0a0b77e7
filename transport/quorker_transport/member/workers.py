"""Keeps the version and the memory use that connected workers report.

A member keeps these reports outside the log, so that an idle worker writes nothing. A report
arrives as a query.
"""

from collections.abc import Container, Mapping
from typing import Final

from quorker_core.errors import InvalidInput

QUERY: Final = "report_worker"
VERSION_CHARS_MAX: Final = 64


class WorkerReports:
    """Stores the version and the memory in MiB of each worker, by session."""

    def __init__(self) -> None:
        self._known: dict[int, tuple[str, float]] = {}

    def report(self, given: Mapping[str, object], sessions: Container[int]) -> None:
        """Store a worker's report. Raises `InvalidInput` if it is malformed."""
        match given:
            case {"session": int(session), "version": str(version), "memory_mib": int() | float() as memory}:
                if session not in sessions or len(version) > VERSION_CHARS_MAX:
                    raise InvalidInput(
                        f"{QUERY}: no worker has session {session} and version {version[:80]!r}"
                    )
                self._known[session] = version, memory
            case _:
                raise InvalidInput(f"{QUERY}: give session, version and memory_mib")

    def read(self, sessions: Container[int]) -> list[tuple[int, str, float]]:
        """Return all reports, and forget those whose session has ended."""
        self._known = {session: report for session, report in self._known.items() if session in sessions}
        return [(session, *report) for session, report in self._known.items()]
