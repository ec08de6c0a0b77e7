"""Keeps an unexpected error of side work from ending a member or a worker.

In trio, the error of one task ends all tasks beside it. That is right for tasks that write the log,
apply it or guard a lease, because going on could damage data. All other work is *side work*, such
as a connection, a query or a report. Its errors are logged, and the process goes on.

`tests/app/cli/test_side_work.py` lists each task as one or the other (decision 128). The functions
import trio themselves, because worker processes start sooner without it.
"""

import logging
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from traceback import walk_tb
from typing import Final, cast

lazy import trio

from quorker_core.errors import QuorkerError, StorageFailed
from quorker_transport.clock import monotonic_ms
from quorker_transport.loggers import get_logger

log = get_logger("quorker.side_work")

REPEAT_MS: Final = 60_000
RESTART_SECONDS: Final = 1.0


class SideWork:
    """Logs and suppresses the errors of `with` blocks, except that of a failed disk (guarantee D4).

    An error is logged with its traceback the first time, and then counted in at most one line a
    minute. If the errors are `expected`, they are warnings without a traceback.
    """

    def __init__(self, what: str, logger: logging.Logger = log, *, expected: bool = False) -> None:
        self._what = what
        self.logger = logger
        self.expected = expected
        self._counts: Counter[object] = Counter()
        self._due_ms: dict[object, int] = {}

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if error is None or any(isinstance(each, StorageFailed) for each in _leaves(error)):
            return False
        if isinstance(error, BaseExceptionGroup):
            # A cancellation may be dropped from a group, because trio repeats it at the next await.
            error = cast("BaseExceptionGroup[BaseException]", error).split(trio.Cancelled)[1]
        if not isinstance(error, Exception):
            return False
        for each in _leaves(error):
            self.log_error(each)
        return True

    def log_error(self, error: BaseException) -> None:
        # The message is no part of the key, because a caller can vary it without end.
        places = [(frame.f_code.co_filename, line) for frame, line in walk_tb(error.__traceback__)]
        key = (type(error), *places[-1:])
        now_ms = monotonic_ms()
        self._counts[key] += 1
        if now_ms < self._due_ms.get(key, now_ms):
            return
        self._due_ms[key] = now_ms + REPEAT_MS
        count = self._counts[key]
        self.logger.log(
            logging.WARNING if self.expected else logging.ERROR,
            "%s failed%s, and the process goes on: %.300r",
            *(self._what, f" {count} times" if count > 1 else "", error),
            exc_info=None if self.expected or count > 1 else error,
        )


async def keep_running(what: str, work: Callable[[], Awaitable[object]]) -> None:
    """Run side work until it returns, and start it again after each error."""
    side_work = SideWork(what)
    while True:
        with side_work:
            await work()
            return
        await trio.sleep(RESTART_SECONDS)


def keep_running_sync(what: str, work: Callable[[], object]) -> None:
    """Like `keep_running`, in a thread."""
    side_work = SideWork(what)
    while True:
        with side_work:
            work()
            return
        time.sleep(RESTART_SECONDS)


def side_thread(name: str, work: Callable[[], object]) -> threading.Thread:
    """Return a daemon thread, not yet started, that runs `work` again after each error."""
    return threading.Thread(
        target=partial(keep_running_sync, f"the thread {name}", work), name=name, daemon=True
    )


def cause_of(error: BaseException) -> str:
    """Describe the error that ends a process, or all errors of a group, without tracebacks."""
    causes = [each for each in _leaves(error) if not isinstance(each, trio.Cancelled)]
    texts = [str(each) if isinstance(each, QuorkerError | OSError) else repr(each) for each in causes]
    return "; ".join(dict.fromkeys(texts))


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for each in cast("BaseExceptionGroup[BaseException]", error).exceptions:
            yield from _leaves(each)
    else:
        yield error
