"""Keeps the programming errors of a test's tasks, until the test reads them or ends.

A worker turns each error into a retry, so a test whose task has a typo would pass. Raising at once
would rule out tests of failures. So the verdict waits for the end of the test, and spares the
failures that the test has looked at.
"""

from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final, cast

from quorker.body_scope import step_observers
from quorker.client.gateway import QueryRequest
from quorker.client.step_records import failure_of, stored_record
from quorker.isolation.error_rule import BLUNDERS, ExpectedError, is_among, is_expected, leaves_of
from quorker_core.jobs.commands.catalogue import JobGrant
from quorker_core.jobs.records.lifecycle import FAILURES, SUCCEEDED
from quorker_core.packing import Decoded

ADVICE: Final = (
    "Job {job} of {task} has raised this {kind}, and the test has not read its failure. If that is intended, "
    "check the failure with job.result() or jobs(), or write app.testing(expected_errors=[{kind}]). "
    "For the fixture `quorker`, return that list from a fixture `quorker_expected_errors`."
)


class UnreadErrors:
    """Holds the first error of each class that each job has raised."""

    def __init__(self, expected: Sequence[ExpectedError]) -> None:
        self._expected = expected
        self._errors: dict[str, dict[type, tuple[str, BaseException]]] = {}  # by job id, with the task
        self._read: set[tuple[str, type]] = set()

    @contextmanager
    def watching(self, grant: JobGrant) -> Generator[None]:
        """Keep the errors of an attempt. Those of its steps may never leave the task."""
        with (
            step_observers.set((*step_observers.get(), lambda _: self._keeping(grant))),
            self._keeping(grant),
        ):
            yield

    @contextmanager
    def _keeping(self, grant: JobGrant) -> Generator[None]:
        try:
            yield
        except BaseException as error:
            for each in leaves_of(error):
                if is_among(each, BLUNDERS) and not is_expected(each, self._expected):
                    self._errors.setdefault(grant.job_id, {}).setdefault(type(each), (grant.task, each))
            raise

    def reader_of(self, job_id: str) -> Callable[[], None]:
        """Return a function that marks the errors as read which the job has raised up to now."""
        return partial(self._read.update, [(job_id, kind) for kind in self._errors.get(job_id, ())])

    def on_answer(self, query: QueryRequest, answer: Decoded) -> None:
        """Mark the failures as read that this answer shows to the test."""
        if self._errors and answer:
            for job_id in _shown_failures(query, answer):
                self.reader_of(job_id)()

    def take(self) -> list[BaseException]:
        """Return the errors that the test has not read, each with a note, and forget them."""
        unread: list[BaseException] = []
        for job_id, errors in self._errors.items():
            for kind, (task, error) in errors.items():
                if (job_id, kind) not in self._read:
                    name = kind.__name__ if issubclass(kind, Exception) else "pytest.fail.Exception"
                    error.add_note(ADVICE.format(job=job_id, task=task, kind=name))
                    unread.append(error)
        self._errors.clear()
        return unread


def _shown_failures(query: QueryRequest, answer: Decoded) -> Iterator[str]:
    """Yield the ids of the jobs whose failure is part of an answer."""
    if query.name == "job_steps":
        if any(failure_of(stored_record(row)) for row in answer["rows"]):
            yield query.args["job_id"]
    elif query.name == "job_details" and answer["state"] != SUCCEEDED:  # It has the last error.
        yield answer["id"]
    else:
        yield from _failed_rows(answer)


def _failed_rows(answer: object) -> Iterator[str]:
    if isinstance(answer, dict):
        row = cast("dict[str, object]", answer)
        if "id" in row and row.get("state") in FAILURES:
            yield str(row["id"])
        answer = [*row.values()]
    if isinstance(answer, list | tuple):
        for part in cast("Sequence[object]", answer):
            yield from _failed_rows(part)
