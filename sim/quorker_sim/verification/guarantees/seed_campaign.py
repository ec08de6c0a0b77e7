"""Runs campaigns: many seeds of several profiles on all cores.

A campaign runs chunks of neighboring seeds. It records each finished seed, so it can stop anywhere
and continue later. Each failure becomes a scenario.
"""

import json
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, nullcontext, suppress
from dataclasses import asdict, dataclass, field, replace
from functools import cache, partial
from hashlib import blake2b
from itertools import count, takewhile
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any, Final, NamedTuple, TypeAlias

from quorker_core.errors import InvalidInput, QuorkerError
from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport, breach_words
from quorker_sim.runner.any_case import run_case
from quorker_sim.runner.case_failure import CaseFailure
from quorker_sim.scenario_files.arguments import ArgumentKind, require_kind
from quorker_sim.scenario_files.replay_tokens import ALL_PACKAGES, packages_hash, replay_line, seed_line
from quorker_sim.scenario_files.scenario import save
from quorker_sim.search.processes import ANSWERS_AHEAD, SPAWN, Died, Pool, Start, interrupts_wait, start_for
from quorker_sim.search.remote import Remote, Work
from quorker_sim.stories.ending import traceback_of
from quorker_sim.verification.functions import function_probe
from quorker_sim.verification.guarantees.sources import source_named
from quorker_sim.verification.mutants.catalogue import with_bug
from quorker_sim.workloads.profiles import PROFILES
from quorker_sim.world.stuck import Hang
from quorker_sim.world.violation import Violation

CHUNKS: Final = {"short": 50, "churn": 50, "long": 2, "real": 3, "leases": 15}
CHUNK_OF_OTHERS: Final = 10
SLICE_CHUNKS_MAX: Final = 30  # Chunks differ in cost, so a slice of cheap ones says little about the next.
DEFAULT_PERCENT: Final = {"short": 100, "leases": 30, "real": 6}
"""The profiles of a plain campaign, with their share of its seeds. Their chunks are in the same
proportion, so the shares also hold for a campaign with a time limit."""
LIBRARIES: Final = ("simpy", "trio", "outcome", "sortedcontainers", "msgpack", "msgspec", "cronsim", "fsspec")
KILLED: Final = -9  # the exit code after SIGKILL, which Windows lacks
STATE_VERSION: Final = 1


@dataclass(frozen=True, slots=True)
class Chunk:
    """Describes a unit of work for a fuzzing process: `count` seeds of a profile, starting at
    `first`. `profile` may also name another source of `verification/guarantees/sources.py`."""

    profile: str
    first: int
    count: int

    @property
    def title(self) -> str:
        return f"{self.profile} seeds {self.first} to {self.first + self.count - 1}"


@dataclass(frozen=True, slots=True)
class FailedSeed:
    """Describes a seed whose run breaks a guarantee. If the core raised an exception, `raised`
    holds the traceback."""

    profile: str
    seed: int
    oracle: str
    detail: str
    raised: str = ""
    mutant: str = ""  # the mutant that was planted
    digest: str = ""
    events: int = 0
    true_ns: int = 0
    has_ended: bool = True  # A run that has hung or killed its process must not be repeated.
    was_killed: bool = False  # from outside, as for lack of memory; a continued campaign tries it again

    @property
    def case(self) -> Case:
        return source_named(self.profile).case(self.seed)

    @property
    def title(self) -> str:
        return f"seed {self.seed} of {'profile ' if self.profile in PROFILES else ''}{self.profile}"

    def as_failure(self) -> CaseFailure:
        """Return what shrinking and saving need, without another run."""
        violation = (Violation if self.has_ended else Hang)(self.oracle, self.detail)
        report = RunReport(self.case, self.digest, violation, self.events, self.true_ns, 0)
        return CaseFailure(report, self.mutant, self.profile if self.profile in PROFILES else "")


@dataclass(slots=True)
class Totals:
    """Holds the results of all or part of a campaign. `sometimes` counts the runs that reached each
    rare situation, and `at_stake` those that could have broken each guarantee. `functions` names
    the core functions that ran, if the `FuzzPlan` asks to record them."""

    runs: int = 0
    events: int = 0
    true_ns: int = 0
    cpu_s: float = 0.0
    sometimes: Counter[str] = field(default_factory=Counter[str])
    failures: list[FailedSeed] = field(default_factory=list[FailedSeed])
    done: list[Chunk] = field(default_factory=list[Chunk])
    functions: list[str] = field(default_factory=list[str])
    at_stake: Counter[str] = field(default_factory=Counter[str])

    def add(self, part: Totals) -> None:
        self.runs += part.runs
        self.events += part.events
        self.true_ns += part.true_ns
        self.cpu_s += part.cpu_s
        self.sometimes.update(part.sometimes)
        self.at_stake.update(part.at_stake)
        self.failures += part.failures
        self.done += part.done
        self.functions = sorted({*self.functions, *part.functions})


