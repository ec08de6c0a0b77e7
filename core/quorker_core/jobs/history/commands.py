"""Declares the commands that configure the history on disk, and bring a job back from it."""

from typing import Annotated, Final, Literal, TypeAlias

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.declaration import Command, Urgency, declare
from quorker_core.jobs.commands.wire_form import FromLevel

RetentionScope: TypeAlias = Literal["queue", "task"]

NOT_RECALLED: Final = "not_recalled"
"""A command is refused for this reason if a job that it needs cannot return from the history."""
PAUSE_LEVEL: Final = 6
RECORDS_MAX: Final = 250  # records that one `RecallJobs` command carries
RECORD_BYTES_MAX: Final = 2 * bounds.WIDE_VALUE_MAX
_RECORD: Final = bounds.binary("record", RECORD_BYTES_MAX)


@declare(120, level=5, urgency=Urgency.CLEANUP)
class RecallJobs(Command):
    """Move jobs from the history back into memory, and resume the command that was deferred because
    it needed these jobs. Members send `RecallJobs` outside of any session.

    `command` is the packed wire form of the deferred command. `numbers` and `records` describe the
    jobs that were found, and `missing` lists the others. `as_of` is the number of the newest record
    at the time of the read. If `failure` is set, the deferred command is refused with that text.
    """

    session: Annotated[int, bounds.TOKEN]
    sequence: Annotated[int, bounds.whole("sequence", 0, bounds.SEQUENCE_MAX)]
    command: Annotated[bytes, bounds.binary("command", 3 << 20)] = b""
    as_of: Annotated[int, bounds.TOKEN] = 0
    numbers: Annotated[tuple[int, ...], bounds.many("numbers", bounds.TOKEN, 0, RECORDS_MAX)] = ()
    records: Annotated[tuple[bytes, ...], bounds.many("records", _RECORD, 0, RECORDS_MAX)] = ()
    missing: Annotated[tuple[str, ...], bounds.many("missing", bounds.NAME, 0, 50_000)] = ()
    failure: Annotated[str, bounds.REASON] = ""


@declare(121, level=5, urgency=Urgency.CLEANUP)
class ConfigureHistory(Command):
    """Change the limits of the history. A field that is None leaves its setting unchanged. If
    `forget_gaps` is true, members stop looking for the history records that they lack now. The
    leader sets `paused` while its disk cannot take finished jobs, so that they stay in memory."""

    memory_jobs: Annotated[int | None, bounds.maybe(bounds.whole("memory_jobs", 0, 10**9))] = None
    max_bytes: Annotated[int | None, bounds.maybe(bounds.whole("max_bytes", 0, 2**60))] = None
    forget_gaps: Annotated[bool, bounds.flag("forget_gaps")] = False
    paused: Annotated[bool | None, bounds.maybe(bounds.flag("paused")), FromLevel(PAUSE_LEVEL)] = None


@declare(122, level=5, urgency=Urgency.CLEANUP)
class SetRetention(Command):
    """Set how long the succeeded and deleted jobs of a queue or task are kept, and how many bytes
    of history they may take. 0 removes a limit, and None keeps it."""

    scope: Annotated[str, bounds.word("scope", RetentionScope)]
    name: Annotated[str, bounds.text("name", 1, bounds.TASK_CHARS_MAX)]
    keep_ms: Annotated[int | None, bounds.maybe(bounds.whole("keep_ms", 0, bounds.DURATION_MAX))] = None
    max_bytes: Annotated[int | None, bounds.maybe(bounds.whole("max_bytes", 0, 2**60))] = None


@declare(123, level=10, urgency=Urgency.CLEANUP)
class LoadJobs(Command):
    """Bring jobs back from the history together, so that the commands which follow need not wait
    for each of them. It changes no job, and may leave some of the jobs on disk."""

    job_ids: Annotated[tuple[str, ...], bounds.many("jobs", bounds.JOB_ID, 1, bounds.JOBS_PER_COMMAND_MAX)]
