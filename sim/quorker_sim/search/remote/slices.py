"""Runs one slice, in the process that the launcher has started for it.

The process and its launcher share the files of one folder. Each answer is written at once, so the
answers before a run that hangs or ends the process are kept, and their number names that run.
"""

import io
import pickle
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import takewhile
from pathlib import Path
from time import monotonic
from typing import Any, Final, NamedTuple

from quorker_core.errors import QuorkerError
from quorker_sim.search.real_process import OWN_PROCESS
from quorker_sim.search.remote import versions
from quorker_sim.search.remote.project import import_from_copy

ORDER: Final = "order"
RECORDS: Final = "records"  # the problem that prevents the slice or None, and then the answers
TALLY: Final = "tally"  # has one byte for each complete record
STOP: Final = "stop"  # exists if no further run shall begin
END: Final = "end"  # follows the last record, and has the seconds since the first answer


class Setting(NamedTuple):
    """Holds what a process needs before it can load the work."""

    versions: Mapping[str, str]
    homes: Mapping[str, str]


def order_of(
    setting: Setting,
    prepare: Callable[[], str | None] | None,
    run: Callable[..., Iterable[object]],
    tasks: Iterable[object],
) -> bytes:
    return pickle.dumps(setting) + pickle.dumps((prepare, run, tasks))


def read_records(data: bytes, count: int) -> list[Any]:
    stream = io.BytesIO(data)
    return [pickle.load(stream) for _ in range(count)]


def serve() -> None:
    OWN_PROCESS.set()
    folder = Path(sys.argv.pop())
    times = list[float]()
    with (folder / RECORDS).open("wb") as records, (folder / TALLY).open("wb", buffering=0) as tally:
        for record in _records(folder):
            pickle.dump(record, records)
            records.flush()
            tally.write(b".")
            times.append(monotonic())
    (folder / END).write_text(str(times[-1] - times[:2][-1]))


def _records(folder: Path) -> Iterator[object]:
    order = io.BytesIO((folder / ORDER).read_bytes())
    is_stopped = (folder / STOP).exists
    setting: Setting = pickle.load(order)
    if different := versions.differences(setting.versions, versions.installed()):
        yield f"has {different}: {versions.REMEDY}"
        return
    if problem := import_from_copy(setting.homes):
        yield problem
        return
    prepare, run, tasks = pickle.load(order)
    yield (problem := prepare and prepare())
    try:
        yield from () if problem else run(takewhile(lambda _: not is_stopped(), tasks), is_stopped)
    except QuorkerError as error:
        yield error
