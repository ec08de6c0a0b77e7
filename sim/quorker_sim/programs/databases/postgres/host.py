"""Describes a host with PostgreSQL, and prepares the files that each of its runs starts from."""

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import cache, partial
from pathlib import Path
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.programs.databases.cache_dir.copies import Image
from quorker_sim.programs.databases.cache_dir.inputs import Circumstances, search_path
from quorker_sim.programs.databases.cache_dir.keeping import Prepared, reused_or_prepared, say
from quorker_sim.programs.databases.cache_dir.recording import Recording
from quorker_sim.programs.databases.postgres import catalog, versions
from quorker_sim.programs.databases.postgres.backend import QueryFailed, connect
from quorker_sim.programs.databases.postgres.bridge import Bridge
from quorker_sim.programs.databases.postgres.dumps import Query, queries_of
from quorker_sim.programs.databases.postgres.installation import find_programs
from quorker_sim.programs.databases.postgres.server import (
    Server,
    configured,
    initialized,
    open_server,
    version_of,
)
from quorker_sim.programs.databases.postgres.sql_rewriting import rewritten
from quorker_sim.programs.databases.service import SETUP_LEAD_MS, RunSetup, Service
from quorker_sim.programs.processes.named_programs import NamedProgram, Program, commands_of, program_of
from quorker_sim.world.clock import EPOCH_MS

NAME_BYTES_MAX: Final = 63
REACHES_OUTSIDE: Final = re.compile(
    r"dblink|\w+_fdw|pl\w+u|plproxy|plsh|pglogical|adminpack|http|pg_net|pg_cron"
)
OF_OTHER_ROLES: Final = re.compile(r'role ".*" does not exist|must be (member of|able to SET) (role|ROLE)')
ROLE_REMEDY: Final = (
    "if that role owns the database, pass it as user=... to Postgres. "
    "Otherwise run pg_dump with --no-owner --no-privileges, or create the role first in `sql`"
)
FUNCTION_IS_NOT_KEPT: Final = (
    "is prepared anew and not kept, because its setup is a function, which can read any variable of "
    'this process: name it as "module:function"'
)


