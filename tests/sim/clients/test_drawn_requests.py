"""Every declared option and command is drawn, and each seed turns only some of them on."""

from dataclasses import replace
from typing import Annotated, Literal, NamedTuple

import pytest

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.levels import NEWEST
from quorker_sim.cases.case import Case, JobsKnobs, Op, OpKind, at_level
from quorker_sim.clients.drawn_requests import DRAWN, DrawnRequests, Swarm, is_well_formed
from quorker_sim.clients.drawn_values import Values
from quorker_sim.oracles.job_checks import name_in
from quorker_sim.runs.cluster import build as build_cluster
from quorker_sim.store.declarations import build, job_options, options_in, options_of
from quorker_sim.stories.trace import Trace
from quorker_sim.world.randomness import Stream

DURABLE = Case(voters=1, jobs=JobsKnobs(durable_jobs=4))


@pytest.fixture(scope="module")
def sent():
    """Return what a client sends under many seeds, in a store with step records and a batch."""
    cluster = build_cluster(DURABLE, Trace())
    cluster.run()
    store, client, commands = cluster.jobs.store, cluster.clients[1], []
    batch = c.EnqueueBatch("pending", (c.NewJob("task", delay_ms=1000),))
    store.at_level.handlers[batch.OP](store, batch)
    client.submit = lambda command, *_: commands.append(command)
    client.later = lambda _, act: act()
    for seed in range(120):
        requests = DrawnRequests(client, replace(DURABLE, seed=seed))
        requests.jobs(Op(0, OpKind.JOBS, 1))
        for number in range(20):
            requests.command(Op(0, OpKind.COMMAND, 1, draw=number))
    return commands


@pytest.mark.sim_self_test
def test_random_requests_use_every_option_of_a_job(sent):
    jobs = [job for command in sent if isinstance(command, c.EnqueueJobs) for job in command.jobs]
    assert {name for job in jobs for name in options_in(job)} == {"args", *job_options(NEWEST)}
    assert {job.task for job in jobs} == {"task", "durable"}


@pytest.mark.slow
def test_random_requests_include_every_command_with_each_of_its_options(sent):
    drawn = {(type(command), name) for command in sent for name in ("", *options_in(command))}
    declared = {(kind, name) for kind in DRAWN for name in ("", *options_of(kind, NEWEST))}
    assert not ", ".join(f"{kind.__name__} {name}" for kind, name in declared - drawn)
    assert all(map(is_well_formed, sent))


def test_seeds_turn_on_different_subsets_of_features():
    swarms = [Swarm(replace(DURABLE, seed=seed)) for seed in range(20)]
    assert len({(*swarm.options, *swarm.commands) for swarm in swarms}) > 10
    for option in job_options(NEWEST):
        assert 0 < sum(option in swarm.options for swarm in swarms) < len(swarms)


def test_requests_for_an_older_level_use_no_newer_options_or_commands():
    swarms = [Swarm(at_level(replace(DURABLE, seed=seed), 4)) for seed in range(20)]
    assert not any(
        "start.tenant" in swarm.options + swarm.favourites or c.SetRule in swarm.commands for swarm in swarms
    )


class Inner(NamedTuple):
    mode: Annotated[Literal["plain", "fancy"], bounds.NAME] = "plain"
    pause_ms: bounds.Duration = 0


class Novel(NamedTuple):
    name: bounds.Name
    is_loud: bounds.Flag = False
    inner: Annotated[Inner | None, bounds.NAME] = None


def test_values_for_a_new_record_type_are_generated_from_its_declaration_alone():
    options = options_of(Novel, NEWEST)
    assert options == ("is_loud", "inner.mode", "inner.pause_ms")
    drawn = build(Novel, options, lambda field: Values(Novel, {}).of(field, Stream(0)))
    assert (*options_in(drawn),) == options


def test_random_edit_keeps_the_tracking_name_in_the_arguments_of_a_job_enqueued_meanwhile():
    """The operation found no job in the store, so its later commands go to a job that the client
    has learned of since."""
    case = Case(voters=1, jobs=JobsKnobs(), ops=(Op(0, OpKind.SEND, 1),))
    cluster = build_cluster(case, Trace())
    cluster.run()
    job, *_ = cluster.jobs.current_store().jobs.values()
    client = cluster.clients[1]
    client.known_jobs[:] = [job.id]
    edit = DrawnRequests(client, case).drawn_command(c.EditJob, Stream(1, "edit"), None, [])
    assert (edit.job_id, name_in(edit.args)) == (job.id, job.spec.args)
