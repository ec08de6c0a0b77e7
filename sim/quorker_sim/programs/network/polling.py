"""Lets the modules `select` and `selectors` wait for simulated sockets and pipes."""

import errno
import math
import select
from collections.abc import Callable, Sequence
from selectors import EVENT_READ, EVENT_WRITE
from typing import Any, Final, Self

from quorker_sim.programs.network.sockets import Waitable, waitable_of
from quorker_sim.programs.network.tcp import error_of
from quorker_sim.programs.processes.process import block_for, count_call, here, refuse
from quorker_sim.programs.time.standstill import POLLS
from quorker_sim.stack_engine.threads import is_simulated_thread

ALL_EVENTS: Final[int] = sum(getattr(select, f"POLL{name}", 0) for name in ("IN", "PRI", "OUT"))


def _wait(is_ready: Callable[[], object], sockets: Sequence[Waitable], seconds: float | None) -> None:
    process = here()

    async def wait() -> None:
        while not is_ready():
            await process.sleep_until(min((each.next_change() for each in sockets), default=math.inf))

    if seconds == 0 or (not is_simulated_thread() and is_ready()):
        count_call(POLLS)
    else:
        block_for("select", wait, seconds)


def _select(readers: Any, writers: Any, _: Any, timeout: float | None = None, /) -> Any:
    sockets = {file: waitable_of(here(), file) for file in (*readers, *writers)}

    def ready() -> Any:
        wanted = ((readers, EVENT_READ), (writers, EVENT_WRITE), ((), 0))
        return tuple([file for file in files if sockets[file].events() & event] for files, event in wanted)

    _wait(lambda: any(ready()), [*sockets.values()], timeout)
    return ready()


def _number_of(file: Any) -> int:
    number: int = file if isinstance(file, int) else file.fileno()
    return number


class Poll:
    """Replaces `select.poll`, with which HTTP clients check their idle connections."""

    _for_closed: int = getattr(select, "POLLNVAL", 0)

    def __init__(self) -> None:
        self._watched: dict[int, tuple[Waitable, int]] = {}

    def register(self, file: Any, mask: int = ALL_EVENTS) -> None:
        self._watched[_number_of(file)] = waitable_of(here(), file), mask

    def modify(self, file: Any, mask: int) -> None:
        if _number_of(file) not in self._watched:
            raise error_of(errno.ENOENT)
        self.register(file, mask)

    def unregister(self, file: Any) -> None:
        del self._watched[_number_of(file)]

    def poll(self, timeout: float | None = None, /) -> list[tuple[int, int]]:
        return self._poll(None if timeout is None else timeout / 1000)

    def _poll(self, seconds: float | None) -> list[tuple[int, int]]:
        for number, (sock, mask) in self._watched.items():  # TLS may have taken a descriptor over.
            self._watched[number] = sock.process.descriptors.get(number, sock), mask
        sockets = [each for each, _ in self._watched.values()]
        _wait(self._ready, sockets, None if seconds is None or seconds < 0 else seconds)
        return self._ready()

    def _ready(self) -> list[tuple[int, int]]:
        found = ((number, self._events(*each)) for number, each in self._watched.items())
        return [(number, events) for number, events in found if events]

    def _events(self, sock: Waitable, mask: int) -> int:
        if sock.fileno() < 0:
            return self._for_closed
        events = sock.events()
        readable = select.POLLIN if events & EVENT_READ else 0
        writable = select.POLLOUT if events & EVENT_WRITE else 0
        return mask & (readable | writable)


class Epoll(Poll):
    """Replaces `select.epoll`, whose events have the same bits as those of `poll`."""

    _for_closed = 0

    def __init__(self, *_: int, **__: int) -> None:
        super().__init__()

    def register(self, file: Any, mask: int = ALL_EVENTS) -> None:
        if mask > 0xFFFF:
            refuse("uses EPOLLET or EPOLLONESHOT, which is not simulated,", "leave that flag out")
        super().register(file, mask)

    def poll(self, timeout: float | None = None, maxevents: int = -1) -> list[tuple[int, int]]:
        return self._poll(timeout)[: maxevents if maxevents > 0 else None]

    def close(self) -> None:
        self._watched.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _refuse_kqueue(*_: object, **__: object) -> None:
    refuse("uses kqueue, which is not simulated,", "use selectors.PollSelector")


POLLING: Final[dict[str, Callable[..., Any]]] = {
    **dict.fromkeys(("select:select", "selectors:SelectSelector._select"), _select),
    **dict.fromkeys(("select:poll", "selectors:PollSelector._selector_cls"), Poll),
    **dict.fromkeys(("select:epoll", "selectors:EpollSelector._selector_cls"), Epoll),
    "selectors:KqueueSelector.register": _refuse_kqueue,
}
"""Holds the replacements by MODULE:NAME."""
