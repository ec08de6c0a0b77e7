"""Clients that cancel requests or send malformed commands leave nothing behind."""

from dataclasses import replace
from typing import Any

import pytest

from quorker_core.jobs.commands.batch import decode_entry, encode_entry, encode_group
from quorker_core.jobs.commands.catalogue import (
    AcquireLock,
    FetchJobs,
    KeepAlive,
    OpenSession,
    Subscribe,
    encode,
)
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore
from quorker_sim.cases.case import Case
from quorker_sim.client_requests.store import StoreRequests
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import CancelFetchOp, DrawnOp, OpKind, new_op
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.oracles.model.malformed_commands import EXTREME, MALFORMED
from quorker_sim.oracles.model.reference_model import ReferenceModel
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.scenario import load
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.job_requests import STRANGE, record_of
from quorker_sim.workloads.jobs_on_core.client import SimClient
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.world.kernel import ignore
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import Violation

CANCELLING = replace(load("cancel-during-fetch").case, plan=(), chaos_ns=700 * MS, calm_ns=SECOND)


class Thinking:
    """A client whose delayed actions the test triggers."""

    def __init__(self) -> None:
        self.takes_jobs = True
        self.sent: list[Any] = []
        self.answers: list[Any] = []
        self.thoughts: list[Any] = []
        self.notes: list[str] = []

    def submit(self, command: Any, patience_ms: int, resolve: Any) -> None:
        assert patience_ms > 0
        self.sent.append(command)
        self.answers.append(resolve)

    def subscribe(self) -> None:
        self.sent.append(Subscribe(("default",), 2 if self.takes_jobs else 0))

    def on_grant(self, grant: Any) -> None:
        raise AssertionError(grant)

    def later(self, wait_ms: int, act: Any) -> None:
        assert wait_ms > 0
        self.thoughts.append(act)

    def note(self, what: str) -> None:
        self.notes.append(what)


def asked(kind: OpKind) -> tuple[Thinking, StoreRequests]:
    client = Thinking()
    asks = StoreRequests(client, Case(JobsOnCore(), 1))
    asks.ways()[kind](new_op(0, kind, 1))
    return client, asks


def test_client_subscribes_again_after_it_cancels_a_fetch() -> None:
    client, asks = asked(OpKind.CANCEL_FETCH)
    asks.cancel_fetch(CancelFetchOp(0, 1))  # there is nothing more to cancel
    client.thoughts.pop()()
    fetch, *subscriptions = client.sent
    assert fetch == FetchJobs(("default",), 1)
    assert [command.slots for command in subscriptions] == [0, 2]
    assert client.thoughts == []


@pytest.mark.parametrize(("state", "notes"), [("waiting", 0), ("granted", 1)])
def test_client_releases_a_lock_whose_reply_arrives_after_it_cancelled_the_request(
    state: str, notes: int
) -> None:
    client, _ = asked(OpKind.CANCEL_LOCK)
    client.thoughts.pop()()
    assert len(client.sent) == 1, "it knows nothing yet by which it could leave"
    client.answers[0]((state, 7), None)
    assert (client.sent[1].resource, client.sent[1].token, len(client.notes)) == ("resource 0", 7, notes)


def test_client_gives_up_a_lock_even_if_it_is_granted_after_the_cancellation() -> None:
    client, asks = asked(OpKind.CANCEL_LOCK)
    client.answers[0](("waiting", 7), None)
    asks.on_locked(7)
    assert client.notes == [], "it still wanted it"
    client.thoughts.pop()()
    asks.on_locked(7)
    assert client.sent[1].token == 7
    assert client.notes == ["lock granted to one who had given up"]


@pytest.mark.slow
def test_oracle_rejects_a_lock_that_stays_with_a_former_waiter(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(StoreRequests, "_leave", ignore)
    violation = run_case(CANCELLING).violation
    assert violation is not None
    assert violation.oracle == "liveness"
    assert "which no client wants any more" in violation.detail


@pytest.mark.slow
def test_oracle_rejects_a_job_kept_by_a_client_that_takes_no_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    def on_grant(client: SimClient, grant: Any) -> None:
        if client.takes_jobs:
            take(client, grant)

    take = SimClient.on_grant
    monkeypatch.setattr(SimClient, "on_grant", on_grant)
    violation = run_case(CANCELLING).violation
    assert violation is not None
    assert (violation.oracle, " to finish" in violation.detail) == ("liveness", True)
    assert {(kind, " " in job_id) for kind, job_id in violation.subjects} == {("job", False)}


# ---------------------------------------------------------------------- strange commands


def spoken(store: JobStore, session: int, *commands: Any) -> list[Any]:
    """A store's answers to these commands, in one entry."""
    numbered = [(store.applied_index * 100 + place, command) for place, command in enumerate(commands)]
    data = encode_entry(0, 0, [encode_group(session, 0, numbered)])
    outcome = store.apply(store.applied_index + 1, data)
    assert outcome.faults == []
    return [reply for _, _, reply in outcome.replies]


def test_every_malformed_command_is_refused_with_a_reason() -> None:
    store = JobStore(level=NEWEST)
    (opened,) = spoken(store, 0, [OpenSession.OP, "c", 60_000])
    replies = spoken(store, opened[1], *MALFORMED, [KeepAlive.OP])
    assert [reply[:2] for reply in replies[:-1]] == [(1, "bad_command")] * len(MALFORMED)
    assert all(reply[2] for reply in replies[:-1]), "it says what is wrong"
    assert replies[-1] == (0, False)


@pytest.mark.slow
def test_client_sends_all_malformed_commands() -> None:
    case = Case(JobsOnCore(jobs=JobsKnobs(clients=1, colocated=0)), 1, calm_ns=5 * SECOND)
    ops = tuple(
        DrawnOp((200 + 5 * place) * MS, OpKind.STRANGE, 1, draw=0) for place in range(len(STRANGE) + 1)
    )
    cluster = JobsCluster(case.with_subject(replace(case.subject, ops=ops)), Trace())
    cluster.run()
    assert cluster.world.sometimes["strange command refused"] == len(MALFORMED)
    assert len(STRANGE) == len(MALFORMED) + len(EXTREME)


def test_reference_model_rejects_a_store_that_accepts_a_malformed_command() -> None:
    """A store that accepts a command with an extra field is reported."""
    witness, store = ReferenceModel(), JobStore()
    data = encode_entry(0, 0, [encode_group(0, 0, [(1, [FetchJobs.OP, ["default"], 2**63 - 1])])])
    outcome = store.apply(1, data)
    outcome.replies[0] = (0, 1, (0, ()))
    with pytest.raises(
        Violation, match=r"witness: the store answers a malformed command .* the refusal bad_command"
    ):
        witness.on_entry(1, decode_entry(data), outcome)


def test_malformed_command_is_encoded_unchanged() -> None:
    assert encode(record_of([250, "x", [1, [2]]])) == [250, "x", [1, [2]]]
    assert encode(record_of([AcquireLock.OP])) == [AcquireLock.OP]
