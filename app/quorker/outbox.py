"""Defines the rows of a transactional outbox: jobs that are stored in the user's own database, in
the same transaction as the user's data.

A row holds the finished jobs of one call or chain, after their filters, in the encoding in which a
client sends them. So the relay (`quorker.worker.outbox_relay`) needs no task code, and cannot
change what an option means.

Each job of a row gets a random unique key, which the store holds for a fixed time, also after the
job has ended. A row can therefore be sent any number of times, and becomes a job only once. A job
has only one unique key, so its own key is accepted only if it is held at least as long.

Several Apps can share a table. A row names its App, and other Apps leave it alone, because their
clusters could not run it. Rows of version 1 name no App, so every relay takes them.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Hashable, Sequence
from contextlib import AbstractContextManager
from typing import Any, Final, NamedTuple, Protocol, TypeAlias, cast
from uuid import uuid4

from quorker.client.enqueueing import require_whole_chain, through_filters
from quorker.client.gateway import Gateway
from quorker.client.operations import Operation, run_operation, run_operation_sync
from quorker.context import current_job
from quorker.jobs import Call, jobs_of
from quorker.options import read_waiting_time
from quorker.records import OUTBOX_KEY_PREFIX
from quorker.tasks import AppHost
from quorker.values.checks import Duration
from quorker.values.differences import warn_once
from quorker.values.references import refuse_large
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.new_job import NewJob, new_jobs_from_wire, new_jobs_to_wire
from quorker_core.wire.records import pack, unpack
from quorker_transport.clock import wall_ms

ROW_VERSION: Final = 2
"""Raise this if a relay of the last release could not read a row, as after a new field of `NewJob`.
A relay leaves rows of a higher version in the table, and must go on reading all lower versions."""
TABLE_NAME: Final = "quorker_outbox"
KEY_PREFIX: Final = OUTBOX_KEY_PREFIX
POLL_SECONDS: Final = 0.2
REMEMBER_SECONDS: Final = 3600
"""A full store cannot evict keys, and then refuses the jobs of all producers. With a day, 75 rows
per second would fill the default store."""
REMEMBER_SECONDS_MIN: Final = 600
_NO_CLUSTER: Final = cast("Gateway", None)  # Making a row only calls filters, and sends no request.


class NewRow(NamedTuple):
    """Has the columns that `add` writes. The table also has a rising `id`, and `problem`, which
    says why a row was set aside. `task` names the first job's task."""

    row_key: str
    version: int
    added_ms: int
    app: str
    task: str
    tenant: str
    jobs: bytes


class Row(NamedTuple):
    """Has the columns that a relay reads."""

    id: int
    row_key: str
    task: str
    tenant: str
    jobs: bytes

    def decode(self) -> tuple[NewJob, ...]:
        """Return the jobs. Raises `ProtocolError` or `BadCommand` if the row is damaged."""
        return new_jobs_from_wire(unpack(self.jobs))


class Summary(NamedTuple):
    """Describes a table. `oldest_ms` is when the oldest row that is not set aside was added."""

    oldest_ms: int | None
    set_aside: int
    newest_version: int | None


class OutboxTable(Protocol):
    """Describes how a relay uses the table. Each call is one statement that commits by itself, so a
    relay that freezes holds no lock.

    A row is identified by its `id` together with its `row_key`. A database can use an id again, for
    example after a failover, and a slow relay must not delete the new row.
    """

    def read(self, count: int, except_tenants: Collection[str]) -> list[Row]:
        """Return the first rows by id that are not set aside, up to `ROW_VERSION`. Rows that name
        another App are left out."""
        ...

    def other_apps(self, before_ms: int) -> list[str]:
        """Return the other Apps that have rows from before this time which are not set aside."""
        ...

    def delete(self, rows: Sequence[Row]) -> None: ...
    def set_aside(self, row: Row, problem: str) -> None: ...
    def summary(self) -> Summary: ...


OpenTable: TypeAlias = Callable[[], AbstractContextManager[OutboxTable]]


class BaseOutbox(ABC):
    """Implements the part of an outbox that Django and SQLAlchemy share."""

    def __init__(self, app: AppHost, name: str, poll: Duration, remember: Duration) -> None:
        if not hasattr(app, "outboxes"):
            raise InvalidInput(f"the first argument of Outbox is {app!r}: give the quorker.App")
        self.name = name
        self.app_name = app.name
        self.poll_seconds = read_waiting_time(poll, "Outbox(poll)")
        # A test relays only the tables to which it has added a row. The key says where a table is.
        self.tables_of_test: dict[Hashable, OpenTable] = {}
        self.has_one_connection = False  # If true, a relay could commit the program's transaction.
        self._app = app
        self._remember_ms = round(read_waiting_time(remember, "Outbox(remember)") * 1000)
        if self._remember_ms < REMEMBER_SECONDS_MIN * 1000:
            raise InvalidInput(
                f"Outbox(remember) is {remember!r}: give at least 10 minutes, so that a row that is sent "
                f"again after a crash does not become a second job"
            )
        if app.has_started_relays or current_job.get() is not None:
            warn_once(
                f"the outbox {name} was created after the start of the worker, so this worker does not relay "
                f"its rows: create the Outbox in a module that the worker imports at its start, for example "
                f"with App(imports=[...])"
            )
        app.outboxes.append(self)

    @abstractmethod
    def open_table(self) -> AbstractContextManager[OutboxTable]:
        """Provide the table to a relay, in a thread without an event loop."""

    def _new_row(self, call: Call[Any]) -> NewRow:
        return run_operation_sync(self._making_row(call), _NO_CLUSTER)

    async def _anew_row(self, call: Call[Any]) -> NewRow:
        return await run_operation(self._making_row(call), _NO_CLUSTER)

    def _making_row(self, call: Call[Any]) -> Operation[NewRow]:
        rows: list[NewRow] = []

        def encode(filtered: tuple[NewJob, ...]) -> Operation[list[str]]:
            yield from ()
            rows.append(self._encode(filtered))
            return [""] * len(filtered)  # The jobs have no ids yet.

        yield from through_filters(jobs_of([call], self._app).jobs, self._app.filters_for, encode)
        return rows[0]

    def _encode(self, given: Sequence[NewJob]) -> NewRow:
        key = uuid4().hex
        jobs = [self._with_key(job, f"{KEY_PREFIX}{key}:{number}") for number, job in enumerate(given)]
        require_whole_chain(jobs)
        tenant = next((job.start.tenant for job in jobs if job.start and job.start.tenant), "")
        packed = pack(new_jobs_to_wire(jobs))
        return NewRow(key, ROW_VERSION, wall_ms(), self.app_name, jobs[0].task, tenant, packed)

    def _with_key(self, job: NewJob, key: str) -> NewJob:
        """Return the job in a form that is safe to send twice, or raise if it has no such form."""
        refuse_large(job.args, f"{job.task} in an outbox row")
        if not job.unique_key:
            return job._replace(unique_key=key, unique_ms=self._remember_ms)
        if job.unique_ms < self._remember_ms:
            seconds = f"{self._remember_ms / 1000:.12g}"
            raise InvalidInput(
                f"an outbox cannot keep the unique key or debounce of {job.task}, because it needs a key that "
                f"is held for {seconds} s to enqueue the row only once: write using(unique=None, "
                f"debounce=None), or add a small task that enqueues this one, or use enqueue_on_commit. "
                f"using(unique_for={seconds}) works too, but then drops equal calls for that time, also after "
                f"the job has run"
            )
        return job
