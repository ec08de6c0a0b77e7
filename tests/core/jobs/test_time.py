"""Leases, locks and expiry use log time, schedules use wall time, and neither goes back."""

import pytest

from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.bounds import DURATION_MAX, INSTANT_MAX
from quorker_core.jobs.commands.catalogue import (
    AddToQueue,
    AddToSet,
    AnnounceServer,
    Command,
    CompleteJob,
    CreateJob,
    DeleteJob,
    EnqueueJobs,
    ExpireJob,
    ExpireRecords,
    ExpireSet,
    FetchNext,
    IncrementCounter,
    KeepAlive,
    Maintain,
    RemoveTimedOutServers,
    RenewFetched,
    RequeueFetched,
    RescheduleJob,
    SetJobState,
    TryLock,
    encode,
)
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.records.limits import StoreLimits
from tests.support.lone_store import FIRST_WT, LoneStore

pytestmark = pytest.mark.slow

HOUR = 3600 * 1000
DAY = 24 * HOUR


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


def fetched_job(lone: LoneStore, job_id: str = "a") -> int:
    """The token of a job fetched through the storage API."""
    lone.do(CreateJob(job_id, "t", b"", "default", (), 30 * DAY))
    lone.do(AddToQueue("default", job_id))
    return int(lone.do(FetchNext(("default",)))[2])


def test_log_time_and_wall_time_never_go_back_at_level_3() -> None:
    lone = LoneStore(level=3)
    lone.advance(1000)
    lone.do(IncrementCounter("k", 1))
    lone.lt, lone.wt = 0, 0
    lone.do(IncrementCounter("k", 1))
    assert (lone.store.lt, lone.store.wt) == (1000, FIRST_WT + 1000)


def test_wall_clock_an_hour_ahead_expires_no_lease_lock_or_session(lone: LoneStore) -> None:
    """A member with a fast clock could reclaim all jobs, steal locks and remove servers."""
    worker = lone.worker()
    (job_id,) = lone.enqueue()
    grant = lone.take_grant()
    token = fetched_job(lone)
    lone.do(TryLock("r", "alice", 100))
    lone.do(AnnounceServer("server", 1, ()))
    lone.wt += 1000 * DAY
    assert lone.maintain() == 0
    lone.do(Maintain(300_000))
    assert lone.do(RemoveTimedOutServers(1000)) == 0
    assert lone.do(TryLock("r", "bob", 100)) == 0
    assert lone.do(RenewFetched(token)) is True
    lone.do(CompleteJob(job_id, grant.token), worker)


def test_wall_clock_that_goes_back_does_not_delay_expiry(lone: LoneStore) -> None:
    session = lone.open(ttl_ms=1000)
    lone.wt -= HOUR
    lone.lt += 1000
    lone.maintain()
    assert session not in lone.store.sessions


def test_log_time_does_not_release_scheduled_jobs_at_level_3() -> None:
    lone = LoneStore(level=3)
    (job_id,) = lone.enqueue(NewJob("t", delay_ms=1000))
    lone.lt += HOUR
    lone.maintain()
    assert lone.state(job_id) == "Scheduled"


def test_renewal_never_shortens_a_lease(lone: LoneStore) -> None:
    """A renewal from a slow node must not overwrite a later one."""
    token = fetched_job(lone)
    lone.advance(1000)
    lone.do(RenewFetched(token))
    lone.lt = 0
    lone.do(RenewFetched(token))
    assert lone.store.leases[token].since_lt == 1000


def test_keep_alive_never_shortens_a_session(lone: LoneStore) -> None:
    session = lone.open(ttl_ms=1000)
    lone.advance(500)
    lone.do(KeepAlive(), session)
    lone.lt = 100
    lone.do(KeepAlive(), session)
    assert lone.store.sessions[session].expires_lt == 1500


def test_expiry_durations_in_commands_count_from_the_log_time_of_their_entry(lone: LoneStore) -> None:
    """This keeps a client from shortening or extending what other clients hold."""
    lone.advance(777)
    lone.do(CreateJob("a", "t", b"", "default", (), 100))
    lone.do(AddToSet("s", "v"))
    lone.do(ExpireSet("s", 100))
    assert lone.job("a").expires_lt == lone.store.collections.next_expiry() == 877


