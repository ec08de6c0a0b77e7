"""Replaces size constants of the core during a run, as the table `[sizes]` of its case says.

The core splits a chunk at 512 items, and packs its jobs after 512 changes. A run has too few jobs
to reach these sizes, so it lowers the constants. None of them decides the reply to a command that
a correct client sends, so the reference model need not know them.

The constants belong to the process. Do not run a case with `[sizes]` while another thread of the
process uses the core.
"""

from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from types import ModuleType
from typing import Final

from quorker_core import session
from quorker_core.disk import snapshot_files
from quorker_core.jobs.kernel import job_table as jobs
from quorker_core.jobs.kernel import snapshot, store
from quorker_core.jobs.records import job_map, ordered, retention, table
from quorker_core.jobs.schedules import plan as recurring_plan
from quorker_core.jobs.storage_api import table as collections
from quorker_core.member import (
    disk_trouble,
    divergence,
    entry_work,
    membership_changes,
    reads,
    replica,
    snapshot_plan,
)
from quorker_sim.cluster.cases.knobs import SizeKnobs

CONSTANTS: Final[dict[str, tuple[str, tuple[ModuleType, ...]]]] = {
    "unpacked_jobs": ("RECENT_MAX", (jobs,)),
    "option_sets": ("OPTION_SETS_MAX", (job_map,)),
    "bucket_rows": ("BUCKET_ROWS_MAX", (ordered, retention)),
    "chunk_items": ("CHUNK_ITEMS_MAX", (ordered,)),
    "reseal_every": ("RESEAL_EVERY", (ordered,)),
    "joined_bytes": ("JOINED_BYTES_MAX", (ordered,)),
    "segment_items": ("SEGMENT_ITEMS", (table, collections)),
    "segment_chars": ("SEGMENT_CHARS", (collections,)),
    "snapshot_rows": ("ROWS_AT_ONCE", (snapshot,)),
    "sync_bytes": ("SYNC_BYTES", (snapshot_files,)),
    "session_window": ("WINDOW", (session, store)),
    "group_commands": ("GROUP_COMMANDS_MAX", (session,)),
    "group_bytes": ("GROUP_BYTES_MAX", (session,)),
    "overtaking_commands": ("OVERTAKING_MAX", (session,)),
    "slots_per_step": ("SLOTS_PER_STEP_MAX", (recurring_plan,)),
    "digests": ("REMEMBERED", (divergence,)),
    "unconfirmed_reads": ("UNDER_WAY_MAX", (reads,)),
    "ended_sessions": ("SESSIONS_SPARE", (replica,)),
    "log_marks": ("MARKS_HELD_BACK", (snapshot_plan,)),
    "entry_work": ("ENTRY_WORK_MAX", (entry_work,)),
    "caught_up_entries": ("CAUGHT_UP_ENTRIES", (membership_changes,)),
    "slow_write_ms": ("SLOW_WRITE_MS", (disk_trouble,)),
    "slow_disk_ms": ("SLOW_DISK_MS", (disk_trouble,)),
    "slow_window_ms": ("WINDOW_MS", (disk_trouble,)),
    "reclaim_after_ms": ("RECLAIM_AFTER_MS", (disk_trouble,)),
    "reclaim_bytes": ("RECLAIM_BYTES_MIN", (disk_trouble, snapshot_plan)),
}
"""Maps each field of `SizeKnobs` to its constant, and to the modules that read the constant."""


@contextmanager
def resized(sizes: SizeKnobs) -> Generator[None]:
    """Give the core's constants the values of `sizes` in this block."""
    with ExitStack() as undo:
        for knob, (constant, modules) in CONSTANTS.items():
            value = getattr(sizes, knob)
            if not value:
                continue
            for module in modules:
                undo.callback(setattr, module, constant, getattr(module, constant))
                setattr(module, constant, value)
        yield
