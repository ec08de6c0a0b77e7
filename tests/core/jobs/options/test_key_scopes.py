"""From level 9 on, a unique key belongs to a group and a tenant, unless it is global."""

from itertools import permutations

import pytest

from quorker_core.jobs.commands.catalogue import (
    DeleteJob,
    EnqueueBatch,
    NewJob,
    RequeueJob,
    RestoreJob,
    StartOptions,
)
from quorker_core.jobs.commands.new_job import UNIQUE_HEADER
from quorker_core.jobs.queries.form import QueryError
from quorker_core.jobs.store import JobStore
from tests.support.lone_store import LoneStore


def of_old_client(task="t", tenant="", **fields):
    return NewJob(task, unique_key="k", start=StartOptions(tenant=tenant) if tenant else None, **fields)


def scoped(task="t", tenant="", group="", **fields):
    return of_old_client(task, tenant, headers=((UNIQUE_HEADER, group or task),), **fields)


def holder(lone, **filters):
    return lone.store.query("unique_key_holder", {"key": "k", **filters})


APART = (scoped(), scoped("other"), scoped(tenant="acme"), scoped(tenant="bakery"), scoped(group="g"))


@pytest.mark.parametrize(("level", "count"), [(8, 1), (9, len(APART))])
def test_tasks_and_tenants_have_their_own_keys_from_level_9_on(level, count):
    lone = LoneStore(level=level)
    ids = lone.enqueue(*APART)
    assert len({*ids}) == count
    assert lone.enqueue(*APART) == ids


def test_tasks_of_a_group_share_a_key_but_tenants_do_not():
    one, two, three = LoneStore().enqueue(scoped(group="g"), scoped("u", group="g"), scoped("u", "acme", "g"))
    assert one == two != three


@pytest.mark.parametrize("jobs", [*permutations([of_old_client(), scoped("other", "acme", "g")])])
def test_global_key_meets_a_scoped_key_in_either_order(jobs):
    assert len({*LoneStore().enqueue(*jobs)}) == 1


def test_global_key_gets_the_job_of_its_own_task_and_tenant_if_there_is_one():
    lone = LoneStore()
    jobs = scoped("a", "acme"), scoped("a", "bakery"), scoped("b", "bakery"), scoped("a", "cafe", "g")
    ids = lone.enqueue(*jobs)
    assert lone.enqueue(*[job._replace(headers=()) for job in jobs]) == ids


def test_key_that_was_taken_at_level_8_stays_global_until_its_job_ends():
    lone = LoneStore(level=8)
    (first,) = lone.enqueue(scoped())
    lone.raise_level(9)
    assert {*lone.enqueue(*APART)} == {first}
    lone.do(DeleteJob(first))
    assert not lone.store.unique_keys
    assert len({*lone.enqueue(*APART)}) == len(APART)


def test_scoped_keys_survive_a_snapshot_and_expire():
    lone = LoneStore()
    lone.enqueue(*[job._replace(unique_ms=10) for job in APART])
    restored = JobStore.restore(lone.store.snapshot().chunks())
    assert (restored.unique_keys, restored.state_bytes) == (lone.store.unique_keys, lone.store.state_bytes)
    lone.advance(10)
    lone.maintain()
    assert (len(lone.store.unique_keys), lone.store.unique_keys.size()) == (0, 0)


@pytest.mark.parametrize("command", [RestoreJob, RequeueJob])
def test_job_that_returns_takes_its_own_key_again(command):
    lone = LoneStore()
    (first,) = lone.enqueue(scoped(tenant="acme"))
    lone.do(DeleteJob(first))
    (other,) = lone.enqueue(scoped(tenant="bakery"))
    lone.do(command(first))
    assert (holder(lone, tenant="acme"), holder(lone, tenant="bakery")) == (first, other)


def test_debounced_job_frees_its_key_although_an_old_client_has_replaced_its_headers():
    lone = LoneStore()
    job = scoped(unique_ms=-1, delay_ms=1000)._replace(start=StartOptions(debounce=True))
    (first,) = lone.enqueue(job)
    assert [*lone.enqueue(job._replace(headers=()))] == [first]
    lone.do(DeleteJob(first))
    assert not lone.store.unique_keys


def test_batch_is_refused_only_for_a_key_that_it_meets():
    lone = LoneStore()
    lone.enqueue(scoped(tenant="acme"))
    assert lone.reply(EnqueueBatch("import", (of_old_client(),)))[1] == "key_held"
    assert lone.reply(EnqueueBatch("import", (scoped(tenant="acme"),)))[1] == "key_held"
    assert lone.reply(EnqueueBatch("import", (scoped(),), (scoped(),)))[1] == "key_held"
    assert lone.do(EnqueueBatch("import", (scoped(),), (scoped("callback"),)))


def test_query_asks_for_the_task_or_tenant_only_if_the_key_is_ambiguous():
    lone = LoneStore()
    (acme,) = lone.enqueue(scoped(tenant="acme"))
    assert (holder(lone), holder(lone, tenant="bakery"), holder(lone, task="u")) == (acme, None, None)
    (nobody,) = lone.enqueue(scoped())
    with pytest.raises(QueryError, match=r"tenants '' and 'acme'.*tenant='acme'"):
        holder(lone, task="t")
    (shared,) = lone.enqueue(scoped("u", group="g"))
    with pytest.raises(QueryError, match=r"tasks 'u' and 't'.*task='t'"):
        holder(lone, tenant="")
    assert [holder(lone, task=task, tenant="") for task in "tug"] == [nobody, shared, shared]


def test_query_for_a_tenant_does_not_return_the_global_key_of_another():
    lone = LoneStore(level=8)
    (acme,) = lone.enqueue(scoped(tenant="acme"))
    assert (holder(lone, tenant="acme"), holder(lone, tenant="bakery")) == (acme, None)
