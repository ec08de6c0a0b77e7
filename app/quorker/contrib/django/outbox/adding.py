"""Defines the `Outbox` of a Django project, which can be created before the models are loaded."""

from collections.abc import Generator
from contextlib import contextmanager
from threading import current_thread, main_thread
from typing import TYPE_CHECKING, Any, overload

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, connections
from django.tasks.base import Task

from quorker.application import App
from quorker.client.django_transactions import databases_in_transaction
from quorker.contrib.commits import as_call
from quorker.contrib.django.backend import register_with
from quorker.contrib.django.results import new_result
from quorker.jobs import Call
from quorker.outbox import POLL_SECONDS, REMEMBER_SECONDS, BaseOutbox
from quorker.runtime.django_connections import without_pool
from quorker.tasks import Task as AppTask
from quorker.values.checks import Duration
from quorker_core.errors import ConfigurationError, InvalidInput

if TYPE_CHECKING:
    from quorker.contrib.django.outbox.table import Table

_DJANGO_APP = "quorker.contrib.django.outbox"


class Outbox(BaseOutbox):
    """Stores jobs in the open transaction of a Django database. The workers of `app` enqueue them
    after the commit, so create the outbox in a module that the workers import.

    The relay has a connection of its own. It takes that from Django's pool only if the pool's
    options have a `connection_class` or `conninfo`, which may supply the login.

    A test relays rows only after it has added one inside `app.testing()`, so a fixture that adds
    rows must depend on the fixture `quorker`. In a `TestCase`, the relay sees the rows of the
    test's transaction, but an async test needs a `TransactionTestCase`. With `ImmediateBackend`,
    `add` writes its row, but nothing runs the row outside of `app.testing()`.

    Args:
        app: The App whose workers relay the rows. A row has its name, and other Apps leave the row.
        database: The alias of the database in the setting DATABASES. A row follows the transaction
            of this database only, so migrate this database too. Routers do not choose the database
            of a row, but their `allow_migrate` must allow the app `quorker_outbox` there.
        poll: How long a worker waits before it looks for new rows again, by default 0.2 seconds.
            Each worker keeps one database connection for this. If the database does not answer, the
            relay warns after a minute, and keeps waiting unless your driver has a timeout.
        remember: How long the cluster recognizes a row that is sent again after a crash. The
            default is one hour, and the minimum is 10 minutes. Each job takes about 250 bytes of
            the store for this long. At 100 rows per second, that is 85 MiB for an hour, but more
            than the default store for a day. A full store cannot evict these bytes, and refuses the
            jobs of all producers. A finished job stays in memory for this long too, unless it has a
            shorter `retention` of its own or the store is full.
    """

    def __init__(
        self,
        app: App,
        database: str = DEFAULT_DB_ALIAS,
        *,
        poll: Duration = POLL_SECONDS,
        remember: Duration = REMEMBER_SECONDS,
    ) -> None:
        super().__init__(app, database, poll, remember)
        self._own_app = app

    @overload
    def add[**P, R](self, task: Task[P, R] | AppTask[P, R], /, *args: P.args, **kwargs: P.kwargs) -> None: ...
    @overload
    def add[R](self, task: Call[R], /) -> None: ...
    def add[**P, R](
        self, task: "Task[P, R] | AppTask[P, R] | Call[R]", /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """Insert a row that becomes a job if the open transaction commits. `task` is a Django task
        or a task of the App. It can also be a call or a chain, without further arguments. This
        needs no cluster. It returns no result, and does not send Django's signal `task_enqueued`.

        The call is checked and encoded at once, and the `enqueuing` and `enqueued` hooks of filters
        run. A `delay`, and a duration as `expires`, count from when the row becomes a job; for a
        fixed time, give `at` or a datetime. When the relay sends the row, the job in `after` must
        still exist, and a `batch` must not have ended. A batch whose `with` block is still running
        is refused.

        Raises `BadPayload` for wrong arguments, and for arguments above `payload_bytes_max`, also
        with `large_values`. Raises `InvalidInput` for `debounce` and `unique`, because the outbox
        needs the job's unique key, unless `unique_for` is at least as long as `remember`. Also
        raises it inside a transaction of only other databases.
        """
        if isinstance(task, Task):
            call = register_with(self._own_app, task).call(*args, **kwargs)
            new_result(task, "", args, kwargs)  # Django refuses arguments that are not JSON here.
        else:
            call = as_call(task, args, kwargs)
        others = databases_in_transaction()
        if others and self.name not in others and not _is_in_manual_transaction(self.name):
            raise InvalidInput(
                f"the outbox is in the database {self.name!r}, but only {others[0]!r} is in a transaction, so the "
                f"job would run even after a rollback: use Outbox(app, {others[0]!r}). If the job must run in any "
                f"case, add it inside atomic(using={self.name!r})"
            )
        self._table().insert(self._new_row(call))
        if self._app.is_under_test:
            self.tables_of_test[self.name] = self.open_table

    @contextmanager
    def open_table(self) -> Generator[Table]:
        """Provide the table to a relay. A new connection is not from Django's pool, so it takes
        none from the views, and closing it replaces a broken one."""
        table = self._table()
        connection = connections[self.name]
        is_open = connection.connection is not None
        # A test keeps its own connection. Django closes only those of the main thread after tests.
        is_tests_own = connection.in_atomic_block or (is_open and current_thread() is main_thread())
        if self._app.is_under_test and is_tests_own:
            yield table
            return
        settings = connection.settings_dict
        if not is_open and not _pool_supplies_login(settings):
            connection.settings_dict = without_pool(settings)
        try:
            connection.set_autocommit(True)  # The setting AUTOCOMMIT can turn it off.
            yield table
        finally:
            connection.close()
            connection.settings_dict = settings

    def _table(self) -> Table:
        if not apps.is_installed(_DJANGO_APP):
            raise ConfigurationError(
                f"the outbox has no table: add {_DJANGO_APP!r} to INSTALLED_APPS, and run `manage.py migrate`"
            )
        if self.name not in connections:
            raise ConfigurationError(
                f"Outbox(database) is {self.name!r}: give one of DATABASES, which has {', '.join(connections)}"
            )
        from quorker.contrib.django.outbox.table import Table

        return Table(self.name, self._own_app)


def _pool_supplies_login(settings: dict[str, Any]) -> bool:
    pool = settings["OPTIONS"].get("pool")
    return isinstance(pool, dict) and ("connection_class" in pool or "conninfo" in pool)


def _is_in_manual_transaction(alias: str) -> bool:
    connection = connections[alias]
    return not connection.in_atomic_block and not connection.get_autocommit()