@dataclass(frozen=True, slots=True)
class FuzzPlan:
    """Describes what a campaign runs: `seeds` seeds of each profile, beginning at `start`, for at
    most `seconds`. None means no limit. With `has_shares`, each profile gets only its
    `DEFAULT_PERCENT` of the seeds."""

    profiles: tuple[str, ...]
    seeds: int | None
    start: int = 0
    seconds: float | None = None
    jobs: int = 1
    keep_going: bool = False
    watches_functions: bool = False
    has_shares: bool = False
    mutant: str = ""  # a bug to plant in every run
    remote: Remote | None = None  # the cluster that runs the chunks, instead of `jobs` processes

    def seeds_of(self, profile: str) -> int | None:
        return self.seeds * DEFAULT_PERCENT[profile] // 100 if self.seeds and self.has_shares else self.seeds


OnChunk: TypeAlias = Callable[[Totals, Totals], None]
"""Describes a callback that receives the campaign's totals and the totals of the chunk that just
finished."""


class FuzzCampaign:
    """Runs a plan. Seeds that `totals` already contains are skipped. If `chunks` are given, they
    run instead of the plan's profiles and seeds."""

    def __init__(
        self, plan: FuzzPlan, totals: Totals, on_chunk: OnChunk, chunks: Iterator[Chunk] | None = None
    ) -> None:
        self.totals = totals
        self._plan = plan
        self._on_chunk = on_chunk
        self._deadline = None if plan.seconds is None else time.monotonic() + plan.seconds
        self._chunks = chunks or chunks_of(plan, totals.done)

    def run(self) -> None:
        """Runs until the plan is done or its time is over.

        The first Ctrl-C finishes the current runs and keeps their results. A second one gives up
        unfinished chunks. A dead process is a failure of its seed, and always ends the campaign.
        """
        if self._plan.remote is not None:
            self._run_remotely(self._plan.remote)
        elif self._is_over():
            return
        elif (start := start_for(self._plan.jobs)) is None:
            self._run_here()
        else:
            self._run_in_processes(start)

    def _run_here(self) -> None:
        for chunk in self._chunks:
            self._run_and_take(chunk)
            if self._is_over():
                return

    def _run_and_take(self, chunk: Chunk) -> None:
        with interrupts_wait(once=True) as came:
            part = _run_planned(chunk, self._plan, lambda _: bool(came) or _has_passed(self._deadline))
            self._take(part)

    def _run_in_processes(self, start: Start) -> None:
        """Count the chunks in order, so that any number of processes finds the same failure."""
        work = _SharedWork(self._plan, partial(_has_passed, self._deadline))
        with (
            interrupts_wait(once=True, on_first=work.stop),
            closing(work.parts(self._chunks, start)) as parts,
        ):
            for part in parts:
                self._take(part.totals)

    def _run_remotely(self, remote: Remote) -> None:
        run = partial(_run_slice, replace(self._plan, jobs=1, remote=None))
        work: Work[Chunk, _Part | Died] = Work(
            run, _slow_words, has_users_code=False, slice_max=SLICE_CHUNKS_MAX
        )
        with (
            interrupts_wait(once=True) as came,
            closing(remote.answers(work, self._chunks, lambda: bool(came) or self._is_over())) as answers,
        ):
            for chunk, part in answers:
                if isinstance(part, Died):
                    raise QuorkerError(f"the process that ran {chunk.title} {part.words}: search again")
                self._take(part.totals)
                if part.is_last:
                    return

    def _take(self, part: Totals) -> None:
        """Add the results of a chunk to the totals. Ctrl-C cannot interrupt this halfway."""
        if part.runs:
            with interrupts_wait():
                self.totals.add(part)
                self._on_chunk(self.totals, part)

    def _is_over(self) -> bool:
        return bool(self.totals.failures and not self._plan.keep_going) or _has_passed(self._deadline)


def _has_passed(deadline: float | None) -> bool:
    return deadline is not None and time.monotonic() >= deadline


def chunks_of(plan: FuzzPlan, done: Iterable[Chunk]) -> Iterator[Chunk]:
    """Yield the chunks of seeds that have not run yet, alternating between the profiles."""
    spans = {profile: _spans(profile, done) for profile in plan.profiles}
    open_profiles = list(plan.profiles)
    for turn in count():
        if not open_profiles:
            return
        for profile in tuple(open_profiles):
            size = CHUNKS.get(profile, CHUNK_OF_OTHERS)
            behind = turn * size
            left = size if (seeds := plan.seeds_of(profile)) is None else min(size, seeds - behind)
            if left <= 0:
                open_profiles.remove(profile)
            else:
                yield from _rest_of(Chunk(profile, plan.start + behind, left), spans[profile])