class Postgres(Service):
    """Describes a host of `Programs` that runs a real, private PostgreSQL server.

    Each run starts from the data that `extensions`, `sql` and `setup` have made, in this order.
    They run only once in a process. The setup begins a minute before the runs. It can reach a
    `Redis`, whose keys are not kept.

    `now()`, `clock_timestamp()`, `CURRENT_TIMESTAMP` and their relatives read the clock of the
    host, with its faults. `statement_timeout`, `lock_timeout`, `transaction_timeout`,
    `idle_session_timeout` and `idle_in_transaction_session_timeout` count simulated time.
    `random()`, `gen_random_uuid()`, `uuidv7()` and `uuid_generate_v4()` follow the seed.
    `pg_backend_pid()` is the number of the session.

    A search warns of SQL that does not follow the simulation, such as `pg_locks`. These differences
    from a real server come without a warning:

    * A `'now'` that SQL computes or `COPY` reads, and extensions such as moddatetime, use the real
      clock.
    * `clock_timestamp()` stands still during a statement. If one message ends a transaction and
      begins the next, `now()` may keep the time of the first.
    * `transaction_timeout` is accepted even before PostgreSQL 17, where a real server refuses it.
    * psycopg reads `PGTZ` and `PGDATESTYLE` from the environment of your test, not of the program.
    * A deadlock is found at once, and its victim is the session that closes the cycle. A real
      server waits for a second, and may choose the other one.
    * Only a statement that waits for a lock can time out or be cancelled.
    * A crash leaves no gaps in sequences. Faults of the disk do not affect the database, and there
      is no autovacuum. The server's `tcp_keepalives_*` settings have no effect.
    * A host has one database, and no TLS, passwords or replicas. Text is sorted by code points. Row
      security does not apply to the owner of a table, unless it has `FORCE ROW LEVEL SECURITY`.
    * A connection that is dropped without `close` closes with its last reference. But a run
      collects no reference cycles, so a connection in a cycle stays open and keeps its locks. A
      connection of pg8000 is always in a cycle.

    `EXPLAIN ANALYZE` and the statistics views show real times. A `RESET ALL` does not lift a
    timeout for the rest of its own message. Clocks and UUIDs are slower than PostgreSQL's own,
    which you notice if a statement evaluates them for many thousands of rows.

    To simulate clocks and timeouts, quorker rewrites five keywords, such as `CURRENT_DATE`, and the
    names of the timeouts in your SQL. The catalog shows the rewritten keywords, for example in the
    default of a column. `SHOW` gives a timeout as it was written, and `pg_settings` gives 0. A
    column label such as `current_date` needs its `AS`.

    A connection's `dsn`, and psycopg2's `info.host`, show a private socket, whose path differs in
    each run. Of several hosts, psycopg2 stays with the first that accepts the TCP connection.

    Each run starts a private server. It has no TCP port, only your user can reach it, and it is
    removed even if Python is killed. PostgreSQL does not run as root, so root's server gets a user
    id that no account has. Its programs must then be readable for all users, and so cannot be in
    `/root`.

    Args:
        setup: A program that prepares the database, such as "manage.py migrate", or a list of
            commands. It runs in a simulation without faults, and reaches the host by its name.
        sql: Statements that prepare the database, separated by semicolons. This can be the plain
            output of `pg_dump`, with or without data. The statements run as `user`.
        user: The owner of the database, who is no superuser. Any password is accepted.
        database: The name of the only database.
        extensions: Installed extensions that only a superuser can create, such as "vector".
            Migrations can create trusted extensions, such as `btree_gist` and `pg_trgm`.
        port: The port of the simulated host.
        cache_dir: A folder that keeps the prepared database for later commands. It is prepared anew
            after a change in these arguments, in a file, folder or module that the setup has read
            or looked for, in the environment, or in the installed software. Variables that describe
            a shell, a test or a CI run, such as `SHLVL` and `GITHUB_SHA`, count only if the setup
            reads them, or copies the whole environment. The folder holds the 16 copies that were
            used last. A setup that is a function is never kept, so name it as "module:function".
    """

    has_transactions = True

    def __init__(
        self,
        setup: Program | None = None,
        *,
        sql: str = "",
        user: str = "postgres",
        database: str = "postgres",
        extensions: Sequence[str] = (),
        port: int = 5432,
        cache_dir: str | Path | None = None,
    ) -> None:
        super().__init__(port)
        main = None if setup is None else program_of("the setup", setup)
        if not (main is None or callable(main)):
            raise InvalidInput(f"setup is {setup!r}: pass a function, or commands without &")
        if type(sql) is not str or "\0" in sql:
            raise InvalidInput(f'sql is {sql!r:.80}: pass text, such as Path("schema.sql").read_text()')
        parts = [(rewritten(each.sql), each.rows) for each in queries_of(sql)]
        self._setup = main
        self._queries = [Query(text.sql, rows) for text, rows in parts]
        for refusal in (each for text, _ in parts for each in text.refusals):
            raise InvalidInput(f"the sql of Postgres {refusal}")
        self._user = _checked_name("user", user)
        self._database = _checked_name("database", database)
        self._extensions = _checked_extensions(extensions)
        self._doubts = {each: f"the sql of Postgres {each}" for text, _ in parts for each in text.doubts}
        self._cache_dir = None if cache_dir is None else _checked_folder(cache_dir)
        self._prepared: tuple[Path, Image] | None = None

    def prepare(self, host: str, run_setup: RunSetup, surroundings: Mapping[str, object]) -> None:
        if self._prepared is not None:
            return
        programs = find_programs()
        if self._cache_dir is None:
            prepared = self._prepare(programs, host, run_setup)
        elif self._setup is None or isinstance(self._setup, NamedProgram):
            settings = {"the name of the host": host, **surroundings, **versions.of_machine(programs)}
            now = self._circumstances(self._cache_dir, settings)
            prepared = reused_or_prepared(host, now, partial(self._record, programs, host, run_setup))
        else:
            say(host, FUNCTION_IS_NOT_KEPT)
            prepared = self._prepare(programs, host, run_setup)
        self._doubts |= prepared.warnings
        self._prepared = programs, configured(prepared.image)

    def _circumstances(self, cache_dir: str, settings: Mapping[str, object]) -> Circumstances:
        commands = [] if self._setup is None else commands_of(self._setup)
        arguments = {
            "`setup`": commands,
            "`sql`": self._queries,
            "`user`": self._user,
            "`database`": self._database,
            "`extensions`": self._extensions,
            "`port`": self.port,
        }
        folders = search_path(each.folder for each in commands[:1])  # Later commands add theirs.
        return Circumstances(cache_dir, {**arguments, **settings}, folders)

    def _record(self, programs: Path, host: str, run_setup: RunSetup, recording: Recording) -> Prepared:
        with recording.watching():
            prepared = self._prepare(programs, host, run_setup)
        with open_server(programs, prepared.image) as server:  # Even a query can change the files.
            for each in versions.files_of(programs, server, self._database):
                recording.note(*each)
        return prepared

    def _prepare(self, programs: Path, host: str, run_setup: RunSetup) -> Prepared:
        with open_server(programs, _empty_image(programs)) as server:
            try:
                self._create(server)
            except QueryFailed as error:
                remedy = f": {ROLE_REMEDY}" if OF_OTHER_ROLES.match(str(error)) else ""
                raise InvalidInput(f"the database of {host} cannot be prepared: {error}{remedy}") from None
            service = _InSetup(self.port, server, self._database)
            warnings = {} if self._setup is None else run_setup(service, self._setup)
            return Prepared(server.shut_down(), warnings)

    def _create(self, server: Server) -> None:
        wall_us = (EPOCH_MS - SETUP_LEAD_MS) * 1_000
        server.set_clock(catalog.Readings(wall_us, wall_us, wall_us, 0))
        extensions = (f"CREATE EXTENSION IF NOT EXISTS {catalog.quoted(name)}" for name in self._extensions)
        _run(server, catalog.ADMIN, "template1", catalog.ownership(self._user, self._database))
        _run(server, catalog.ADMIN, self._database, [*catalog.removal("template1"), *extensions])
        _run(server, self._user, self._database, ["SET seed = 0", *self._queries])

    def open(self, undo: ExitStack) -> Bridge:
        assert self._prepared is not None
        server = undo.enter_context(open_server(*self._prepared))
        return Bridge(self.port, server, self._database, self._doubts, undo)


