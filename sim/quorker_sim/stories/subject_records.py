"""Defines what a subject may record beside the events of a story, as far as any story reads it."""

from collections.abc import Callable, Collection
from typing import Protocol


class SubjectRecords:
    """Stands for a subject that records only events."""

    def __init__(self) -> None:
        self.homes: dict[str, str] = {}  # the process in which each client of a scenario lives, by lanes

    @property
    def probe_jobs(self) -> set[str]:
        """Return the ids of the jobs with which the simulator tests the recovery."""
        return set()

    @property
    def has_logs(self) -> bool:
        """Return whether the nodes have roles and replicated logs."""
        return False

    def log_lines(self, at_ns: int, index: int) -> list[str]:
        """Return a table of the nodes' logs at an instant, around the entry at `index`."""
        return []

    def bookmark(self) -> Callable[[], None]:
        """Return a function that drops what is recorded from now on."""
        return lambda: None


class SessionHolders(Protocol):
    """Knows the process of each session that a narrated story names."""

    @property
    def sessions(self) -> Collection[int]: ...

    def holder(self, session: int, /) -> str: ...
