"""Converts messages of kombu to jobs and back, and changes messages that wait in the store."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# These checks are off because kombu and Celery have no type annotations.

import re
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from secrets import token_hex
from typing import Final

import celery  # type: ignore[import-untyped]
import kombu.serialization
import kombu.utils.json

from quorker.client.gateway import SubmitEach
from quorker.contrib.broker.client import ClusterClient
from quorker.contrib.broker.messages import (
    RETENTION_MS,
    TAG_CHARS_MAX,
    message_args,
    message_job,
    shortened,
    whole_ms,
)
from quorker.contrib.broker.parts import PART_CHARS, TEXT_CHARS_MAX, Parts, read_parts, store_parts
from quorker.contrib.broker.results import BYTES_AS_TEXT
from quorker.contrib.celery import Envelope, Untyped
from quorker.errors import BadPayload
from quorker.values.payload import decode_call, decode_result
from quorker_core.errors import InvalidInput, Rejected
from quorker_core.jobs.capacity import RECENTLY_MS, RESULTS_EVICTED_RECENTLY
from quorker_core.jobs.commands.catalogue import (
    Command,
    CompleteJob,
    DeleteJob,
    EditJob,
    ExpireHash,
    ExpireJob,
    IncrementCounter,
    JobGrant,
    NewJob,
    RequeueJob,
    Transaction,
)
from quorker_core.jobs.commands.new_job import StartOptions
from quorker_core.jobs.queries.rows import JobDetailRow, JobPage, StoreSizesRow
from quorker_core.jobs.records.lifecycle import ENQUEUED, SCHEDULED, WAITING
from quorker_core.wire.records import pack
from quorker_transport.clock import wall_ms

_json: Untyped = kombu.utils.json  # Unlike `json`, it also writes dates, decimals and UUIDs.
_celery: Untyped = celery
_serialization: Untyped = kombu.serialization

NOT_HELD: Final = 0  # Broadcasts have this delivery tag, which is never a job's token.
NO_TASK: Final = "celery.message"
REPLY_TASK: Final = "celery.reply"
PREFIX: Final = "quorker-prefix"
REVOKED: Final = "quorker-revoked"
"""`PREFIX` and `REVOKED` are keys of a stored message. The first holds the sender's queue prefix,
and the second marks the task as revoked."""
PARTS: Final = "quorker-parts"  # This key of a stored message refers to a body that is stored in parts.
PARTS_KEPT_DAYS: Final = 14  # A message may wait for a week, and be requeued within another.
REPLIES_PER_EVICTION: Final = 100
_REPLY_QUEUE: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_LABELS: Final = {"args": "argsrepr", "kwargs": "kwargsrepr"}
"""The dashboard shows these headers as the arguments of the job."""


class BodyExpired(Exception):
    """The parts of a large message are no longer in the store."""


def job_of(message: Envelope, queue: str) -> NewJob:
    """Return the job that stores a message. Raises `InvalidInput` if the message is too large."""
    headers = message["headers"]
    properties = message["properties"]
    task = str(headers.get("task") or NO_TASK)
    start = None
    if task == NO_TASK and (backend := _rpc_backend(properties)) is not None:
        task = REPLY_TASK
        within_ms = whole_ms("result_expires", (backend.expires or 0) * 1000)
        start = StartOptions(within_ms=within_ms)
    task_id = str(headers.get("id") or "")
    priority = properties.get("priority")
    return message_job(
        task, _args_of(message), queue, task_id, priority, at_wt=_due_wt(headers.get("eta")), start=start
    )


def _rpc_backend(properties: Mapping[str, Untyped]) -> Untyped:
    """Return this process's `rpc://` result backend if `properties` belong to an `rpc://` reply,
    and otherwise None. The worker takes the reply's expiry from this backend, because it does not
    know the settings of the reply queue, which only the task's caller declares."""
    if not properties.get("correlation_id") or not _REPLY_QUEUE.fullmatch(
        properties["delivery_info"]["routing_key"]
    ):
        return None
    backend = (_celery.current_task or _celery.current_app).backend
    return backend if hasattr(backend, "destination_for") else None


