"""Runs the tasks of a search on a Dask cluster. Dask schedules, repeats and transports them.

`client` cuts the tasks into slices for the `workers` that have its `versions`, and yields their
answers in order. For each slice, `launcher` starts a new process on a Dask worker, in a new copy of
the user's `project`. That process, in `slices`, compares the versions again, and then calls the
code of a local search. So a worker keeps nothing of the user's code, and survives a run that hangs
or ends its process.

This module has only the options, so that a local search imports none of the others.
"""

import os
import re
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from importlib.util import find_spec
from typing import Any, Final

from quorker_core.errors import ConfigurationError, InvalidInput, QuorkerError
from quorker_sim.search.processes import Died

ADDRESS: Final = re.compile(r"(\w+://)?[^\s/]+:\d{1,5}")
SEND_MORE: Final = "workers get no hidden files, and only the variables that you name with --env"


@dataclass(frozen=True, slots=True)
class Work[TaskT, AnswerT]:
    """Says how to run a slice. The workers import `run` and `prepare` by their names."""

    run: Callable[[Iterator[TaskT], Callable[[], bool]], Iterable[AnswerT]]
    """Yields an answer for each task. Its second argument says whether the search has stopped, and
    the tasks end then. It may end early only after an answer that ends the search."""
    slow_words: Callable[[TaskT], str]  # says that a task is still running
    prepare: Callable[[], str | None] | None = None  # returns what went wrong
    has_users_code: bool = True  # That needs the user's files, and no watchdog ends it if it hangs.
    slice_max: int = 10_000  # tasks


@dataclass(frozen=True, slots=True)
class Remote:
    """Holds the address of a Dask scheduler, and the environment variables for its slices."""

    scheduler: str
    variables: Mapping[str, str] = field(repr=False)

    def answers[TaskT, AnswerT](
        self, work: Work[TaskT, AnswerT], tasks: Iterator[TaskT], is_over: Callable[[], bool] = lambda: False
    ) -> Generator[tuple[TaskT, AnswerT | Died]]:
        """Yield the tasks in their order, each with its answer. Once `is_over` is true, the current
        runs end, and the tasks that have not run are left out. The caller must stop at `Died`, and
        close the generator. Raises `QuorkerError` if the cluster cannot do the work."""
        from quorker_sim.search.remote.client import answers_on_cluster

        return answers_on_cluster(self, work, tasks, is_over)


def differs_on_a_worker(seed: int) -> QuorkerError:
    """Return the error of a search whose workers may have tested something else."""
    return QuorkerError(
        f"the search has no verdict, because seed {seed} runs differently on a worker: {SEND_MORE}. "
        "If the order of a set decides, set PYTHONHASHSEED, and name that variable too"
    )


def remote_of(scheduler: Any, names: Iterable[str] = (), jobs: int | None = None) -> Remote | None:
    """Check a user's options. `jobs` is None unless the user has chosen a number of processes."""
    names = [names] if isinstance(names, str) else [*names]
    if scheduler is None:
        if names:
            raise InvalidInput(f"{names[0]} is only sent to a Dask cluster: name a scheduler, or no variable")
        return None
    if not (isinstance(scheduler, str) and ADDRESS.fullmatch(scheduler)):
        raise InvalidInput(f"{scheduler!r} is not the address of a Dask scheduler: write tcp://HOST:PORT")
    if jobs is not None:
        raise InvalidInput(f"jobs is {jobs}, but the Dask workers decide that by their threads: leave it out")
    for name in (name for name in names if name not in os.environ):
        raise InvalidInput(f"the environment variable {name!r} is not set: set it, and pass only its name")
    if find_spec("distributed") is None:
        raise ConfigurationError('a Dask scheduler needs an extra: pip install "quorker[dask]"')
    return Remote(scheduler, {name: os.environ[name] for name in names})
