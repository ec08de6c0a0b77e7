"""Defines `Races`, which searches a program for races without a written check."""

import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from pathlib import Path
from time import monotonic  # This name keeps the real function during a run.
from typing import Final, TypeAlias

from quorker.isolation.effects import AllowedReal, RealThings
from quorker.isolation.error_rule import ExpectedErrors, expected_classes
from quorker.isolation.not_tested import NotTested, require_assertions, require_tested
from quorker_core.errors import InvalidInput
from quorker_sim.harness.injection import Duration
from quorker_sim.programs.programs import Programs
from quorker_sim.races import arguments
from quorker_sim.races.parallel import search_in_processes
from quorker_sim.races.plan import Plan
from quorker_sim.races.runs import Runs
from quorker_sim.races.search import RaceSearch
from quorker_sim.races.tally import Tally
from quorker_sim.scenario_files.simulation_files import reference_to, variable_of
from quorker_sim.simulation.pytest_steering import STEERING, RacesFailure, read_seconds
from quorker_sim.simulation.saved_races import Topic, read_saved
from quorker_sim.simulation.search import PROGRESS_SECONDS
from quorker_sim.simulation.seed_runs import Budget, can_be_parallel, stop_after
from quorker_sim.simulation.undone_fix import UndoneFix, check_with_bug, lost_bug
from quorker_sim.world.warning import warn

Function: TypeAlias = Callable[..., object] | str
UNLIMITED: Final = Budget(())


class Races:
    """Runs a few ordinary calls two at a time, and reports each outcome that no serial order gives.

    Each call runs against itself and each other call, and is held before each statement that
    conflicts with the other. After each commit, the reply of the database is lost once, and the
    program crashes once. The call must then be done, or else fail and leave no change. An answer
    that is sent before its transaction commits is reported too.

    An outcome consists of the rows in PostgreSQL, the number of an App's jobs for each task that is
    not periodic, and the answers.

    The answer of a response of requests, httpx, urllib or aiohttp is its status, that of an error
    is its class, and any other result is compared as a whole. A last status 5xx always counts. A
    call may lose a race cleanly: it changes nothing, and ends with a status 4xx, or with a status
    in the `expected_errors` of `Programs`.

    Before each trial, the rows, the keys of Redis and the wall clocks go back to the end of the
    setup. Sequences, files, an App's job store and the memory of the programs do not. Raises
    `InvalidInput`.

    Args:
        programs: The application, with at least one `Postgres`.
        calls: Sync or async functions that each make one request, or a dict of them by name. A
            text such as "module:function" is imported in the client. Each must succeed alone, and
            open its own connection, because all run in one client.
        setup: A function that runs in a client after each start of the simulation. If it returns
            something, such as ids and cookies, each call gets a copy as its argument.
        accept: The differences that are harmless: a table, a column as in "item.likes", a number of
            rows as in "item.<too many>", an answer as in "status 500", or a result as in "like()".
            A report's title limits an entry, as in "like & rename: item.likes". `*` matches any
            text. Each line of "not tested" also names the entry that accepts it.
        retried: The calls, or their names, that a client repeats after a failure. After an
            interruption and the retry, such a call must be done exactly once.
        settle: The simulated time without a commit after which background work has ended: seconds,
            a `timedelta`, or a text such as "30s", up to 2 minutes. A trial also waits for an
            App's outbox, and for its jobs that are due within a minute.
        crashes: Whether to lose replies and to crash. False tries only the pairs.
        expected_errors: Errors and HTTP statuses, in addition to those of `Programs`.
        allow_real: The real servers and files that the code may use, as for a `Simulation`.
    """

    def __init__(
        self,
        programs: Programs,
        calls: Sequence[Function] | Mapping[str, Function],
        *,
        setup: Function | None = None,
        accept: Sequence[str] = (),
        retried: Sequence[Function] = (),
        settle: Duration = 5,
        crashes: bool = True,
        expected_errors: ExpectedErrors = (),
        allow_real: RealThings = (),
    ) -> None:
        expected = expected_classes(expected_errors)
        self.programs = arguments.checked_programs(programs).declaring(expected, AllowedReal.read(allow_real))
        named = arguments.checked_calls(calls)
        self.plan = Plan(
            named,
            None if setup is None else arguments.checked_function("setup", setup),
            arguments.checked_accept(accept),
            arguments.checked_retried(retried, named, crashes),
            arguments.checked_settle(settle),
            crashes,
        )
        caller = sys._getframe(1)  # pyright: ignore[reportPrivateUsage]
        self._globals = caller.f_globals
        # Another process must get the same from its import.
        self.fingerprint = repr((caller.f_lineno, [*named], replace(self.plan, calls={}, setup=None)))
        self.imported_from: tuple[Path, str] | None = None  # the file and the variable that a command named

    @property
    def reference(self) -> str:
        # This is how a command in the current directory finds the object. It is "" if none can.
        variable = self.imported_from or variable_of(self, self._globals)
        return reference_to(*variable) if variable else ""

    def search(self, *, time: Duration | None = None, jobs: int = 1) -> RaceSearch:
        """Try all pairs and interruptions, and return the reports. The search prints to stderr what
        each call does alone, and its progress. What it has not tested is in `missing`, and
        is also a `SimulationWarning`. Raises `NotTested` if no call writes, `InvalidInput` if a
        call fails even alone or serial runs disagree, and `Violation` if a program cannot run.
        After a report, such an error is only in `missing`.

        Args:
            time: The real time after which the search ends: seconds, a `timedelta`, or a
                text such as "10m". Ending a short pair and repeating the reports take extra time.
            jobs: The number of processes that share the pairs. Each imports the file anew, so the
                `Races` must be a variable of a module.
        """
        return _with_warnings(self._search(time, jobs))

    def _search(self, time: Duration | None, jobs: int) -> RaceSearch:
        budget = Budget((), None if time is None else read_seconds(time, "time"), jobs)
        if file := STEERING.begin_search(self.reference):
            return self.search_topics(self.saved_topics(file))
        return self.search_topics(None, replace(budget, seconds=STEERING.time_limit(budget.seconds)))

    def check(self, *, time: Duration | None = None, jobs: int = 1) -> RaceSearch:
        """Search like `search`, and raise a `Violation` with the reports if there are any.
        Otherwise, raise `NotTested` if anything is `missing`, as when the time has run out.

        Args:
            time: The real time after which the search ends.
            jobs: The number of processes.
        """
        __tracebackhide__ = True
        search = self._search(time, jobs)
        if violation := search.violation:
            STEERING.raised = RacesFailure(violation, STEERING.searches, str(violation), search.save)
            raise violation
        require_tested(search.missing)
        STEERING.passes.append(search.evidence())
        return search

    def replay(self, file: str | Path) -> RaceSearch:
        """Try only the calls of a saved report, at every step that they have today."""
        return _with_warnings(self.search_topics(self.saved_topics(file)))

    def saved_topics(self, file: str | Path) -> Sequence[Topic]:
        # Commands call this too.
        topics = read_saved(Path(file)).topics
        for name in (name for topic in topics for name in topic if name not in self.plan.calls):
            raise InvalidInput(f"{file}: there is no call {name!r}; one of: {', '.join(self.plan.calls)}")
        return topics

    def check_regression(self, file: str | Path, *, with_bug: UndoneFix | None = None) -> RaceSearch:
        """Replay a saved report, and raise a `Violation` if its calls get a report again. If a fix
        has left nothing to try, warn with `SimulationWarning`. Raise `NotTested` instead if no call
        of a pair changes a row, or if anything else is `missing`.

        Args:
            file: The saved report.
            with_bug: A context manager that undoes your fix, such as a `unittest.mock.patch`. After
                the replay has passed, it is repeated inside it. Unless the calls then get a report,
                `AssertionError` is raised.
        """
        __tracebackhide__ = True
        check_with_bug(with_bug)
        topics = self.saved_topics(file)
        search = self.search_topics(topics)
        if violation := search.violation:
            raise violation
        require_tested(search.missing)
        if with_bug is None:
            return search
        with with_bug:
            if self.search_topics(topics).reports:
                return search
        raise lost_bug(file, "its calls get no report")

    def search_topics(self, chosen: Sequence[Topic] | None, budget: Budget = UNLIMITED) -> RaceSearch:
        # Commands and reports call this. None means all topics.
        require_assertions()
        topics = chosen or self.plan.topics()
        tally = Tally()
        progress = _Progress(tally, len(topics))
        is_late = stop_after(budget.seconds)
        if can_be_parallel(budget.jobs, "this Races object", is_named=bool(self.reference)):
            search_in_processes(self, topics, budget, tally, progress.show)
        else:
            runs = Runs(self.programs, self.plan, tally, progress.show)
            runs.search(topics, lambda: budget.is_stopped() or is_late(), [*chain(*topics)])
        search = RaceSearch(self, topics, tally, is_whole=chosen is None)
        if tally.error is not None and not search.reports:
            raise tally.error
        for warning in search.warnings:
            warn(warning)
        if not (tally.struck or search.not_reached or search.reports):
            _refuse_empty(tally, chosen, search.missing)
        return search


