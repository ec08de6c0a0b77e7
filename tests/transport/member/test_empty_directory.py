"""What a member with an empty directory learns from the members that dial it."""

from contextlib import suppress
from dataclasses import replace

import pytest
import trio
import trio.testing

from quorker_core.wire.handshake import Hello, Reason, cluster_id_of
from quorker_core.wire.requests import DiallerRole
from quorker_transport.connection import Status
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.empty_directory import _Survey
from quorker_transport.network.handshake import ConnectionRefused, Credentials, handshake_dialled
from quorker_transport.network.stream import ConnectionLost
from tests.support.loopback import party_of
from tests.transport.network.test_tls import Authority

pytestmark = pytest.mark.trio
MEMBERS = {number: f"node{number}.example.org:7701" for number in (1, 2, 3)}


def survey_of(directory, **options):
    return _Survey(NodeConfig(data_dir=directory, node_id=1, cluster="test", members=MEMBERS, **options))


async def dial(survey, nursery, node, tls=None, **fields):
    near, far = trio.testing.memory_stream_pair()

    async def answer():
        async with far:
            await survey.answer(far)

    nursery.start_soon(answer)
    hello = Hello(DiallerRole.PEER, replace(party_of(node), cluster_id=cluster_id_of("test")), to=1, **fields)
    await handshake_dialled(near, Credentials((), tls), hello, "node1.example.org")


async def test_first_members_begin_no_cluster_once_a_later_member_has_dialled(tmp_path, nursery):
    survey, answers = survey_of(tmp_path), {MEMBERS[2]: "no data", MEMBERS[3]: "no data"}
    assert survey._decide(answers) is not None
    with suppress(ConnectionLost):
        await dial(survey, nursery, 4, member_since=9)
    assert survey._decide(answers) is None


async def test_certificate_of_a_given_member_must_name_its_host(tmp_path, nursery):
    authority = Authority(tmp_path)
    survey = survey_of(tmp_path, tls=authority.paths("node1.example.org"))
    with pytest.raises(ConnectionRefused) as raised:
        await dial(survey, nursery, 2, authority.tls("web.example.org"), address="web.example.org:7701")
    assert raised.value.refusal.reason is Reason.WRONG_CERTIFICATE


def status_of(node, members, applied_index):
    addresses, indices = (
        tuple((each, f"node{each}.example.org:7701") for each in members),
        3 * [applied_index],
    )
    return Status(node, "test", "follower", 2, 2, members, *indices, 0, 0, "", addresses=addresses)


@pytest.mark.parametrize("rejoin", [False, True])
async def test_member_counts_the_majority_by_the_newest_list_of_voters(tmp_path, rejoin):
    """Member 3 has not learned that two voters were added, without which there is no majority."""
    survey = survey_of(tmp_path, rejoin=rejoin)
    answers = {MEMBERS[2]: status_of(2, (1, 2, 3, 4, 5), 20), MEMBERS[3]: status_of(3, (1, 2, 3), 10)}
    assert survey._decide(answers) is None
    assert survey._decide(answers | {"node4.example.org:7701": status_of(4, (1, 2, 3, 4, 5), 20)}).rejoin


@pytest.mark.parametrize(("voters", "rejoins"), [((1, 2, 3), True), ((2, 3, 4), False)])
async def test_member_with_join_and_rejoin_rejoins_only_as_a_voter_that_the_others_know(
    tmp_path, voters, rejoins
):
    config = NodeConfig(data_dir=tmp_path, node_id=1, cluster="test", join=(MEMBERS[2],), rejoin=True)
    answers = {MEMBERS[node]: status_of(node, voters, 20) for node in (2, 3)}
    decided = _Survey(config)._decide(answers)
    assert (decided.rejoin, dict(decided.members)) == (rejoins, MEMBERS if rejoins else {})
