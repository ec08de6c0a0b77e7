"""A client of members that share one store: failover, exactly-once commands, errors."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from quorker_core.errors import (
    Busy,
    ConfigurationError,
    IdentityMismatch,
    InvalidInput,
    NotApplied,
    Rejected,
    Unknown,
)
from quorker_core.jobs.commands.batch import decode_group
from quorker_core.jobs.commands.catalogue import (
    DeleteJob,
    EnqueueJobs,
    JobGrant,
    KeepAlive,
    NewJob,
)
from quorker_core.raft.messages import Heartbeat
from quorker_core.wire.frames import Outgoing
from quorker_core.wire.records import pack, unpack
from quorker_core.wire.requests import (
    AGE_UNKNOWN,
    Answer,
    Attach,
    Cancel,
    DiallerRole,
    Failed,
    FailureKind,
    NoticeMessage,
    Query,
    Reply,
    StatusRequest,
    Submit,
    Unsupported,
    WaitRequest,
    encode,
)
from quorker_transport.client import client as client_module
from quorker_transport.client.client import Client, open_client
from quorker_transport.network.sockets import open_unix
from tests.support.loopback import SECRET
from tests.support.loopback_members import Member, Members, Mood

pytestmark = [pytest.mark.slow, pytest.mark.trio]

NOTICE = encode(NoticeMessage(1, "", b""))[0]
ENQUEUE = EnqueueJobs((NewJob(task="send", args=b"args", queue="default"),))


@asynccontextmanager
async def cluster(count: int = 3, *secrets: bytes) -> AsyncGenerator[Members]:
    members = Members(count, *secrets)
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            await members.start(nursery)
            yield members
            nursery.cancel_scope.cancel()


@asynccontextmanager
async def attached(members: Members, **options: Any) -> AsyncGenerator[Client]:
    """A client with an open session and no unsent messages."""
    async with open_client(members.addresses, cluster="loopback", **options) as client:
        await client.submit(KeepAlive(), timeout=10)
        yield client


def reached(members: Members, client: Client) -> Member:
    """The member that the client is connected to."""
    remote = client.route.remote
    assert remote is not None
    return members.all[remote.node_id - 1]


def jobs_in(members: Members) -> int:
    return len(members.store.jobs)


def on_cancel(token: int, reason: str) -> None:
    pytest.fail(f"job {token} was cancelled: {reason}")


# ---------------------------------------------------------------------- one member


@pytest.mark.parametrize("secret", [None, SECRET], ids=["open", "secret"])
async def test_client_submits_commands_and_reads_state_and_status(secret: bytes | None) -> None:
    async with (
        cluster(1, *([secret] if secret else [])) as members,
        attached(members, secret=secret) as client,
    ):
        (job_id,) = await client.submit(ENQUEUE)
        answer = await client.query("state", {"job_id": job_id})
        assert answer.value is not None
        assert answer.applied_index == members.store.applied_index
        assert answer.age_ms == 7
        assert client.session_id in members.store.sessions
        status = await client.status()
        assert (status.node_id, status.members, status.role) == (1, (1, 2, 3), "leader")


async def test_commands_submitted_together_are_sent_in_one_request() -> None:
    async with cluster(1) as members, attached(members) as client:
        async with trio.open_nursery() as nursery:
            for _ in range(50):
                nursery.start_soon(client.submit, EnqueueJobs(ENQUEUE.jobs * 2))
        sent = [each for _, each in members.all[0].named("request") if isinstance(each, Submit)]
        largest = max(len(decode_group(each.group).commands) for each in sent)
        assert largest >= 25  # the timer sends what is there, and may cut the group in two
        assert jobs_in(members) == 100


async def test_command_that_the_store_refuses_raises_rejected() -> None:
    async with cluster(1) as members, attached(members) as client:
        with pytest.raises(Rejected):
            await client.submit(DeleteJob("0000000000000", ("Succeeded",)))


async def test_closing_the_client_ends_its_session() -> None:
    async with cluster(1) as members:
        async with attached(members) as client:
            session = client.session_id
        assert session not in members.store.sessions


async def test_closing_does_not_wait_for_a_silent_member(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_module, "CLOSE_SECONDS", 0.01)
    async with cluster(1) as members, attached(members):
        members.all[0].mood = Mood.DEAF


async def test_client_finds_the_unix_socket_of_a_directory(tmp_path: Path) -> None:
    """Without a secret: the file mode of the socket protects it."""
    async with cluster(1, SECRET) as members, trio.open_nursery() as nursery:
        listener = await open_unix(tmp_path / "quorker.sock")
        member = Member(members, 2, (SECRET,))
        await member.start(nursery, listener)
        async with open_client([f"unix:{tmp_path / 'quorker.sock'}"], cluster="loopback") as client:
            await client.submit(ENQUEUE)
        await member.stop()
    assert jobs_in(members) == 1


async def test_observer_reads_without_a_session() -> None:
    async with cluster(1) as members:
        async with open_client(members.addresses, observer=True) as client:
            assert (await client.status()).node_id == 1
            assert (await client.query("queue_counts", {"queue": "default"})).value is not None
            with pytest.raises(InvalidInput, match="only observes"):
                await client.submit(ENQUEUE)
        assert members.all[0].clients[0].role is DiallerRole.OBSERVER
        assert not members.store.sessions


# ---------------------------------------------------------------------- failing over


@pytest.mark.parametrize("mood", [Mood.MUTE, Mood.DEAF], ids=["applied", "not applied"])
async def test_command_whose_member_dies_is_applied_once(mood: Mood) -> None:
    """Whether or not it was applied before the connection broke."""
    async with cluster() as members, attached(members) as client, trio.open_nursery() as nursery:
        member = reached(members, client)
        member.mood = mood
        submitted: list[Any] = []

        async def submit() -> None:
            submitted.append(await client.submit(ENQUEUE))

        before = len(member.named("request"))
        nursery.start_soon(submit)
        await member.wait_named("request", before + 1)
        assert jobs_in(members) == (1 if mood is Mood.MUTE else 0)
        await member.stop()
    assert jobs_in(members) == 1
    assert [list(ids) for ids in submitted] == [list(members.store.jobs)]


async def test_client_keeps_its_session_when_its_member_stops() -> None:
    async with cluster() as members, attached(members) as client:
        session = client.session_id
        for _ in range(2):
            await reached(members, client).stop()
            await client.submit(ENQUEUE)
        assert client.session_id == session
        assert jobs_in(members) == 2


async def test_retried_read_asks_for_a_state_at_least_as_new_as_the_client_has_seen() -> None:
    async with cluster() as members, attached(members) as client, trio.open_nursery() as nursery:
        await client.submit(ENQUEUE)
        seen, member = members.store.applied_index, reached(members, client)
        member.mood = Mood.DEAF
        nursery.start_soon(client.query, "queue_counts", {"queue": "default"})
        await member.wait_until(lambda: any(isinstance(each, Query) for _, each in member.named("request")))
        await member.stop()
    asked = [each for other in members.all for _, each in other.named("request") if isinstance(each, Query)]
    assert [query.min_index for query in asked] == [seen, seen]


async def test_command_is_repeated_until_there_is_a_leader() -> None:
    async with cluster(1) as members, attached(members) as client, trio.open_nursery() as nursery:
        member = members.all[0]
        member.mood = Mood.REFUSE
        before = len(member.named("request"))
        nursery.start_soon(client.submit, ENQUEUE)
        await member.wait_named("request", before + 3)
        assert jobs_in(members) == 0
        member.mood = Mood.SERVE
    assert jobs_in(members) == 1


async def test_client_switches_to_another_member_if_its_member_does_not_answer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorker_core.timing.STUCK_MS", 20)
    async with cluster() as members, attached(members) as client:
        first = reached(members, client)
        first.mood = Mood.DEAF
        await client.submit(ENQUEUE)
        assert reached(members, client) is not first


async def test_client_leaves_a_member_that_answers_only_reads(monkeypatch):
    """A member that is cut off from the majority behaves like this."""
    monkeypatch.setattr("quorker_core.timing.STUCK_MS", 300)
    async with cluster() as members, attached(members) as client, trio.open_nursery() as nursery:

        async def keep_reading():
            while True:
                await client.query("queue_counts", {"queue": "default"})
                await trio.sleep(0.01)

        reached(members, client).mood = Mood.REFUSE
        nursery.start_soon(keep_reading)
        await client.submit(ENQUEUE)
        nursery.cancel_scope.cancel()
    assert jobs_in(members) == 1


NONSENSE: dict[str, Outgoing] = {
    "no record": (48, b"\xc1"),
    "replies that are none": encode(Reply(1, b"\xc0")),
    "a session without a number": encode(Reply(1, pack([[0, 1, [0, None]]]))),  # 1 stands for the nonce
    "a grant that is none": encode(NoticeMessage(1, "job", pack([1]))),  # 1 stands for the session
    "grants that are none": encode(NoticeMessage(1, "jobs", pack([[1]]))),
    "a token that is none": encode(NoticeMessage(1, "cancel", pack(["1", "0", "why"]))),
    "a request": encode(StatusRequest(1)),
    "a message of Raft": encode(Heartbeat(1, 2, 3, 4)),
}


@pytest.mark.parametrize("frame", NONSENSE.values(), ids=NONSENSE)
async def test_client_leaves_a_member_that_breaks_the_protocol(frame: Outgoing) -> None:
    async with cluster(2) as members, attached(members) as client:
        client.driver.session.nonce = 1
        kind, payload = frame
        if kind == NOTICE:
            payload = pack([client.session_id, *unpack(payload)[1:]])
        first, seen = reached(members, client), client.route.connections
        first.clients[-1]._stream.send(((kind, payload),))  # pyright: ignore[reportPrivateUsage]  # on purpose
        while client.route.connections == seen:
            await trio.testing.wait_all_tasks_blocked(0.001)
        await client.submit(ENQUEUE)
        assert reached(members, client) is not first
        assert jobs_in(members) == 1


async def test_unknown_messages_of_a_later_version_are_ignored() -> None:
    async with cluster(1) as members, attached(members) as client:
        link = members.all[0].clients[0]
        link._stream.send(((200, b"?"), encode(Unsupported(99))))  # pyright: ignore[reportPrivateUsage]
        link.send(
            NoticeMessage(client.session_id, "something new", pack(None)),
            NoticeMessage(99, "job", pack(None)),
        )
        await client.submit(ENQUEUE)
        assert client.route.connections == 1


async def test_exception_in_a_callback_closes_the_connection_and_the_client_reconnects() -> None:
    """Such as a user's function that raises when a job is cancelled."""

    def fail(token: int, reason: str) -> None:
        raise ZeroDivisionError

    async with (
        cluster(2) as members,
        attached(members) as client,
        client.worker(["default"], 1, fail) as worker,
    ):
        (job_id,) = await client.submit(ENQUEUE)
        await worker.receive()
        await client.submit(DeleteJob(job_id))
        await client.submit(ENQUEUE)
        assert client.route.connections == 2


