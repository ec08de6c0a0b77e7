"""Records what one client process holds, and what its calls ask for. `leases` judges that."""

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Generator, Mapping
from contextlib import contextmanager

from quorker.worker.worker import Worker
from quorker_sim.stack_engine.process import Process
from quorker_sim.world.process_ids import client_id
from quorker_transport.connection import Connection
from quorker_transport.machine import running_on


class OpenCalls:
    """Counts the open calls of one process for each lock, or for each queue. A name that no call
    has used is not judged, because plain commands keep locks and fetches on purpose."""

    def __init__(self) -> None:
        self.counts = Counter[str]()

    @contextmanager
    def __call__(self, name: str) -> Generator[None]:
        """Count the block as a call that acquires, holds or releases something of this name."""
        self.counts[name] += 1
        try:
            yield
        finally:
            self.counts[name] -= 1

    def unexplained(self, names: Mapping[int, str]) -> Generator[int]:
        """Yield the tokens or tickets that outnumber the calls, which explain the newest ones."""
        seen = Counter[str]()
        for number, name in sorted(names.items(), reverse=True):
            seen[name] += 1
            if name in self.counts and seen[name] > self.counts[name]:
                yield number


class Holdings(ABC):
    """Has the jobs, the locks and the open calls of the process of client `id`."""

    def __init__(self, number: int, process: Process, connection: Connection) -> None:
        self.id = number
        self.slots = 0  # With `slots`, the worker must end up with that many.
        self.process = process
        self._world = process.world
        self._connection = connection
        self.asking = OpenCalls()  # for locks
        self.fetching = OpenCalls()  # for the jobs of queues
        self.tokens: dict[int, str] = {}  # what it holds with each token
        self.worker: Worker | None = None  # the newest one

    @property
    def lane(self) -> str:
        return client_id(self.id)

    @property
    def session_id(self) -> int:
        return self._connection.session_id

    @property
    def lease_seconds(self) -> float:
        with running_on(self.process.machine):
            return self._connection.lease_seconds

    @property
    def call_seconds(self) -> float:
        return self._connection.default_timeout

    @property
    def wants_lock(self) -> bool:
        return self.asking.counts.total() > 0

    @property
    def paused(self) -> bool:
        return self.process in self._world.frozen

    @property
    def waking(self) -> bool:
        """Return whether the process has resumed at this instant. Its code takes no time."""
        return self._world.seconds() <= self.process.resumed_at

    @property
    @abstractmethod
    def has_met_a_failure(self) -> bool: ...

    @property
    @abstractmethod
    def is_spared(self) -> bool:
        """Return whether this process must keep its lease [A1]."""
