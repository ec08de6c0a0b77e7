"""Turns and quotas of tenants, ordered keys, debounce, and rules that change at run time.

A careful `LoneStore` also checks after every entry that a restored snapshot decides alike.
"""

from collections import Counter
from functools import partial
from itertools import islice

import pytest

from quorker_core.errors import Rejected
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.kernel import dispatch
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records.jobs import job_id_of
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.tenants import handlers as run_rules
from quorker_core.jobs.tenants.limiters import Limiter
from tests.support.drawn_logs import drawn_log
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow


@pytest.fixture
def lone():
    return LoneStore()


def job(tenant="", key="", **rules):
    return c.NewJob("task", start=c.StartOptions(key, tenant=tenant, **rules) if tenant or key else None)


def ordered(key="k", how="hold", **fields):
    return job(key=key, ordered=how)._replace(**fields)


def debounced(number, wait_ms=5_000, tenant=""):
    rules = c.StartOptions(tenant=tenant, debounce=True, debounce_max_ms=60_000)
    return c.NewJob(
        "task", b"%d" % number, delay_ms=wait_ms, unique_key="u", unique_ms=UNTIL_START, start=rules
    )


def complete(lone, *grants):
    lone.entry(*[(0, c.CompleteJob(each.job_id, each.token)) for each in grants])


def fail(lone, grant, **how):
    lone.do(c.FailJob(grant.job_id, grant.token, "Error", "why", "", **how))


def run(lone, count):
    """Complete jobs one by one, and return their grants."""
    grants = []
    for _ in range(count):
        lone.pass_time(1)
        grants.append(lone.take_grant())
        complete(lone, grants[-1])
    return grants


def tenants_of(grants):
    return "".join(each.tenant or "-" for each in grants)


# Turns --------------------------------------------------------------------------------------------

KINDS = {
    "no key": lambda tenant, _: job(tenant),
    "shared rate": lambda tenant, _: job(tenant, "api", rate=1, rate_ms=1),
    "own ordered keys": lambda tenant, number: job(tenant, f"{tenant}/{number}", ordered="hold"),
}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("large", "small"), [("a", "b"), ("", "b"), ("a", "")])
def test_job_of_a_small_tenant_starts_first_or_second_despite_a_large_backlog(lone, kind, large, small):
    lone.enqueue(*[KINDS[kind](large, number) for number in range(5)])
    (wanted,) = lone.enqueue(KINDS[kind](small, 0))
    lone.worker()
    assert wanted in [each.job_id for each in run(lone, 2)]


@pytest.mark.parametrize("kind", KINDS)
def test_changed_tenant_weight_applies_to_jobs_that_already_wait(lone, kind):
    lone.enqueue(*[KINDS[kind](tenant, number) for tenant in "ab" for number in range(7)])
    lone.do(c.SetRule("tenant", "b", weight=3))
    lone.worker()
    assert tenants_of(run(lone, 8)) == "bbabbbab"


def test_tenant_with_slow_jobs_takes_only_its_share_of_worker_slots():
    lone = LoneStore(careful=False)
    lone.enqueue(*[job("slow")] * 40, *[job("quick")] * 40)
    lone.worker(slots=20)
    for _ in range(3):
        complete(lone, *[each for each in lone.take_grants() if each.tenant == "quick"])
        assert [row["running"] for row in lone.store.query("tenants", {})["rows"]] == [10, 10]


@pytest.mark.parametrize("rules", [{}, {"key": "k", "limit": 1}])
def test_tenant_that_keeps_enqueueing_single_jobs_does_not_starve_other_tenants(lone, rules):
    lone.do(c.SetRule("tenant", "a", weight=3))
    lone.enqueue(*[job(**rules)] * 3, job("a", **rules))
    lone.worker()
    grants = []
    for _ in range(4):
        lone.enqueue(job("a", **rules))
        grants += run(lone, 1)
    assert tenants_of(grants) == "aa-a"