async def test_commands_are_sent_again_when_their_whole_request_fails_and_are_applied_once() -> None:
    async with cluster(1) as members, attached(members) as client, trio.open_nursery() as nursery:
        member = members.all[0]
        member.mood = Mood.DEAF
        before = len(member.named("request"))
        nursery.start_soon(client.submit, ENQUEUE)
        for number, failure in enumerate((FailureKind.NOT_APPLIED, FailureKind.UNKNOWN, FailureKind.BUSY), 1):
            got = await member.wait_named("request", before + number)
            member.clients[0].send(Failed(got[-1][1].request, failure, "LEADER_CHANGED", "", 1, 0))
        await member.wait_named("request", before + 4)
        member.mood = Mood.SERVE
        member.clients[0].send(Failed(0, FailureKind.UNKNOWN, "LEADER_CHANGED", "", 0, 0))
    assert jobs_in(members) == 1


async def test_opening_a_session_is_retried_after_a_refusal(caplog: pytest.LogCaptureFixture) -> None:
    async with cluster(1) as members:
        member = members.all[0]
        member.mood = Mood.DEAF
        async with open_client(members.addresses) as client:
            await member.wait_named("request")
            nonce = client.driver.session.nonce
            member.clients[0].send(Reply(1, pack([[0, nonce, [1, "full", "too many sessions"]]])))
            await trio.testing.wait_all_tasks_blocked(0.01)
            member.mood = Mood.SERVE
            client.driver.session.on_route_changed()  # what the timer does after two seconds
            await client.submit(ENQUEUE)
    assert "too many sessions" in caplog.text


