"""Samples where a process spends its CPU time. Unlike cProfile, it hardly changes the shares."""

import signal
from collections import Counter
from types import FrameType

TICK_SECONDS = 0.002  # the kernel may round it up
PARTS = (
    ("/quorker_core/raft/", "core: raft"),
    ("/quorker_core/jobs/", "core: job store"),
    ("/quorker_core/wire/", "core: wire and log format"),
    ("/quorker_core/", "core: member, session, worker"),
    ("/quorker_transport/network/", "transport: sockets"),
    ("/quorker_transport/directory/", "transport: disk (pwrite, fdatasync)"),
    ("/quorker_transport/", "transport: the rest"),
    ("/app/quorker/", "app"),
    ("/trio/", "trio: scheduler, epoll, timers"),
    ("/outcome/", "trio: scheduler, epoll, timers"),
    ("/bench/", "the load itself"),
)


class Sampler:
    """Counts samples between `start` and `stop`, by part and by function."""

    def __init__(self) -> None:
        self.parts: Counter[str] = Counter()
        self.places: Counter[str] = Counter()

    def start(self) -> None:
        self.parts.clear()
        self.places.clear()
        signal.signal(signal.SIGPROF, self._on_tick)
        signal.setitimer(signal.ITIMER_PROF, TICK_SECONDS, TICK_SECONDS)

    def stop(self) -> dict[str, dict[str, int]]:
        signal.setitimer(signal.ITIMER_PROF, 0)
        return {"parts": dict(self.parts), "places": dict(self.places.most_common(60))}

    def _on_tick(self, _: int, frame: FrameType | None) -> None:
        if frame is None:
            return
        code = frame.f_code
        self.places[f"{code.co_filename.rsplit('/', 1)[-1]}:{code.co_qualname}"] += 1
        self.parts[part_of(frame)] += 1


def part_of(frame: FrameType) -> str:
    """Return the component to which a stack frame belongs. The standard library counts for its
    caller."""
    caller: FrameType | None = frame
    while caller is not None:
        path = caller.f_code.co_filename
        for mark, part in PARTS:
            if mark in path:
                return part
        caller = caller.f_back
    return "the rest"
