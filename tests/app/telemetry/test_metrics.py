"""/metrics of real members and workers, read by the parser of `prometheus-client`."""

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from quorker import NO_RETRY, App, JobFailed, Retry
from quorker.members.loopback_addresses import free_addresses
from quorker.telemetry import messaging, metrics
from quorker.telemetry.metrics import Metric
from quorker_jepsen_like.waiting import poll

Scraping = Callable[[str], Awaitable[Any]]

EVERY_METRIC = [
    each for module in (metrics, messaging) for each in vars(module).values() if isinstance(each, Metric)
]


def shop() -> App:
    app = App("shop")

    @app.task(queue="mail")
    async def send(user: int) -> int:
        return user

    @app.task(retry=NO_RETRY)
    async def charge(order: int) -> None:
        raise ValueError("no money")

    @app.task(retry=Retry(1, delays=[0]))
    async def retried() -> None:
        raise ValueError("again")

    @app.task(timeout=0.05, retry=NO_RETRY)
    async def slow() -> None:
        import trio

        await trio.sleep_forever()

    return app


async def run_all(app: App) -> None:
    """Three jobs succeed, three fail, one of them in two attempts."""
    for user in range(3):
        assert await (await app.tasks["send"].aenqueue(user)).aresult() == user
    for name, args in (("charge", (1,)), ("retried", ()), ("slow", ())):
        with pytest.raises(JobFailed):
            await (await app.tasks[name].aenqueue(*args)).aresult()


@pytest.mark.trio
async def test_metrics_count_enqueued_jobs_finished_jobs_and_failed_attempts(
    tmp_path: Path, scrape: Scraping
) -> None:
    (address,) = free_addresses(1)
    app = shop()
    async with app.node(tmp_path, profile="fast", workers=2, http=address):
        await run_all(app)
        found = await scrape(address)
    assert found("quorker_jobs_enqueued_total", queue="mail") == 3
    assert found("quorker_jobs_enqueued_total", queue="default") == 3
    assert found("quorker_jobs_ended_total", queue="mail", task="send", state="Succeeded") == 3
    assert found("quorker_jobs_ended_total", state="Failed") == 3
    assert found("quorker_attempts_failed_total", task="retried", reason="error") == 2
    assert found("quorker_attempts_failed_total", task="slow", reason="timeout") == 1
    assert found("quorker_jobs", state="Succeeded") == 3
    assert found("quorker_job_wait_duration_seconds_count", queue="default") == 4
    assert found("messaging_client_sent_messages_total") == 6
    assert found("messaging_client_consumed_messages_total") == 7
    assert found("messaging_process_duration_seconds_count") == 7
    assert found("quorker_worker_slots") == 2


@pytest.mark.trio
async def test_metrics_show_whether_a_queue_is_paused_and_how_long_its_oldest_job_has_waited(
    tmp_path: Path, scrape: Scraping
) -> None:
    (address,) = free_addresses(1)
    app = shop()
    async with app.node(tmp_path, profile="fast", workers=0, http=address):
        await app.tasks["charge"].using(delay=3600).aenqueue(1)
        await app.tasks["send"].aenqueue(1)
        await app.queues.apause("mail")
        found = await scrape(address)
    assert found("quorker_queue_waiting_jobs", queue="mail") == 1
    assert found("quorker_queue_paused", queue="mail") == 1
    assert found("quorker_finding_subjects", code="queue_paused", subject="mail") == 1
    assert 0 < found("quorker_queue_oldest_waiting_age_seconds", queue="mail") < 60
    assert found("quorker_queue_oldest_waiting_age_seconds", queue="default") == 0
    assert found("quorker_jobs", state="Scheduled") == 1


@pytest.mark.trio
async def test_restarted_member_does_not_count_earlier_jobs_again(tmp_path: Path, scrape: Scraping) -> None:
    (address,) = free_addresses(1)
    app = shop()
    async with app.node(tmp_path, profile="fast", workers=2):
        await run_all(app)
    async with app.node(tmp_path, profile="fast", workers=2, http=address):
        await (await app.tasks["send"].aenqueue(7)).aresult()
        found = await scrape(address)
    assert found("quorker_jobs", state="Succeeded") == 4
    assert found("quorker_jobs_enqueued_total") == 1
    assert found("quorker_jobs_ended_total") == 1


@pytest.mark.slow
@pytest.mark.trio
async def test_only_the_leader_exports_the_numbers_of_stored_jobs(tmp_path: Path, scrape: Scraping) -> None:
    listening, http = free_addresses(3), free_addresses(3)
    members = dict(enumerate(listening, 1))
    app = shop()
    async with AsyncExitStack() as stack:
        for node, address in members.items():
            options: dict[str, Any] = {"node_id": node, "listen": address, "members": members}
            opening = (app if node == 3 else shop()).node(
                tmp_path / str(node),
                profile="fast",
                workers=1,
                http=http[node - 1],
                rejoin_if_empty=False,
                **options,
            )
            await stack.enter_async_context(opening)
        await run_all(app)

        async def all_connected() -> Any:
            found = [await scrape(address) for address in http]
            return found if sum(each("quorker_raft_peer_connected") for each in found) == 6 else None

        found = await poll(all_connected, "three connected members")
    leaders = [each("quorker_raft_is_leader") for each in found]
    assert sorted(leaders) == [0, 0, 1]
    assert ["quorker_jobs" in each.families for each in found] == [bool(each) for each in leaders]
    assert [each("quorker_raft_has_leader") for each in found] == [1, 1, 1]
    assert sum(each("quorker_jobs_ended_total") for each in found) == 6
    assert found[leaders.index(1)]("quorker_raft_commit_duration_seconds_count") > 0
    shown = {name for each in found for name in each.families}
    wanted = {each.name.removesuffix("_total") for each in EVERY_METRIC}
    # A healthy cluster has no subjects, and this one has no TLS.
    wanted = {name for name in wanted if "outbox" not in name}  # This app has no outbox.
    assert wanted - {"quorker_finding_subjects", "quorker_certificate_expiry_timestamp_seconds"} <= shown


@pytest.mark.trio
async def test_worker_that_is_not_a_member_exports_its_own_metrics(tmp_path: Path, scrape: Scraping) -> None:
    (address,) = free_addresses(1)
    app = shop()
    async with (
        shop().node(tmp_path, profile="fast", workers=0) as node,
        app.connect(node.address, workers=3, http=address),
    ):
        await run_all(app)
        found = await scrape(address)
    assert found("quorker_worker_slots") == 3
    assert found("quorker_worker_busy_slots") == 0
    assert found("quorker_connected") == 1
    assert found("messaging_client_consumed_messages_total", messaging_destination_name="mail") == 3
    assert found("messaging_client_operation_duration_seconds_count", error_type="") == 6
    assert found("quorker_build_info") == 1
    ended = [each for each in found.samples if each.name == "quorker_worker_processes_ended_total"]
    assert {"labels": {"reason": "died"}, "value": 0} in [
        {"labels": each.labels, "value": each.value} for each in ended
    ]
    assert "quorker_jobs" not in found.families