# ---------------------------------------------------------------------- honest errors


async def test_unsent_command_raises_not_applied() -> None:
    async with cluster(1) as members, attached(members) as client:
        await members.all[0].stop()
        while client.route.is_up:
            await trio.testing.wait_all_tasks_blocked(0.001)
        with pytest.raises(NotApplied, match="never sent"):
            await client.submit(ENQUEUE, timeout=0.05)


async def test_unanswered_command_raises_unknown() -> None:
    async with cluster(1) as members, attached(members) as client:
        members.all[0].mood = Mood.DEAF
        with pytest.raises(Unknown, match="no reply before the deadline"):
            await client.submit(ENQUEUE, timeout=0.05)
        members.all[0].mood = Mood.SERVE


async def test_expired_session_is_replaced() -> None:
    async with cluster(1) as members, attached(members) as client:
        session, member = client.session_id, members.all[0]
        member.mood = Mood.DEAF
        errors: list[Exception] = []

        async def submit() -> None:
            with pytest.raises(Unknown) as raised:
                await client.submit(ENQUEUE)
            errors.append(raised.value)

        before = len(member.named("request"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(submit)
            await member.wait_named("request", before + 1)
            member.mood = Mood.SERVE
            members.pass_time(60_000)
        assert "session ended" in str(errors[0])
        await client.submit(ENQUEUE)
        assert client.session_id > session
        assert jobs_in(members) == 1


@pytest.mark.parametrize(
    ("failure", "error"),
    [
        (FailureKind.NOT_APPLIED, NotApplied),
        (FailureKind.UNKNOWN, NotApplied),  # a read that failed changed nothing
        (FailureKind.REJECTED, Rejected),
        (FailureKind.BUSY, Busy),
    ],
)
async def test_failed_read_raises_an_error_with_the_reason_that_the_member_gave(
    failure: FailureKind, error: type[Exception]
) -> None:
    async with cluster(1) as members, attached(members) as client:
        member = members.all[0]
        member.mood = Mood.DEAF

        async def fail() -> None:
            await member.wait_until(lambda: isinstance(member.events[-1][-1], Query))
            number = member.events[-1][-1].request
            member.clients[0].send(Failed(number, failure, "the_reason", "detail", 5, 0))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail)
            with pytest.raises(error, match="the_reason"):
                await client.query("state", {"job_id": "0000000000000"}, consistency="linearizable")
        member.mood = Mood.SERVE


async def test_unanswered_read_raises_not_applied() -> None:
    async with cluster(1) as members, attached(members) as client:
        client.default_timeout = 0.05  # Connecting may take longer on a busy machine.
        members.all[0].mood = Mood.DEAF
        with pytest.raises(NotApplied, match="no member answered"):
            await client.query("state", {"job_id": "0000000000000"})
        await members.all[0].wait_until(lambda: isinstance(members.all[0].events[-1][-1], Cancel))
        members.all[0].mood = Mood.SERVE


async def test_answers_to_unknown_request_numbers_are_ignored() -> None:
    async with cluster(1) as members, attached(members) as client:
        members.all[0].clients[0].send(
            Answer(999, 1, 0, b"\xc0"), Failed(998, FailureKind.UNKNOWN, "LEADER_CHANGED", "", 0, 1)
        )
        await client.submit(ENQUEUE)


# ---------------------------------------------------------------------- working


async def test_worker_gets_jobs_and_reports_them() -> None:
    async with (
        cluster(1) as members,
        attached(members) as client,
        client.worker(["default"], 2, on_cancel) as worker,
    ):
        (job_id,) = await client.submit(ENQUEUE)
        (grant,) = await worker.receive()
        assert (grant.job_id, grant.args) == (job_id, b"args")
        worker.complete_nowait(grant, b"done")
        await worker.wait_reported()
        job = members.store.jobs[job_id]
        assert job.state == "Succeeded"
        await worker.stop()
        with pytest.raises(trio.EndOfChannel):
            await worker.receive()


async def test_worker_still_gets_a_granted_job_if_its_member_dies_before_delivering_it() -> None:
    """The member dies between the grant and its notice."""
    async with (
        cluster() as members,
        attached(members) as client,
        client.worker(["default"], 1, on_cancel) as worker,
    ):
        await client.submit(ENQUEUE)
        (first,) = await worker.receive()
        worker.complete_nowait(first, b"")
        await worker.wait_reported()
        member = reached(members, client)
        member.mood = Mood.MUTE
        seen = len(member.named("request"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.submit, ENQUEUE)
            await member.wait_named("request", seen + 1)
            await member.stop()
        (second,) = await worker.receive()
        assert second.token > first.token
        assert [
            each for other in members.all for _, each in other.named("request") if isinstance(each, Attach)
        ]
        worker.complete_nowait(second, b"")
        await worker.wait_reported()
    assert {job.state for job in members.store.jobs.values()} == {"Succeeded"}


async def test_job_deleted_while_it_runs_is_cancelled() -> None:
    cancelled: list[int] = []
    async with (
        cluster(1) as members,
        attached(members) as client,
        client.worker(["default"], 1, lambda token, reason: cancelled.append(token)) as worker,
    ):
        (job_id,) = await client.submit(ENQUEUE)
        (grant,) = await worker.receive()
        await client.submit(DeleteJob(job_id))
        assert cancelled == [grant.token]


async def test_worker_with_an_expired_session_stops_its_jobs() -> None:
    cancelled: list[int] = []
    async with (
        cluster(1) as members,
        attached(members) as client,
        client.worker(["default"], 1, lambda token, reason: cancelled.append(token)) as worker,
    ):
        await client.submit(ENQUEUE)
        (grant,) = await worker.receive()
        members.pass_time(60_000)
        (again,) = await receive_another(worker, grant)
        assert cancelled == [grant.token]
        assert again.job_id == grant.job_id
        worker.complete_nowait(again, b"")
        await worker.wait_reported()


async def receive_another(worker: Any, grant: JobGrant) -> list[JobGrant]:
    grants: list[JobGrant] = await worker.receive()
    assert all(each.token != grant.token for each in grants)
    return grants


# ---------------------------------------------------------------------- waiting for a job


async def test_wait_for_a_job_continues_at_another_member_when_the_first_member_stops() -> None:
    async with cluster() as members, attached(members) as client, trio.open_nursery() as nursery:
        (job_id,) = await client.submit(ENQUEUE)
        first = reached(members, client)
        nursery.start_soon(client.wait_finished, job_id, 15)
        await first.wait_until(lambda: bool(first.waits))
        assert first.waits[0][1].min_index == members.store.applied_index
        await first.stop()
        with trio.fail_after(10):
            while not client.route.is_up or not reached(members, client).waits:
                await trio.testing.wait_all_tasks_blocked(0.001)
        reached(members, client).finish_waits()


async def test_wait_timeout_raises_and_cancels_the_request() -> None:
    async with cluster(1) as members, attached(members) as client:
        (job_id,) = await client.submit(ENQUEUE)
        with pytest.raises(trio.TooSlowError):
            await client.wait_finished(job_id, 0.05)
        wait = next(each for _, each in members.all[0].named("request") if isinstance(each, WaitRequest))
        await members.all[0].wait_until(lambda: members.all[0].events[-1][-1] == Cancel(wait.request))


async def clean_up_after_cancellation(members: Members, mood: Mood, timeout: float) -> None:
    """Cancel the block of a client, and then enqueue a job in it."""
    with trio.CancelScope() as outside:
        async with attached(members) as client:
            members.all[0].mood = mood
            outside.cancel()
            with trio.fail_after(10, shield=True):
                await client.submit(ENQUEUE, timeout=timeout)


async def test_shielded_command_gets_its_answer_although_the_clients_with_block_is_cancelled() -> None:
    async with cluster(1) as members:
        await clean_up_after_cancellation(members, Mood.SERVE, 30)
        assert jobs_in(members) == 1


async def test_shielded_command_still_times_out_after_the_clients_with_block_is_cancelled() -> None:
    async with cluster(1) as members:
        with pytest.raises((Unknown, NotApplied)):
            await clean_up_after_cancellation(members, Mood.DEAF, 0.05)


async def test_closed_client_fails_waiting_and_later_commands() -> None:
    async def wait_in_vain(client: Client) -> None:
        with pytest.raises(Unknown, match="connection was closed"):
            await client.submit(ENQUEUE)

    async with cluster(1) as members, trio.open_nursery() as callers:
        with trio.CancelScope() as outside:
            async with attached(members) as client:
                members.all[0].mood = Mood.MUTE
                callers.start_soon(wait_in_vain, client)
                await members.all[0].wait_until(lambda: jobs_in(members) == 1)
                outside.cancel()
        with pytest.raises(NotApplied, match="connection was closed"):
            await client.submit(ENQUEUE)


# ---------------------------------------------------------------------- getting in


async def test_client_connects_to_any_member() -> None:
    async with cluster() as members:
        await members.all[0].stop()
        await members.all[2].stop()
        async with attached(members) as client:
            assert reached(members, client) is members.all[1]


@pytest.mark.parametrize(
    ("options", "error", "words"),
    [
        ({"secret": b"another secret of many bytes"}, ConfigurationError, "does not know the secret"),
        ({}, ConfigurationError, "requires a secret"),
        ({"secret": SECRET, "cluster": "staging"}, IdentityMismatch, "wrong cluster"),
        ({"secret": b"short"}, ConfigurationError, "at least 16 random bytes"),
    ],
)
async def test_connecting_raises_an_error_if_all_members_refuse_the_client(
    options: dict[str, Any], error: type[Exception], words: str
) -> None:
    async with cluster(2, SECRET) as members:
        with pytest.raises(error, match=words):
            async with open_client(members.addresses, **options):
                pytest.fail("it got in")


async def test_connecting_raises_not_applied_if_no_member_is_listening() -> None:
    async with cluster(2) as members:
        for member in members.all:
            await member.stop()
        with pytest.raises(NotApplied, match="no member answered within"):
            async with open_client(members.addresses, default_timeout=0.2):
                pytest.fail("it got in")


@pytest.mark.parametrize("addresses", [[], ["nowhere"], ["db1:0"], ["unix:"]])
async def test_invalid_addresses_are_refused_before_connecting(addresses: list[str]) -> None:
    with pytest.raises(InvalidInput):
        async with open_client(addresses):
            pytest.fail("it got in")


async def test_other_service_at_the_address_is_reported(nursery: trio.Nursery) -> None:
    async def speak(stream: trio.SocketStream) -> None:
        async with stream:
            await stream.send_all(b"220 mail.example.org ESMTP\r\n")
            await stream.receive_some()

    listeners: list[trio.SocketListener] = await nursery.start(trio.serve_tcp, speak, 0)
    port = listeners[0].socket.getsockname()[1]
    with pytest.raises(Exception, match=f"127.0.0.1:{port}: frame of kind"):
        async with open_client([f"127.0.0.1:{port}"], default_timeout=5):
            pytest.fail("it got in")


async def test_exception_inside_the_clients_with_block_is_raised_unchanged() -> None:
    async with cluster(1) as members:
        with pytest.raises(ZeroDivisionError):
            async with attached(members):
                raise ZeroDivisionError
        assert members.store.sessions, "nothing was said about its end: the session expires"


async def test_answer_may_be_larger_than_the_size_limit_for_requests() -> None:
    async with cluster(1) as members, attached(members) as client:
        member, page = members.all[0], b"x" * (8 << 20)
        member.mood = Mood.DEAF

        async def answer() -> None:
            await member.wait_until(lambda: isinstance(member.events[-1][-1], Query))
            member.clients[0].send(Answer(member.events[-1][-1].request, 1, AGE_UNKNOWN, pack(page)))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(answer)
            got = await client.query("state", {"job_id": "0000000000000"})
            assert (got.value, got.age_ms) == (page, -1)
        member.mood = Mood.SERVE
