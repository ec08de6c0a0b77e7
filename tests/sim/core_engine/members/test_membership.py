"""Simulated membership changes carry addresses, which must fit the configuration."""

from itertools import count

import pytest

from quorker_core.jobs.capacity import ADDRESSES_KEY
from quorker_core.jobs.commands.catalogue import SetRangeInHash
from quorker_core.member.log_time import batch_in
from quorker_core.raft.messages import Entry, EntryKind
from quorker_sim.core_engine.members.membership import check_addresses
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.workloads.profiles import JOBS_CHURN, expand
from quorker_sim.world.violation import Violation
from tests.core.member.conftest import Cluster, config_of, start_of

RUNS_MAX = 10


@pytest.mark.slow
def test_simulated_membership_changes_carry_the_addresses_of_the_members() -> None:
    changes: list[Entry] = []
    for seed in count():
        cluster = JobsCluster(expand(seed, JOBS_CHURN), Trace())
        cluster.run()
        changes = [each for each in cluster.world.oracles.committed if each.kind is not EntryKind.NORMAL]
        if any(map(batch_in, changes)) or seed == RUNS_MAX:
            break
    assert any(map(batch_in, changes))


@pytest.mark.parametrize("row", [("9", "voter h:1"), ("1", "removed")])
def test_stored_address_without_a_matching_membership_change_is_a_violation(row: tuple[str, str]) -> None:
    lone = Cluster()
    lone.add(1, start_of(1), config_of(1))
    lone.elect(1)
    lone.open_sessions()
    check_addresses(lone.replicas[1])
    lone.submit(1, SetRangeInHash(ADDRESSES_KEY, (row,)))
    with pytest.raises(Violation, match="a member and its address are one"):
        check_addresses(lone.replicas[1])