def _with_warnings(search: RaceSearch) -> RaceSearch:
    """A caller that only looks at the reports must not take their absence for a pass."""
    for each in search.missing:
        warn(f"not tested: {each}")
    return search


def _refuse_empty(tally: Tally, chosen: Sequence[Topic] | None, missing: Sequence[str]) -> None:
    """A replay only warns if its calls still seem to work, because a fix may end their conflict."""
    if chosen is None:
        raise NotTested(
            f"Races has tested nothing, because no call writes to the database before its answer ({', '.join(tally.alone):.200}): "
            "check their login and their data, and that the application uses the Postgres host",
            *missing,
        )
    for topic in chosen:
        idle = [name for name in topic if not tally.alone[name].changes]
        if len(idle) == len(topic) or tally.with_error_status.intersection(idle):
            raise NotTested(
                f"Races has tested nothing in this replay ({tally.alone_words(idle)}): check the login and "
                "the data. If a fix has removed the statements, delete the saved report"
            )


class _Progress:
    def __init__(self, tally: Tally, total: int) -> None:
        self._tally = tally
        self._total = total
        self._shown_at = monotonic()
        self._stream = sys.stderr

    def show(self) -> None:
        if monotonic() - self._shown_at >= PROGRESS_SECONDS:
            self._shown_at = monotonic()
            tally = self._tally
            confirmed = len({each.topic for each in tally.findings})
            found = f", {tally.suspected} suspected, {confirmed} confirmed so far" if tally.suspected else ""
            self._stream.write(
                f"{tally.done} of {self._total} pairs and calls in {tally.trials} trials{found}\n"
            )
            self._stream.flush()
