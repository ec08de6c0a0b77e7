"""Members compare digests of their state. One that differs from the majority stops."""

from dataclasses import replace
from typing import Any

import pytest

from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.catalogue import (
    ClaimDigest,
    EnqueueJobs,
    IncrementCounter,
    NewJob,
    OpenSession,
    encode,
)
from quorker_core.jobs.commands.outcome import DigestClaim
from quorker_core.jobs.store import JobStore
from quorker_core.member.divergence import (
    DISPUTES_MAX,
    REMEMBERED,
    Contradicted,
    Diverged,
    DivergenceDetector,
)
from quorker_core.member.effects import EntryApplied
from quorker_core.raft.quorum import JointVoters

RIGHT, WRONG, OTHER = b"r" * 16, b"w" * 16, b"o" * 16
THREE = JointVoters((1, 2, 3))


def member(node: int, own: bytes | None) -> DivergenceDetector:
    agreement = DivergenceDetector(node)
    if own is not None:
        agreement.remember(5, own)
    return agreement


def hear_all(agreement: DivergenceDetector, *digests: bytes, voters: JointVoters = THREE) -> list[Any]:
    """Return the verdicts after the digest claims of node 1, node 2 and so on."""
    return [
        agreement.hear(DigestClaim(5, node, digest), voters).verdict
        for node, digest in enumerate(digests, start=1)
    ]


def test_members_with_equal_store_digests_raise_no_alarm() -> None:
    agreement = member(3, RIGHT)
    for node in (1, 2):
        hearing = agreement.hear(DigestClaim(5, node, RIGHT), THREE)
        assert (hearing.alarm, hearing.verdict, hearing.report) == (None, None, None)


def test_member_with_a_different_digest_reports_it_and_waits_for_a_majority() -> None:
    hearing = member(3, WRONG).hear(DigestClaim(5, 1, RIGHT), THREE)
    assert hearing.report == DigestClaim(5, 3, WRONG)
    assert hearing.alarm == Contradicted(5, ((1, RIGHT), (3, WRONG)))
    assert hearing.verdict is None


def test_agreeing_member_reports_its_digest_once_another_differs() -> None:
    agreement = member(2, RIGHT)
    assert agreement.hear(DigestClaim(5, 1, RIGHT), THREE).report is None
    assert agreement.hear(DigestClaim(5, 3, WRONG), THREE).report == DigestClaim(5, 2, RIGHT)


def test_member_whose_digest_differs_from_the_majority_stops_and_the_majority_continues() -> None:
    assert hear_all(member(3, WRONG), RIGHT, RIGHT) == [None, Diverged(5, WRONG, RIGHT)]
    assert hear_all(member(2, RIGHT), RIGHT, RIGHT, WRONG) == [None, None, None]


def test_leader_that_differs_from_the_majority_stops() -> None:
    assert hear_all(member(1, WRONG), WRONG, RIGHT, RIGHT) == [None, None, Diverged(5, WRONG, RIGHT)]


def test_all_members_stop_if_no_majority_agrees() -> None:
    assert hear_all(member(2, RIGHT), WRONG, RIGHT, OTHER)[-1] == Diverged(5, RIGHT, b"")
    assert hear_all(member(2, RIGHT), WRONG, RIGHT, voters=JointVoters((1, 2)))[-1] == Diverged(5, RIGHT, b"")


def test_divergence_in_a_joint_configuration_needs_majorities_of_the_old_and_new_voters() -> None:
    joint = JointVoters((1, 2, 3), (1, 4, 5))
    assert hear_all(member(3, WRONG), RIGHT, RIGHT, voters=joint) == [None, None]
    assert hear_all(member(3, WRONG), RIGHT, RIGHT, WRONG, RIGHT, voters=joint)[-1] == Diverged(
        5, WRONG, RIGHT
    )


def test_reported_digest_of_an_entry_that_is_too_old_to_compare_is_ignored() -> None:
    agreement = member(3, RIGHT)
    for index in range(6, 6 + REMEMBERED):
        agreement.remember(index, OTHER)
    hearing = agreement.hear(DigestClaim(5, 1, WRONG), THREE)
    assert (hearing.alarm, hearing.verdict, hearing.report) == (None, None, None)


def test_oldest_digest_disagreements_are_dropped_beyond_a_limit() -> None:
    agreement = member(3, WRONG)
    agreement.hear(DigestClaim(5, 1, RIGHT), THREE)
    for index in range(6, 6 + DISPUTES_MAX):
        agreement.hear(DigestClaim(index, 1, RIGHT), THREE)
    assert agreement.hear(DigestClaim(5, 2, RIGHT), THREE).verdict is None


# ---------------------------------------------------------------------- the chain


def entry(*groups: bytes) -> bytes:
    return encode_entry(1, 1, groups)


