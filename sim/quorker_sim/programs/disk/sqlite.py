"""Lets programs use SQLite. Each host has its own databases, which outlive its crashes. In a run
without hosts, all clients share their databases, because nothing else could hold an App's data.

The real SQLite runs on files in the scratch directory of the run, and not on the simulated disk,
because Python cannot give it another file system. A crash rolls back the open transactions.
`sqlite_syncs` decides which commits a loss of power undoes too.

A database begins as a copy of the file that the host sees, which SQLite never changes. A new
database gets an empty file on the simulated disk, so that `os` can find and remove it.

SQLite itself must never wait for a lock, because the thread that holds it could not run meanwhile.
So its timeout is 0, and a statement that finds the database busy is repeated in simulated time.
"""

import os
import re
import sqlite3
import stat
import threading
from collections.abc import Callable, Generator, Iterable
from contextlib import closing, contextmanager, nullcontext, suppress
from functools import cached_property, lru_cache, partial, partialmethod, wraps
from hashlib import sha256
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit
from weakref import WeakSet, ref

from quorker.isolation.effects import Effect
from quorker.isolation.immutable_types import replaced_methods
from quorker_sim.cases.faults import Step
from quorker_sim.cluster.cases.subjects import SimulationOnStack
from quorker_sim.programs.disk import files, guard, overlay
from quorker_sim.programs.disk.sqlite_attach import EXPLAINS_ATTACH, Authorizer, authorize, with_literals
from quorker_sim.programs.disk.sqlite_syncs import FULL, SUFFIXES, UnsyncedCommits
from quorker_sim.programs.processes.process import ProgramProcess, here, refuse
from quorker_sim.programs.threading.switching import crash_point, die, pause, wait_until, wake
from quorker_sim.programs.time.timeouts import duration_of
from quorker_sim.stack_engine.threads import in_loop
from quorker_sim.stories.events import EventKind, Note, Trait
from quorker_sim.world.randomness import key
from quorker_sim.world.text import Tag, tagged
from quorker_sim.world.units import SECOND
from quorker_transport.machine import REAL, running_on

ARGUMENTS: Final = (
    "timeout", "detect_types", "isolation_level", "check_same_thread", "factory", "cached_statements", "uri",
)  # fmt: skip
BUSY_POLL_SECONDS: Final = 0.02  # A cursor that is dropped releases its lock without a call.
CANNOT_OPEN: Final = "unable to open database file"
CHARACTERS_SHOWN: Final = 160
SUBCLASSES_KEPT: Final = 2
WRITING: Final = re.compile(r"\s*(insert|update|delete|replace|create|drop|alter)\b", re.IGNORECASE)
OF_SCHEMA: Final = re.compile(r"\s*(create|drop|alter)\b", re.IGNORECASE)
WITHOUT_DATA: Final = re.compile(r"\s*(pragma\b|select\b(?!.*\bfrom\b))", re.IGNORECASE | re.DOTALL)
RELEASING: Final = re.compile(r"\s*release\b", re.IGNORECASE)  # The outermost savepoint commits.
COMMITTING: Final = re.compile(r"\s*(commit|end)\b", re.IGNORECASE)
ROLLING_BACK: Final = re.compile(r"\s*(rollback\b|$)", re.IGNORECASE)
SETTING_SYNCS: Final = re.compile(r"\bpragma\b[^;]*\bsynchronous\b", re.IGNORECASE)
READING: Final = re.compile(r"\bfrom\b", re.IGNORECASE)
RETURNING: Final = re.compile(r"\breturning\b", re.IGNORECASE)
SETTING_TIMEOUT: Final = re.compile(r"pragma\s+(?:\w+\.)?busy_timeout\s*[=(]\s*['\"]?(\d+)", re.IGNORECASE)
_connect: Final = sqlite3.connect
_real_execute: Final = sqlite3.Cursor.execute
_REAL_METHODS: Final = {
    name: method
    for name, method in vars(sqlite3.Connection).items()
    if name in ("set_authorizer", "deserialize")
}


