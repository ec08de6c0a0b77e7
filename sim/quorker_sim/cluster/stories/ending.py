"""Ends the story of quorker's cluster with its violation."""

import traceback

from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.store import JobStore
from quorker_core.raft.core import Raft
from quorker_sim.cases.case import Case
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.cluster.cases.broken_guarantees import breach_label, verdict_lines
from quorker_sim.stories.ending import breach_in, consequences_in, end_story
from quorker_sim.stories.events import is_process
from quorker_sim.stories.foreign_text import recognized
from quorker_sim.stories.story import Story
from quorker_sim.world.violation import About, Violation


def tell_violation(story: Story | None, violation: Violation | None, case: Case) -> None:
    """Record a violation, with its guarantee and with what a user would have lost."""
    if story is None or violation is None:
        return
    if isinstance(case.subject, UsersSimulation):
        end_story(story, violation, consequences_in(case, violation))
        return
    oracle = violation.oracle
    names, detail, lanes, blames = breach_in(story, violation)
    verdict, *more = verdict_lines(oracle, detail)
    end = story.violation(
        oracle,
        detail,
        lanes,
        blames,
        breach_label(oracle),
        verdict=recognized(verdict, names),
        consequences="\n".join(more),
    )
    if oracle == "exception":
        violation.about(**_worked_on(violation.__cause__)).about(who=filter(is_process, [story[end].lane]))
    story.subjects = violation.subjects


def _worked_on(error: BaseException | None) -> About:
    """Return the innermost member, entry and job in the frames that an error has passed."""
    about = About()
    for frame, _ in traceback.walk_tb(error.__traceback__ if error else None):
        for value in frame.f_locals.values():
            match value:
                case Raft(node_id=node):
                    about["who"] = f"n{node}"
                case JobStore(applied_index=index):
                    about["entry"] = index
                case Job(id=job_id):
                    about["job"] = job_id
                case _:
                    pass
    return about