def _args_of(message: Envelope) -> bytes:
    headers: dict[str, Untyped] = dict(message["headers"])
    labels = {name: str(headers.pop(header, "")) for name, header in _LABELS.items()}
    envelope = {**message, "headers": headers}
    body = envelope.pop("body")
    return message_args(f"task {headers.get('task') or NO_TASK}", labels, (_packed(envelope), body))


def _packed(envelope: Mapping[str, Untyped]) -> bytes | str:
    """Serialize an envelope with msgpack if possible. kombu's JSON takes three times as long, but
    knows dates and the types that users register."""
    try:
        return pack(envelope)
    except InvalidInput:
        return str(_json.dumps(envelope))


def _due_wt(eta: object) -> int | None:
    """Return an ETA in ms since the epoch. Celery reads a time without a zone as UTC. An invalid
    ETA is left to the worker, which rejects the task."""
    if not isinstance(eta, str):
        return None
    try:
        due = datetime.fromisoformat(eta)
    except ValueError:
        return None
    return max(0, int(due.replace(tzinfo=due.tzinfo or UTC).timestamp() * 1000))


def message_of(cluster: ClusterClient, grant: JobGrant) -> Envelope:
    """Return the message in a job that this worker was given. Raises `BodyExpired`, or `ValueError`
    if the job is not a message."""
    message = _stored_message(grant.args)
    if PARTS in message:
        message["body"] = _body_in_parts(cluster, message)
    message["properties"]["delivery_tag"] = grant.token
    if grant.deliveries > 1:
        message["properties"]["delivery_info"]["redelivered"] = True
    return message


def _stored_message(args: bytes) -> Envelope:
    try:
        _, fields = decode_call(args)
        envelope, body = fields["message"]
        message: Envelope = _json.loads(envelope) if type(envelope) is str else decode_result(envelope)
        message["properties"].setdefault("delivery_info", {})
        message["headers"] |= {header: fields[name] for name, header in _LABELS.items() if fields.get(name)}
    except (AttributeError, BadPayload, KeyError, TypeError) as error:
        raise ValueError("it was not sent by Celery") from error
    return message | {"body": body}


def as_on_redis(cluster: ClusterClient, args: bytes) -> bytes:
    """Return the message of a job as kombu stores it in Redis: JSON with a body in base64. Raises
    `ValueError` if the job is not a message."""
    message = _stored_message(args)
    with suppress(BodyExpired):
        if PARTS in message:
            message["body"] = _body_in_parts(cluster, message)
    body = message["body"]
    message["body"] = b64encode(body.encode() if isinstance(body, str) else body).decode()
    message["properties"]["body_encoding"] = "base64"
    return str(_json.dumps(message)).encode()


def encode_broadcast(message: Envelope) -> bytes:
    return str(_json.dumps(message)).encode()


def decode_broadcast(data: bytes) -> Envelope:
    message: Envelope = _json.loads(data)
    message["properties"]["delivery_tag"] = NOT_HELD
    return message


# --- messages that are too large for a job ---


def needs_parts(message: Envelope) -> bool:
    return PART_CHARS < len(message["body"]) <= TEXT_CHARS_MAX


def with_body_in_parts(cluster: ClusterClient, message: Envelope) -> Envelope:
    """Store the body of a message in parts, and return the message that refers to them. Its own
    body is empty, and keeps the type."""
    body = message["body"]
    text = body if isinstance(body, str) else body.decode(BYTES_AS_TEXT)
    delay_ms = max(0, (_due_wt(message["headers"].get("eta")) or 0) - wall_ms())
    ttl_ms = whole_ms("the ETA", delay_ms + PARTS_KEPT_DAYS * 24 * 3600 * 1000)
    parts = store_parts(cluster, f"celery-message-{token_hex(16)}", text, ttl_ms, evictable=False)
    return message | {"body": body[:0], PARTS: [*parts]}


def _body_in_parts(cluster: ClusterClient, message: Envelope) -> str | bytes:
    text = read_parts(cluster, Parts(*message[PARTS]))
    if text is None:
        raise BodyExpired(
            f"the body of a large message is kept for {PARTS_KEPT_DAYS} days, or until its task has "
            "ended, and this one is gone: send the task again"
        )
    return text if isinstance(message["body"], str) else text.encode(BYTES_AS_TEXT)