def _execute(cursor: sqlite3.Cursor, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
    """Execute one statement, and let an `ATTACH` that opens no file pass the guard."""
    if not isinstance(cursor.connection, _Connection):
        _refuse_real_database(cursor.connection)
        return _real_execute(cursor, sql, parameters)
    if EXPLAINS_ATTACH.match(sql):
        with cursor.connection.only_compiling_attach():
            return _real_execute(cursor, sql, parameters)
    return _real_execute(cursor, *with_literals(sql, parameters))


def _refuse_real_database(connection: sqlite3.Connection) -> None:
    """Stop a program that uses a connection to a real file, which the simulation has not opened."""
    if isinstance(connection, _Connection) or guard.responsible_process() is None:
        return
    try:
        databases = _real_execute(sqlite3.Cursor(connection), "pragma database_list").fetchall()
    except sqlite3.ProgrammingError:  # It is closed, or of another thread, so the call fails too.
        return
    for path in (os.fsdecode(file) for _, _, file in databases if file):
        target = f"the real database {path!r} through a connection from outside the simulation"
        remedy = "connect in the function that uses the database, or name the file in `allow_real`"
        guard.stop_escape(Effect("use", "using", target, path), remedy)


def _checked(real: Callable[..., object]) -> Callable[..., object]:
    """Wrap a method of a connection or a cursor. A backup also changes its target."""

    @wraps(real)
    def call(*args: object, **named: object) -> object:
        for each in (*args, *named.values()):
            if isinstance(each, sqlite3.Connection | sqlite3.Cursor):
                _refuse_real_database(each.connection if isinstance(each, sqlite3.Cursor) else each)
        return real(*args, **named)

    return call


def _with_check(kind: type, names: str) -> dict[str, object]:
    return {name: _checked(vars(kind)[name]) for name in names.split()}


class _Cursor(sqlite3.Cursor):
    connection: _Connection  # pyright: ignore[reportIncompatibleMethodOverride]

    def execute(self, sql: str, parameters: Any = (), /) -> Any:
        return self.connection.perform(sql, partial(_execute, self, sql, parameters))

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Any:
        return self.connection.perform(sql, partial(super().executemany, sql, [*parameters]))

    def executescript(self, sql: str, /) -> Any:
        return self.connection.perform(sql, partial(super().executescript, sql), is_script=True)

    # SQLite computes rows on demand, and may call the program's functions while it holds the
    # connection's lock. The frames of these methods keep `long_pauses` from pausing there.

    def __next__(self) -> Any:
        return super().__next__()

    def fetchone(self) -> Any:
        return super().fetchone()

    def fetchmany(self, *args: Any, **named: Any) -> list[Any]:
        return super().fetchmany(*args, **named)

    def fetchall(self) -> list[Any]:
        return super().fetchall()


class _Connection(sqlite3.Connection):
    """Makes each statement a point at which other threads may run, and a crash may strike."""

    _own_authorizer: Authorizer | None = None
    _own_tracer: Callable[[str], object] | None = None
    _unsynced: UnsyncedCommits | None = None
    _has_set_syncs = False  # in the constructor of a subclass

    @cached_property
    def cursors(self) -> WeakSet[sqlite3.Cursor]:
        return WeakSet()

    def begin_simulation(
        self,
        process: ProgramProcess,
        timeout: float,
        unsynced: UnsyncedCommits | None,
        *,
        checks_thread: bool,
        is_in_memory: bool,
    ) -> None:
        self._unsynced = unsynced
        self._is_in_memory = is_in_memory
        self._process = process
        self._busy_seconds = timeout
        self._has_read = False
        self._thread = threading.current_thread() if checks_thread else None
        process.at_end.append(partial(_abandon, ref(self)))
        _Connection.set_authorizer(self, self._own_authorizer)  # A constructor may have set one.
        _replace_functions(self, process)
        self._narrator = partial(_narrate, process)
        if process.world.trace.story is not None:
            self.set_trace_callback(self._narrator)
        if unsynced is not None:
            unsynced.set_level(self, self._sync_level() if self._has_set_syncs else FULL)

    def set_trace_callback(self, trace_callback: Callable[[str], object] | None) -> None:
        super().set_trace_callback(trace_callback)
        self._own_tracer = trace_callback

    @contextmanager
    def _tracing(self, tracer: Callable[[str], object] | None) -> Generator[None]:
        """Use another tracer during the block. None hides the simulator's own statements."""
        super().set_trace_callback(tracer)
        try:
            yield
        finally:
            with suppress(sqlite3.ProgrammingError):  # A crash has closed the connection.
                super().set_trace_callback(self._own_tracer)

    @contextmanager
    def _narrating_afterwards(self) -> Generator[list[str]]:
        """Collect the statements of the block, and tell those that are left at its end."""
        statements = list[str]()
        try:
            with self._tracing(statements.append) if self._own_tracer is self._narrator else nullcontext():
                yield statements
        finally:
            for sql in statements:
                self._narrator(sql)

    def _sync_level(self) -> int:
        with suppress(sqlite3.Error), self._tracing(None):
            rows = _real_execute(sqlite3.Cursor(self), "pragma main.synchronous").fetchall()
            return int(rows[0][0]) if rows else FULL
        return FULL

    def set_authorizer(self, authorizer_callback: Authorizer | None) -> None:
        _REAL_METHODS["set_authorizer"](self, partial(authorize, authorizer_callback))
        self._own_authorizer = authorizer_callback

    def deserialize(self, data: Any, /, *, name: str = "main") -> None:
        """SQLite does this with an `ATTACH x` that opens no file."""
        with self.only_compiling_attach():
            _REAL_METHODS["deserialize"](self, data, name=name)

    @contextmanager
    def only_compiling_attach(self) -> Generator[None]:
        """Let each `ATTACH` compile, but let none open a database, because the program's adapters
        and callbacks can run meanwhile."""
        limit = super().setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, 0)
        _REAL_METHODS["set_authorizer"](self, self._own_authorizer)
        try:
            yield
        finally:
            _Connection.set_authorizer(self, self._own_authorizer)
            super().setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, limit)

    def cursor(self, factory: Any = sqlite3.Cursor) -> Any:
        self._require_use()
        is_plain = not isinstance(factory, type) and getattr(self, "_is_in_memory", True)  # It meets no lock.
        cursor: sqlite3.Cursor = super().cursor(factory if is_plain else _with_base(factory, _Cursor))
        self.cursors.add(cursor)
        return cursor

    def execute(self, sql: str, parameters: Any = (), /) -> Any:
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Any, /) -> Any:
        return self.cursor().executemany(sql, parameters)

    def executescript(self, sql: str, /) -> Any:
        return self.cursor().executescript(sql)

    def commit(self) -> None:
        self.perform("commit" if self._is_in_transaction() else "", super().commit)

    def rollback(self) -> None:
        if not self._process.is_dead:
            self.perform("", super().rollback)

    def close(self) -> None:
        with self._closing():
            super().close()
        wake(self._process.computer.name)

    def abandon(self) -> None:
        """Close the connection of a dead process. An open cursor would keep its locks."""
        with suppress(sqlite3.ProgrammingError):  # It is closed.
            sqlite3.Connection.set_trace_callback(self, None)
        for cursor in [*self.cursors]:
            with suppress(sqlite3.ProgrammingError):
                sqlite3.Cursor.close(cursor)
        with self._closing():
            sqlite3.Connection.close(self)

    @contextmanager
    def _closing(self) -> Generator[None]:
        unsynced = self._unsynced
        self._unsynced = None
        if unsynced is not None:
            unsynced.before_call(self)
        yield
        if unsynced is not None:
            unsynced.after_call(self, may_commit=False, has_closed=True)

    def __exit__(self, kind: object, *_: object) -> Any:
        if kind is None:
            try:
                self.commit()
            except sqlite3.Error:
                self.rollback()
                raise
        else:
            self.rollback()
        return False

    def _is_in_transaction(self) -> bool:
        self._require_use()
        return self.in_transaction

    def _require_use(self) -> None:
        if not hasattr(self, "_process"):  # The constructor of a subclass makes this call.
            return
        if self._process.is_dead:
            die()
        if self._thread not in (None, threading.current_thread()):
            raise sqlite3.ProgrammingError(
                "SQLite objects created in a thread can only be used in that same thread"
            )

    def perform[T](self, sql: str, call: Callable[[], T], *, is_script: bool = False) -> T:
        """Make the call that executes `sql`."""
        if not hasattr(self, "_process"):
            self._has_set_syncs |= bool(SETTING_SYNCS.search(sql))
            return call()
        self._require_use()
        if not WITHOUT_DATA.match(sql):
            pause()
        writes_alone = not self.in_transaction and bool(WRITING.match(sql))
        if commits := self._commits(sql, is_script=is_script):
            crash_point(self._process, Step.BEFORE_COMMIT)
        if writes_alone or COMMITTING.match(sql):
            self._meet_fault()
        if writes_alone and RETURNING.search(sql):  # It commits with its last row, and cannot wait then.
            self._repeat_while_busy(self._try_lock, may_wait=True)
        # SQLite does not let a reader wait to become a writer, because two of them would deadlock.
        may_wait = not (self.in_transaction and self._has_read) or bool(COMMITTING.match(sql))
        changes = self.total_changes
        releases = bool(RELEASING.match(sql))
        result = self._repeat_while_busy(partial(self._watched, sql, call, is_script), may_wait=may_wait)
        commits |= not self.in_transaction and (releases or self.total_changes != changes)
        self._has_read = self.in_transaction and (self._has_read or bool(READING.search(sql)))
        if found := SETTING_TIMEOUT.search(sql):
            self._busy_seconds = int(found[1]) / 1000
            with self._tracing(None):
                super().execute("pragma busy_timeout = 0")
        if not self.in_transaction:
            wake(self._process.computer.name)
        if commits and not RETURNING.search(sql):
            crash_point(self._process, Step.AFTER_COMMIT)
        return result

    def _try_lock(self) -> None:
        with self._tracing(None):
            sqlite3.Cursor(self).executescript("begin exclusive; commit")

    def _watched[T](self, sql: str, call: Callable[[], T], is_script: bool) -> T:
        """Make the call, and find out what it has left unsynced."""
        if (unsynced := self._unsynced) is None:
            return call()
        sets_level = bool(SETTING_SYNCS.search(sql))
        if sets_level:  # A script may commit before it lowers the level.
            unsynced.set_level(self, FULL)
        unsynced.before_call(self)
        commits_later = False
        try:
            result = call()
            commits_later = bool(RETURNING.search(sql)) and not (is_script or self.in_transaction)
            return result
        finally:
            self._after_call(sql, is_script=is_script, sets_level=sets_level, commits_later=commits_later)

    def _after_call(self, sql: str, *, is_script: bool, sets_level: bool, commits_later: bool) -> None:
        if (unsynced := self._unsynced) is None:  # It was closed during a callback.
            return
        has_ended = is_script or not self.in_transaction or bool(COMMITTING.match(sql))
        may_commit = has_ended and not ROLLING_BACK.match(sql)
        unsynced.after_call(self, may_commit=may_commit, commits_later=commits_later)
        if sets_level:
            unsynced.set_level(self, self._sync_level())

    def _commits(self, sql: str, *, is_script: bool) -> bool:
        """Return whether `sql` commits. By default, Python begins a transaction before a statement
        that changes rows. A script that writes counts as one commit."""
        if is_script:
            return any(map(WRITING.match, sql.split(";")))
        if self.in_transaction:
            return bool(COMMITTING.match(sql))
        autocommits = self.isolation_level is None or getattr(self, "autocommit", None) is True
        return bool((WRITING if autocommits else OF_SCHEMA).match(sql))

    def _meet_fault(self) -> None:
        """Let a fault strike that waits for an `fsync`."""
        if strike := self._process.before_call.pop("fdatasync", None):
            try:
                in_loop(strike)
            except OSError as error:
                with self._tracing(None):
                    self._watched("rollback", super().rollback, is_script=False)
                raise sqlite3.OperationalError("disk I/O error") from error
        self._require_use()

    def _repeat_while_busy[T](self, call: Callable[[], T], *, may_wait: bool) -> T:
        world = self._process.world
        results = list[T]()
        deadline = world.seconds() + duration_of(self._busy_seconds)

        def attempt() -> bool:
            self._require_use()
            with self._narrating_afterwards() as statements:
                try:
                    results.append(call())
                except sqlite3.OperationalError as error:
                    is_busy = getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_BUSY
                    if not is_busy or not may_wait or world.seconds() >= deadline:
                        raise
                    del statements[-1:]  # The program runs it only once.
            return bool(results)

        while not results:
            wait_until(attempt, self._process.computer.name, "a lock of SQLite", BUSY_POLL_SECONDS)
        return results[0]


