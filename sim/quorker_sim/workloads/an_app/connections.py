"""Uses further connections: for broadcasts, through a slow member, and with wrong settings."""

from contextlib import suppress
from dataclasses import replace
from typing import Final

import trio

from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands.catalogue import RequeueJob
from quorker_core.jobs.records.lifecycle import DELETED, SUCCEEDED
from quorker_core.wire.handshake import PROTO_MAX, Hello, PeerIdentity, Reason, cluster_id_of
from quorker_core.wire.requests import DiallerRole
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.stack_engine.stack import address_of
from quorker_sim.stack_engine.violation_words import mismatch
from quorker_sim.stack_engine.world import SECRET
from quorker_sim.workloads.an_app.program import Program
from quorker_sim.workloads.an_app.timeline import AS_SENT, RIGHT, require
from quorker_sim.world.randomness import Stream
from quorker_transport.client.client import open_client
from quorker_transport.network.endpoint import parse_endpoint
from quorker_transport.network.handshake import ConnectionRefused, Credentials, handshake_dialled
from quorker_transport.network.peers import dialled
from quorker_transport.network.sockets import dial_tcp
from quorker_transport.network.stream import ConnectionLost

PATIENCE_SECONDS: Final = 0.5
STRANGER: Final = 99  # the id of no member
FAR_AHEAD: Final = 1 << 30  # higher than any level or log index


def _address(program: Program, draw: Stream) -> str:
    return address_of(draw.between(1, program.process.world.subject.voters))


async def broadcast(program: Program, name: str, draw: Stream) -> None:
    """Check that a listener at one member gets a sender's broadcasts from another member, but only
    for the topic that it listens to."""
    heard: list[tuple[str, bytes]] = []
    async with (
        open_client(
            [_address(program, draw)], secret=SECRET, observer=True, default_timeout=PATIENCE_SECONDS
        ) as listener,
        open_client(
            [_address(program, draw)], secret=SECRET, name=name, default_timeout=PATIENCE_SECONDS
        ) as sender,
    ):
        await listener.listen(lambda topic, data: heard.append((topic, data)), [f"{name}/wanted"])
        await trio.sleep(0.1)
        for topic in ("other", "wanted"):
            await sender.broadcast(f"{name}/{topic}", topic.encode())
        await trio.sleep(0.2)
    wanted = (f"{name}/wanted", b"wanted")
    problem = f"the listener of {name} hears {format_record(heard)}, but listens only to {wanted[0]}"
    require({*heard} <= {wanted}, AS_SENT, problem, who=program.process.name)
    problem = f"the listener of {name} does not hear the broadcast to its topic"
    require(heard or not program.ledger.intents.is_quiet, AS_SENT, problem, who=program.process.name)


async def recall_slowly(program: Program, job_id: str, draw: Stream) -> None:
    """Requeue a job through a member that is slow to read its history. Meanwhile, others may
    requeue the job, and it may return to the disk."""
    world = program.process.world
    node = draw.between(1, program.process.world.subject.voters)
    async with open_client(
        [address_of(node)], secret=SECRET, name="slow", default_timeout=4 * PATIENCE_SECONDS
    ) as client:
        world.slow_readers[f"n{node}"] += 1
        try:
            await client.submit(RequeueJob(job_id, (SUCCEEDED, DELETED)))
        finally:
            world.slow_readers[f"n{node}"] -= 1


async def misconnect(program: Program, name: str, draw: Stream) -> None:
    """Check that a client with a wrong secret or the name of another cluster reads nothing. The
    secrets are in a file, as they usually are. Then do the same for members with wrong settings."""
    secret, cluster = draw.choice(((SECRET[::-1], "default"), (SECRET, "other"), (SECRET, "default")))
    file = program.process.world.scratch / f"secret-{name}"
    status = None
    file.write_bytes(secret)
    file.chmod(0o600)
    opening = open_client(
        [_address(program, draw)],
        secret=file,
        cluster=cluster,
        observer=True,
        default_timeout=PATIENCE_SECONDS,
    )
    with suppress(QuorkerError):
        async with opening as client:
            status = await client.status()
    is_right = (secret, cluster) == (SECRET, "default")
    problem = f"a member serves a client with a wrong {'cluster name' if secret == SECRET else 'secret'}"
    require(is_right or status is None, RIGHT, problem, who=program.process.name)
    require(
        status or not is_right or not program.ledger.intents.is_quiet,
        RIGHT,
        "a valid client is refused",
        who=program.process.name,
    )
    with suppress(OSError, ConnectionLost, ConnectionRefused):
        await _dial_as_wrong_members(_address(program, draw), draw)


async def _dial_as_wrong_members(address: str, draw: Stream) -> None:
    """Check that a member refuses the processes that must not share its log, and says why."""
    asking = Hello(DiallerRole.OBSERVER, PeerIdentity())
    member = await _dial(address, asking)
    if member.restore_epoch is None:  # A member without data does not know the other members yet.
        return
    mistakes = _mistakes(member)
    draw.shuffle(mistakes)
    for hello, expected in mistakes:
        reason = None
        try:
            await _dial(address, hello, has_secret=expected is not Reason.BAD_PROOF)
        except ConnectionRefused as error:
            reason = error.refusal.reason
        if reason is not expected:
            has_changed = await _dial(address, asking) != member
            problem = f"a member gives {mismatch(['reason'], [reason], [expected])} to refuse a wrong member"
            require(has_changed, RIGHT, problem, who=f"n{member.node_id}")
            return


def _mistakes(member: PeerIdentity) -> list[tuple[Hello, Reason]]:
    """Return greetings of processes that an operator has set up wrongly, each with the reason for
    which `member` must refuse it. None has the id of another member, which it could displace."""
    party = replace(member, node_id=STRANGER, rejoins=False)
    unknown = Reason.UNKNOWN_MEMBER
    hello = Hello(DiallerRole.PEER, party)
    parties = (
        (party, unknown),
        (replace(party, cluster_id=cluster_id_of("other")), Reason.WRONG_CLUSTER),
        (
            replace(party, cluster_identity="other"),
            Reason.WRONG_CLUSTER if party.cluster_identity else unknown,
        ),
        (replace(party, restore_epoch=(party.restore_epoch or 0) + 1), Reason.WRONG_CLUSTER),
        (
            replace(party, first_index=party.first_index + 1),
            Reason.WRONG_CLUSTER if party.first_index else unknown,
        ),
        (replace(party, supports=0), Reason.STATE_MACHINE if party.state_machine else unknown),
    )
    ahead = replace(hello, member_since=FAR_AHEAD)
    return [
        *((replace(hello, party=each), reason) for each, reason in parties),
        (replace(ahead, party=member), Reason.DUPLICATE_NODE),
        (replace(ahead, party=replace(party, state_machine=FAR_AHEAD)), Reason.STATE_MACHINE),
        (replace(hello, to=STRANGER + 1), Reason.WRONG_NODE),
        (replace(hello, proto_min=PROTO_MAX + 1, proto_max=PROTO_MAX + 1), Reason.VERSION),
        (hello, Reason.BAD_PROOF),
    ]


async def _dial(address: str, hello: Hello, *, has_secret: bool = True) -> PeerIdentity:
    """Return the identity of the member that accepts this greeting."""
    async with dialled(dial_tcp(parse_endpoint(address))) as stream:
        framed = await handshake_dialled(stream, Credentials((SECRET,) if has_secret else ()), hello)
        return framed.established.remote
