"""Lays out a failure for all `sim` commands."""

from collections.abc import Sequence
from typing import Final

from quorker.cli.output import print_line
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.stories.narration.summary import Told
from quorker_sim.runner.failure_story import failure_story
from quorker_sim.stories.ending import consequences_in, traceback_of
from quorker_sim.world.violation import plain_name

FRAMES_SHOWN: Final = 3


def print_failure(told: Told, where: str, *ending: str, raised: str = "", full: bool = False) -> None:
    """Print the verdict and the story of a failure of quorker's own cluster. `where` names the run,
    and `raised` is its traceback if it ran in another process."""
    violation = told.report.violation
    assert violation is not None
    lines = (traceback_of(violation) or raised).splitlines()
    frames = [at for at, line in enumerate(lines) if line.startswith('  File "')]
    if len(frames) > FRAMES_SHOWN and not full:
        lines[: frames[-FRAMES_SHOWN]] = ["Traceback (the last calls; a replay with --full has all):"]
    found = f"Found in {where} (oracle: {plain_name(violation.oracle)})."
    for line in "\n".join([*failure_story(told), "", *lines, found, *ending]).split("\n"):
        print_line(line)


def failure_lines(
    heading: str,
    report: RunReport,
    *,
    story: Sequence[str] = (),
    raised: str = "",
    commands: Sequence[str] = (),
) -> list[str]:
    """Return the lines about a failed run of a user's simulation. `raised` is its traceback, and
    `commands` repeat it."""
    consequences = consequences_in(report.case, report.violation)
    return [heading, *story, *consequences, *raised.splitlines(), *(f"  {each}" for each in commands)]
