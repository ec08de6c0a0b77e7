"""Enqueues a job when the user's own SQLAlchemy transaction commits, and never if it rolls back.

Usually the session owns the transaction, and the job follows the events of the session. A session
can also join a transaction that was begun on a `Connection`. Then `session.commit()` stores
nothing, so the job follows the transaction of the connection instead.

A process that dies between the commit and the enqueue loses the job. `Outbox` prevents that.
"""

import inspect
from collections.abc import Iterator
from functools import cache
from typing import Any, Final, overload
from weakref import WeakKeyDictionary

from quorker.client.commit import commit_all
from quorker.client.deferred_calls import AfterCommits, Work
from quorker.client.gateway import refuse_blocking
from quorker.contrib.commits import capture
from quorker.contrib.sqlalchemy_outbox import Outbox
from quorker.jobs import Call
from quorker.tasks import Task
from quorker_core.errors import InvalidInput
from quorker_core.optional import installed_by
from quorker_transport.assumptions import assumption

with installed_by("sqlalchemy"):
    from sqlalchemy import Connection, RootTransaction, event
    from sqlalchemy.orm import Session, SessionTransaction, scoped_session

__all__ = ["Outbox", "enqueue_on_commit"]

_SESSION_JOBS: Final = "quorker jobs"


@overload
def enqueue_on_commit[**P](
    session: Session | scoped_session[Session], task: Task[P, Any], *args: P.args, **kwargs: P.kwargs
) -> None: ...
@overload
def enqueue_on_commit(session: Session | scoped_session[Session], task: Call[Any]) -> None: ...
def enqueue_on_commit[**P](
    session: Session | scoped_session[Session],
    task: Task[P, Any] | Call[Any],
    *args: P.args,
    **kwargs: P.kwargs,
) -> None:
    """Enqueue the job when the session's transaction commits, and never if it rolls back. If the
    session has joined the transaction of a connection, the job waits for that transaction. `task`
    can also be a call or a chain, without further arguments.

    The job gets the values that the arguments have now. Raises `BadPayload` for wrong arguments at
    once, and `InvalidInput` for an `AsyncSession`. If the cluster is unreachable, the commit raises
    `NotApplied` or `Unknown` with the jobs that were not stored; your data is stored then, and the
    session can be used again.
    """
    found: Any = session() if isinstance(session, scoped_session) else session
    if not isinstance(found, Session):
        raise InvalidInput(
            f"{type(found).__name__} commits in async code: await task.aenqueue(...) after its commit, "
            f"or use an Outbox"
        )
    refuse_blocking(f"await {getattr(task, 'name', 'call')}.aenqueue(...) after the commit")
    work = capture(task, args, kwargs)
    jobs = _SessionJobs.of(found)
    binds = {found.bind, *getattr(found, "binds", {}).values()} - {None}
    joined = [bind for bind in binds if isinstance(bind, Connection) and bind.in_transaction()]
    follows_session = len(joined) < len(binds) or not joined
    waiting = AfterCommits(len(joined) + follows_session, work)
    if follows_session:
        jobs.add(found, waiting)
    for connection in joined:
        # Ask for the connection, so that the session creates its savepoints now.
        found.connection(bind_arguments={"bind": connection})
        _ConnectionJobs.of(connection).waiting.append((jobs, waiting))


# ---------------------------------------- the transaction of a session


class _SessionJobs:
    """Holds the jobs that wait for the commit of one session."""

    def __init__(self) -> None:
        self._waiting: list[tuple[SessionTransaction, AfterCommits]] = []
        self._rolled_back: set[SessionTransaction] = set()
        self._committed: list[Work] = []
        self._is_committing = False

    @classmethod
    def of(cls, session: Session) -> _SessionJobs:
        if _SESSION_JOBS not in session.info:
            session.info[_SESSION_JOBS] = jobs = cls()
            event.listen(session, "before_commit", jobs._before_commit)
            event.listen(session, "after_commit", jobs._after_commit)
            event.listen(session, "after_soft_rollback", jobs._after_rollback)
            event.listen(session, "after_transaction_end", jobs._after_end)
        found: _SessionJobs = session.info[_SESSION_JOBS]
        return found

    def add(self, session: Session, waiting: AfterCommits) -> None:
        """Count a commit for the job if the innermost transaction and all around it commit."""
        innermost = session.get_nested_transaction() or session.get_transaction() or session.begin()
        self._waiting.append((innermost, waiting))

    def postpones(self, work: Work) -> bool:
        """Return whether the session is committing, and if so keep the work for the end of that
        commit. If the work raised during the commit, the session would become unusable."""
        if self._is_committing:
            self._committed.append(work)
        return self._is_committing

    def _before_commit(self, session: Session) -> None:
        self._is_committing = True

    def _after_commit(self, session: Session) -> None:
        """Mark the waiting jobs as committed if the outermost transaction has committed.
        SQLAlchemy also sends this event when a savepoint is released."""
        if not session.in_nested_transaction():
            kept = [each for inner, each in self._waiting if self._rolled_back.isdisjoint(_with_outer(inner))]
            self._committed += [each.work for each in kept if each.count_one()]
            self._waiting = []

    def _after_rollback(self, session: Session, ended: SessionTransaction) -> None:
        """Let the commit leave out the jobs of a savepoint, and of the savepoints inside it."""
        if self._waiting:
            self._rolled_back.add(ended)

    def _after_end(self, session: Session, ended: SessionTransaction) -> None:
        """Enqueue the committed jobs when the outermost transaction ends. `_after_commit` is too
        early, because the session still holds its connection to the database there.

        Jobs that still wait are dropped, because closing a session ends its transaction without a
        commit or rollback.
        """
        if ended.nested:
            self._is_committing = False
        if ended.parent is None:
            committed, self._committed = self._committed, []
            self._waiting = []
            self._rolled_back.clear()
            self._is_committing = False
            commit_all(committed)


