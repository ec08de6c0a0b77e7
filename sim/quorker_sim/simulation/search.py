"""Sums up what the runs of a search have tested, and judges whether their pass proves anything."""

import logging
import sys
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from quorker.isolation.not_tested import NotTested
from quorker_sim.cases.report import RunReport
from quorker_sim.harness.evidence import Demands, Evidence
from quorker_sim.harness.handles import outcome_name
from quorker_sim.harness.summary import count_lines, harmless
from quorker_sim.search.interpreter import ChildFailed
from quorker_sim.search.remote import differs_on_a_worker
from quorker_sim.simulation.other_process import packed_journal, repeat_elsewhere, rerun_elsewhere
from quorker_sim.simulation.run import (
    DETERMINISTIC,
    NO_SUCCESS,
    UNDECIDED,
    UNNAMED,
    SimulationRun,
    unreliable_words,
)
from quorker_sim.world.violation import Violation
from quorker_sim.world.warning import warn

log = logging.getLogger("quorker.sim")

PROGRESS_SECONDS: Final = 10  # between two lines about a long search
FRUITFUL_ONE_IN: Final = 10  # runs must have a successful request. Faults can spoil most others.
SEEDS: Final = 100  # by default. A shorter search goes on until this many runs if something is missing.
SEEDS_END: Final = 1 << 63
SEEDS_MIN: Final = 20  # A pass of fewer seeds says that it is short, and no time limit may cause one.
CHEAP_SEEDS: Final = 1_000  # on the command line, for state machines and `Hosts`
REPEATED_FIRST: Final = 3  # which of the runs that pass a search repeats
REPEATED_EVERY: Final = 10
SAMPLED: Final = (0, 2)  # the same if determinism is not required; run 10 is the next
SAMPLED_EVERY: Final = 40


@dataclass(frozen=True, slots=True)
class Result:
    """Holds what a search takes from one run. All but `failure` can be sent to another process."""

    report: RunReport
    evidence: Evidence
    calls: Counter[str]
    is_undecided: bool
    is_repeated: bool
    difference: str
    journal: bytes
    failure: SimulationRun | None
    warnings: tuple[str, ...] = ()

    @classmethod
    def of(cls, run: SimulationRun, evidence: Evidence) -> Result:
        return cls(
            report=run.report,
            evidence=evidence,
            calls=Counter(map(outcome_name, run.history)),
            is_undecided=bool(run.undecided),
            is_repeated=run.is_repeated,
            difference=run.difference,
            journal=packed_journal(run.case.seed, run.journal),
            failure=run if run.violation is not None else None,
        )


