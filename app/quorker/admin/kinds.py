"""Describes the kinds of objects that operators refer to by name, such as jobs and queues, and the
errors for wrong names."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from quorker.errors import BatchNotFound, JobNotFound, RecurringNotFound, WorkerNotFound
from quorker.values.checks import checked_option
from quorker_core.errors import InvalidInput, QuorkerError
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.schedules.commands import RECURRING_ID


@dataclass(frozen=True, kw_only=True)
class Kind:
    """Describes a kind of object in the store, such as a job or a queue. `command` and `path` are
    the command and the dashboard page that list these objects. Errors about an invalid name use
    `label`, or `noun` if the label is empty."""

    noun: str
    command: str
    path: str
    check: bounds.Check[str] = bounds.NAME
    label: str = ""
    missing: type[QuorkerError] = QuorkerError
    hint: str = ""

    def checked(self, names: Sequence[str]) -> list[str]:
        """Return the names without duplicates. Raises `InvalidInput` for none or an invalid one."""
        if not names:
            raise InvalidInput(f"name at least one {self.noun}: `quorker {self.command} ls` lists them")
        return list(
            dict.fromkeys(checked_option(self.label or self.noun, each, self.check) for each in names)
        )

    def not_found(self, names: Iterable[str]) -> QuorkerError:
        """Return the error for names that the cluster does not know."""
        hint = self.hint or f"`quorker {self.command} ls` lists them"
        return self.missing(f"no {self.noun} {', '.join(names)} in this cluster: {hint}")


JOB: Final = Kind(
    noun="job",
    command="job",
    path="/jobs",
    check=bounds.JOB_ID,
    label="job id",
    missing=JobNotFound,
    hint="it was never enqueued here, or it has expired",
)
QUEUE: Final = Kind(noun="queue", command="queue", path="/queues", check=bounds.QUEUE)
WORKER: Final = Kind(noun="worker", command="workers", path="/workers", missing=WorkerNotFound)
BATCH: Final = Kind(
    noun="batch", command="batch", path="/batches", check=bounds.BATCH_ID, missing=BatchNotFound
)
RECURRING: Final = Kind(
    noun="recurring job",
    command="cron",
    path="/recurring",
    check=RECURRING_ID,
    label="recurring id",
    missing=RecurringNotFound,
)
