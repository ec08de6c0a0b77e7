"""Lists the queues that `compare.py` measures, each with its servers and its workers.

`queues/` has the tasks and the client of each queue, and the reasons for its settings. Sync jobs
run on two processes, and asyncio jobs on one process with at most 500 slots. Within these bounds,
the numbers of slots and threads are those that did best in trials.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from servers import (
    LAST_RELEASE,
    POSTGRES,
    REDIS,
    VALKEY,
    Program,
    Server,
    install_packages,
    members,
    postgres,
    python_of,
    redis,
    replicated_valkey,
)

QUEUES: Final = Path(__file__).absolute().parent / "queues"


class System(NamedTuple):
    """Describes a job queue to measure. `workers` has the commands that run each kind of job. Those
    of "sync" also run an "order", and sync jobs that are "arriving" instead of waiting in a full
    queue, unless these have their own. `requirements` names a file in `queues/`, and `program` is
    what the server needs. quorker has neither, and may be a `release`."""

    title: str
    module: str
    server: Callable[[Path], AbstractContextManager[Server]]
    workers: Mapping[str, Sequence[str]]
    requirements: str = ""
    program: Program | None = None
    release: str = ""


def _quorker(title: str, count: int, *, tls: bool = False, release: str = "") -> System:
    def worker(options: str, module: str = "on_quorker") -> list[str]:
        return [f"quorker worker {module}:app --log-level warning --queues {options}"]

    workers = {
        "sync": worker("sync --workers 2"),
        "order": worker("order --workers 2", "on_quorker_models"),
        "sleep": worker("sleep --workers 500"),
        "hold": worker("hold --workers 10 --preload"),
        "hold-fresh": worker("hold-fresh --workers 10"),
    }
    server = partial(members, count=count, tls=tls, release=release)
    return System(title, "on_quorker", server, workers, release=release)


def _peer(name: str, requirements: str = "others.txt", **workers: Sequence[str]) -> System:
    """Describe another queue on one Redis. Its title has the version that `requirements` pins."""
    package = name.lower()
    (version,) = re.findall(rf"^{package}==(\d+\.\d+)", (QUEUES / requirements).read_text(), re.MULTILINE)
    return System(f"{name} {version}", f"on_{package}", redis, workers, requirements, REDIS)


def _on_valkey(peer: System) -> System:
    return peer._replace(title=f"{peer.title}, two replicas", server=replicated_valkey, program=VALKEY)


_ARDIQ: Final = "ardiq run on_ardiq:app --quiet"
_CELERY: Final = "celery -A on_celery worker -l WARNING --without-gossip --without-mingle --without-heartbeat"
# Many slots make BullMQ faster with a full queue, but much slower with one that is often empty.
_BULLMQ: Final = _peer(
    "BullMQ",
    "bullmq.txt",
    sync=["python -m on_bullmq 250"] * 2,
    arriving=["python -m on_bullmq 16"] * 2,
    order=["python -m on_bullmq 16"] * 2,
    sleep=["python -m on_bullmq 500"],
)
_DRAMATIQ: Final = _peer(
    "Dramatiq", sync=["dramatiq on_dramatiq -p 2 -t 32"], sleep=["dramatiq on_dramatiq -p 1 -t 100"]
)
_PGQUEUER: Final = _peer(
    "PgQueuer", sync=["python -m on_pgqueuer 1000"] * 2, sleep=["python -m on_pgqueuer 500"]
)._replace(server=postgres, program=POSTGRES)

SINGLE_PEERS: Final = {
    "ardiq": _peer("ArdiQ", sync=[_ARDIQ] * 2, sleep=[_ARDIQ]),
    "pgqueuer": _PGQUEUER,
    "dramatiq": _DRAMATIQ,
    "bullmq": _BULLMQ,
    "huey": _peer("Huey", sync=["huey_consumer on_huey.app -k process -w 2 -q -n"]),
    "streaq": _peer(
        "streaQ", sync=["streaq run on_streaq:app --workers 2"], sleep=["streaq run on_streaq:app"]
    ),
    "celery": _peer("Celery", sync=[f"{_CELERY} -c 2"], hold=[f"{_CELERY} -c 10"]),
}
REPLICATED_PEERS: Final = {
    "pgqueuer-3": _PGQUEUER._replace(
        title=f"{_PGQUEUER.title}, two standbys", server=partial(postgres, standbys=2)
    ),
    "bullmq-3": _on_valkey(_BULLMQ),
    "dramatiq-3": _on_valkey(_DRAMATIQ),
}
RELEASE: Final = f"quorker-3-{LAST_RELEASE}"
# A round measures them in this order, so those that are compared with three members are near them.
SYSTEMS: Final = {
    **REPLICATED_PEERS,
    RELEASE: _quorker(f"quorker {LAST_RELEASE}, three members", 3, release=LAST_RELEASE),
    "quorker-3": _quorker("quorker, three members", 3),
    "quorker-3-tls": _quorker("quorker, three members with TLS", 3, tls=True),
    "quorker-1": _quorker("quorker, one member", 1),
    **SINGLE_PEERS,
}


def programs_of(system: System, peers: Path) -> Path:
    """Return the folder with the Python of a system, which is installed if necessary."""
    if system.requirements:
        return install_packages(QUEUES / system.requirements, peers)
    return python_of(system.release).parent
