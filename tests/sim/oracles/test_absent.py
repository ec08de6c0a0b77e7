"""The oracle for grants to sessions whose member is gone."""

from types import SimpleNamespace
from typing import Any

import pytest

from quorker_core.jobs.commands.batch import encode_group
from quorker_core.jobs.commands.catalogue import KeepAlive, SetServerPaused, SuspendSessions, encode
from quorker_core.jobs.levels import NEWEST
from quorker_core.member.replica import ReplicaConfig
from quorker_core.raft.config import RaftConfig
from quorker_core.raft.roles import Leader
from quorker_sim.oracles.lease_times import ON_THE_WAY, AbsentSessions
from quorker_sim.world.violation import Violation
from tests.support.lone_store import LoneStore

TERM, GONE_NS = 2, 100


@pytest.fixture
def lone() -> LoneStore:
    lone = LoneStore()
    lone.raise_level(NEWEST)
    return lone


def told(lone: LoneStore, session: int, leader: Leader, waiting: int = 0) -> AbsentSessions:
    """Return a state in which the leader has just noticed that member 3, which hosts the session,
    is gone."""
    raft = SimpleNamespace(acting_as=leader, term=TERM)
    config = ReplicaConfig(RaftConfig(1))
    replica: Any = SimpleNamespace(raft=raft, store=lone.store, connected_through={session: 3}, config=config)
    group = SimpleNamespace(bytes=encode_group(session, 0, [(1, encode(KeepAlive()))]))
    replica._groups, replica._groups_bytes = [group] * waiting, waiting * config.batch_bytes_max
    absent = AbsentSessions()
    absent.on_member_gone(replica, 3, GONE_NS)
    return absent


@pytest.mark.parametrize("waiting", [0, 5])
def test_oracle_rejects_granting_a_job_to_a_session_whose_member_has_disconnected(
    lone: LoneStore, waiting: int
) -> None:
    session = lone.worker()
    absent = told(lone, session, Leader(1, 0, 0), waiting)
    other = session + 1
    absent.on_entry(GONE_NS - 1, TERM, (other,), (session,))
    for _ in range(ON_THE_WAY + waiting):
        absent.on_entry(GONE_NS + 1, TERM, (other,), (session,))
        absent.on_entry(GONE_NS + 1, TERM, (0,), (session,))  # maintenance goes first
    with pytest.raises(Violation, match=r"^no job for who is gone: "):
        absent.on_entry(GONE_NS + 1, TERM, (other,), (session,))


@pytest.mark.parametrize("paused", [False, True])
def test_command_in_flight_does_not_excuse_a_grant_to_a_suspended_session(lone, paused):
    session = lone.worker()
    lone.do(SuspendSessions((session,)))
    lone.do(SetServerPaused(lone.store.sessions[session].name, paused))
    absent = told(lone, session, Leader(1, 0, 0))
    for _ in range(ON_THE_WAY):
        absent.on_entry(GONE_NS + 1, TERM, (session,), ())
    with pytest.raises(Violation, match=r"^no job for who is gone: "):
        absent.on_entry(GONE_NS + 1, TERM, (session + 1,), (session,))


def test_oracle_accepts_a_grant_after_the_session_reconnects_or_during_a_handover(lone: LoneStore) -> None:
    session = lone.worker()
    leaves = told(lone, session, Leader(1, 0, 0, transfer_to=2))
    absent = told(lone, session, Leader(1, 0, 0))
    absent.on_heard(absent._ways[session][0], session)
    for _ in range(ON_THE_WAY + 2):
        leaves.on_entry(GONE_NS + 1, TERM, (session,), (session,))
        absent.on_entry(GONE_NS + 1, TERM, (session,), (session,))