def _spans(profile: str, done: Iterable[Chunk]) -> list[range]:
    """Return the finished seeds of a profile as sorted ranges, with adjacent ranges merged."""
    spans: list[range] = []
    for chunk in sorted((each for each in done if each.profile == profile), key=lambda each: each.first):
        end = chunk.first + chunk.count
        if spans and chunk.first <= spans[-1].stop:
            spans[-1] = range(spans[-1].start, max(end, spans[-1].stop))
        else:
            spans.append(range(chunk.first, end))
    return spans


def _rest_of(chunk: Chunk, spans: Iterable[range]) -> Iterator[Chunk]:
    """Yield the parts of a chunk outside these ranges."""
    first = chunk.first
    end = chunk.first + chunk.count
    for span in (*spans, range(end, end)):
        if first < (until := min(span.start, end)):
            yield Chunk(chunk.profile, first, until - first)
        first = max(first, span.stop)


def _run_planned(chunk: Chunk, plan: FuzzPlan, is_stopped: Callable[[int], bool]) -> Totals:
    with function_probe().watching() if plan.watches_functions else nullcontext(()) as called:
        part = run_chunk(chunk, keep_going=plan.keep_going, is_stopped=is_stopped, mutant=plan.mutant)
    part.functions = sorted(called)
    return part


def run_chunk(
    chunk: Chunk,
    *,
    keep_going: bool = False,
    is_stopped: Callable[[int], bool] = lambda _: False,
    mutant: str = "",
) -> Totals:
    """Run the chunk's seeds and return their totals. Stop early when `is_stopped` returns true for
    the next seed, or at the first failure unless `keep_going` is set."""
    begun = time.process_time()
    part = Totals()
    source = source_named(chunk.profile)
    for seed in range(chunk.first, chunk.first + chunk.count):
        if (part.failures and not keep_going) or is_stopped(seed):
            break
        case = source.case(seed)
        with with_bug(mutant):
            report = run_case(case)
        part.runs += 1
        part.events += report.events
        part.true_ns += report.true_ns
        part.sometimes.update(report.sometimes.keys())
        part.at_stake.update(source.at_stake(report))
        if (violation := report.violation) is not None:
            failure = FailedSeed(
                chunk.profile, seed, violation.oracle, violation.detail, traceback_of(violation), mutant,
                report.digest, report.events, report.true_ns, has_ended=not isinstance(violation, Hang),
            )  # fmt: skip
            part.failures.append(failure)
    part.cpu_s = time.process_time() - begun
    part.done.append(Chunk(chunk.profile, chunk.first, part.runs))
    return part


# ---------------------------------------------------------------------- in other processes


class _Task(NamedTuple):
    chunk: Chunk
    slot: int  # where its process notes the current seed


class _Part(NamedTuple):
    totals: Totals
    is_last: bool  # whether the campaign ends with it


def _run_slice(plan: FuzzPlan, chunks: Iterator[Chunk], is_stopped: Callable[[], bool]) -> Iterator[_Part]:
    return _SharedWork(plan, is_stopped).parts(chunks, start_for(1) or Start.SPAWN)


def _slow_words(chunk: Chunk) -> str:
    return f"{chunk.title} are still running"


