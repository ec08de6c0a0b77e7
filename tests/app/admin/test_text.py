"""Every value that the store accepts can be displayed."""

import json

import msgpack
import pytest

from quorker.admin import reads
from quorker.admin.reads import run
from quorker.admin.text import json_text
from quorker.cli.jobs import JOBS, print_details
from quorker.records import job_details
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import CompleteJob, EnqueueJobs, FetchJobs, NewJob, RequeueJob
from quorker_core.jobs.schedules.commands import RECURRING_HEADER, SLOT_HEADER

ODD_VALUES = {
    "not msgpack": b"\xc1",
    "too deep": b"\x91" * 1000 + b"\x01",
    "deep": b"\x91" * 99 + b"\x01",
    "not UTF-8": b"\xa2\xff\xfe",
    "odd keys": msgpack.packb({b"\xff": float("nan"), None: "\x1b[2J", 1.5: 2**64 - 1}),
    "extensions": msgpack.packb([msgpack.Timestamp(2**62), msgpack.ExtType(3, b"x")]),
}


@pytest.mark.trio
@pytest.mark.parametrize("packed", ODD_VALUES.values(), ids=ODD_VALUES)
async def test_job_with_unusual_arguments_results_and_times_can_be_printed(memory, capsys, packed):
    connection = memory.connect()
    headers = (RECURRING_HEADER, "nightly"), (SLOT_HEADER, "9" * 400)
    job = NewJob("send", b"\x92\x91" + packed + b"\x80", at_wt=bounds.INSTANT_MAX, headers=headers)
    (job_id,) = await connection.submit(EnqueueJobs((job,)))
    waiting = await run(connection, reads.job(job_id))
    await connection.submit(RequeueJob(job_id))
    await connection.submit(FetchJobs(("default",), 1))
    await connection.submit(
        CompleteJob(job_id, (await run(connection, reads.job(job_id))).lease.token, packed)
    )
    for row in (waiting, await run(connection, reads.job(job_id))):
        print_details(row)
        JOBS.print([row], "table")
        printed = capsys.readouterr().out
        assert "9999-12-30" in printed
        assert printed.replace("\n", "").isprintable()
        assert json.loads(json_text(row, 2))["id"] == job_details(row).summary.id == job_id
