"""Describes the steps that programs take at one database."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from quorker_sim.cases.faults import Step
from quorker_sim.programs.databases.postgres.bridge import Bridge
from quorker_sim.programs.databases.postgres.session import SqlSession
from quorker_sim.races.footprints import Footprint, Schema, joined, words_of
from quorker_sim.races.plan import Origin, Spot

ANY_CLIENT: Final = "the client"
NO_DIGITS: Final = str.maketrans("", "", "0123456789")  # Drivers number their cursors and savepoints.
LOOP_HOLDS_MAX: Final = 10
VALUES: Final = ("true", "false", "null", "e")


class SqlStep(NamedTuple):
    """Describes a statement that is about to run, or a commit that has just happened."""

    spot: Spot
    footprint: Footprint  # of a commit: what its transaction has written
    line: str  # of the application
    process: str
    session: tuple[str, str]  # the database's host, and a name such as "web#3"
    at_ns: int
    began_ns: int  # of its transaction
    event: int  # the number of the story's last event before the step
    rows: blake2b  # the hash of what the statement returns, once it has run

    @property
    def has_committed(self) -> bool:
        return self.spot.step is Step.AFTER_COMMIT

    @property
    def origin(self) -> Origin:
        return self.spot, self.line


def numbered(steps: Iterable[SqlStep]) -> Iterator[tuple[SqlStep, int]]:
    """Yield each step with the number of times that its spot has been reached."""
    counts = Counter[Spot]()
    for step in steps:
        counts[step.spot] += 1
        yield step, counts[step.spot]


def without_long_loops(steps: Sequence[SqlStep]) -> set[SqlStep]:
    """Of a read that one line repeats often, keep the first, the second, the last and a few between
    them. A trial for each repetition would take quadratic time."""
    kept = {*steps}
    loops = defaultdict[Origin, list[SqlStep]](list)
    for step in (step for step in steps if not step.footprint.written):
        loops[step.origin].append(step)
    gaps = LOOP_HOLDS_MAX - 2
    for later in (each[1:] for each in loops.values() if len(each) > LOOP_HOLDS_MAX):
        kept -= {*later} - {later[at * (len(later) - 1) // gaps] for at in range(gaps + 1)}
    return kept


def with_other_rows(steps: Iterable[SqlStep], again: Iterable[SqlStep]) -> set[SqlStep]:
    """Return the steps of a call that return other rows in another trial, or are missing there."""
    rows = {(step.spot, nth): step.rows.digest() for step, nth in numbered(again)}
    return {step for step, nth in numbered(steps) if rows.get((step.spot, nth)) != step.rows.digest()}


class StatementWatch:
    """Passes each step at a database to `on_step`, before a fault can strike there."""

    def __init__(self, bridge: Bridge, schema: Schema, on_step: Callable[[SqlStep], None]) -> None:
        self._host = bridge.process.name
        self._schema = schema
        self._on_step = on_step
        self._writes = WeakKeyDictionary[SqlSession, tuple[str, Footprint]]()  # of each transaction
        self._began_ns = WeakKeyDictionary[SqlSession, int]()
        bridge.on_step = self._describe
        bridge.process.wants_lines = True

    def _describe(self, step: Step, session: SqlSession) -> None:
        if step is Step.BEFORE_STATEMENT:
            shape, footprint = self._follow_statement(session)
        else:
            shape, footprint = self._writes.get(session, ("", Footprint()))
        client = session.client
        world = session.client.world
        spot = Spot(ANY_CLIENT if client.is_client else client.name, step, shape)
        event = 0 if world.trace.story is None else len(world.trace.story.events)
        line = session.connection.other.line
        name = (self._host, str(session))
        began_ns = self._began_ns.setdefault(session, world.now_ns())
        rows = blake2b()
        session.on_row = rows.update
        self._on_step(
            SqlStep(spot, footprint, line, client.name, name, world.now_ns(), began_ns, event, rows)
        )

    def _follow_statement(self, session: SqlSession) -> tuple[str, Footprint]:
        shape, words = _read("\n".join(dict.fromkeys(call.statement.sql for call in session.calls())))
        footprint = self._schema.footprint(words)
        if session.backend.is_idle:
            self._writes.pop(session, None)
            self._began_ns.pop(session, None)
        if footprint.written:  # Deferred constraints read their tables at the commit.
            _, earlier = self._writes.get(session, ("", Footprint()))
            self._writes[session] = shape, joined([earlier, footprint])
        return shape, footprint


@lru_cache(maxsize=1_024)
def _read(sql: str) -> tuple[str, frozenset[str]]:
    words = [*words_of(sql)]
    return " ".join(word for word in words if word not in VALUES).translate(NO_DIGITS), frozenset(words)