class _SharedWork:
    """Runs chunks in the processes of a pool. Through shared memory, the campaign stops them, and
    learns the seed of a process that does not answer."""

    def __init__(self, plan: FuzzPlan, is_late: Callable[[], bool]) -> None:
        self._plan = plan
        self._is_late = is_late
        self._is_stopped: Any = SPAWN.RawValue("b", 0)
        self._seeds: Any = SPAWN.RawArray("Q", ANSWERS_AHEAD * plan.jobs)

    def stop(self) -> None:
        self._is_stopped.value = 1

    def is_over(self) -> bool:
        return bool(self._is_stopped.value) or self._is_late()

    def parts(self, chunks: Iterator[Chunk], start: Start) -> Generator[_Part]:
        tasks = map(self.task, count(), takewhile(lambda _: not self.is_over(), chunks))
        with closing(Pool(self.run, tasks, start)) as pool:
            pool.start(self._plan.jobs, self.is_over)
            for task, answer in pool.answers(self.tell_of_slow_run):
                totals = self.totals_of_dead(task, answer) if isinstance(answer, Died) else answer
                is_last = isinstance(answer, Died) or bool(totals.failures and not self._plan.keep_going)
                yield _Part(totals, is_last)
                if is_last:
                    break
            self.stop()

    def task(self, number: int, chunk: Chunk) -> _Task:
        slot = number % len(self._seeds)
        self._seeds[slot] = chunk.first
        return _Task(chunk, slot)

    def run(self, task: _Task) -> Totals:
        def is_stopped(seed: int) -> bool:
            self._seeds[task.slot] = seed
            return self.is_over()

        return _run_planned(task.chunk, self._plan, is_stopped)

    def tell_of_slow_run(self, task: _Task) -> None:
        sys.stderr.write(f"{task.chunk.profile} seed {self._seeds[task.slot]} is still running\n")

    def totals_of_dead(self, task: _Task, died: Died) -> Totals:
        profile = task.chunk.profile
        seed = self._seeds[task.slot]
        oracle = "event budget" if died.has_hung else "exception"
        detail = f"its process {died.words}"
        failure = FailedSeed(profile, seed, oracle, detail, mutant=self._plan.mutant, has_ended=False)
        if died.exit_code == KILLED:
            detail += "; if memory ran out, use fewer jobs"
            return Totals(runs=1, failures=[replace(failure, detail=detail, was_killed=True)])
        return Totals(runs=1, failures=[failure], done=[Chunk(profile, seed, 1)])


# ---------------------------------------------------------------------- files


@cache
def sources_hash() -> str:
    """Return a hash of all packages that a campaign runs. It is taken only once, because the runs
    of this process say nothing about a file that is edited meanwhile."""
    return packages_hash((*ALL_PACKAGES, *LIBRARIES))


def save_state(path: Path, totals: Totals) -> None:
    """Write a campaign's totals to `path` atomically, so that the campaign can continue later."""
    kept = [each for each in totals.failures if not each.was_killed]
    totals = replace(totals, runs=totals.runs - len(totals.failures) + len(kept), failures=kept)
    document = {
        "version": STATE_VERSION,
        "sources": sources_hash(),
        **asdict(totals),
        # `asdict` would copy these Counters wrongly, by counting their (key, count) pairs.
        "sometimes": totals.sometimes,
        "at_stake": totals.at_stake,
    }
    fresh = path.with_name(f"{path.name}.new")
    fresh.write_text(json.dumps(document), encoding="utf-8")
    os.replace(fresh, path)


def load_state(path: Path) -> Totals:
    """Return the totals that `save_state` wrote, or empty totals if the file does not exist.

    Raise `InvalidInput` if the file is invalid or comes from other source code, because counts of
    different versions cannot be added up.
    """
    if not path.exists():
        return Totals()
    require_kind(path, ArgumentKind.STATE)
    try:
        document = json.loads(path.read_text(encoding="utf-8"))
        if document.pop("version") != STATE_VERSION:
            raise ValueError("another version")
        sources = document.pop("sources")
        totals = Totals(**document)
        totals.sometimes = Counter(document["sometimes"])
        totals.at_stake = Counter(totals.at_stake)
        totals.failures = [FailedSeed(**failure) for failure in document["failures"]]
        totals.done = [Chunk(**chunk) for chunk in document["done"]]
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise InvalidInput(f"{path}: not a campaign state ({error!r}). Name another file") from None
    if sources != sources_hash():
        raise InvalidInput(
            f"{path}: written by other sources ({sources}, now {sources_hash()}). Remove it, or name another file"
        )
    return totals


def try_folder(folder: Path) -> None:
    """Raise `OSError` unless files can be written in `folder`. The check leaves nothing behind."""
    fresh = [each for each in (folder, *folder.parents) if not each.exists()]
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with TemporaryFile(dir=folder):
            pass
    finally:
        for each in fresh:
            with suppress(OSError):  # the folder was never created, or another process uses it
                each.rmdir()


def failure_path(folder: Path, failure: FailedSeed) -> Path:
    name = blake2b(replay_line(failure.case, failure.mutant).encode(), digest_size=6).hexdigest()
    return folder / f"{name}.toml"


def write_failure(folder: Path, failure: FailedSeed) -> Path:
    """Writes the failing case as a scenario. Once the bug is fixed, it is a regression test."""
    found = failure.as_failure()
    path = failure_path(folder, failure)
    profile = found.profile
    description = f"Saved from {failure.title}, which {breach_words(found.report)}\n"
    if profile:
        description += f"{seed_line(failure.seed, profile, failure.mutant)}\n"
    folder.mkdir(parents=True, exist_ok=True)
    save(replace(found.scenario(path.stem), description=description), path)
    return path