def opened() -> tuple[JobStore, JobStore]:
    stores = JobStore(), JobStore()
    for store in stores:
        store.apply(1, entry(encode_group(0, 0, [(1, encode(OpenSession("n", 5000)))])))
    return stores


def test_running_digest_of_applied_entries_is_equal_for_equal_entries_and_survives_a_restore() -> None:
    one, other = opened()
    other = JobStore.restore(other.snapshot().chunks())
    assert one.chain == other.chain != JobStore().chain
    one.apply(2, b"")
    other.apply(2, b"")
    assert one.chain == other.chain


def test_chain_digest_differs_forever_after_one_different_result() -> None:
    one, other = opened()
    count = entry(encode_group(0, 0, [(1, encode(IncrementCounter("c", 1)))]))
    one.apply(2, count)
    other.apply(2, entry(encode_group(0, 0, [(1, encode(IncrementCounter("c", 2)))])))
    assert one.chain != other.chain
    one.apply(3, count)
    other.apply(3, count)
    assert one.chain != other.chain


def test_only_members_may_submit_a_digest_of_their_store() -> None:
    (store, _) = opened()
    claim = (1, encode(ClaimDigest(1, 2, RIGHT)))
    (session,) = store.sessions
    refused = store.apply(2, entry(encode_group(session, 0, [claim])))
    assert refused.replies[0][2][:2] == (1, "bad_command")
    assert not refused.claims
    assert store.apply(3, entry(encode_group(0, 0, [claim]))).claims == [DigestClaim(1, 2, RIGHT)]


# ---------------------------------------------------------------------- three members


@pytest.fixture
def trio(cluster: Any) -> Any:
    for replica in cluster.replicas.values():
        replica.config = replace(replica.config, claim_every_entries=5)
    return cluster


def watch(trio: Any, monkeypatch: pytest.MonkeyPatch) -> dict[int, list[Contradicted | Diverged]]:
    """Collects the findings of each member; one that has to stop is cut off."""
    found: dict[int, list[Contradicted | Diverged]] = {node: [] for node in trio.replicas}
    perform = trio._perform

    def note(node: int, effect: Any) -> None:
        if isinstance(effect, Contradicted | Diverged):
            found[node].append(effect)
        if isinstance(effect, Diverged):
            trio.cut.add(node)
        perform(node, effect)

    monkeypatch.setattr(trio, "_perform", note)
    return found


@pytest.mark.parametrize("spoiled", [1, 3], ids=["the leader", "a follower"])
def test_diverging_member_stops_and_the_others_continue(
    trio: Any, monkeypatch: pytest.MonkeyPatch, spoiled: int
) -> None:
    found = watch(trio, monkeypatch)
    trio.submit(2, EnqueueJobs((NewJob("t"),)))
    trio.replicas[spoiled].store.jobs.popitem()
    for each in range(12):
        trio.submit(2, IncrementCounter("c", each))
    verdicts = {node: [each for each in seen if isinstance(each, Diverged)] for node, seen in found.items()}
    assert [node for node, seen in verdicts.items() if seen] == [spoiled]
    (verdict,) = verdicts[spoiled][:1]
    assert verdict.own != verdict.theirs != b""
    assert all(any(isinstance(each, Contradicted) for each in seen) for seen in found.values())
    trio.advance(5_000)
    others = [node for node in trio.replicas if node != spoiled]
    assert trio.submit(others[-1], IncrementCounter("after", 1)).known
    assert trio.replicas[others[0]].store.digest() == trio.replicas[others[1]].store.digest()


def collect_claims(members: Any, claims: list[DigestClaim]) -> None:
    def collect(_: int, effect: EntryApplied) -> None:
        claims.extend(effect.outcome.claims)

    members.on_applied = collect


def test_digests_are_sent_along_with_other_commands_and_add_no_log_entries(trio: Any) -> None:
    claims: list[DigestClaim] = []
    collect_claims(trio, claims)
    before = trio.replicas[1].raft.last_index
    for each in range(12):
        trio.submit(2, IncrementCounter("c", each))
    assert claims
    assert trio.replicas[1].raft.last_index == before + 12


def test_single_member_sends_no_digest_claims(lone: Any) -> None:
    claims: list[DigestClaim] = []
    collect_claims(lone, claims)
    for each in range(8):
        lone.submit(1, IncrementCounter("c", each))
    assert not claims


def test_member_that_has_forgotten_its_digest_raises_the_alarm_but_does_not_stop() -> None:
    agreement = member(3, None)
    agreement.hear(DigestClaim(5, 1, RIGHT), THREE)
    hearing = agreement.hear(DigestClaim(5, 2, WRONG), THREE)
    assert hearing.alarm == Contradicted(5, ((1, RIGHT), (2, WRONG)))
    assert (hearing.report, hearing.verdict) == (None, None)
