"""Declares the commands that configure the history on disk, and bring a job back from it."""

from __future__ import annotations

from typing import Annotated, Literal, TypeAlias

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.declaration import Command, Urgency, declare

RetentionScope: TypeAlias = Literal["queue", "task"]


@declare(120, level=5)
class RecallJob(Command):
    """Move a job from the history back into memory, and return whether it moved.

    `number` and `data` are those of its record. `as_of` is the number of the newest record at the
    time of the read, so that a record which has been replaced since is refused as `outdated`.
    """

    number: Annotated[int, bounds.whole("number", 1, bounds.INT64_MAX)]
    as_of: Annotated[int, bounds.whole("as_of", 1, bounds.INT64_MAX)]
    data: Annotated[bytes, bounds.binary("data", 2 * bounds.WIDE_VALUE_MAX)]


@declare(121, level=5, urgency=Urgency.CLEANUP)
class ConfigureHistory(Command):
    """Change the limits of the history. None keeps a value. With `forget_gaps`, members stop
    looking for the records that they lack now."""

    memory_jobs: Annotated[int | None, bounds.maybe(bounds.whole("memory_jobs", 0, 10**9))] = None
    max_bytes: Annotated[int | None, bounds.maybe(bounds.whole("max_bytes", 0, 2**60))] = None
    forget_gaps: Annotated[bool, bounds.flag("forget_gaps")] = False


@declare(122, level=5, urgency=Urgency.CLEANUP)
class SetRetention(Command):
    """Set how long the succeeded and deleted jobs of a queue or task are kept, and how many bytes
    of history they may take. 0 removes a limit, and None keeps it."""

    scope: Annotated[str, bounds.word("scope", RetentionScope)]
    name: Annotated[str, bounds.text("name", 1, bounds.TASK_CHARS_MAX)]
    keep_ms: Annotated[int | None, bounds.maybe(bounds.whole("keep_ms", 0, bounds.DURATION_MAX))] = None
    max_bytes: Annotated[int | None, bounds.maybe(bounds.whole("max_bytes", 0, 2**60))] = None
