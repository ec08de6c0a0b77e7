"""A starting job notes which features it combines."""

import pytest

from quorker_core.jobs.commands.new_job import NewJob, StartOptions
from quorker_sim.cluster.cases.coverage import SITUATIONS
from quorker_sim.oracles.applied_entries import COMBINATIONS, combinations_of
from quorker_sim.oracles.model.state import ModelJob

LIMITED = StartOptions("k", 1)
RATED = StartOptions("k", 0, 1, 100)
LOST_MEMBER = "limited member of a batch ran again after its worker died"


def met(spec, term=1, **fields):
    return combinations_of(ModelJob("J", spec, spec.parent_id, 0, term=1, **fields), term)


def test_coverage_records_a_batch_job_with_a_limit_that_lost_its_worker():
    member = NewJob("t", batch_id="B", start=LIMITED)
    assert met(member, lost=1) == [LOST_MEMBER]
    assert met(member) == met(member, failures=1) == []
    assert met(NewJob("t", start=LIMITED), lost=1) == []


@pytest.mark.parametrize(
    ("spec", "befell", "name"),
    [
        (NewJob("t", parent_id="P"), "lost", "continuation ran again after its worker died"),
        (NewJob("t", unique_key="u"), "lost", "job with a unique key ran again after its worker died"),
        (NewJob("t", start=RATED), "failures", "job under a rate was retried"),
        (NewJob("t", batch_id="B", delay_ms=40), "failures", "delayed member of a batch was retried"),
    ],
)
def test_coverage_records_repeated_starts_of_jobs_with_combined_features(spec, befell, name):
    assert met(spec, **{befell: 1}) == [name]
    assert met(spec) == []


def test_coverage_records_first_starts_of_jobs_with_combined_features():
    assert met(NewJob("t", parent_id="batch#B", start=LIMITED)) == ["limited job started after a whole batch"]
    assert met(NewJob("t", start=LIMITED), by_slot=True) == ["slot of a schedule started under a limit"]
    assert met(NewJob("t"), lost=1, by_slot=True) == ["slot of a schedule ran again after its worker died"]
    delayed = NewJob("t", delay_ms=40, start=LIMITED)
    assert met(delayed, term=2) == ["delayed job under a limit started by the next leader"]
    assert met(delayed) == []


def test_every_feature_combination_is_a_required_situation():
    assert {name for _, name in COMBINATIONS} <= set(SITUATIONS)