def test_resent_enqueue_fetch_and_lock_commands_take_effect_once(lone: LoneStore) -> None:
    """A client may retry after an unknown outcome."""
    session = lone.open()
    commands: list[tuple[int, Command]] = [
        (1, EnqueueJobs((NewJob("t"),))),
        (2, FetchNext(("default",))),
        (3, TryLock("r", "me", 1000)),
        (4, IncrementCounter("k", 1)),
    ]
    first = lone.group(session, 0, commands)
    assert lone.group(session, 0, commands) == first
    assert (len(lone.store.jobs), len(lone.store.leases), len(lone.store.locks)) == (1, 1, 1)
    assert lone.store.collections.counters.value("k") == 1


def test_finished_job_whose_lease_is_reclaimed_keeps_its_expiry_and_is_not_queued_again(
    lone: LoneStore,
) -> None:
    """A worker may crash between setting the final state and the acknowledgement."""
    token = fetched_job(lone)
    lone.do(SetJobState("a", "Succeeded", "", ()))
    lone.do(ExpireJob("a", DAY))
    lone.advance(300_000)
    lone.do(Maintain(300_000))
    assert token not in lone.store.leases
    assert lone.job("a").expires_lt == DAY
    assert lone.store.queues.tracked == {}
    lone.pass_time(DAY)
    assert lone.store.jobs == {}


def test_finished_job_requeued_by_its_fetcher_keeps_its_expiry(lone: LoneStore) -> None:
    """A client may return the job after a failed acknowledgement."""
    token = fetched_job(lone)
    lone.do(SetJobState("a", "Deleted", "", ()))
    lone.do(ExpireJob("a", DAY))
    assert lone.do(RequeueFetched(token)) == "ended"
    assert (lone.job("a").expires_lt, lone.store.queues.tracked) == (DAY, {})


def test_longest_durations_at_the_latest_instant_work(lone: LoneStore) -> None:
    """Otherwise a "never time out" setting would overflow on every member, at every restart."""
    lone.lt, lone.wt = INSTANT_MAX, INSTANT_MAX
    token = fetched_job(lone)
    longest = DURATION_MAX
    session = lone.worker(ttl_ms=DAY)
    lone.enqueue(NewJob("t", timeout_ms=longest, retention_ms=longest, unique_key="k", unique_ms=longest))
    grant = lone.take_grant()
    (later,) = lone.enqueue(NewJob("t", delay_ms=longest))
    lone.do(RescheduleJob(later, None, longest))
    for command in (
        Maintain(longest),
        RemoveTimedOutServers(longest),
        TryLock("r", "me", longest),
        ExpireJob("a", longest),
        IncrementCounter("k", 1, longest),
        RenewFetched(token),
        CompleteJob(grant.job_id, grant.token),
        DeleteJob(later),
    ):
        assert lone.reply(command)[0] == 0, command
    assert session in lone.store.sessions
    assert lone.maintain() == 0


def test_durations_out_of_bounds_are_refused(lone: LoneStore) -> None:
    """Decoding checks the range, whoever wrote the entry."""
    for wire in ([34, 2**62], [31, 2**63 - 1], [32, "r", "me", DURATION_MAX + 1], [5, "a", -1]):
        data = encode_entry(0, 0, [encode_group(0, 0, [(1, wire)])])
        assert lone.apply(data).replies[0][2][1] == "bad_command"


@pytest.mark.parametrize(("lt", "wt"), [(-1, 0), (0, -1), (INSTANT_MAX + 1, 0), (0, INSTANT_MAX + 1)])
def test_entry_with_a_time_out_of_bounds_has_no_effect(lone: LoneStore, lt: int, wt: int) -> None:
    before = (lone.store.lt, lone.store.wt)
    outcome = lone.apply(encode_entry(lt, wt, [encode_group(0, 0, [(1, encode(IncrementCounter("k", 1)))])]))
    assert (outcome.replies, len(outcome.faults)) == ([], 1)
    assert (lone.store.lt, lone.store.wt) == before
    assert lone.store.collections.counters.value("k") == 0


def test_idle_store_proposes_nothing(lone: LoneStore) -> None:
    lone.enqueue(NewJob("t", delay_ms=HOUR), NewJob("t"))
    fetched_job(lone)
    lone.open(ttl_ms=DAY)
    lone.do(TryLock("r", "me", HOUR))
    assert lone.store.due(lone.lt, lone.wt) == []
    assert lone.store.next_due() == (300_000, FIRST_WT + HOUR)


