"""The page that shows the log of a member."""

import pytest

from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_transport.client.client import open_client
from tests.support.local_cluster import local_cluster


@pytest.mark.slow
@pytest.mark.trio
async def test_log_of_each_member_is_shown_in_words(tmp_path, open_dashboard_of, see):
    async with local_cluster(tmp_path) as cluster:
        leader, (asked, other) = await cluster.wait_followers()
        await leader.submit(EnqueueJobs((NewJob("send_receipt", b"secret"),) * 3))
        await cluster.wait_equal()
        async with open_dashboard_of(asked.address) as browser:
            for node in (asked.node_id, other.node_id):
                shown = see((await browser.get("/log", params={"member": node})).text).text
                assert f"Raft log of member {node}" in shown
                texts = "enqueue jobs: 3 of send_receipt", "first entry of a leader", "open session"
                assert all(text in shown for text in texts), shown
                assert "secret" not in shown


@pytest.mark.slow
@pytest.mark.trio
async def test_log_is_read_in_pages(shop, open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        for number in range(60):
            await shop.tasks["welcome"].aenqueue(number)
        path, count = "/log", 0
        while path:
            page = see((await browser.get(path)).text)
            count += page.text.count("enqueue jobs: 1 of welcome")
            path = next((attrs["href"] for _, attrs in page.tags if attrs.get("rel") == "next"), "")
        assert count == 60
        for query, text in (("before=x", "no entry"), ("member=7", "no member 7"), ("member=x", "is no id")):
            answer = await browser.get(f"/log?{query}")
            assert (answer.status_code, text in see(answer.text).text) == (400, True)


@pytest.mark.parametrize("wrong", [{"before": "x"}, {"count": -1}, {"before": 1.5}, {"log": 1}])
@pytest.mark.trio
async def test_member_refuses_a_log_query_with_invalid_arguments(tmp_path, wrong):
    async with local_cluster(tmp_path, 1) as cluster, open_client([cluster[1].address]) as client:
        with pytest.raises(Rejected, match="give two whole numbers"):
            await client.query("log_entries", wrong)
