"""Checks that share nothing with the conclusions confirm them, on files of the whole vocabulary."""

import pytest

from quorker_sim import run
from quorker_sim.cluster.cases.deployments.vocabulary import (
    CHANGES,
    CLUSTER,
    FAULT_KEYS,
    FAULTS,
    OP_KEYS,
    OPS,
)
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.scenario_files.scenario import parse
from tests.sim.cluster.files.test_deployments import file
from tests.sim.deployment import former_conclusions as former
from tests.sim.deployment.conclusion_checks import checked
from tests.sim.deployment.drawn_files import APP, drawn_file
from tests.sim.deployment.test_runs import at


def test_drawn_files_are_valid_and_use_the_whole_vocabulary():
    files = [*map(drawn_file, range(200))]
    lines = [line for each in files for line in (*each["plan"], *each["ops"])]
    assert {line["kind"] for line in lines} == {*FAULTS, *CHANGES, *OPS}
    assert {key for line in lines for key in line} >= {*FAULT_KEYS, *OP_KEYS}
    assert {key for each in files for key in each["cluster"]} == {*CLUSTER}
    assert all(isinstance(parse(each).case.subject, Deployment) for each in files)


@pytest.mark.slow
@pytest.mark.parametrize("number", [0, 2, 37])  # In file 37, leaders come and go without a commit.
def test_all_that_is_said_about_a_drawn_file_is_true(number):
    _, problems, story = checked(drawn_file(number))
    assert problems == [], story


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "scenario", "problem"),
    [
        (
            former.summary_hides_repeats,
            file(at(1, "enqueue", work="1s"), at(1.5, "kill", member=1, for_="1s"), members=1, embedded=True),
            "summary: repeated jobs: the story has 0, and the tables have 1",
        ),
        (
            former.each_line_is_one_failure,
            file(at(1, "enqueue", work="10s"), at(2, "partition", target="members", for_="11s")),
            "healthy and reaches a majority",
        ),
        (
            former.learners_count_as_voters,
            file(
                at(1, "add-member"),
                at(1.0001, "partition", member=2),
                at(2, "enqueue", delay="8s"),
                members=1,
            ),
            "ending: job A is granted",
        ),
        (
            former.operator_asks_a_cut_off_member,
            file(at(1, "partition", member=3), at(2, "remove-member", member=3), workers=0, lease="5s"),
            "a change of the members is not made",
        ),
        (
            former.new_member_escapes_its_zone,
            file(at(1, "partition", zone="c"), at(2, "replace-member", member=3), zones=["a", "b", "c"]),
            "partition: ",
        ),
    ],
)
def test_checks_find_a_former_fault(fault, scenario, problem):
    with fault():
        assert problem in "\n".join(checked(scenario).problems)


@pytest.mark.slow
def test_final_checks_remove_a_schedule_after_the_first_embedded_worker_has_gone():
    run(file(at(1, "remove-member", member=1), app=APP, embedded=True, workers=2, lease="5s")).check()
