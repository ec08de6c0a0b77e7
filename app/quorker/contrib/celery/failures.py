"""Gives the job of a failed task its error.

Celery acknowledges failed tasks too, so their jobs succeed first.
"""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# The classes of kombu and Celery have no types.

from __future__ import annotations

import logging
from functools import partial
from typing import Any, Final

import trio

from quorker.client.gateway import RunThere
from quorker.contrib.celery.messages import tags_of
from quorker.values.failure import Failure, describe
from quorker_core.errors import OperationError
from quorker_core.jobs.commands.catalogue import (
    ExpireJob,
    IncrementCounter,
    JobInState,
    SetJobState,
    Transaction,
)
from quorker_core.jobs.rules.transitions import COUNTED, DAY_TTL_MS, HOUR_MS, HOUR_TTL_MS, bucket_names
from quorker_core.jobs.tables.lifecycle import FAILED, SUCCEEDED
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection

log = logging.getLogger("quorker.broker")

ACKNOWLEDGED_SECONDS: Final = 60.0  # a late acknowledgement follows the failure


def on_task_failure(sender: Any, task_id: str, exception: BaseException, **_: Any) -> None:
    """For Celery's signal, which comes after the last retry. The worker does not wait for this."""
    if sender.request.is_eager or not tags_of(task_id):
        return
    transport = sender.app.connection_for_read().transport
    if transport.driver_type == "quorker":
        gateway = transport.cluster.gateway
        gateway.start(RunThere(partial(_record, gateway.connection, task_id, describe(exception))))


async def _record(connection: Connection, task_id: str, failure: Failure) -> None:
    """In the newest job of the task: each retry has one."""
    try:
        found = await connection.query(
            "jobs_by_tag", {"tag": task_id, "count": 1}, consistency="linearizable"
        )
        for job in found.value["rows"]:
            await connection.wait_finished(job["id"], ACKNOWLEDGED_SECONDS)
            await connection.submit(_failing(job["id"], failure))
    except (OperationError, trio.TooSlowError) as error:  # such as a message that was rejected
        log.debug("the job of task %s does not get its error: %s", task_id, error)


def _failing(job_id: str, failure: Failure) -> Transaction:
    data = ("error_type", failure.kind), ("message", failure.message), ("trace", failure.trace)
    failed, (day, hour) = COUNTED[FAILED], bucket_names(wall_ms() // HOUR_MS)
    return Transaction(
        (JobInState(job_id, (SUCCEEDED,)),),
        (
            SetJobState(job_id, FAILED, "", data),
            ExpireJob(job_id, None),
            IncrementCounter(COUNTED[SUCCEEDED], -1),
            IncrementCounter(failed, 1),
            IncrementCounter(f"{failed}:{day}", 1, DAY_TTL_MS),
            IncrementCounter(f"{failed}:{hour}", 1, HOUR_TTL_MS),
        ),
    )
