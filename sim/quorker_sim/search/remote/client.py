"""Submits the slices of a search to a Dask scheduler, and yields their answers in order.

Each slice pays for a process, imports and a first setup. So only the first slices are short, and
the later ones have as many tasks as fit into `SLICE_SECONDS`. They are submitted in waves, with one
slice for each thread of the cluster, so that the threads also share the last tasks evenly.

Dask may give a slice only to the `workers` that were usable when it was submitted. When workers
join or leave, each slice that no worker has in hand is submitted again.
"""

import math
import sys
import time
from collections import deque
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import CancelledError
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib import import_module
from itertools import islice
from typing import Any, Final
from uuid import uuid4

from quorker_core.errors import QuorkerError
from quorker_sim.search.processes import SLOW_SECONDS, Died
from quorker_sim.search.remote import Remote, Work, versions
from quorker_sim.search.remote.launcher import SLOW_TOPIC, START_TOPIC, Launch, Outcome, run_slice
from quorker_sim.search.remote.project import Project, pack
from quorker_sim.search.remote.slices import Setting, order_of, read_records
from quorker_sim.search.remote.workers import ANSWER_SECONDS, Workers

_dask, _config = map(import_module, ("distributed", "dask.config"))
SLICE_SECONDS: Final = 30
SLICE_MIN: Final = 2  # tasks; the first includes the setup, so only the second shows the speed
COUNT_SECONDS: Final = 1  # between two counts of the workers
LOSSES_SETTING: Final = "distributed.scheduler.allowed-failures"


def answers_on_cluster[TaskT, AnswerT](
    remote: Remote, work: Work[TaskT, AnswerT], tasks: Iterator[TaskT], is_over: Callable[[], bool]
) -> Generator[tuple[TaskT, AnswerT | Died]]:
    project = pack([*sys.modules.values()]) if work.has_users_code else Project(b"", {})
    with _connected(remote.scheduler) as client:
        yield from _Search(client, remote, work, project, is_over).answers(tasks)


@contextmanager
def _connected(address: str) -> Generator[Any]:
    """Closing the client cancels its slices. So does the end of this process."""
    try:
        client = _new_client(address)
    except Exception as error:  # For example, Dask raises TypeError for TLS without settings.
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


def _new_client(address: str) -> Any:
    """After most errors, Dask's constructor leaves its client open, which hangs at the exit."""
    client = _dask.Client.__new__(_dask.Client)
    try:
        client.__init__(address, set_as_default=False)
    except BaseException:
        if getattr(client, "status", None) == "connecting":
            client.close()
        raise
    return client


def _fetched(future: Any) -> Outcome | None:
    """Return None if the outcome does not arrive, because its worker may have left with it."""
    try:
        outcome: Outcome = future.result(ANSWER_SECONDS)
    except (OSError, CancelledError) as error:
        if isinstance(error, TimeoutError) and future.status != "error":
            return None
        raise
    except Exception as error:  # For example, the slice has lost too many workers.
        raise QuorkerError(
            f"the Dask cluster cannot run this search ({error!r}): see the logs of its workers, and "
            "check that its scheduler has the same quorker"
        ) from error
    return outcome


@dataclass(slots=True)
class _Slice[TaskT]:
    tasks: list[TaskT]
    future: Any = None
    workers: frozenset[str] = frozenset()  # the addresses to which Dask may send it
    losses: int = 0  # the workers that have left with it