def test_priority_overrides_fairness_between_tenants_and_no_worker_slot_stays_idle(lone):
    lone.enqueue(job("b"), *[job("a")._replace(priority=1)] * 3)
    lone.worker(slots=4)
    grants = lone.take_grants()
    assert tenants_of(grants) == "aaab"
    complete(lone, *grants)
    assert lone.store.query("tenants", {}) == {"rows": [], "total": 0}
    assert lone.store.queues.tenants.bytes == 0


def test_concurrency_of_a_tenant_spans_queues_and_keys(lone):
    lone.do(c.SetRule("tenant", "*", concurrency=1))
    ids = lone.enqueue(
        job("a"), job("a")._replace(queue="other"), job("a", "k", limit=9), job("b", "k", limit=9)
    )
    lone.worker("default", "other", slots=9)
    assert tenants_of(lone.take_grants()) == "ab"
    assert lone.store.query("job_details", {"job_id": ids[1]})["waits_for_limit"]
    assert lone.store.query("tenant", {"name": "a"})["waiting_since_wt"] == lone.wt
    lone.do(c.SetRule("tenant", "a", concurrency=3))
    assert tenants_of(lone.take_grants()) == "aa"


# Quotas -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("part", ["jobs", "callbacks"])
def test_debounced_job_in_a_batch_counts_against_the_quota_of_its_tenant(lone, part):
    debounced = c.NewJob("task", unique_key="key", start=c.StartOptions(tenant="a", debounce=True))
    lone.enqueue(debounced)
    (holder,) = lone.enqueue(c.NewJob("task", unique_key="key"))
    lone.do(c.DeleteJobs((holder,)))  # The key is now free, but the debounced job still waits.
    lone.do(c.SetRule("tenant", "a", waiting_max=1))
    batch = c.EnqueueBatch(**{"name": "batch", "jobs": (), part: (debounced,)})
    assert lone.reply(batch)[:2] == (1, "over_quota")


def test_exceeded_quota_refuses_the_whole_command_but_allows_retries_and_debounced_calls(lone):
    lone.do(c.SetRule("tenant", "a", waiting_max=1))
    lone.worker()
    lone.enqueue(job("a"))
    lone.enqueue(debounced(1, tenant="a"), debounced(2, tenant="a"))
    lone.enqueue(debounced(3, tenant="a"))
    for command in (c.EnqueueJobs, c.EnqueueFollowUps, partial(c.EnqueueBatch, "batch")):
        assert lone.reply(command(jobs=(job("b"), job("a"))))[1] == "over_quota"
    fail(lone, lone.take_grant(), delay_ms=0)
    assert (lone.take_grant().attempt, len(lone.store.jobs)) == (2, 2)
    assert lone.store.query("tenants", {"at_quota": True})["total"] == 1


@pytest.mark.parametrize("limits", [StoreLimits(max_jobs=20), StoreLimits(max_state_bytes=50_000)])
def test_store_that_one_tenant_has_filled_still_accepts_jobs_of_other_tenants(limits):
    lone = LoneStore(limits, careful=False)
    replies = [lone.reply(c.EnqueueJobs((job("a"),))) for _ in range(100)]
    assert {reply[1] for reply in replies if reply[0]} == {"over_quota"}
    assert len(lone.enqueue(job("b"), job())) == 2


# Order --------------------------------------------------------------------------------------------


def test_first_ordered_job_stays_first_through_delay_retry_and_lost_worker(lone):
    first, second = lone.enqueue(ordered(delay_ms=5), ordered(priority=9, queue="other"))
    lone.worker("other", "default", slots=2)
    assert lone.store.query("job_details", {"job_id": second})["behind"] == first
    lone.pass_time(5)
    fail(lone, lone.take_grant(), delay_ms=5)
    lone.pass_time(5)
    assert lone.take_grant().job_id == first
    lone.pass_time(70_000)
    lone.worker("other", "default", slots=2)
    assert [each.job_id for each in run(lone, 2)] == [first, second]
    assert lone.store.ordered_keys.size() == 0