@contextmanager
def guarded_classes() -> Generator[None]:
    """Apply the same guard of `ATTACH` if a program calls a method through a class of `sqlite3`,
    and keep programs from connections that were opened before the run."""

    def dispatch(connection: sqlite3.Connection, name: str, /, *args: Any, **named: Any) -> Any:
        methods = vars(_Connection) if isinstance(connection, _Connection) else _REAL_METHODS
        return methods[name](connection, *args, **named)

    def execute(connection: sqlite3.Connection, /, *args: Any) -> sqlite3.Cursor:
        return _execute(sqlite3.Connection.cursor(connection), *args)

    dispatched = {name: partialmethod(dispatch, name) for name in _REAL_METHODS}
    of_cursors = _with_check(sqlite3.Cursor, "executemany executescript")
    of_connections = _with_check(
        sqlite3.Connection, "executemany executescript commit rollback backup blobopen"
    )
    with (
        replaced_methods(sqlite3.Cursor, {**of_cursors, "execute": _execute}),
        replaced_methods(sqlite3.Connection, {**of_connections, **dispatched, "execute": execute}),
    ):
        yield


def _with_base(factory: Any, base: Any) -> Any:
    """Return a subclass of the program's class, whose calls of `super()` reach `base`."""
    if not isinstance(factory, type):
        refuse(f"passes the function {factory!r} as a factory of SQLite", "pass a class")
    if issubclass(base, factory):
        return base
    return _subclass(factory, base)


