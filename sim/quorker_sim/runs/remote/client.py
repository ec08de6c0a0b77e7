"""Submits the slices of a search to a Dask scheduler, and yields their answers in order.

Each slice pays for a process, imports and a first setup. So only the first slices are short, and
the later ones have as many tasks as fit into `SLICE_SECONDS`. They are submitted in waves, with one
slice for each thread of the cluster, so that the threads also share the last tasks evenly.
"""

from __future__ import annotations

import math
import sys
import time
from collections import deque
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import CancelledError
from contextlib import contextmanager, suppress
from importlib import import_module
from itertools import islice
from typing import Any, Final, Generic
from uuid import uuid4

from quorker_core.errors import ConfigurationError, QuorkerError
from quorker_core.version import VERSION
from quorker_sim.runs.processes import POLL_SECONDS, SLOW_SECONDS, Died
from quorker_sim.runs.remote import AnswerT, Remote, TaskT, Work, versions
from quorker_sim.runs.remote.launcher import SLOW_TOPIC, START_TOPIC, Launch, Outcome, run_slice
from quorker_sim.runs.remote.project import Project, pack
from quorker_sim.runs.remote.slices import Setting, order_of, read_records
from quorker_sim.world.warning import warn

_dask, _config = map(import_module, ("distributed", "dask.config"))
SLICE_SECONDS: Final = 30
SLICE_MIN: Final = 2  # tasks; the first includes the setup, so only the second shows the speed
COUNT_SECONDS: Final = 1  # between two counts of the workers
WORKERS_SECONDS: Final = 30  # for a cluster without workers to get one, which may be starting
ANSWER_SECONDS: Final = 60  # for an answer of Dask, and for all slices to end after a stop
NAMES_SHOWN: Final = 5


def answers_on_cluster(
    remote: Remote, work: Work[TaskT, AnswerT], tasks: Iterator[TaskT], is_over: Callable[[], bool]
) -> Generator[tuple[TaskT, AnswerT | Died]]:
    project = pack([*sys.modules.values()]) if work.has_users_code else Project(b"", {})
    with _connected(remote.scheduler) as client:
        yield from _Search(client, remote, work, project, is_over).answers(tasks)


@contextmanager
def _connected(address: str) -> Generator[Any]:
    """Closing the client cancels its slices. So does the end of this process."""
    try:
        client = _dask.Client(address, set_as_default=False)
    except (OSError, ValueError, TypeError) as error:  # Dask raises TypeError for TLS without settings.
        raise QuorkerError(
            f"cannot reach the Dask scheduler at {address} ({error}): check the address, and Dask's TLS settings"
        ) from error
    try:
        yield client
    except (OSError, CancelledError) as error:
        raise QuorkerError(
            f"the Dask scheduler at {address} or one of its workers does not answer ({error!r}): see their logs"
        ) from error
    finally:
        with suppress(OSError):
            client.close()


