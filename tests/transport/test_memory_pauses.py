"""How a member shortens pauses by the garbage collector, and only if the process asked for it."""

import gc
import subprocess
import sys
import weakref
from collections.abc import Iterator

import pytest

from quorker_transport import memory_pauses

pytestmark = pytest.mark.slow

CHUNKS = [bytes([number]) for number in range(3 * memory_pauses.CHUNKS_BETWEEN_FREEZES)]


class Cycle:
    def __init__(self) -> None:
        self.itself = self


@pytest.fixture
def unfrozen() -> Iterator[None]:
    """Restores the settings of the garbage collector."""
    thresholds = gc.get_threshold()
    gc.unfreeze()
    yield
    gc.unfreeze()
    gc.set_threshold(*thresholds)
    memory_pauses._State.calm = False  # pyright: ignore[reportPrivateUsage]  # resets state that the whole process shares


@pytest.mark.usefixtures("unfrozen")
def test_garbage_collector_of_an_application_is_unchanged() -> None:
    assert list(memory_pauses.freeze_along(CHUNKS)) == CHUNKS
    memory_pauses.freeze_store()
    assert gc.get_freeze_count() == 0


@pytest.mark.usefixtures("unfrozen")
def test_garbage_collector_freezes_new_objects_while_a_snapshot_loads() -> None:
    memory_pauses.tune_gc()
    before = gc.get_freeze_count()
    made: list[list[bytes]] = []
    for chunk in memory_pauses.freeze_along(CHUNKS):
        made += [[chunk] for _ in range(100)]
    assert len(made) == 100 * len(CHUNKS)
    assert gc.get_freeze_count() - before >= 200 * memory_pauses.CHUNKS_BETWEEN_FREEZES


def test_snapshot_excludes_old_objects_from_garbage_collection_but_not_recent_garbage() -> None:
    """The test runs in its own process, because other threads start collections, which make garbage
    old."""
    code = f"import runpy; runpy.run_path({__file__!r})['freeze_beside_garbage']()"
    subprocess.run([sys.executable, "-c", code], check=True, timeout=60)


def freeze_beside_garbage() -> None:
    memory_pauses.tune_gc()
    kept = [[number] for number in range(10_000)]
    before = gc.get_freeze_count()
    gc.collect(0)  # collect now, so that no collection moves the cycle to an older generation
    cycle = Cycle()
    garbage = weakref.ref(cycle)
    del cycle
    memory_pauses.freeze_store()
    assert gc.get_freeze_count() - before > len(kept) / 2, "others that were frozen may be freed meanwhile"
    assert garbage() is None


def test_thread_switch_interval_is_short_only_inside_the_with_block() -> None:
    before, seen = sys.getswitchinterval(), list[float]()

    def fail() -> None:
        with memory_pauses.short_turns():
            seen.append(sys.getswitchinterval())
            raise LookupError

    with pytest.raises(LookupError):
        fail()
    assert seen == [pytest.approx(memory_pauses.TURN_SECONDS)]
    assert sys.getswitchinterval() == before


@pytest.mark.usefixtures("unfrozen")
def test_tuned_garbage_collector_examines_few_objects_per_pass() -> None:
    """A pass of the collector stops the event loop, on every member at the same log entry."""
    looked_at: list[int] = []

    def note(phase: str, info: dict[str, int]) -> None:
        if phase == "start" and info["generation"] == 0:
            looked_at.append(len(gc.get_objects(0)))

    memory_pauses.tune_gc()
    gc.callbacks.append(note)
    try:
        kept = [[number] for number in range(100_000)]
    finally:
        gc.callbacks.remove(note)
    assert len(kept) == 100_000
    assert len(looked_at) >= 10
    assert max(looked_at) < 10_000