def _with_outer(transaction: SessionTransaction | None) -> Iterator[SessionTransaction]:
    while transaction is not None:
        yield transaction
        transaction = transaction.parent


# ---------------------------------------- the transaction of a connection


class _ConnectionJobs:
    """Holds the jobs that wait for the outermost transaction of a connection, with their sessions.

    `savepoints` has the number of jobs that existed when each open savepoint began. Savepoints that
    began before the first job are not listed: they contain all jobs.
    """

    def __init__(self) -> None:
        self.waiting: list[tuple[_SessionJobs, AfterCommits]] = []
        self.savepoints: list[int] = []

    @classmethod
    def of(cls, connection: Connection) -> _ConnectionJobs:
        outermost = connection.get_transaction()
        assert outermost is not None
        if outermost not in _connection_jobs:
            _connections_commit_through_their_transaction()
            _connection_jobs[outermost] = cls()
            kind: Any = type(outermost)
            outermost.__class__ = _reporting_commits(kind)
        if not event.contains(connection, "savepoint", _on_savepoint):
            event.listen(connection, "savepoint", _on_savepoint)
            event.listen(connection, "release_savepoint", _on_release)
            event.listen(connection, "rollback_savepoint", _on_rollback)
        return _connection_jobs[outermost]


_connection_jobs: Final[WeakKeyDictionary[RootTransaction, _ConnectionJobs]] = WeakKeyDictionary()


@cache
def _reporting_commits(kind: type[RootTransaction]) -> type[RootTransaction]:
    """Return a subclass whose `commit` enqueues the jobs after the database has committed.

    SQLAlchemy sends a connection's `commit` event before the commit, which can still fail. So the
    class of a transaction that has jobs is replaced with this subclass.
    """

    def commit(transaction: RootTransaction) -> None:
        kind.commit(transaction)
        waiting = _connection_jobs.pop(transaction, _ConnectionJobs()).waiting
        ready = [(session, each.work) for session, each in waiting if each.count_one()]
        commit_all([work for session, work in ready if not session.postpones(work)])

    def rollback(transaction: RootTransaction) -> None:
        if transaction in _connection_jobs:  # A `with` block also rolls back if only a job has failed.
            kind.rollback(transaction)

    return type(kind.__name__, (kind,), {"__slots__": (), "commit": commit, "rollback": rollback})


@assumption(
    "how SQLAlchemy commits a connection",
    refuses="enqueue_on_commit in the transaction of a connection",
    otherwise="it could lose its job",
)
def _connections_commit_through_their_transaction() -> bool:
    """Read the code. A trial with a database would call the app's event listeners."""
    callers = inspect.unwrap(Connection.commit), inspect.unwrap(RootTransaction.__exit__)
    return all("commit" in each.__code__.co_names for each in callers)


def _current_jobs(connection: Connection) -> _ConnectionJobs:
    outermost = connection.get_transaction()
    return (None if outermost is None else _connection_jobs.get(outermost)) or _ConnectionJobs()


def _on_savepoint(connection: Connection, *_: object) -> None:
    jobs = _current_jobs(connection)
    jobs.savepoints.append(len(jobs.waiting))


def _on_release(connection: Connection, *_: object) -> None:
    del _current_jobs(connection).savepoints[-1:]


def _on_rollback(connection: Connection, *_: object) -> None:
    jobs = _current_jobs(connection)
    first = jobs.savepoints.pop() if jobs.savepoints else 0
    del jobs.waiting[first:]
