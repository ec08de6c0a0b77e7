"""Runs a PySyncObj member with a journal file and its fastest timers."""

import json
import logging
import sys
import threading
import time
from collections import deque
from typing import Any

import psutil
from machine import summary
from pysyncobj import SyncObj, SyncObjConf, SyncObjException, replicated

PAYLOAD = b"x" * 200
BULK = 250
ASK_SECONDS = 1.0  # a call never returns when its leader dies


class JobQueue(SyncObj):  # type: ignore[misc]  # the library has no types
    def __init__(self, own: str, others: list[str], journal: str) -> None:
        super().__init__(
            own,
            others,
            SyncObjConf(
                autoTickPeriod=0.001,
                appendEntriesPeriod=0.001,
                appendEntriesUseBatch=True,
                raftMinTimeout=0.4,
                raftMaxTimeout=0.8,
                journalFile=journal,
                dynamicMembershipChange=False,
                commandsQueueSize=200_000,
            ),
        )
        self.queue: deque[tuple[int, bytes]] = deque()
        self.running: dict[int, bytes] = {}
        self.numbered = 0

    @replicated  # type: ignore[untyped-decorator]
    def enqueue(self, payload: bytes) -> int:
        self.numbered += 1
        self.queue.append((self.numbered, payload))
        return self.numbered

    @replicated  # type: ignore[untyped-decorator]
    def enqueue_many(self, payloads: list[bytes]) -> int:
        for payload in payloads:
            self.numbered += 1
            self.queue.append((self.numbered, payload))
        return self.numbered

    @replicated  # type: ignore[untyped-decorator]
    def fetch(self) -> int | None:
        if not self.queue:
            return None
        number, payload = self.queue.popleft()
        self.running[number] = payload
        return number

    @replicated  # type: ignore[untyped-decorator]
    def complete(self, number: int) -> bool:
        return self.running.pop(number, None) is not None


class Load:
    """Keeps `concurrency` calls in progress: each callback starts the next one."""

    def __init__(self, store: JobQueue, concurrency: int, count: int, whole: bool) -> None:
        self.store, self.concurrency, self.left, self.whole = store, concurrency, count, whole
        self.under_way = 0
        self.times: list[float] = []
        self.failed = 0
        self.lock = threading.Lock()
        self.finished = threading.Event()

    def run(self) -> dict[str, float]:
        start = time.perf_counter()
        self.under_way = min(self.concurrency, self.left)
        for _ in range(self.under_way):
            self.next()
        self.finished.wait(120)
        return {**summary(self.times, time.perf_counter() - start), "failed": self.failed}

    def next(self) -> None:
        with self.lock:
            if self.left <= 0:
                self.under_way -= 1
                if self.under_way == 0:
                    self.finished.set()
                return
            self.left -= 1
        self.store.enqueue(PAYLOAD, callback=self.step(time.perf_counter(), "fetch" if self.whole else ""))

    def step(self, start: float, then: str) -> Any:
        def done(result: Any, error: Any) -> None:
            if error:
                self.failed += 1
            elif then == "fetch":
                self.store.fetch(callback=self.step(start, "complete"))
                return
            elif then == "complete" and result is not None:
                self.store.complete(result, callback=self.step(start, ""))
                return
            else:
                self.times.append(time.perf_counter() - start)
            self.next()

        return done


def idle_latency(store: JobQueue, count: int) -> dict[str, float]:
    """Measure an enqueue and a fetch, one pair at a time."""
    times: list[float] = []
    for _ in range(count):
        start = time.perf_counter()
        store.enqueue(PAYLOAD, sync=True)
        store.fetch(sync=True)
        times.append(time.perf_counter() - start)
        time.sleep(0.01)
    return summary(times, sum(times))


def fill(store: JobQueue, count: int) -> dict[str, float]:
    """Store jobs that no worker takes."""
    start = time.perf_counter()
    for _ in range(count // BULK):
        store.enqueue_many([PAYLOAD] * BULK, sync=True)
    return {"per_second": count / (time.perf_counter() - start)}


def until_written(store: JobQueue) -> dict[str, float]:
    """Return the time of the next successful write, on the clock that all processes share."""
    while True:
        try:
            store.enqueue(PAYLOAD, sync=True, timeout=ASK_SECONDS)
        except SyncObjException:
            time.sleep(0.001)
        else:
            return {"at": time.monotonic()}


def answer(value: dict[str, Any]) -> None:
    print(json.dumps(value), flush=True)


def main() -> None:
    own, others, journal = sys.argv[1], sys.argv[2].split(","), sys.argv[3]
    # PySyncObj logs repeated entries as critical.
    logging.getLogger("pysyncobj").setLevel(logging.CRITICAL + 1)
    store = JobQueue(own, others, journal)
    process = psutil.Process()
    for line in sys.stdin:
        command = json.loads(line)
        match command["do"]:
            case "leader":
                leader = store.getStatus()["leader"]
                answer({"leader": str(leader) if leader else "", "own": own})
            case "enqueue" | "whole":
                cpu = process.cpu_times()
                load = Load(store, command["concurrency"], command["count"], command["do"] == "whole")
                figures = load.run()
                used = process.cpu_times()
                figures["cpu_s"] = used.user + used.system - cpu.user - cpu.system
                answer(figures)
            case "idle":
                answer(idle_latency(store, command["count"]))
            case "fill":
                answer(fill(store, command["count"]))
            case "until_written":
                answer(until_written(store))
            case "cpu":
                used = process.cpu_times()
                answer({"cpu": used.user + used.system})
            case "memory":
                answer({"rss_mib": process.memory_info().rss / 2**20})
            case other:
                answer({"error": f"unknown command {other}"})


if __name__ == "__main__":
    main()