@lru_cache(SUBCLASSES_KEPT)
def _subclass(*bases: Any) -> type:
    return type(bases[0].__name__, bases, {})


def _abandon(reference: ref[_Connection]) -> None:
    if (connection := reference()) is not None:
        _Connection.abandon(connection)


def _narrate(process: ProgramProcess, sql: str) -> None:
    if not (WITHOUT_DATA.match(sql) or process.is_dead):
        text = re.sub(r'"\w+"\.(?=")|"', "", " ".join(sql.split()))
        half = CHARACTERS_SHOWN // 2  # A statement ends with its condition.
        shown = text if len(text) <= CHARACTERS_SHOWN else f"{text[:half]}...{text[-half:]}"
        kind = EventKind.READ if text.lower().startswith("select") else EventKind.PERSIST
        statement = Note(tagged(Tag.REQUEST, shown), Trait.STATEMENT, "SQL: ")
        process.world.tell(process.name, kind, statement, outlined=int(process.up.is_set()))


# ---------------------------------------------------------------------- time and chance in SQL

OF_DATES: Final = ("date", "time", "datetime", "julianday", "unixepoch", "strftime")
KEYWORDS: Final = {"current_date": "date", "current_time": "time", "current_timestamp": "datetime"}


def _replace_functions(connection: sqlite3.Connection, process: ProgramProcess) -> None:
    random = process.machine.random

    def random_bytes(size: int) -> bytes:
        return random.randbytes(max(size, 1))

    for name in OF_DATES:
        connection.create_function(name, -1, partial(_date, process, name), deterministic=True)
    for keyword, name in KEYWORDS.items():
        connection.create_function(keyword, 0, partial(_date, process, name))
    connection.create_function("random", 0, lambda: random.getrandbits(64) - 2**63)
    connection.create_function("randomblob", 1, random_bytes)


