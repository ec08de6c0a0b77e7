"""Defines the record in which a finished job leaves the store for the history on disk."""

from typing import Final, NamedTuple

NEVER_LT: Final = 1 << 62
"""The `expires_lt` of the record of a job that has no expiry."""


class Record(NamedTuple):
    """Holds one finished job in the history. Records are numbered from 1, with the same numbers on
    all members.

    `data` has the snapshot rows of the job and of all that belongs to it. The other fields repeat
    what the history indexes. `created` and `changed` are the values of the store's counter `order`
    at the job's creation and last change.

    A record with `replaces` is a tombstone. It has no job, and removes the record with that number.
    """

    number: int
    expires_lt: int
    job_id: str = ""
    state: str = ""
    task: str = ""
    queue: str = ""
    created: int = 0
    changed: int = 0
    created_wt: int = 0
    labels: tuple[str, ...] = ()
    data: bytes = b""
    replaces: int = 0


def tag_label(tag: str) -> str:
    return f"tag:{tag}"


def batch_label(batch_id: str) -> str:
    return f"batch:{batch_id}"
