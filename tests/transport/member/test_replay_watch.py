"""Even a single member compares its replay with what it had answered before its restart."""

import pytest

from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_core.jobs.commands.outcome import rejected
from quorker_core.jobs.options import enqueue
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import open_node

pytestmark = [pytest.mark.slow, pytest.mark.trio]


async def test_member_reports_an_error_if_replaying_its_log_refuses_a_job_that_it_had_accepted(
    tmp_path, monkeypatch, caplog
):
    config = NodeConfig(
        data_dir=tmp_path / "data", listen="127.0.0.1:0", segment_bytes=1 << 20, reserve_bytes=0
    )
    for _ in range(2):
        async with open_node(config) as node:
            await node.submit(EnqueueJobs((NewJob("task"),)))
            assert (await node.status()).contradiction == ""

    monkeypatch.setattr(enqueue, "check_targets", lambda *_: rejected("over_quota"))
    async with open_node(config) as node:
        await wait_until(lambda: node.status_now().contradiction, "the alarm")
        assert "members_disagree" in [each.code for each in node.findings(of_jobs=False)]
    (error,) = [
        each.getMessage() for each in caplog.records if each.levelname == "ERROR" and "copy" in each.msg
    ]
    assert "the replay of the log differs from what this member had answered" in error