def _date(process: ProgramProcess, name: str, *args: Any) -> Any:
    """Call SQLite's own function in another connection, with the time of the host for "now"."""
    values = [*args]
    position = int(name == "strftime")
    if str([*values, "now", "now"][position]).lower() == "now":
        values[position : position + 1] = [process.time_ns() / SECOND, "unixepoch"]
    with closing(_connect(":memory:")) as plain:
        return plain.execute(f"select {name}({', '.join('?' * len(values))})", values).fetchone()[0]


# ---------------------------------------------------------------------- files


def _open(real: Any, database: Any, *args: Any, **named: Any) -> sqlite3.Connection:
    """Replace `sqlite3.connect`."""
    process = here()
    options = dict(zip(ARGUMENTS, args, strict=False), **named)
    if process.is_dead:
        die()
    timeout = options.get("timeout", 5.0)
    checks_thread = options.get("check_same_thread", True)
    target, unsynced = _target(process, os.fsdecode(database), is_uri=options.get("uri", False))
    factory = options.get("factory", sqlite3.Connection)
    is_in_memory = "mode=memory" in target
    if is_in_memory and not isinstance(factory, type):  # It needs neither the disk nor a lock.
        plain: sqlite3.Connection = real(target, **{**options, "uri": True})
        return plain
    options.update(timeout=0, check_same_thread=False, factory=_with_base(factory, _Connection), uri=True)
    connection: _Connection = real(target, **options)
    connection.begin_simulation(
        process, timeout, unsynced, checks_thread=checks_thread, is_in_memory=is_in_memory
    )
    return connection


def _folder_of(process: ProgramProcess) -> Path:
    if process.is_without_hosts:
        return process.world.scratch / "databases"
    return process.world.scratch / process.name / "databases"


def _file_name(path: str) -> str:
    return sha256(os.fsencode(overlay.name_of(path))).hexdigest()