class _Search[TaskT, AnswerT]:
    def __init__(
        self,
        client: Any,
        remote: Remote,
        work: Work[TaskT, AnswerT],
        project: Project,
        is_over: Callable[[], bool],
    ) -> None:
        self._client = client
        self._work = work
        self._is_over = is_over
        self._archive = project.archive
        self._sent_archive: Any = None  # a future
        self._setting = Setting(versions.installed(), project.homes)
        self._workers = Workers(client, remote.scheduler, self._setting.versions, work.has_users_code)
        self._addresses: frozenset[str] = frozenset()  # of the usable workers
        self._launch = Launch(
            f"quorker-stop-{uuid4().hex}", remote.variables, SLOW_SECONDS, work.has_users_code
        )
        self._running: deque[_Slice[TaskT]] = deque()
        self._slow: dict[str, int] = {}  # the number of records, by the key of a slice with a slow run
        self._started: dict[str, str] = {}  # the worker's address, by the key of a slice that got a thread
        self._stopped_at = math.inf

    def answers(self, tasks: Iterator[TaskT]) -> Iterator[tuple[TaskT, AnswerT | Died]]:
        self._client.subscribe_topic(SLOW_TOPIC, self._note_slow_run)
        self._client.subscribe_topic(START_TOPIC, self._note_start)
        self._submit_wave(tasks, SLICE_MIN)
        while self._running:
            outcome = self._outcome_of(self._running[0])
            some = self._running.popleft().tasks
            yield from self._answers_in(some, outcome)
            size = int((len(some) - 1) * SLICE_SECONDS / max(outcome.seconds, 1))
            self._submit_wave(tasks, max(SLICE_MIN, min(size, self._work.slice_max)))

    def _note_slow_run(self, event: tuple[float, tuple[str, int]]) -> None:
        _, (key, count) = event
        self._slow[key] = count

    def _note_start(self, event: tuple[float, tuple[str, str]]) -> None:
        _, (key, address) = event
        self._started[key] = address

    def _follow_workers(self) -> None:
        """Cancel before waiting, because a worker with other versions may take a free address."""
        self._workers.look()
        waiting = [each for each in self._running if self._needs_other_workers(each)]
        for each in waiting:
            self._withdraw(each)
        self._workers.wait_for_one()
        if self._addresses != self._workers.threads.keys():
            self._addresses = frozenset(self._workers.threads)
            self._send_archive()
        for each in waiting:
            self._submit(each)

    def _needs_other_workers(self, part: _Slice[TaskT]) -> bool:
        usable = self._workers.threads.keys()
        is_in_hand = self._started.get(part.future.key) in usable
        return part.workers != usable and not is_in_hand and part.future.status != "error"

    def _withdraw(self, part: _Slice[TaskT]) -> None:
        """Dask gives up a task that keeps killing workers, but each submission counts anew."""
        part.future.cancel()
        if part.future.key in self._started:
            part.losses += 1
        if part.losses > (allowed := _config.get(LOSSES_SETTING)):
            raise QuorkerError(
                f"the search has no verdict, because the same runs have lost more than {allowed} workers: "
                f"see the logs of the workers, or raise Dask's setting {LOSSES_SETTING} here"
            )

    def _send_archive(self) -> None:
        """Unlike scattered data, the result of a task survives the loss of its worker."""
        with _config.set({"distributed.admin.large-graph-warning-threshold": "1GB"}):
            self._sent_archive = self._client.submit(
                bytes, self._archive, workers=[*self._addresses], pure=False
            )

    def _submit_wave(self, tasks: Iterator[TaskT], size: int) -> None:
        self._follow_workers()
        threads = sum(self._workers.threads.values())
        if len(self._running) > threads or self._is_over():
            return
        wave = [*islice(tasks, size * threads)]
        size = max(1, math.ceil(len(wave) / threads))
        for at in range(0, len(wave), size):
            part = _Slice(wave[at : at + size])
            self._submit(part)
            self._running.append(part)

    def _submit(self, part: _Slice[TaskT]) -> None:
        assert self._addresses, "to Dask, an empty list means any worker"
        order = order_of(self._setting, self._work.prepare, self._work.run, part.tasks)
        part.workers = self._addresses
        part.future = self._client.submit(
            run_slice, self._launch, self._sent_archive, order, workers=[*part.workers], pure=False
        )

    def _outcome_of(self, part: _Slice[TaskT]) -> Outcome:
        while True:
            if self._is_done(part.future) and (outcome := _fetched(part.future)) is not None:
                return outcome
            if self._stopped_at < time.monotonic() - COUNT_SECONDS and part.future.key not in self._started:
                part.future.cancel()  # It would wait for the slices of other searches, and then do nothing.
                return Outcome("")
            self._follow_workers()
            if (count := self._slow.pop(part.future.key, None)) is not None:
                sys.stderr.write(f"{self._slow_words(part.tasks, count)}\n")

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
