"""Continuations: released when their parent meets their condition, deleted when it cannot."""

from collections.abc import Callable

import pytest

from quorker_core.jobs.commands.catalogue import (
    CompleteJob,
    CreateJob,
    DeleteJob,
    ExpireJob,
    FailJob,
    RequeueJob,
    SetJobState,
)
from quorker_core.jobs.commands.new_job import NewJob, RetryPolicy, grant_from_wire, grant_to_wire
from quorker_core.jobs.kernel.dispatch import held_grants
from quorker_core.jobs.records.limits import StoreLimits
from tests.support.lone_store import FIRST_WT, LoneStore

pytestmark = pytest.mark.slow

DAY = 24 * 3600 * 1000
CONDITIONS = ("success", "failure", "any", "deleted")


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore(StoreLimits(max_lost_deliveries=1))


def family(lone: LoneStore) -> tuple[str, dict[str, str]]:
    """A parent on its own queue, and a child for every condition."""
    parent, *children = lone.enqueue(
        NewJob("parent", queue="parents", retry=RetryPolicy(0)),
        *[NewJob("child", parent_id="#0", on=on) for on in CONDITIONS],  # type: ignore[arg-type]  # the conditions are valid literals
    )
    return parent, dict(zip(CONDITIONS, children, strict=True))


def succeed(lone: LoneStore, parent: str) -> None:
    worker = lone.worker("parents", ttl_ms=1000)
    lone.do(CompleteJob(parent, lone.take_grant().token), worker)


def fail(lone: LoneStore, parent: str) -> None:
    worker = lone.worker("parents", ttl_ms=1000)
    lone.do(FailJob(parent, lone.take_grant().token, "", "", ""), worker)


def delete(lone: LoneStore, parent: str) -> None:
    lone.do(DeleteJob(parent))


def quarantine(lone: LoneStore, parent: str) -> None:
    lone.worker("parents", ttl_ms=1000)
    lone.pass_time(1000)
    assert lone.state(parent) == "Quarantined"


def finish_by_storage_api(lone: LoneStore, parent: str) -> None:
    lone.do(SetJobState(parent, "Succeeded", "", ()))


ENDS: list[tuple[Callable[[LoneStore, str], None], str]] = [
    (succeed, "Enqueued Deleted Enqueued Deleted"),
    (fail, "Awaiting Enqueued Enqueued Awaiting"),
    (delete, "Deleted Deleted Enqueued Enqueued"),
    (quarantine, "Awaiting Enqueued Enqueued Awaiting"),
    (finish_by_storage_api, "Enqueued Deleted Enqueued Deleted"),
]


@pytest.mark.parametrize(("end", "states"), ENDS)
def test_each_final_state_of_a_parent_has_the_right_effect_on_each_kind_of_continuation(
    lone: LoneStore, end: Callable[[LoneStore, str], None], states: str
) -> None:
    parent, children = family(lone)
    assert {lone.state(child) for child in children.values()} == {"Awaiting"}
    end(lone, parent)
    assert [lone.state(child) for child in children.values()] == states.split()


@pytest.mark.parametrize(("end", "states"), ENDS)
def test_child_of_a_finished_parent_is_resolved_at_once(
    lone: LoneStore, end: Callable[[LoneStore, str], None], states: str
) -> None:
    parent, _ = family(lone)
    end(lone, parent)
    late = lone.enqueue(*[NewJob("late", parent_id=parent, on=on) for on in CONDITIONS])  # type: ignore[arg-type]  # the conditions are valid literals
    assert [lone.state(child) for child in late] == states.split()


def test_children_start_in_the_entry_that_finishes_their_parent(lone: LoneStore) -> None:
    worker = lone.worker(slots=2)
    parent, child = lone.enqueue(NewJob("parent"), NewJob("child", parent_id="#0"))
    lone.do(CompleteJob(parent, lone.take_grant().token), worker)
    assert lone.take_grant().job_id == child
    assert [record.name for record in lone.job(child).states] == ["Awaiting", "Enqueued", "Processing"]


def test_grant_of_a_continuation_names_its_parent(lone: LoneStore) -> None:
    """This holds even if the command named the parent by position, and if the grant is sent
    again."""
    worker = lone.worker("default", slots=2)
    parent, child = lone.enqueue(NewJob("parent"), NewJob("child", parent_id="#0"))
    first = lone.take_grant()
    assert (first.job_id, first.parent_id) == (parent, "")
    lone.do(CompleteJob(parent, first.token), worker)
    second = lone.take_grant()
    assert (second.job_id, second.parent_id) == (child, parent)
    assert held_grants(lone.store, lone.store.sessions[worker]) == [second]
    assert grant_from_wire(grant_to_wire(second)) == second


def test_delay_of_a_continuation_counts_from_the_end_of_its_parent(lone: LoneStore) -> None:
    parent, child = lone.enqueue(
        NewJob("parent", queue="parents"), NewJob("child", parent_id="#0", delay_ms=500)
    )
    lone.advance(100)
    succeed(lone, parent)
    assert (lone.state(child), lone.job(child).due_wt) == ("Scheduled", FIRST_WT + 600)


def test_chain_can_be_enqueued_in_one_command(lone: LoneStore) -> None:
    worker = lone.worker()
    ids = lone.enqueue(NewJob("a"), NewJob("b", parent_id="#0"), NewJob("c", parent_id="#1"))
    order: list[str] = []
    for _ in ids:
        grant = lone.take_grant()
        order.append(grant.job_id)
        lone.do(CompleteJob(grant.job_id, grant.token), worker)
    assert order == list(ids)


