"""Seeds start from the settings of real members, and lower limits and size constants."""

from dataclasses import fields, replace
from pathlib import Path

import pytest

from quorker_core.errors import InvalidInput
from quorker_core.jobs.records import ordered
from quorker_sim import run
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.knobs import JobsKnobs, RaftKnobs, SizeKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp
from quorker_sim.cluster.cases.sizes import CONSTANTS, resized
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnCore
from quorker_sim.cluster.generators.settings import SMALL
from quorker_sim.runner.any_case import build
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.profiles import JOBS, expand
from quorker_sim.world.units import MS
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import replica_config


def test_some_seed_has_exactly_the_raft_settings_of_a_real_member():
    def comparable(config):
        return replace(config, election_timeout=2, heartbeat_interval=1, seed=0)

    real = replica_config(NodeConfig(data_dir=Path("unused")), 0).raft
    simulated = (build(expand(seed), Trace()).nodes[1].raft_config() for seed in range(300))
    assert comparable(real) in map(comparable, simulated)


def test_every_size_constant_is_lowered_by_some_seeds_and_kept_by_others():
    assert [each.name for each in fields(SizeKnobs)] == list(CONSTANTS) == list(SMALL[SizeKnobs])
    drawn = [expand(seed, JOBS).subject.sizes for seed in range(20)]
    for knob, (constant, modules) in CONSTANTS.items():
        values = [getattr(sizes, knob) for sizes in drawn]
        assert min(values) == 0 < max(values) < min(getattr(module, constant) for module in modules)


def test_patched_size_constants_are_restored_after_an_exception():
    real = ordered.CHUNK_ITEMS_MAX
    with pytest.raises(KeyError, match=r"^2$"), resized(SizeKnobs(chunk_items=2)):
        raise KeyError(ordered.CHUNK_ITEMS_MAX)
    assert real == ordered.CHUNK_ITEMS_MAX


@pytest.mark.parametrize(("unpacked_jobs", "packs"), [(0, False), (1, True)])
def test_inspected_run_uses_the_size_constants_of_its_case(unpacked_jobs, packs):
    ops = tuple(EnqueueOp((200 + 10 * number) * MS, 1) for number in range(8))
    case = Case(JobsOnCore(voters=1, ops=ops, sizes=SizeKnobs(unpacked_jobs=unpacked_jobs)))
    jobs = run(case).check().at("900ms").node(1).store.jobs
    assert (len(jobs.recent) < len(jobs)) is packs


@pytest.mark.parametrize(
    ("case", "message"),
    [
        (Case(BareRaft(sizes=SizeKnobs(chunk_items=-1))), "sizes.chunk_items: -1 must be from 0"),
        (Case(BareRaft(sizes=SizeKnobs(bucket_rows=1))), "sizes.bucket_rows: 1 must be at least 2"),
        (Case(BareRaft(sizes=SizeKnobs(log_marks=3))), "sizes.log_marks: 3 must be at least 4"),
        (Case(BareRaft(raft=RaftKnobs(max_inflight_bytes=9))), "9 must be at least raft.max_append_bytes"),
        (Case(JobsOnCore(jobs=JobsKnobs(max_bytes=9, durable_jobs=1))), "leave one of the two out"),
    ],
)
def test_impossible_setting_is_refused(case, message):
    with pytest.raises(InvalidInput, match=message):
        check_case(case, "case")
