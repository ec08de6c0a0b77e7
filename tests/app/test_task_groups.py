"""Tasks that are declared in a `TaskGroup`, without an App."""

from datetime import date

import pytest

from quorker import App, Filter, InvalidInput, NotConnected, TaskGroup, current_job
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import ConfigurationError

reports = TaskGroup("reports")


@reports.task
def first_day() -> date:
    return date(2027, 1, 1)


@reports.task
def year() -> int:
    return current_job.parent_result().year


@reports.task
def enqueue_more() -> list[int]:
    chained = first_day.call().then(year).enqueue()
    return reports.app.results([chained])


def group_with_cleanup(prefix, **defaults):
    group = TaskGroup(prefix, **defaults)

    @group.task
    def cleanup():
        return current_job.task, current_job.queue

    return group, cleanup


def test_prefixes_keep_tasks_of_the_same_name_apart(app, quorker):
    billing, of_billing = group_with_cleanup("billing", queue="money")
    users, of_users = group_with_cleanup("users")
    app.include(billing, users, billing)
    assert app.results([of_billing.enqueue(), of_users.enqueue()]) == [
        ["billing.cleanup", "money"],
        ["users.cleanup", "default"],
    ]


def test_including_a_group_fails_if_the_app_already_has_a_task_of_the_same_name(app):
    app.task(name="users.cleanup")(lambda: None)
    with pytest.raises(ConfigurationError, match=r"two tasks are called 'users\.cleanup'"):
        app.include(group_with_cleanup("users")[0])


def test_task_added_to_a_group_after_include_gets_the_defaults_and_filters_of_the_app():
    class Tagging(Filter):
        def enqueuing(self, call):
            seen.append(call.task)

    seen, group, app = [], TaskGroup(queue="mail"), App("shop", runs_in="thread", payload_bytes_max=100_000)
    app.include(group)
    app.add_filter(Tagging())

    @group.task(queue="urgent", name="send")
    def count(text):
        return len(text)

    with app.testing():
        assert count.enqueue("x" * 90_000).result() == 90_000
    assert (seen, app.tasks["send"].runs_in, app.task_queues) == (["send"], "thread", ("urgent", "default"))


def test_groups_declare_recurring_jobs(app):
    group = TaskGroup("billing", queue="money")

    @group.recurring(every="1h")
    def remind(): ...

    @group.recurring("0 3 * * *", id="nightly", args=[7])
    @group.task
    def close(days): ...

    app.include(group)
    assert list(app.declared) == ["billing.remind", "billing.nightly"]
    with app.testing() as quorker:
        assert quorker.run(days=1) == 25
        assert {job.queue for job in quorker.jobs()} == {"money"}


def test_task_group_included_in_two_apps_uses_the_app_that_is_connected():
    group, cleanup = group_with_cleanup("users")
    with pytest.raises(NotConnected, match=r"TaskGroup\('users'\) belongs to no app .* app\.include"):
        cleanup.enqueue()
    apps = [App("shop"), App("shop")]
    for app in apps:
        app.include(group)
    for app in apps:
        with app.testing() as quorker:
            cleanup.enqueue()
            assert (group.app, len(quorker.jobs())) == (app, 1)


def test_task_group_and_include_refuse_invalid_arguments_at_once(app):
    with pytest.raises(InvalidInput, match="prefix"):
        TaskGroup("my tasks")
    with pytest.raises(InvalidInput, match="timeout is 'soon'"):
        TaskGroup("users", timeout="soon")
    with pytest.raises(InvalidInput, match="takes a TaskGroup"):
        app.include("shop.billing")


@pytest.mark.slow
@pytest.mark.trio
async def test_worker_process_can_enqueue_a_group_task_if_a_factory_created_the_app(members):
    app, addresses = App("made by a factory"), dict(enumerate(free_addresses(3), 1))
    app.include(reports)
    apps = {node_id: App(app.name) for node_id in addresses}
    async with members(apps, addresses), app.connect(*addresses.values(), workers=2):
        assert await (await enqueue_more.aenqueue()).aresult() == [2027]