@pytest.mark.parametrize(("command", "following"), [(c.RequeueJob, 0), (c.DeleteJob, 1)])
def test_failed_ordered_job_blocks_only_its_own_key_and_is_not_evicted(lone, command, following):
    ids = lone.enqueue(ordered(), ordered(), ordered("other"))
    lone.worker()
    fail(lone, lone.take_grant(), final=True)
    assert run(lone, 1)[0].job_id == ids[2]
    lone.pass_time(2 * lone.store.limits.failed_ttl_ms)
    lone.worker(slots=2)
    (held,) = lone.store.query("held_keys", {})["rows"]
    assert (held["key"], held["job_id"], held["waiting"], lone.take_grants()) == ("k", ids[0], 1, [])
    lone.do(command(ids[0]))
    assert lone.take_grant().job_id == ids[following]
    assert lone.store.query("held_keys", {})["total"] == 0


def test_requeued_ordered_job_goes_last_in_its_key_followed_by_its_continuation(lone):
    each = ordered(how="continue")
    parent, child, other = lone.enqueue(each, each._replace(parent_id="#0"), each)
    lone.worker(slots=3)
    fail(lone, lone.take_grant(), final=True)
    lone.do(c.RequeueJob(parent))
    assert [each.job_id for each in run(lone, 3)] == [other, parent, child]


# Debounce -----------------------------------------------------------------------------------------


def test_debounced_enqueues_every_second_give_one_run_a_minute():
    lone = LoneStore(careful=False)
    session = lone.worker(slots=20)
    for second in range(600):
        lone.enqueue(debounced(second), session=session)
        lone.pass_time(1_000)
    assert [int(each.args) for each in lone.take_grants()] == [*range(59, 600, 60)]
    assert {len(each.states) for each in lone.store.jobs.values()} == {4}


def test_full_store_refuses_a_debounced_call_with_newer_arguments():
    lone = LoneStore(StoreLimits(max_state_bytes=100))
    (first,) = lone.enqueue(debounced(1))
    assert lone.reply(c.EnqueueJobs((debounced(22),)))[1] == "store_full"
    assert lone.job(first).spec.args == b"1"


def test_debounce_without_a_delay_only_replaces_the_waiting_call(lone):
    first, _, again = lone.enqueue(
        debounced(1, 0), job(), debounced(22, 0)._replace(headers=(("user", "b"),))
    )
    lone.worker()
    grant = lone.take_grant()
    assert (again, grant.args, grant.headers) == (first, b"22", (("user", "b"),))
    assert lone.enqueue(debounced(3, 0)) != (first,)


@pytest.mark.parametrize(
    "change",
    [{"task": "other"}, {"queue": "other"}, {"start": None}, {"start": debounced(0, tenant="b").start}],
)
def test_debounce_does_not_merge_with_a_different_kind_of_job_that_holds_the_key(lone, change):
    ids = lone.enqueue(debounced(1)._replace(**change), debounced(2), debounced(3))
    assert [lone.job(each).spec.args for each in ids] == [b"1", b"3", b"3"]


def with_rules(spec, **rules):
    return spec._replace(start=spec.start._replace(**rules))


def test_debounced_call_does_not_overtake_a_job_of_its_ordered_key(lone):
    saves = [with_rules(debounced(number, 0), key="k", ordered="hold") for number in (1, 2, 3)]
    lone.enqueue(saves[0], ordered(args=b"remove"), saves[1], saves[2])
    lone.worker()
    assert [each.args for each in run(lone, 3)] == [b"1", b"remove", b"3"]


def test_debounced_calls_of_two_tenants_make_one_job_each(lone):
    lone.do(c.SetRule("tenant", "*", waiting_max=1))
    ids = lone.enqueue(*[debounced(number, tenant="ab"[number % 2]) for number in range(6)])
    assert [lone.job(each).spec.args for each in dict.fromkeys(ids)] == [b"4", b"5"]
    again = c.EnqueueUnique((debounced(6, tenant="a"), debounced(7, tenant="c")))
    assert lone.do(again)[1] == (True, False)


