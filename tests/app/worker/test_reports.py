"""A durable job that a filter deletes runs once more if it may have steps to undo."""

from unittest.mock import AsyncMock, Mock

import pytest

from quorker.values.failure import Failure
from quorker.worker import reports
from quorker_core.errors import Unknown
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