def test_deleting_the_first_job_deletes_the_chain(lone: LoneStore) -> None:
    ids = lone.enqueue(NewJob("a"), *[NewJob("b", parent_id=f"#{number}") for number in range(5)])
    lone.do(DeleteJob(ids[0]))
    assert {lone.state(each) for each in ids} == {"Deleted"}


def test_success_continuation_runs_if_a_failed_parent_is_requeued_and_succeeds(lone: LoneStore) -> None:
    parent, children = family(lone)
    fail(lone, parent)
    lone.do(RequeueJob(parent))
    grant = lone.take_grant()
    lone.do(CompleteJob(parent, grant.token))
    assert lone.state(children["success"]) == "Enqueued"
    assert lone.state(children["deleted"]) == "Deleted"


def test_eviction_of_a_failed_parent_deletes_waiting_children_at_level_3() -> None:
    lone = LoneStore(level=3)
    parent, children = family(lone)
    fail(lone, parent)
    lone.pass_time(7 * DAY)
    assert parent not in lone.store.jobs
    assert lone.state(children["success"]) == lone.state(children["deleted"]) == "Deleted"
    assert lone.store.continuations.children == {}


def test_eviction_of_a_parent_that_never_ran_deletes_its_child(lone: LoneStore) -> None:
    lone.do(CreateJob("parent", "t", b"", "default", (), 10**9))
    (child,) = lone.enqueue(NewJob("child", parent_id="parent"))
    lone.do(ExpireJob("parent", 10))
    lone.pass_time(10)
    assert lone.state(child) == "Deleted"


def test_waiting_child_can_be_requeued_or_deleted(lone: LoneStore) -> None:
    parent, children = family(lone)
    lone.do(RequeueJob(children["success"]))
    lone.do(DeleteJob(children["any"]))
    succeed(lone, parent)
    assert lone.state(children["success"]) == "Enqueued"
    assert lone.state(children["any"]) == "Deleted"
    assert lone.store.queues["default"].length == 1


def test_many_continuations_are_released_in_chunks() -> None:
    lone = LoneStore(StoreLimits(piece=10))
    parent, *children = lone.enqueue(NewJob("p", queue="parents"), *[NewJob("c", parent_id="#0")] * 35)
    succeed(lone, parent)
    assert [lone.state(child) for child in children].count("Enqueued") == 10
    assert list(lone.store.unresolved) == [parent]
    lone.maintain()
    assert {lone.state(child) for child in children} == {"Enqueued"}
    assert lone.store.unresolved == {}


def test_long_chain_is_deleted_in_chunks_without_recursion() -> None:
    lone = LoneStore(StoreLimits(piece=7), careful=False)
    ids = lone.enqueue(NewJob("a"), *[NewJob("b", parent_id=f"#{number}") for number in range(900)])
    lone.do(DeleteJob(ids[0]))
    assert lone.state(ids[20]) == "Awaiting"
    lone.maintain()
    assert {lone.state(each) for each in ids} == {"Deleted"}


def test_parent_is_evicted_only_after_all_its_children_are_resolved_at_level_3() -> None:
    lone = LoneStore(StoreLimits(piece=5, succeeded_ttl_ms=0), level=3)
    parent, *children = lone.enqueue(NewJob("p", queue="parents"), *[NewJob("c", parent_id="#0")] * 30)
    succeed(lone, parent)
    lone.pass_time(10)
    assert parent not in lone.store.jobs
    assert {lone.state(child) for child in children} == {"Enqueued"}


def test_requeued_parent_keeps_its_unresolved_children_waiting() -> None:
    lone = LoneStore(StoreLimits(piece=5))
    parent, *children = lone.enqueue(NewJob("p", queue="parents"), *[NewJob("c", parent_id="#0")] * 20)
    succeed(lone, parent)
    lone.do(RequeueJob(parent))
    lone.maintain()
    states = [lone.state(child) for child in children]
    assert states.count("Awaiting") > 0
    assert lone.store.unresolved == {}


def test_child_is_deleted_if_the_unique_key_of_its_parent_belongs_to_an_evicted_job(lone: LoneStore) -> None:
    spec = NewJob("p", unique_key="k", unique_ms=3 * DAY)
    (first,) = lone.enqueue(spec)
    lone.do(DeleteJob(first))
    lone.pass_time(DAY)
    again, child = lone.enqueue(spec, NewJob("c", parent_id="#0"))
    assert again == first
    assert lone.state(child) == "Deleted"


def test_continuation_set_to_awaiting_again_is_resolved_again(lone: LoneStore) -> None:
    parent, children = family(lone)
    succeed(lone, parent)
    lone.do(SetJobState(children["success"], "Awaiting", "", ()))
    assert lone.state(children["success"]) == "Enqueued"


def test_expired_continuation_that_is_deleted_with_its_parent_gets_a_new_retention(lone: LoneStore) -> None:
    lone.do(CreateJob("parent", "task", b"", "default", (), 10))
    (child,) = lone.enqueue(NewJob("child", parent_id="parent"))
    lone.do(ExpireJob(child, 20))
    lone.pass_time(20)
    assert ("parent" in lone.store.jobs, lone.state(child)) == (False, "Deleted")