@pytest.mark.parametrize("window_ms", [0, 60_000])
def test_debounced_and_other_unique_jobs_do_not_replace_each_other(lone, window_ms):
    once = c.NewJob("task", b"once", unique_key="u", unique_ms=window_ms)
    first, own, last, repeated = lone.enqueue(debounced(1), once, debounced(2), once)
    assert first == last != own == repeated
    assert lone.enqueue(with_rules(debounced(3), tenant="other"), once)[1] == own


@pytest.mark.parametrize(("first_wait_ms", "within_ms"), [(0, 10_000), (0, 0), (30_000, 10_000)])
def test_debounced_job_expires_like_its_last_call(lone, first_wait_ms, within_ms):
    (job_id,) = lone.enqueue(with_rules(debounced(1, first_wait_ms), within_ms=10_000))
    lone.pass_time(9_000)
    lone.enqueue(with_rules(debounced(2, 0), within_ms=within_ms))
    lone.pass_time(max(9_000, first_wait_ms))
    assert lone.state(job_id) == "Enqueued"
    lone.pass_time(2_000)
    assert lone.state(job_id) == ("Deleted" if within_ms else "Enqueued")


# Rules at run time --------------------------------------------------------------------------------


def test_rule_for_a_limit_key_overrides_the_rule_for_its_group_which_overrides_job_options(lone):
    lone.enqueue(*[job(name, f"export/{name}", limit=1) for name in "aaaabbbb"])
    lone.worker(slots=9)
    lone.do(c.SetRule("limit", "export/a", concurrency=2))
    lone.do(c.SetRule("limit", "export", concurrency=3))
    assert Counter(tenants_of(lone.take_grants())) == {"a": 2, "b": 3}
    assert [lone.do(c.SetRule("limit", "export/a", reset=True)) for _ in range(2)] == [True, False]
    assert lone.take_grant().tenant == "a"
    assert [row["name"] for row in lone.store.query("rules", {"kind": "limit"})["rows"]] == ["export"]
    assert lone.store.query("rule", {"kind": "limit", "name": "export"})["is_used"]


def test_changed_rate_applies_to_the_backlog_at_once(lone):
    lone.enqueue(*[job(key="api", rate=1, rate_ms=3_600_000)] * 4)
    lone.worker(slots=9)
    lone.do(c.SetRule("limit", "api", rate=1, rate_ms=10))
    lone.pass_time(9)
    assert len(lone.take_grants()) == 2
    lone.pass_time(1)
    assert len(lone.take_grants()) == 1


@pytest.mark.parametrize(("kind", "name"), [("limit", "g"), ("tenant", "*")])
def test_rule_for_many_keys_takes_effect_at_once_and_is_stored_in_chunks(lone, monkeypatch, kind, name):
    monkeypatch.setattr(run_rules, "SWEPT_MAX", 2)
    monkeypatch.setattr(dispatch, "TOKENS_PER_EMPTY_POP", 40_000)
    lone.enqueue(*[job(each, f"g/{each}", limit=9) for each in "abcde" * 2])
    lone.worker(slots=5)
    assert tenants_of(lone.take_grants()) == "abcde"
    lone.do(c.SetRule(kind, name, concurrency=1))
    lone.worker(slots=5)
    assert lone.store.queues.to_dispatch, "one entry updates a bounded number of rules"
    lone.maintain()
    assert not lone.take_grants()
    lone.do(c.SetRule(kind, name, concurrency=2))
    assert tenants_of(lone.take_grants()) == "ab"
    assert lone.maintain() == 2
    assert tenants_of(lone.take_grants()) == "cde"


@pytest.mark.parametrize(
    "command",
    [
        c.SetRule("tenant", "a", paused=True),
        c.SetRule("tenant", "a" * 201, weight=1),
        c.SetRule("limit", "k", weight=2),
        c.SetRule("limit", "k", rate=5),
        c.SetRule("limit", "k", burst=5),
        c.EnqueueJobs((job("*"),)),
        c.EnqueueJobs((job("a", ordered="hold"),)),
    ],
)
def test_wrong_rules_are_refused(lone, command):
    assert lone.reply(command)[1] == "bad_command"
    assert not lone.store.run_rules


