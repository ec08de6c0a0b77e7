"""Knows whether an outbox may still have rows, so that `check` can wait for their jobs.

A row is committed some time after it is made, but at the latest when all requests and jobs have
ended. A table is empty once a relay has found no row in it after that moment. One worker is enough,
because the relay of another may wait forever on a dead connection.
"""

import threading
from collections.abc import Callable
from importlib import import_module
from typing import Any, NamedTuple

from quorker.outbox import BaseOutbox
from quorker.worker.outbox_relay import Relay
from quorker_sim.harness.evidence import Demands
from quorker_sim.programs.databases.postgres.host import Postgres
from quorker_sim.programs.processes.hosts import Installation
from quorker_sim.programs.processes.process import ProgramProcess, here
from quorker_sim.programs.standard_library import Replacements


class _Table(NamedTuple):
    computer: str  # has the SQLite file, or runs PostgreSQL
    outbox: str
    app: str  # A relay reads only the rows of its own App.


class OutboxWatch:
    """Follows the rows and the relays of one run."""

    def __init__(
        self, installation: Installation, has_relay: Callable[[ProgramProcess], bool], proofs: Demands
    ) -> None:
        self._has_relay = has_relay
        self._proofs = proofs
        mains = installation.mains
        self._has_any_relay = installation.has_cluster
        self._servers = [name for name, main in mains.items() if isinstance(main, Postgres)]
        # For each table with rows, the time by which they were committed, if known.
        self._committed_ns: dict[_Table, int | None] = {}
        # A worker can have several outboxes of one name, for different files or schemas.
        self._empty_ns: dict[tuple[_Table, ProgramProcess], dict[BaseOutbox, int]] = {}

    def replacements(self) -> Replacements:
        return {
            "quorker.outbox:BaseOutbox._encode": self._make_row,
            "quorker.worker.outbox_relay:Relay.move_page": self._move_page,
        }

    def unsent(self, now_ns: int) -> str:
        """Return a message about the first outbox that may have rows, or "". Call this only while
        no request and no job runs."""
        self._committed_ns = {table: known or now_ns for table, known in self._committed_ns.items()}
        for table, committed_ns in self._committed_ns.items():
            times = (min(each.values()) for (read, _), each in self._empty_ns.items() if read == table)
            if max(times, default=0) <= (committed_ns or 0):
                return f"no relay has emptied the outbox {table.outbox} of {table.computer}"
        return ""

    def _make_row(self, real: Any, outbox: BaseOutbox, /, *args: Any) -> Any:
        table = self._table_of(outbox)
        is_shared = table.computer in self._servers
        if self._has_any_relay if is_shared else self._has_relay(here()):
            self._committed_ns[table] = None
        else:
            self._proofs.expect(
                f"{here().name} adds rows to the outbox {outbox.name}, but runs no relay for its database: "
                "pass app=... to Programs, and name the host of an SQLite database in `workers_on`"
            )
        return real(outbox, *args)

    def _move_page(self, real: Any, relay: Relay) -> Any:
        if (outbox := getattr(threading.current_thread(), "_outbox", None)) is None:
            return real(relay)  # This is the relay of `app.testing()`.
        empty_ns = self._empty_ns.setdefault((self._table_of(outbox), here()), {})
        empty_ns.setdefault(outbox, 0)
        began_ns = here().world.now_ns()
        if not (rows := real(relay)) and not relay.over_quota:
            empty_ns[outbox] = began_ns
        return rows

    def _table_of(self, outbox: BaseOutbox) -> _Table:
        """Find the table of the calling process. If its settings name no server, as with `PGHOST`
        or a proxy, the table counts as that of the first server."""
        vendor, host = _database_of(outbox)
        if vendor != "postgresql" or not self._servers:
            return _Table(here().name, outbox.name, outbox.app_name)
        return _Table(host if host in self._servers else self._servers[0], outbox.name, outbox.app_name)


def _database_of(outbox: Any) -> tuple[str, str]:
    """Return the kind and the host of the database of an outbox for SQLAlchemy or Django."""
    if engine := getattr(outbox, "_engine", None):
        return engine.dialect.name, engine.url.host or ""
    connection = import_module("django.db").connections[outbox.name]
    return connection.vendor, connection.settings_dict["HOST"]
