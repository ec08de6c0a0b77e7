"""Jobs that are completed with one command end as if each had its own."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import CompleteJob, CompleteJobs, NewJob, Subscribe
from quorker_core.jobs.kernel.job_table import RECENT_MAX
from quorker_core.jobs.levels import NEWEST
from quorker_sim.oracles.store_invariants import check_store
from tests.support.lone_store import LoneStore

SIMPLE = NewJob("a", b"x")
JOBS = st.sampled_from((*[SIMPLE] * 4, NewJob("b", b"x", "low"), NewJob("a", b"x", priority=2)))
REPORTS = st.tuples(st.integers(0, 5), st.sampled_from((0, 0, 0, 1000)))
"""Each report says which of the granted jobs it is about, and what is added to its token."""


@pytest.mark.slow
@given(st.lists(JOBS, min_size=6, max_size=9), st.lists(REPORTS, min_size=1), st.sampled_from([(), (2, 1)]))
def test_completing_many_jobs_in_one_command_equals_completing_each_alone(jobs, reports, weights) -> None:
    def prepared():
        lone = LoneStore(careful=False, level=NEWEST)
        for job in jobs:
            lone.enqueue(job)
        lone.do(Subscribe(("default", "low"), 4, weights), lone.open("first"))
        lone.worker("low", "default", slots=2, name="second")
        return lone, lone.take_grants()

    (together, held), (apart, _) = prepared(), prepared()
    singles = [CompleteJob(held[at].job_id, held[at].token + off, b"%d" % at) for at, off in reports]
    replies = apart.entry(*[(0, each) for each in singles])
    refused = together.do(CompleteJobs(*zip(*[(each.token, each.result) for each in singles], strict=True)))
    assert refused == tuple(each.token for each, reply in zip(singles, replies, strict=True) if reply[0])
    assert together.outcome.notices == apart.outcome.notices
    together.store.chain = apart.store.chain  # the chain also hashes the bytes of the entries, which differ
    assert together.store.digest() == apart.store.digest()
    check_store(together.store)


def test_bulk_completion_needs_a_result_for_each_token() -> None:
    lone = LoneStore(level=NEWEST)
    lone.worker()
    (job_id,) = lone.enqueue(SIMPLE)
    with pytest.raises(Rejected, match="one result for each token"):
        lone.do(CompleteJobs((lone.take_grant().token, 7), (b"",)))
    assert lone.state(job_id) == "Processing"


@pytest.mark.parametrize("level", [6, NEWEST])
def test_tokens_are_sent_as_differences_where_the_level_allows_it(level) -> None:
    lone = LoneStore(level=level)
    lone.worker()
    (job_id,) = lone.enqueue(SIMPLE)
    token = lone.take_grant().token
    command = CompleteJobs.shortened((token + 5, token), (b"", b""), level)
    assert command.tokens == ((5, 0) if level > 6 else (token + 5, token))
    assert lone.do(command) == command.tokens[:1]
    assert lone.state(job_id) == "Succeeded"


def test_job_index_is_correct_after_many_changes_without_a_query_in_between() -> None:
    lone = LoneStore(careful=False)
    worker = lone.worker(slots=8)
    for _ in range(RECENT_MAX // 4):
        lone.enqueue(*[SIMPLE] * 8)
        lone.entry(*[(worker, CompleteJob(each.job_id, each.token, b"x")) for each in lone.take_grants()[:7]])
    check_store(lone.store)
    assert lone.store.index.count("Succeeded") == 7 * RECENT_MAX // 4