@dataclass(slots=True)
class Search:
    """Sums up the runs of a search. Its text is one line."""

    runs: int = 0
    """The number of runs."""
    faults: int = 0
    """The number of built-in faults that struck."""
    calls: Counter[str] = field(default_factory=Counter[str])
    """The number of calls by outcome: "ok", "failed" and "unknown"."""
    failure: SimulationRun | None = None
    """The run that broke a guarantee, if any."""
    undecided: int = 0
    """The number of runs in which `Linearizable` reached no verdict, even with fewer requests."""
    struck: Counter[str] = field(default_factory=Counter[str])
    """The number of built-in faults that struck, by kind."""
    sometimes: Counter[str] = field(default_factory=Counter[str])
    """The number of runs that reached each situation of `sometimes`."""
    _requires_determinism: bool = field(default=False, repr=False)
    _suspicions: dict[str, str] = field(default_factory=dict[str, str], repr=False)
    _gaps: dict[str, str] = field(default_factory=dict[str, str], repr=False)
    _unreliable: str = field(default="", repr=False)  # the warning about a run that is not deterministic
    _remarks: Counter[str] = field(default_factory=Counter[str], repr=False)
    _switches: Counter[int] = field(default_factory=Counter[int], repr=False)
    _demands: Demands = field(default_factory=Demands, repr=False)
    _steps: set[int] = field(default_factory=set[int], repr=False)  # at which a fault could strike
    _struck_steps: set[int] = field(default_factory=set[int], repr=False)
    _next_seed: int = field(default=0, repr=False)  # after the highest that has run
    _shown_at: float = field(default_factory=time.monotonic, repr=False, compare=False)
    _journals: list[bytes] = field(default_factory=list[bytes], repr=False)
    _reports: list[RunReport] = field(default_factory=list[RunReport], repr=False)
    _number: int = field(default=0, repr=False, compare=False)  # among the searches of its test
    is_replay: bool = field(default=False, repr=False)
    has_plain_run: bool = field(default=False, repr=False)
    errors: Counter[str] = field(default_factory=Counter[str])
    """The number of errors that did not fail their run, by class and line. That
    includes expected errors and the attempts of jobs. Each log record of an error counts."""
    unknown: Counter[str] = field(default_factory=Counter[str])
    """The number of unknown calls, by cause. The errors of clients' functions count here."""
    server_errors: Counter[str] = field(default_factory=Counter[str])
    """The number of HTTP answers with status 5xx, by status and host, also over the TLS of Python's
    `ssl`. HTTP/2 is not read, nor an answer that begins in the middle of a write."""
    datagrams: Counter[str] = field(default_factory=Counter[str])
    """The number of UDP datagrams that programs have sent, by address. All of them were dropped."""
    jobs: Counter[str] = field(default_factory=Counter[str])
    """The number of jobs by their last state, such as "succeeded" or "failed"."""
    runs_without_success: int = 0
    """The number of runs in which no call succeeded outside of `setup` and `check`."""
    notes: list[str] = field(default_factory=list[str], repr=False)
    """What a pass has left untested, such as a hint that it had fewer than 20 seeds."""

    def add(self, result: Result) -> None:
        case = result.report.case
        self.runs += 1
        self._next_seed = max(self._next_seed, case.seed + 1)
        if result.difference:
            self._unreliable = self._unreliable or unreliable_words(case.seed, harmless(result.difference))
        self.calls.update(result.calls)
        if result.is_undecided:
            self.undecided += 1
        if result.journal and len(self._journals) < SEEDS:
            self._journals.append(result.journal)
        if result.is_repeated and len(self._reports) < REPEATED_FIRST and case.subject.imported != UNNAMED:
            self._reports.append(result.report)
        self._weigh(case.seed, result.evidence)
        if result.failure is None:
            self._show_progress(case.seed)
        else:
            self.failure = result.failure
            result.failure.search_number = self._number

    def conclude(self, blind_spots: Sequence[str], least_runs: int = 0) -> None:
        """End the search. It is not tested if its time limit has left it below `least_runs`."""
        if self.failure is not None:
            return
        # These are no warnings, because a test may be short on purpose, and fail on any warning.
        self.notes = [*blind_spots]
        if self.runs < least_runs:
            self._gaps["time limit"] = (
                f"the time limit ended the search after {self.runs} of the {least_runs} runs that a pass "
                "needs: allow more time, or give only a number of seeds"
            )
        elif self.runs < SEEDS_MIN:
            short = f"this search is short, and may miss common bugs: run at least {SEEDS_MIN} seeds"
            self.notes.insert(0, short)

    def should_repeat(self, number: int) -> bool:
        """Return whether to repeat the run with this number, from 0, even if it passes."""
        if self._unreliable:
            return False
        if self._requires_determinism:
            return number < REPEATED_FIRST or not number % REPEATED_EVERY
        return number in SAMPLED or number % SAMPLED_EVERY == REPEATED_EVERY

    def _weigh(self, seed: int, evidence: Evidence) -> None:
        for kind, text in evidence.suspicions.items():
            self._suspicions.setdefault(kind, f"in seed {seed}, {harmless(text)}")
        for kind, text in evidence.gaps.items():
            self._gaps.setdefault(kind, f"in seed {seed}, {harmless(text)}")
        self.errors.update(evidence.errors)
        self.unknown.update(evidence.unknown)
        self.server_errors.update(evidence.server_errors)
        self.datagrams.update(evidence.datagrams)
        self.jobs.update(evidence.jobs)
        self.has_plain_run |= not evidence.is_disturbed
        if evidence.is_fruitless:
            self.runs_without_success += 1
        self.faults += evidence.struck.total()
        self.struck.update(evidence.struck)
        self._steps |= evidence.steps
        self._struck_steps |= evidence.struck_steps
        self.sometimes.update({name: min(1, count) for name, count in evidence.sometimes.items()})
        self._remarks.update(evidence.remarks)
        self._switches.update({version: int(is_done) for version, is_done in evidence.switches.items()})
        self._demands.add(evidence.demands())

    def _show_progress(self, seed: int) -> None:
        if time.monotonic() - self._shown_at >= PROGRESS_SECONDS:
            self._shown_at = time.monotonic()
            sys.stderr.write(f"no failure up to seed {seed}: {self._counts()}\n")
            sys.stderr.flush()

    @property
    def verdict(self) -> str:
        """Return "held", "broken" or "not tested"."""
        if self.failure is not None:
            return "broken"
        return "not tested" if self.missing else "held"

    @property
    def missing(self) -> list[str]:
        """Return what a search without a failure was asked to test, and has not tested."""
        if self.failure is not None or self.is_replay:
            return []
        undecided = [UNDECIDED] if self.undecided else []
        return [*self.gaps, *self._demands.unmet(), *undecided, *self._fruitless(), *self._unreached()]

    @property
    def gaps(self) -> list[str]:
        # This is the part of `missing` that further seeds cannot change.
        return [*self._gaps.values()]

    @property
    def warnings(self) -> list[str]:
        """Return the reasons why a replay is unreliable, and the signs of a bug in a pass."""
        signs = [text for kind, text in self._suspicions.items() if kind not in self._gaps]
        return [*filter(None, [self._unreliable]), *(() if self.failure else signs)]

    def further_seed(self) -> int | None:
        """Return the seed with which a short search goes on while something is missing, or None."""
        if self.runs < SEEDS and self.missing and not (self.undecided or self._gaps):
            return self._next_seed % SEEDS_END
        return None

    def _fruitless(self) -> list[str]:
        fruitful = self.runs - self.runs_without_success
        if fruitful * FRUITFUL_ONE_IN >= self.runs:
            return []
        if not fruitful:
            return [NO_SUCCESS]
        text = (
            f"a request succeeded in only {fruitful} of {self.runs} runs: raise `requests` or `timeout_ms`, "
            "or look for state that outlives a run"
        )
        return [text]

    def _unreached(self) -> list[str]:
        advice = "run more seeds, or change the requests, the faults or the `duration`"
        names = (name for name, runs in self.sometimes.items() if not runs)
        return [f"{name!r} happened in none of {self.runs} runs: {advice}" for name in names]

    def evidence(self) -> str:
        """Return lines about what was tested and what went wrong: the calls, the faults that
        struck and their steps, errors, jobs, and the situations of `sometimes`. Long lists show
        their highest counts, and the attributes have all."""
        causes = Counter({f"({cause})": count for cause, count in self.unknown.items()})
        lines = [
            self._counts(),
            *(count_lines("faults that struck", self.struck, 2) or ["faults that struck: none"]),
            *self._step_lines(),
            *count_lines("excused errors", self.errors, 3),
            *count_lines("unknown calls", causes, 2),
            *count_lines("HTTP server errors", self.server_errors, 1),
            *count_lines("dropped datagrams", self.datagrams, 1),
            *count_lines("jobs", self.jobs, 1),
        ]
        if self.runs_without_success:
            lines.append(f"no request succeeded in {self.runs_without_success} of {self.runs} runs")
        lines += [
            f"sometimes, {name}: in {runs} of {self.runs} runs" for name, runs in self.sometimes.items()
        ]
        lines += [f"in {runs} runs, {remark}" for remark, runs in sorted(self._remarks.items())]
        return "\n".join(map(harmless, lines + self.notes + [f"not tested: {each}" for each in self.missing]))

    def _step_lines(self) -> list[str]:
        counts = f"{len(self._struck_steps)} of the {len(self._steps)} distinct steps that these runs took"
        return [f"steps that a fault struck: {counts}"] if self._steps else []

    def repeat_in_other_processes(self, *, was_remote: bool = False) -> None:
        """Repeat the commands of a state machine, or some runs, in processes with other hash seeds.
        Raises a `Violation` if the commands differ, and adds to `missing` if they cannot be
        repeated. If a run differs, it warns by default, and raises `QuorkerError` after a search on
        a Dask cluster."""
        try:
            repeat_elsewhere(self._journals)
        except ChildFailed as error:
            self._gaps["other process"] = (
                "another process cannot repeat the commands of the state machine, as real members must: "
                f"put its class in a module that can be imported by itself ({harmless(str(error).splitlines()[-1])})"
            )
            return
        try:
            seed = None if self._unreliable else rerun_elsewhere(self._reports)
        except ChildFailed as error:
            problem = f"cannot repeat the runs in another process: {error}"
            if self._requires_determinism:
                raise NotTested(f"`require_determinism` {problem}") from None
            log.warning("%s", problem)
            return
        if seed is not None:
            if was_remote:
                raise differs_on_a_worker(seed)
            advice = "do not let hash() or the order of a set decide, or set PYTHONHASHSEED"
            difference = f"runs differently in another process: {advice}"
            if self._requires_determinism:
                raise Violation(DETERMINISTIC, f"seed {seed} {difference}")
            warn(unreliable_words(seed, f"it {difference}"))

    def __str__(self) -> str:
        return self._counts() + ("; not tested" if self.missing else "")

    def _counts(self) -> str:
        outcomes = ", ".join(f"{self.calls[each]} {each}" for each in ("ok", "failed", "unknown"))
        undecided = f"; Linearizable is undecided in {self.undecided} runs" if self.undecided else ""
        switches = "".join(
            f"; switched to code_version {version} in {runs} runs"
            for version, runs in sorted(self._switches.items())
        )
        calls = f"{self.calls.total()} calls ({outcomes})"
        return f"{self.runs} runs, {self.faults} faults, {calls}{undecided}{switches}"
