"""Members for tests of the client. They share one store, and can misbehave."""

from dataclasses import asdict
from enum import Enum
from typing import Any

import trio

from quorker_core.jobs.commands.catalogue import JobGrant
from quorker_core.jobs.commands.new_job import grant_to_wire
from quorker_core.jobs.commands.outcome import ApplyResult, Notice
from quorker_core.jobs.kernel.dispatch import held_grants
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore
from quorker_core.member.missed_notices import missed_cancellations
from quorker_core.wire import requests
from quorker_core.wire.frames import WireLimits
from quorker_core.wire.records import group_names, pack, unpack
from quorker_core.wire.requests import (
    Answer,
    Attach,
    AttachWithJobs,
    ClientRequest,
    NoticeMessage,
    ProposeRefused,
    Query,
    Reply,
    StatusRequest,
    Submit,
    WaitRequest,
)
from quorker_core.wire.roster import Roster
from quorker_transport.connection import Status
from quorker_transport.network.endpoint import Endpoint
from quorker_transport.network.handshake import Credentials
from quorker_transport.network.listener import ClientLink, Listener
from quorker_transport.network.sockets import open_tcp
from tests.support.loopback import CLUSTER, Recorder, host_of_node, party_of

RETRY_MS = 5


class Mood(Enum):
    """What a member does with a group of commands."""

    SERVE = "apply it and answer"
    MUTE = "apply it and say nothing"
    REFUSE = "refuse it: no leader"
    DEAF = "do nothing"


class Members:
    """`count` members that share one store. `hosts` has the connection of each session."""

    def __init__(self, count: int, *secrets: bytes) -> None:
        self.store = JobStore(level=NEWEST)
        self.hosts: dict[int, ClientLink] = {}
        self.all = [Member(self, node, secrets) for node in range(1, count + 1)]

    async def start(self, nursery: trio.Nursery) -> None:
        for member in self.all:
            await member.start(nursery)

    @property
    def addresses(self) -> list[str]:
        return [str(member.endpoint) for member in self.all]

    def apply(self, group: bytes, later_ms: int = 0) -> ApplyResult:
        """Applies another log entry, for all members at once."""
        store = self.store
        entry = pack((store.lt + 1 + later_ms, store.wt + 1 + later_ms, [group]))
        return store.apply(store.applied_index + 1, entry)

    def pass_time(self, later_ms: int) -> None:
        """Lets time pass, does what is due, and notifies the clients."""
        nothing: list[object] = []
        self.apply(pack((0, 0, nothing)), later_ms)
        while due := self.store.due(self.store.lt, self.store.wt):
            self.tell(self.apply(pack((0, 0, [(0, command) for command in due]))))

    def tell(self, outcome: ApplyResult, opener: ClientLink | None = None) -> None:
        for session, seq, reply in outcome.replies:
            host = self.hosts.get(session) if session else opener
            if not session and opener is not None and reply[0] == 0:
                self.hosts[reply[1]] = opener
            if host is not None:
                host.send(Reply(self.store.applied_index, requests.pack_replies([(session, seq, reply)])))
        for notice in outcome.notices:
            if notice.session in self.hosts:
                payload: Any = notice.payload
                packed = pack(grant_to_wire(payload) if isinstance(payload, JobGrant) else payload)
                self.hosts[notice.session].send(NoticeMessage(notice.session, notice.kind, packed))


class Member(Recorder):
    """One member, as the handler of its own listener."""

    def __init__(self, members: Members, node: int, secrets: tuple[bytes, ...]) -> None:
        super().__init__()
        self.mood = Mood.SERVE
        self.node = node
        self.endpoint = Endpoint("127.0.0.1", 0)
        self.waits: list[tuple[ClientLink, WaitRequest]] = []
        self._members = members
        credentials = Credentials(secrets, None, WireLimits())
        roster = Roster(party_of(node), None)
        self._listener = Listener(party_of(node), credentials, roster, self, host_of_node)
        self._scope = trio.CancelScope()
        self._stopped = trio.Event()

    async def start(self, nursery: trio.Nursery, *listeners: trio.abc.Listener[Any]) -> None:
        """Listens on the same port after each stop, or on the given listeners."""
        opened: tuple[trio.abc.Listener[Any], ...] = listeners
        if not opened:
            self.endpoint, found = await open_tcp(self.endpoint)
            opened = tuple(found)
        self._scope, self._stopped = trio.CancelScope(), trio.Event()

        async def serve(task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
            with self._scope:
                await self._listener.serve(opened, private=bool(listeners), task_status=task_status)
            self._stopped.set()

        await nursery.start(serve)

    async def stop(self) -> None:
        self._scope.cancel()
        await self._stopped.wait()

    def on_client_requests(self, client: ClientLink, requests: list[ClientRequest]) -> None:
        super().on_client_requests(client, requests)
        for request in requests:
            self._on_request(client, request)

    def _on_request(self, client: ClientLink, request: ClientRequest) -> None:
        members = self._members
        match request:
            case Submit(_, group):
                self._on_submit(client, group)
            case AttachWithJobs(session, tokens, job_ids):
                self._attach(client, session, dict(zip(tokens, job_ids, strict=True)))
            case Attach(session):
                self._attach(client, session, {})
            case Query(number, name, args, _, _, _) if self.mood is not Mood.DEAF:
                value = members.store.query(name, unpack(args))
                client.send(Answer(number, members.store.applied_index, 7, pack(value)))
            case StatusRequest(number) if self.mood is not Mood.DEAF:
                client.send(Answer(number, members.store.applied_index, 0, pack(self.status())))
            case WaitRequest():
                self.waits.append((client, request))
            case _:
                pass

    def _on_submit(self, client: ClientLink, group: bytes) -> None:
        session, seqs = group_names(group)
        if session:
            self._members.hosts[session] = client
        if self.mood is Mood.REFUSE:
            client.send(ProposeRefused(session, seqs, "NO_LEADER", 0, RETRY_MS))
        elif self.mood is not Mood.DEAF:
            outcome = self._members.apply(group)
            if self.mood is Mood.SERVE:
                self._members.tell(outcome, client)

    def _attach(self, client: ClientLink, number: int, jobs: dict[int, str]) -> None:
        self._members.hosts[number] = client
        store = self._members.store
        session = store.sessions.get(number)
        if session is None:
            client.send(NoticeMessage(number, "session_closed", pack("it has ended")))
            return
        missed = [
            Notice(number, "job", grant) for grant in held_grants(store, session) if grant.token not in jobs
        ]
        self._members.tell(ApplyResult(notices=missed_cancellations(store, session, jobs) + missed))

    def finish_waits(self) -> None:
        """Answers all waits, as if every job had finished."""
        for client, wait in self.waits:
            client.send(Answer(wait.request, self._members.store.applied_index, 0, pack(None)))
        self.waits.clear()

    def status(self) -> dict[str, Any]:
        index = self._members.store.applied_index
        status = Status(
            node_id=self.node,
            cluster_id=CLUSTER.hex(),
            role="leader",
            term=1,
            leader=1,
            members=(1, 2, 3),
            commit_index=index,
            applied_index=index,
            last_index=index,
            lag=0,
            leader_contact_age_ms=None,
            faulted="",
        )
        return {
            **asdict(status),
            "something of a later version": True,
        }