def _check_other_copies(process: ProgramProcess, path: str) -> None:
    """Refuse a job that would change its client's copy of the database of a host, and report two
    hosts that may expect to share one. Replicas do not, and `data_dir` is a host's own."""
    file = _file_name(path)
    is_in_data_dir = not overlay.name_of(path).startswith(overlay.ROOT)
    others = [each for each in process.peers.values() if each.name != process.name]
    with running_on(REAL):
        holders = [
            each for each in others if not each.has_foreign_jobs and (_folder_of(each) / file).exists()
        ]
    for host in holders:
        if process.has_foreign_jobs:
            remedy = f'to run the jobs where the database is, pass workers_on=["{host.name}"] to Programs'
            refuse(f"opens its own copy of the database {path!r} of {host.name}", remedy)
        if not (process.is_client or host.is_client or is_in_data_dir or host.main == process.host.main):
            text = (
                f"{host.name} and {process.name} both open {path!r}, but have two databases, because each "
                'host has its own disk: to share one, run both commands on one host, as in ["web.py &", '
                '"worker.py"]; if they are meant to differ, use different paths or `data_dir`'
            )
            process.errors.evidence.gaps.setdefault("two databases", text)


def _target(process: ProgramProcess, path: str, *, is_uri: bool) -> tuple[str, UnsyncedCommits | None]:
    """Return the URI under which the real SQLite opens a database of this host, and its commits if
    a loss of power may undo some."""
    unsynced = None
    options: dict[str, str] = {}
    if is_uri and path.startswith("file:"):
        parts = urlsplit(path)
        path = unquote(parts.path)
        options = dict(parse_qsl(parts.query))
    folder = _folder_of(process)
    if path in ("", ":memory:") or options.get("mode") == "memory":
        options["mode"] = "memory"
        file = folder / process.name / str(process.start_number) / quote(path, safe="")
    elif overlay.stays_real(path):
        file = Path(path).absolute()
    else:
        file = folder / _file_name(path)
        if not process.is_without_hosts:
            _check_other_copies(process, path)
        _prepare(overlay.name_of(path), file, creates=options.get("mode", "rwc") == "rwc")
        unsynced = _unsynced_commits(process, overlay.name_of(path), file)
    return f"file:{quote(str(file))}?{urlencode(options)}", unsynced


def _unsynced_commits(process: ProgramProcess, name: str, file: Path) -> UnsyncedCommits | None:
    """A database that all clients share stands for a server, which no client's crash strikes."""
    world = process.world
    if process.is_without_hosts or not world.case.of(SimulationOnStack).subject.loses_commits:
        return None
    inode = overlay.inode_of(name)
    if inode.commits is None:
        seed = key(world.case.seed, "unsynced commits", process.name, os.path.basename(name))
        inode.commits = UnsyncedCommits(file, seed, world.run_ns)
    return inode.commits


def _prepare(name: str, file: Path, *, creates: bool) -> None:
    """Make the scratch file agree with the simulated disk, or with the real file. No other thread
    runs meanwhile."""
    try:
        if overlay.real_kind(name) == stat.S_IFREG:  # It stays real, so that the program can read it.
            inode = overlay.inode_of(name)
            is_new = not inode.is_database
            inode.is_database = True
        else:
            is_new = files.reserve_for_sqlite(name, creates=creates)
    except OSError as error:
        raise sqlite3.OperationalError(CANNOT_OPEN) from error
    if not is_new or (here().is_without_hosts and _exists(file)):
        return
    for suffix in SUFFIXES:
        contents = overlay.contents_of(name + suffix)
        copy = Path(f"{file}{suffix}")
        with running_on(REAL):
            file.parent.mkdir(parents=True, exist_ok=True)
            copy.unlink(missing_ok=True)
            if contents is not None:
                copy.write_bytes(contents)


def _exists(file: Path) -> bool:
    with running_on(REAL):
        return file.exists()


def _register(table: dict[Any, Any], real: Any, /, *args: Any) -> None:
    """Let an adapter or a converter that a process's own module registers end with the run."""
    if here().memory is not None:
        here().memories.undo.callback(table.update, {**table})
        here().memories.undo.callback(table.clear)
    real(*args)


_FUNCTIONS: Final[dict[str, Callable[..., Any]]] = {
    "connect": _open,
    "register_adapter": partial(_register, sqlite3.adapters),
    "register_converter": partial(_register, sqlite3.converters),
}
OF_SQLITE: Final[dict[str, Callable[..., Any]]] = {
    f"{module}:{name}": each for module in ("sqlite3", "sqlite3.dbapi2") for name, each in _FUNCTIONS.items()
}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""