def expiry_of_parts(parts: Untyped, outcome: Command) -> Command | None:
    """Return the command that lets the parts expire with their job, if `outcome` completes or
    discards the job."""
    calls = outcome.ops if isinstance(outcome, Transaction) else (outcome,)
    if not any(isinstance(each, CompleteJob | ExpireJob) for each in calls):
        return None
    return Transaction((), tuple([ExpireHash(key, RETENTION_MS) for key in Parts(*parts).keys]))


# --- messages that wait in the store ---


def revoked_ids(message: Envelope) -> list[str]:
    """Return the ids of the tasks that an outgoing remote control message revokes on all
    workers."""
    command = _serialization.loads(
        message["body"], message["content-type"], message["content-encoding"], force=True
    )
    if (
        command.get("method") not in ("revoke", "terminate")
        or command.get("destination")
        or command.get("pattern")
    ):
        return []
    ids: Untyped = command["arguments"].get("task_id") or []
    return [ids] if isinstance(ids, str) else [*map(str, ids)]


def revoke_waiting(cluster: ClusterClient, prefix: str, task_id: str) -> None:
    """Mark the waiting messages of a task as revoked, and end their countdown.

    Workers forget a revocation when they restart. The message is not deleted, because a worker has
    to discard it: that stores the state REVOKED and fails the task's chord.
    """
    found = cluster.query("jobs_by_tag", "linearizable", tag=shortened(task_id, TAG_CHARS_MAX))
    for row in JobPage.of(found).rows:
        job = cluster.query("job_details", job_id=row.id) if row.state in WAITING else None
        with suppress(ValueError, Rejected):  # The job is not a message, or a worker has it by now.
            if job and (message := _stored_message(JobDetailRow.of(job).args)).get(PREFIX, "") == prefix:
                _mark_revoked(cluster, row.id, message)


def _mark_revoked(cluster: ClusterClient, job_id: str, message: Envelope) -> None:
    try:
        cluster.submit(EditJob(job_id, _args_of(message | {REVOKED: True})))
    except Rejected, InvalidInput:  # The marked message is too large for the store.
        cluster.submit(DeleteJob(job_id, WAITING))
    else:
        if message["headers"].get("eta"):
            cluster.submit(RequeueJob(job_id, (SCHEDULED,)))


def evict_replies(cluster: ClusterClient) -> bool:
    """Delete some unread `rpc://` replies to make capacity in a full store, and return whether
    there were any. As with other results, only the oldest go, only while replies fill more than
    half of the store, and with a finding (decision 26)."""
    if not (unread := _surplus_of_replies(cluster)):
        return False
    deletes = tuple([DeleteJob(job_id, (ENQUEUED,)) for job_id in unread])
    deleted = sum(map(bool, cluster.gateway.request_blocking(SubmitEach(deletes))))
    if deleted:
        cluster.submit(IncrementCounter(RESULTS_EVICTED_RECENTLY, deleted, RECENTLY_MS))
    return deleted > 0


def _surplus_of_replies(cluster: ClusterClient) -> list[str]:
    """Return the ids of some of the oldest unread replies, if the replies from each of them on fill
    more than half of the store's limit of jobs or of bytes. One page estimates the bytes."""
    sizes = StoreSizesRow.of(cluster.query("health"))
    unread: list[str] = []
    passed = 0
    after = None
    while True:
        args = {"task": REPLY_TASK, "newest_first": False, "count": REPLIES_PER_EVICTION, "after": after}
        page = JobPage.of(cluster.query("jobs_by_task", "local", **args))
        size = sum(row.args_size for row in page.rows) * (page.total - passed) // max(1, len(page.rows))
        for row in page.rows:
            if page.total - passed <= sizes.jobs_max // 2 and size <= sizes.state_bytes_max // 2:
                return unread
            if row.state == ENQUEUED:
                unread.append(row.id)
            passed += 1
            size -= row.args_size
        if unread or page.next is None:
            return unread
        after = page.next