class _Search(Generic[TaskT, AnswerT]):
    def __init__(
        self,
        client: Any,
        remote: Remote,
        work: Work[TaskT, AnswerT],
        project: Project,
        is_over: Callable[[], bool],
    ) -> None:
        self._client, self._address, self._work, self._is_over = client, remote.scheduler, work, is_over
        self._archive, self._setting = project.archive, Setting(versions.installed(), project.homes)
        self._launch = Launch(
            f"quorker-stop-{uuid4().hex}", remote.variables, SLOW_SECONDS, work.has_users_code
        )
        self._running: deque[tuple[list[TaskT], Any]] = deque()
        self._slow: dict[str, int] = {}  # the number of records, by the key of a slice with a slow run
        self._started: set[str] = set()  # the keys of the slices that have got a thread
        self._stopped_at = math.inf

    def answers(self, tasks: Iterator[TaskT]) -> Iterator[tuple[TaskT, AnswerT | Died]]:
        self._count_threads()
        self._check_workers()
        self._client.subscribe_topic(SLOW_TOPIC, self._note_slow_run)
        self._client.subscribe_topic(START_TOPIC, self._note_start)
        # Unlike scattered data, the result of a task survives the loss of its worker.
        with _config.set({"distributed.admin.large-graph-warning-threshold": "1GB"}):
            archive = self._client.submit(bytes, self._archive, pure=False)
        self._submit_wave(tasks, SLICE_MIN, archive)
        while self._running:
            some, future = self._running.popleft()
            outcome = self._outcome_of(some, future)
            yield from self._answers_in(some, outcome)
            size = int((len(some) - 1) * SLICE_SECONDS / max(outcome.seconds, 1))
            self._submit_wave(tasks, max(SLICE_MIN, min(size, self._work.slice_max)), archive)

    def _note_slow_run(self, event: tuple[float, tuple[str, int]]) -> None:
        _, (key, count) = event
        self._slow[key] = count

    def _note_start(self, event: tuple[float, str]) -> None:
        self._started.add(event[1])

    def _count_threads(self) -> int:
        deadline = time.monotonic() + WORKERS_SECONDS
        while not (threads := sum(self._client.nthreads(callback_timeout=ANSWER_SECONDS).values())):
            if time.monotonic() > deadline:
                raise QuorkerError(
                    f"the Dask scheduler at {self._address} has no workers: "
                    f"start one with `dask worker {self._address}`"
                )
            time.sleep(POLL_SECONDS)
        return int(threads)

    def _check_workers(self) -> None:
        """Refuse workers before any run. Each slice checks again, because workers come and go."""
        ours, problems = self._setting.versions, list[str]()
        workers = self._client.scheduler_info(n_workers=-1)["workers"]
        replies = self._client.run(versions.installed, on_error="return", callback_timeout=ANSWER_SECONDS)
        for address, theirs in replies.items():
            name = workers.get(address, {}).get("name", address)
            if isinstance(theirs, OSError):  # The worker has just left.
                continue
            if isinstance(theirs, Exception):
                problems.append(f"worker {name} cannot load quorker {VERSION} ({theirs!r})")
            elif different := versions.differences(ours, theirs):
                problems.append(f"worker {name} has {different}")
            elif self._work.has_users_code and (missing := sorted(ours.keys() - theirs.keys())):
                shown = ", ".join(missing[:NAMES_SHOWN]) + (", ..." if missing[NAMES_SHOWN:] else "")
                warn(f"a worker lacks {len(missing)} packages ({shown}): install those that your runs import")
        if problems:
            raise ConfigurationError(f"{'; '.join(sorted(problems))}: {versions.REMEDY}")

    def _submit_wave(self, tasks: Iterator[TaskT], size: int, archive: Any) -> None:
        threads, work = self._count_threads(), self._work
        if len(self._running) > threads or self._is_over():
            return
        wave = [*islice(tasks, size * threads)]
        size = max(1, math.ceil(len(wave) / threads))
        for some in (wave[at : at + size] for at in range(0, len(wave), size)):
            order = order_of(self._setting, work.prepare, work.run, some)
            future = self._client.submit(run_slice, self._launch, archive, order, pure=False)
            self._running.append((some, future))

    def _outcome_of(self, some: list[TaskT], future: Any) -> Outcome:
        while not self._is_done(future):
            if self._stopped_at < time.monotonic() - COUNT_SECONDS and future.key not in self._started:
                future.cancel()  # It would wait for the slices of other searches, and then do nothing.
                return Outcome("")
            self._count_threads()
            if (count := self._slow.pop(future.key, None)) is not None:
                sys.stderr.write(f"{self._slow_words(some, count)}\n")
        try:
            outcome: Outcome = future.result()
        except (OSError, CancelledError):
            raise
        except Exception as error:  # For example, the slice has lost too many workers.
            raise QuorkerError(
                f"the Dask cluster cannot run this search ({error!r}): see the logs of its workers, and "
                "check that its scheduler has the same quorker"
            ) from error
        return outcome

    def _is_done(self, future: Any) -> bool:
        """Wait a while for a slice. Tell the launchers if the search is over."""
        if (now := time.monotonic()) < self._stopped_at and self._is_over():
            self._stopped_at = now
            _dask.Event(self._launch.stop_event, self._client).set()
        with suppress(TimeoutError):
            future.exception(COUNT_SECONDS)
            return True
        if now - self._stopped_at > ANSWER_SECONDS:
            raise QuorkerError(
                f"the search has no verdict, because a worker has not answered for {ANSWER_SECONDS} seconds "
                "after its end: look for a worker that is frozen, or busy with other tasks"
            )
        return False

    def _slow_words(self, some: list[TaskT], count: int) -> str:
        if 0 < count <= len(some):
            return self._work.slow_words(some[count - 1])
        return "a worker is still importing your code"

    def _answers_in(self, some: list[TaskT], outcome: Outcome) -> Iterator[tuple[TaskT, AnswerT | Died]]:
        problem, *answers = read_records(outcome.records, outcome.record_count) or [None]
        if problem:
            raise QuorkerError(f"worker {outcome.worker} {problem}")
        for task, answer in zip(some, answers, strict=False):
            if isinstance(answer, QuorkerError):
                raise answer
            yield task, answer
        if len(answers) == len(some) or (outcome.has_ended and self._is_over()):
            return
        if outcome.exit_code is None:
            raise QuorkerError(
                f"the search has no verdict, because {self._slow_words(some, outcome.record_count)}"
            )
        if outcome.output:
            sys.stderr.write(f"worker {outcome.worker} printed:\n{outcome.output}\n")
        if not outcome.record_count:
            raise QuorkerError(
                f"a process of worker {outcome.worker} ended at its start, with exit code {outcome.exit_code}"
            )
        yield some[len(answers)], Died(outcome.exit_code)