def test_empty_store_never_needs_maintenance(lone: LoneStore) -> None:
    assert lone.store.next_due() == (None, None)
    assert lone.store.due(2**50, 2**50) == []


def test_jobs_are_evicted_in_chunks() -> None:
    lone = LoneStore(StoreLimits(piece=10))
    for job_id in lone.enqueue(*[NewJob("t")] * 35):
        lone.do(DeleteJob(job_id))
    lone.advance(DAY)
    sizes: list[int] = []
    while due := lone.store.due(lone.lt, lone.wt):
        assert due == [[80]]
        before = len(lone.store.jobs)
        lone.apply(encode_entry(lone.lt, lone.wt, [encode_group(0, 0, [(0, due[0])])]))
        sizes.append(before - len(lone.store.jobs))
    assert sizes[:3] == [10, 10, 10]
    assert sum(sizes) == 35


def test_scheduled_jobs_are_released_in_order_and_in_chunks() -> None:
    lone = LoneStore(StoreLimits(piece=10), careful=False)
    ids = lone.enqueue(*[NewJob("t", delay_ms=1000 - number) for number in range(35)])
    lone.advance(1000)
    (due,) = lone.store.due(lone.lt, lone.wt)
    lone.apply(encode_entry(lone.lt, lone.wt, [encode_group(0, 0, [(0, due)])]))
    assert [lone.state(each) for each in ids].count("Enqueued") == 10
    lone.maintain()
    lone.worker(slots=35)
    lone.maintain()  # One entry grants only some of the jobs.
    assert [grant.job_id for grant in lone.take_grants()] == list(reversed(ids))


def test_sessions_expire_in_chunks() -> None:
    lone = LoneStore(StoreLimits(piece=4), careful=False)
    for number in range(10):
        lone.worker(slots=2, name=f"w{number}", ttl_ms=1000)
    lone.enqueue(*[NewJob("t")] * 20)
    lone.maintain()  # One entry grants only some of the jobs.
    lone.advance(1000)
    ((_, ids),) = lone.store.due(lone.lt, lone.wt)
    assert 1 <= len(ids) <= 4
    lone.maintain()
    assert lone.store.sessions == {}
    assert {job.state for job in lone.store.jobs.values()} == {"Enqueued"}


def test_jobs_of_a_crashed_worker_return_when_its_session_expires() -> None:
    """The jobs do not wait for the invisibility timeout."""
    lone = LoneStore(StoreLimits(invisibility_ms=HOUR))
    session = lone.open(ttl_ms=5000)
    lone.enqueue(NewJob("t"))
    lone.do(FetchNext(("default",)), session)
    lone.pass_time(5000)
    assert lone.do(FetchNext(("default",))) is not None


def test_job_that_kills_its_workers_does_not_block_others() -> None:
    """A job that is lost again goes to the tail, and finally to quarantine."""
    lone = LoneStore(StoreLimits(max_lost_deliveries=4))
    killer, harmless = lone.enqueue(NewJob("killer"), NewJob("harmless"))
    runs: list[str] = []
    for number in range(10):
        worker = lone.worker(ttl_ms=1000, name=f"w{number}")
        for grant in lone.take_grants():
            runs.append(grant.task)
            if grant.job_id == harmless:
                lone.do(CompleteJob(grant.job_id, grant.token), worker)
        lone.pass_time(1000)
    assert runs.index("harmless") <= 2
    assert runs.count("killer") == 4
    assert lone.state(killer) == "Quarantined"


def test_maintenance_returns_the_number_of_expired_rows(lone: LoneStore) -> None:
    lone.do(CreateJob("a", "t", b"", "default", (), 10))
    lone.do(AddToQueue("default", "a"))
    lone.do(AddToQueue("default", "a"))
    lone.enqueue(NewJob("t", unique_key="k", unique_ms=10))
    lone.do(TryLock("r", "me", 10))
    lone.do(IncrementCounter("k", 1, 10))
    lone.advance(10)
    assert lone.do(ExpireRecords()) == 1 + 2 + 1 + 1 + 1
    assert lone.do(ExpireRecords()) == 0
