"""The oracles for promptness see delays that no other oracle sees, and never change a run."""

from dataclasses import replace

import pytest

from quorker_core import session
from quorker_core.jobs.commands.batch import decode_group
from quorker_core.jobs.commands.catalogue import CompleteJob, DeleteJob
from quorker_core.session import ClientSession, SessionConfig
from quorker_sim.core_engine.oracles.prompt_sessions import WatchedSession
from quorker_sim.runner.any_case import run_case
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.hunt import hunt
from quorker_sim.verification.mutants.mutant import always, planted
from quorker_sim.workloads.profiles import DAMAGE, JOBS, SHORT, expand
from quorker_sim.world.violation import Violation
from tests.support.changed_cases import changed

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("name", "oracle"),
    [
        ("heartbeats-reset-no-timer", "elections only when needed"),
        ("entries-wait-for-a-heartbeat", "replication keeps pace"),
        ("membership-changes-vanish", "requests are served"),
        ("new-leader-is-kept-secret", "members answer at once"),
        ("pause-outlasts-the-election", "clients retry on time"),
    ],
)
def test_bug_that_a_timeout_would_hide_is_found_only_with_promptness_checks(name, oracle):
    report = hunt(MUTANTS[name]).report
    assert report.violation.oracle == oracle
    with planted(MUTANTS[name]):
        assert (
            run_case(report.case.with_subject(replace(report.case.subject, prompt=False))).violation is None
        )


@pytest.mark.parametrize(("seed", "profile"), [(572, DAMAGE), (18588, SHORT), (1, JOBS)])
def test_promptness_checks_do_not_change_a_run(seed, profile):
    plain, watched = (run_case(changed(expand(seed, profile), prompt=each)) for each in (False, True))
    assert (watched.violation, watched.digest) == (None, plain.digest)


def session_that_sent(*commands):
    client = WatchedSession(SessionConfig("c1", retransmit_ms=100, replaces=False), 1, 0)
    client.open(0)
    client.take_group()
    client.on_opened(7)
    for command in commands:
        client.submit(command, 0, 1_000, None)
    client.take_group()
    return client


def test_oracle_reports_a_command_that_is_not_resent_when_its_retry_is_due(monkeypatch):
    client = session_that_sent(DeleteJob("1"))
    monkeypatch.setattr(ClientSession, "_send_again", always(None))
    client.tick(99)
    with pytest.raises(Violation, match="work is due"):
        client.tick(100)


def test_next_job_completion_is_sent_once_the_previous_is_answered_while_refused_commands_wait(monkeypatch):
    monkeypatch.setattr(session, "OVERTAKING_MAX", 1)
    client = session_that_sent(DeleteJob("1"), CompleteJob("2", 2, b""), CompleteJob("3", 3, b""))
    client.on_refused((1, 2, 3), 50, session.OVER_LIMITS)
    client.on_reply(2, (0, None))
    assert [seq for seq, _ in decode_group(client.take_group()).commands] == [3]
