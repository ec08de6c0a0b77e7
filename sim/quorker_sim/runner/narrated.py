"""Runs a case while it records a story, and passes that story to `stories.narration`."""

from collections.abc import Callable

from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.stories.narration.sentences import Narration
from quorker_sim.cluster.stories.narration.summary import Narrated, Told, narrate, tell
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.scenario import Scenario
from quorker_sim.stories.story import Story


def narrated(case: Case, story: Story) -> tuple[RunReport, Narration | None]:
    """Run a case, and record its events, names and sentences in `story`."""
    report = run_case(case, story=story)
    return report, narrate(case, story, report)


def told(
    scenario: Scenario,
    case: Case,
    remedy: str = "",
    *,
    full: bool = False,
    on_progress: Callable[[int], None] | None = None,
) -> Told:
    """Run a case of a scenario, and tell it. See `outline` for `remedy`."""
    story = Story()
    report = run_case(case, story=story, on_progress=on_progress)
    return tell(scenario, Narrated(story, report, narrate(case, story, report)), remedy, full=full)
