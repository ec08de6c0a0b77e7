"""What a worker reports to the store, and what it logs about the reply."""

from unittest.mock import AsyncMock, Mock

import pytest

from quorker.values.failure import Failure
from quorker.worker import reports
from quorker_core.errors import NotApplied, Rejected, Unknown
from quorker_core.jobs.commands.catalogue import JobGrant, ReleaseJob


@pytest.mark.trio
@pytest.mark.parametrize("reply_to_cancel", [(True, None), Unknown("no reply")])
@pytest.mark.parametrize(
    ("deliveries", "kind"), [(2, "KeyError"), (1, "JobTimeout"), (1, reports.PROCESS_DIED)]
)
async def test_job_that_may_have_begun_an_unrecorded_step_is_cancelled_and_released(
    monkeypatch, deliveries, kind, reply_to_cancel
):
    monkeypatch.setattr(reports, "run_operation", AsyncMock(return_value=None))  # No step is stored.
    gateway = Mock(request=AsyncMock(side_effect=[reply_to_cancel]))
    grant = JobGrant("job", 7, "default", "flow", b"", 1, 0, 0, deliveries)
    deletion = reports.Delete("it is hopeless", Failure((kind,), "", ""))
    assert await reports.undo_before_deletion(gateway, grant, deletion) == ReleaseJob("job", 7)
    gateway.request.assert_awaited_once()


@pytest.mark.parametrize(
    "error", [Rejected("stale_token"), NotApplied("the client closed"), Unknown("no reply")], ids=repr
)
def test_log_names_the_store_only_if_it_has_refused_the_report(caplog, error):
    caplog.set_level("INFO", "quorker.worker")
    grant = JobGrant("job", 7, "default", "flow", b"", 1, 0, 0, 1)
    handle = Mock(report_nowait=lambda grant, command, on_reply: on_reply(None, error))
    reports.Reports(Mock(), handle, Mock(), Mock(), Mock(), Mock()).suspend(grant, ReleaseJob("job", 7))
    for outcome in (reports.Succeed(b""), reports.Fail(Failure(("KeyError",), "", ""))):
        reports.ReportReply(Mock(), grant, outcome, None).set(None, error)
    is_refused = isinstance(error, Rejected)
    assert ["the store" in each for each in caplog.messages] == [is_refused] * 4
    assert ["may run again" in each for each in caplog.messages[:3]] == [not is_refused] * 3
