"""What a member with an empty directory learns from the members that dial it."""

from contextlib import suppress
from dataclasses import replace

import pytest
import trio
import trio.testing

from quorker_core.wire.handshake import Hello, Reason, cluster_id_of
from quorker_core.wire.requests import DiallerRole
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