class _InSetup(Service):
    """Stands for a `Postgres` while its setup runs, on the server whose files will be kept."""

    def __init__(self, port: int, server: Server, database: str) -> None:
        super().__init__(port)
        self._server = server
        self._database = database

    def open(self, undo: ExitStack) -> Bridge:
        bridge = Bridge(self.port, self._server, self._database, {}, undo)
        bridge.has_delays = False
        return bridge


@cache
def _empty_image(programs: Path) -> Image:
    with open_server(programs, image := initialized(programs)) as server:
        _run(
            server,
            catalog.ADMIN,
            "postgres",
            [*catalog.definitions(version_of(image)), *catalog.removal("template0")],
        )
        return server.shut_down()


def _run(server: Server, user: str, database: str, statements: Iterable[str | Query]) -> None:
    with closing(connect(server, user, database)) as backend:
        for each in statements:
            backend.run(*(Query(each) if isinstance(each, str) else each))
        if not backend.is_idle:
            raise QueryFailed("its sql leaves a transaction open; end it with COMMIT")


def _checked_name(argument: str, name: object) -> str:
    if not (isinstance(name, str) and name.isprintable() and 0 < len(name.encode()) <= NAME_BYTES_MAX):
        raise InvalidInput(f"{argument} is {name!r:.80}: it must be a name of 1 to {NAME_BYTES_MAX} bytes")
    return name


def _checked_folder(folder: object) -> str:
    if not (isinstance(folder, str | Path) and folder and "\0" not in str(folder)):
        raise InvalidInput(f'cache_dir is {folder!r:.80}: name a folder, such as ".quorker-cache"')
    return os.path.realpath(os.path.expanduser(folder))


def _checked_extensions(extensions: Sequence[str]) -> list[str]:
    if type(extensions) not in (list, tuple):
        raise InvalidInput(f'extensions is {extensions!r:.80}: pass a list, such as ["vector"]')
    names = [_checked_name("an extension", name) for name in extensions]
    for name in (name for name in names if REACHES_OUTSIDE.fullmatch(name.lower())):
        raise InvalidInput(f"the extension {name} could reach real servers or files: simulate without it")
    return names
