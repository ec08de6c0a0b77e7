"""The report of pairs counts the features of each job, and the events that it lived through."""

import pytest

from quorker_core.errors import EXIT_REFUSED, EXIT_USAGE
from quorker_core.jobs.commands.new_job import NewJob, StartOptions
from quorker_sim.campaigns.__main__ import main
from quorker_sim.campaigns.pairs import (
    IN_ONE_JOB,
    OCCASIONS,
    Pairs,
    features_of,
    possible_pairs,
)
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.knobs import JobsKnobs, MachineKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.world.units import MS

PAIR = ("priority", "delay_ms")


def occasions_met(delay_ms):
    """Enqueue one job, and crash the leader a while later."""
    case = Case(
        JobsOnCore(
            jobs=JobsKnobs(compare_entries=True, colocated=0, work_ms=1),
            machine=MachineKnobs(snapshot_every=2),
            ops=(EnqueueOp(500 * MS, 1, priority=1, delay_ms=delay_ms),),
        ),
        chaos_ns=2_000 * MS,
        plan=(
            Fault(900 * MS, FaultKind.SNAPSHOT, MS, Target.LEADER),
            Fault(1_000 * MS, FaultKind.CRASH, 600 * MS, Target.LEADER),
        ),
    )
    pairs = Pairs()
    assert pairs.run(case).violation is None
    assert ("priority", "start.tenant") in pairs.missing(IN_ONE_JOB)
    return [occasion for occasion in OCCASIONS if PAIR not in pairs.missing(occasion)]


def test_coverage_counts_only_events_during_the_life_of_a_job():
    assert occasions_met(delay_ms=1) == [IN_ONE_JOB]
    assert occasions_met(delay_ms=1_400) == [*OCCASIONS]


def test_features_of_a_job_are_its_options_and_being_durable():
    job = NewJob("durable", b"arguments", priority=1, start=StartOptions(tenant="a"))
    assert features_of(job) == ["durable", "priority", "start.tenant"]
    assert ("durable", "start.tenant") in possible_pairs()
    assert ("retention_ms", "retention_ms.failed_ms") not in possible_pairs()


@pytest.mark.slow
def test_sim_pairs_command_fails_while_pairs_of_features_are_untested(capsys):
    assert main(["pairs", "--seeds", "1", "--start", "1"]) == EXIT_REFUSED
    assert "never across a change of leader: " in capsys.readouterr().out
    assert main(["pairs", "--profile", "short"]) == EXIT_USAGE
