"""Every declared option and command is drawn by the clients of a cluster."""

from dataclasses import replace
from typing import Annotated, Literal, NamedTuple

import pytest

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import DrawnOp, OpKind, SendOp
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.cluster.stories.facts import name_in
from quorker_sim.runner.any_case import build as build_cluster
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.drawn_requests import DRAWN, ClientCommands, DrawnRequests
from quorker_sim.workloads.store_alone.commands import DrawnCommands
from quorker_sim.workloads.store_alone.declarations import job_options, options_in, options_of
from quorker_sim.workloads.store_alone.fitting import is_well_formed
from quorker_sim.world.randomness import Stream

DURABLE = Case(JobsOnCore(voters=1, jobs=JobsKnobs(durable_jobs=4)))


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
        requests.jobs(DrawnOp(0, OpKind.JOBS, 1))
        for number in range(20):
            requests.command(DrawnOp(0, OpKind.COMMAND, 1, draw=number))
    return commands


@pytest.mark.slow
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
    cluster = build_cluster(Case(JobsOnCore(voters=1)), Trace())
    cluster.run()
    client, subsets = cluster.clients[1], []
    for seed in range(20):
        drawn = ClientCommands(client, replace(DURABLE, seed=seed))
        drawn.store = JobStore(level=NEWEST)
        subsets.append(frozenset(name for _ in range(40) for name in options_in(drawn.record(c.NewJob))))
    assert len({*subsets}) > 10
    for option in job_options(NEWEST):
        assert 0 < sum(option in each for each in subsets) < len(subsets)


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
    values = DrawnCommands(JobStore(level=NEWEST), 0, has_model=False)
    assert {name for _ in range(200) for name in options_in(values.record(Novel))} == {*options}


def test_random_edit_keeps_the_name_by_which_the_oracles_know_a_job():
    case = Case(JobsOnCore(voters=1, ops=(SendOp(0, 1),)))
    cluster = build_cluster(case, Trace())
    cluster.run()
    job, *_ = cluster.jobs.current_store().jobs.values()
    client = cluster.clients[1]
    drawn = ClientCommands(client, case)
    drawn.prepare(Stream(1, "edit"), job.id)
    edit = drawn.command(c.EditJob, is_repeated=True)
    assert (edit.job_id, name_in(edit.args)) == (job.id, job.spec.args)
