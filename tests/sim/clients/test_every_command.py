"""Simulated runs send every command of the store, and the reference model replays each."""

from __future__ import annotations

from dataclasses import replace
from itertools import chain
from typing import Any, Final, get_args

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import decode_entry, decode_group
from quorker_core.raft.messages import EntryKind
from quorker_sim.cases.expansion import LONG_JOBS, expand
from quorker_sim.model.reference_model import ReferenceModel
from quorker_sim.model.strange import MALFORMED
from quorker_sim.mutants.application import durable
from quorker_sim.real.cluster import RealCluster
from quorker_sim.runs.jobs_cluster import JobsCluster
from quorker_sim.stories.trace import Trace
from tests.sim.real.test_application import using

BY_LEADERS: Final[dict[type[Any], str]] = {
    c.ExpireSessions: "the leader ends sessions that are silent for too long",
    c.ReleaseDue: "the leader starts scheduled jobs that are due",
    c.ExpireRecords: "the leader evicts what is past its time",
    c.Maintain: "the leader reclaims what was fetched and not renewed, and times jobs out",
    c.SetLimits: "the leader brings its configured limits into the log, and would undo what a client wants",
    c.AdvanceRecurring: "the leader finds which slots of recurring jobs are due",
    c.SuspendSessions: "members stop grants to clients and members that are gone",
    c.RecallJobs: "members bring back the jobs on disk that a command needs",
    c.ClaimDigest: "members claim what their state is, to be compared",
}
"""Not sent by clients, and why."""

OF_THE_HISTORY: Final = {c.RecallJobs, c.ConfigureHistory, c.SetRetention}
"""The reference model does not know the history. The general checks cover these commands."""

OF_DURABLE_JOBS: Final = {c.WriteStep, c.EndRun, c.SignalJob, c.CancelJob}
"""`StepRecords` checks these commands in place of the reference model."""

RUNS_MAX: Final = 60


class Sent:
    """What the logs of some runs contained: client and leader commands, and preconditions."""

    def __init__(self) -> None:
        self.by_clients: set[type[Any]] = set()
        self.by_leaders: set[type[Any]] = set()
        self.preconditions: set[type[Any]] = set()

    def take(self, entries) -> None:
        for entry in entries:
            is_batch = entry.kind is EntryKind.NORMAL and entry.data
            for packed in decode_entry(entry.data).groups if is_batch else ():
                group = decode_group(packed)
                for wire in [wire for _, wire in group.commands if wire not in MALFORMED]:
                    self._take_command(c.decode(wire), is_client=bool(group.session))

    def _take_command(self, command: Any, *, is_client: bool) -> None:
        kinds: set[type[Any]] = {command.__class__}
        if isinstance(command, c.Transaction):
            kinds |= {type(op) for op in command.ops}
            self.preconditions |= {type(each) for each in command.preconditions}
        (self.by_clients if is_client or isinstance(command, c.OpenSession) else self.by_leaders).update(
            kinds
        )

    def missing(self) -> list[str]:
        wanted = {
            *(set(c.COMMANDS.values()) - set(BY_LEADERS) - self.by_clients),
            *(set(BY_LEADERS) - self.by_leaders),
            *(set(get_args(c.Precondition)) - self.preconditions),
        }
        return sorted(each.__name__ for each in wanted)


@pytest.mark.sim_self_test
def test_every_command_is_sent_by_at_least_one_simulated_run() -> None:
    sent = Sent()
    real = RealCluster(using("burst", *5 * ["read"], "recall", "schedule", "storage-api"), Trace())
    real.run()
    sent.take(real.deployment.log.entries)
    for case in chain(map(durable, range(4)), (expand(seed, LONG_JOBS) for seed in range(RUNS_MAX))):
        cluster = JobsCluster(replace(case, dead_in_calm=0), Trace())
        cluster.run()
        sent.take(cluster.world.oracles.committed)
        if not sent.missing():
            break
    assert not sent.missing()
    assert not set(BY_LEADERS) & sent.by_clients


@pytest.mark.parametrize(
    "kind",
    [each for each in c.COMMANDS.values() if each not in OF_THE_HISTORY | OF_DURABLE_JOBS],
    ids=lambda each: each.__name__,
)
def test_reference_model_replays_every_command(kind: type[Any]) -> None:
    assert ReferenceModel().replays(kind)
