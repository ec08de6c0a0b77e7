"""Lowers the fixed caps of the job store, which a short run would never reach.

Unlike the constants in `cluster/cases/sizes.py`, these caps decide replies. So they are not
lowered in runs with the reference model, or in logs that released versions replay.
"""

import sys
from collections.abc import Generator, Sequence
from contextlib import ExitStack, contextmanager
from types import ModuleType
from typing import Final

from quorker_core.jobs.commands.catalogue import COMMANDS
from quorker_core.jobs.commands.wire_form import field_count
from quorker_core.jobs.levels import NEWEST
from quorker_sim.world.randomness import Stream

OF_RULES: Final = (
    "ARGS_BYTES_MAX", "CHARS_MAX", "CLUSTER_HASH_BYTES_MAX", "CROWDED_BYTES", "CROWDED_JOBS", "DURABLE_BYTES_MAX",
    "EVALUATIONS_MAX", "LINES_MAX", "MOVED_BYTES_MAX", "MOVE_EVERY", "OLD_RESULT_MS", "PARAMETERS_MAX",
    "PASSED_OVER_MAX", "PAUSES_MAX", "PEEKED_MAX", "RECALLS_KEPT", "RULES_MAX", "SEARCHED_MAX",
    "STEP_BYTES_MAX", "STEP_RECORDS_MAX", "STEPS_MAX", "STRETCHES_MAX", "SURPLUS_MAX", "SWEPT_MAX",
    "UNREAD_SIGNALS_MAX", "WAITERS_MAX",
)  # fmt: skip
OF_QUERIES: Final = (
    "ARGS_SHOWN_BYTES", "EXAMINED_BYTES_MAX", "EXAMINED_MAX", "LANES_EXAMINED_MAX", "MATCHED_TASKS_MAX",
    "PAGE_BYTES", "REPLY_CHARS_MAX", "RESULTS_BYTES_MAX", "RETURNED_EXAMINED_MAX", "VALUES_MAX",
)  # fmt: skip


def modules_with(name: str) -> list[ModuleType]:
    """Return the modules of the job store that define or import this constant."""
    modules = [each for path, each in sys.modules.items() if path.startswith("quorker_core.jobs.")]
    return [each for each in modules if name in vars(each)]


@contextmanager
def lowered(names: Sequence[str], draw: Stream) -> Generator[None]:
    """Give about half of these caps, or nearly all, a small value in this block."""
    for kind in COMMANDS.values():
        field_count(kind, NEWEST)  # The decoder reads a declaration once, and would keep a small cap.
    share_ppm = draw.choice((500_000, 900_000))
    with ExitStack() as undo:
        for name in [each for each in names if draw.chance(share_ppm)]:
            is_count = not ("BYTES" in name or "CHARS" in name or name.endswith("_MS"))
            value = draw.choice((1, 1, 2, 3, 4)) if is_count else draw.log_uniform(2, 4_000)
            for module in modules_with(name):
                undo.callback(setattr, module, name, getattr(module, name))
                setattr(module, name, value)
        yield
