"""Shows on stderr how far a long simulated run or a campaign has come."""

import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Final

from quorker_sim.cases.case import Case
from quorker_sim.world.units import SECOND
lazy from quorker_sim.verification.guarantees.seed_campaign import FuzzPlan, Totals

QUIET_SECONDS: Final = 2.0  # Shorter work shows nothing.
REDRAW_SECONDS: Final = 0.25
LOG_SECONDS: Final = 10.0


@contextmanager
def progress_line(case: Case) -> Generator[Callable[[int], None] | None]:
    """Yield the `on_progress` of a run, or None if stderr is no terminal."""
    if not sys.stderr.isatty():
        yield None
        return
    with _line(f"seed {case.seed}: {{n}} s simulated; the plan ends at {case.chaos_ns // SECOND} s") as line:
        yield lambda at_ns: line.update(at_ns // SECOND - line.n)


@contextmanager
def campaign_progress(plan: FuzzPlan, done_before: int) -> Generator[Callable[[Totals], None]]:
    """Yield a function that shows the totals of a campaign."""
    wanted = sum(plan.seeds_of(profile) or 0 for profile in plan.profiles)
    of_all = f" of {wanted}" if wanted else ""
    with _line(f"{{n}}{of_all} runs, {{rate_noinv_fmt}}{{postfix}}", initial=done_before) as line:

        def show(totals: Totals) -> None:
            line.set_postfix_str(f"{len(totals.failures)} violations", refresh=False)
            line.update(totals.runs - line.n)

        yield show


class _Log:
    """A file for tqdm that prints each text as a line, and drops the spaces that erase it."""

    def write(self, text: str) -> None:
        if words := text.split():
            print(*words, file=sys.stderr, flush=True)


def _line(template: str, initial: int = 0) -> Any:
    """Return a line that a terminal redraws, and erases at the end. A log gets a new line now and
    then instead."""
    tqdm = import_module("tqdm").tqdm  # It has no type annotations.
    tqdm.monitor_interval = 0  # Its thread would be running when a campaign forks.
    is_terminal = sys.stderr.isatty()
    return tqdm(
        file=sys.stderr if is_terminal else _Log(),
        bar_format=template,
        delay=QUIET_SECONDS if is_terminal else LOG_SECONDS,
        mininterval=REDRAW_SECONDS if is_terminal else LOG_SECONDS,
        miniters=0,
        smoothing=0,
        unit=" runs",
        initial=initial,
        leave=False,
    )