def test_number_of_rules_is_bounded(lone, monkeypatch):
    monkeypatch.setattr(run_rules, "RULES_MAX", 1)
    lone.do(c.SetRule("limit", "a", paused=True))
    with pytest.raises(Rejected, match="reset one first"):
        lone.do(c.SetRule("limit", "b", paused=True))
    assert lone.do(c.SetRule("limit", "a", concurrency=2))


def test_format_level_4_refuses_the_tenant_ordered_and_debounce_options():
    lone = LoneStore(level=4)
    assert {lone.reply(c.EnqueueJobs((each,)))[1] for each in (job("a"), ordered(), debounced(1))} == {
        "bad_command"
    }


# All together -------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(3))
def test_snapshot_that_is_read_slowly_shows_no_later_change(seed):
    store, readers = JobStore(level=NEWEST), []
    for _ in drawn_log(seed, store, 70, "tenants"):
        for _, read, rows in readers:
            read += islice(rows, 1)
        view = store.snapshot()
        readers.append(([*view.rows()], [], view.rows()))
    for expected, read, rows in readers:
        assert [*read, *rows] == expected


def test_snapshot_copies_only_the_limit_keys_that_change_while_it_is_open(monkeypatch):
    lone, copied, copy = LoneStore(careful=False), [], Limiter.copy
    monkeypatch.setattr(Limiter, "copy", lambda limiter: copied.append(limiter.key) or copy(limiter))
    lone.enqueue(*map(ordered, "abc"))
    view = lone.store.snapshot()
    lone.enqueue(*map(ordered, "bbd"))
    del view
    lone.enqueue(ordered("c"))
    assert copied == ["b"]


def test_pause_of_many_keys_also_stops_those_that_are_not_updated_yet(lone, monkeypatch):
    monkeypatch.setattr(run_rules, "SWEPT_MAX", 1)
    lone.enqueue(*[job(key=f"g/{each}", limit=1) for each in "abc"])
    lone.do(c.SetRule("limit", "g", paused=True))
    lone.worker(slots=3)
    assert not lone.take_grants()


def guess_next_id(lone, new_job):
    """Queue the id of a job through the storage API, and then enqueue that job."""
    job_id = job_id_of(lone.store.first_future_token + 1)
    _, reply = lone.entry((0, c.AddToQueue("default", job_id)), (0, c.EnqueueJobs((new_job,))))
    assert reply == (0, (job_id,))


@pytest.mark.parametrize("limited", [job("a"), ordered()])
def test_id_queued_before_its_job_exists_obeys_the_tenant_and_the_order(lone, limited):
    lone.do(c.SetRule("tenant", "a", concurrency=1))
    lone.worker(slots=5)
    (first,) = lone.enqueue(limited)
    guess_next_id(lone, limited)
    assert [each.job_id for each in lone.take_grants()] == [first]


def test_ordered_job_whose_id_was_queued_before_it_existed_runs_once_in_its_turn(lone):
    (first,) = lone.enqueue(ordered())
    guess_next_id(lone, ordered())
    lone.do(c.DeleteJob(first))
    lone.worker(slots=5)
    assert len(lone.take_grants()) == 1


def test_job_of_a_tenant_that_is_queued_twice_can_be_deleted(lone):
    (job_id,) = lone.enqueue(job("a"))
    lone.do(c.AddToQueue("other", job_id))
    lone.worker("other")
    lone.do(c.DeleteJob(job_id))
    assert not lone.store.queues.total_length


def test_debounced_job_is_not_merged_into_an_evicted_holder_of_its_key_at_level_5():
    lone = LoneStore(level=5)
    (holder,) = lone.enqueue(c.NewJob("task", unique_key="u", unique_ms=60_000))
    lone.do(c.ExpireJob(holder, 0))
    lone.pass_time(10)
    assert holder not in lone.store.jobs
    assert lone.enqueue(debounced(1)) != (holder,)
