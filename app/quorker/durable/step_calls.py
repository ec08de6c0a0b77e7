"""Runs the steps of a body, with their timeouts, retries and undos."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from copy import deepcopy
from functools import partial
from typing import Any, NoReturn

from quorker.client.step_records import failure_of
from quorker.durable.branch import Branch
from quorker.durable.digests import SCALARS, call_digest
from quorker.durable.run import BodyRun, StepCall, recorded
from quorker.durable.scope import RunningStep, current_body, current_step, process_body
from quorker.durable.timeouts import await_within, interrupting, measuring
from quorker.errors import BadPayload, ResultNotStored, StepFailed
from quorker.retry import may_retry, wants_failure
from quorker.steps import Step
from quorker.telemetry import sentry
from quorker.values.checks import milliseconds
from quorker.values.failure import Failure, error_line, exception_of, qualified_name, raised_failure
from quorker.values.payload import decode_result
from quorker.values.typed_values import packed_result, require_storable_result, typed_result
from quorker_core.jobs.commands.steps import StepRecord, StepState
from quorker_core.replay import UNDO
from quorker_core.wire.records import pack

logger = logging.getLogger("quorker.worker")


async def call_step(
    branch: Branch, step: Step[..., Any], key: str, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Any:
    """Return the result of a step, from its record or by running it. Raises `StepFailed`."""
    run, digest = branch.run, _checked_digest(step, args, kwargs)
    place = branch.reach_key(step.name, key) if key else branch.reach(step.name)
    record = branch.find(place, digest)
    call = StepCall(step, place, digest, run.step_id(place), args, kwargs)
    if step.undo is not None and run.closing:
        run.to_undo.append(_copied(call))
    while record is None or record.state == "due":
        branch.require_live()
        with run.counting_step() if key else branch.uninterrupted(place):
            record = await _try(run, call, record)
    if not key:
        await run.let_others_run()
    return _result(branch, call, record)


def _checked_digest(step: Step[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
    """Return the digest of a call. Refuse a call that could not be recorded or undone."""
    require_storable_result(step.function)
    try:
        digest = call_digest(step.signature, args, kwargs)
    except (BadPayload, TypeError) as error:
        raise BadPayload(f"step {step.name} cannot be called like this: {error}") from None
    if step.undo is not None:
        require_storable_result(step.undo.function)
        try:
            step.undo.signature.bind(*args, **kwargs)
        except TypeError as error:
            raise BadPayload(
                f"{step.undo.name} cannot undo step {step.name}: {error}. An undo gets the arguments of its "
                f"step, not the result: give both functions the same parameters"
            ) from None
    return digest


async def undo_steps(run: BodyRun) -> NoReturn:
    """Undo the steps that the replay of a closing job has found, newest first, and end the run."""
    order, branch = {place: number for number, place in enumerate(run.records)}, Branch(run)
    run.waits.clear()  # The waits of the body have lost their meaning.
    if run.closing == "cancel":
        await _cancel_children(run, branch)
    commit = max((order[each.place] for each in run.records.values() if each.kind == "commit"), default=-1)
    uncommitted = [call for call in run.to_undo if order.get(call.place, len(order)) > commit]
    found = {call.place for call in uncommitted}
    for each in [*run.records.values()][commit + 1 :]:
        if each.has_undo and each.place not in found and not each.place.startswith(UNDO):
            run.mismatch(f"{each.place} must be undone, but the code does not call it with an undo")
    for done in sorted(uncommitted, key=lambda call: order.get(call.place, len(order)), reverse=True):
        assert done.step.undo is not None
        call = done._replace(step=done.step.undo, place=UNDO + done.place)
        record = run.records.get(call.place)
        while record is None or record.state == "due":
            record = await _try(run, call, record)
        try:
            _result(branch, call, record)
        except StepFailed as error:
            run.quarantine(f"{error}; fix the cause and requeue the job")
    run.end("closed")


async def _cancel_children(run: BodyRun, branch: Branch) -> None:
    """Cancel all children at once, and suspend the branch until they have ended."""
    cancels: list[StepRecord] = []
    for record in [each for each in run.records.values() if each.children and each.kind == "command"]:
        cancel = StepRecord(UNDO + record.place, "cancel", state="waiting", jobs=record.children)
        cancels.append(run.records.get(cancel.place) or await run.write(cancel))
    for cancel in reversed(cancels):
        branch.ended(cancel)


def _copied(call: StepCall) -> StepCall:
    """Copy the arguments. If a step could change those of its body, a replay would differ."""
    if SCALARS.issuperset(map(type, (*call.args, *call.kwargs.values()))):
        return call
    return call._replace(args=deepcopy(call.args), kwargs=deepcopy(call.kwargs))


def _result(branch: Branch, call: StepCall, record: StepRecord) -> Any:
    if (failure := failure_of(branch.ended(record))) is not None:
        error = StepFailed(call.place, failure)
        error.add_note(failure.trace)
        raise recorded(error)
    try:
        return typed_result(call.step.function, decode_result(record.value))
    except BadPayload as error:
        branch.run.wrong_result(call.place, error)


async def _try(run: BodyRun, call: StepCall, before: StepRecord | None) -> StepRecord:
    """Run a step once, and return its new record."""
    run.begin_step(call.place)
    tries, began = 1 if before is None else before.tries + 1, time.monotonic()
    try:
        value = await _perform(run, _copied(call))
        result = packed_result(call.step.function, value, run.code.bytes_max, "step")
    except Exception as error:  # noqa: BLE001  # whatever a step raises is its outcome
        failure = raised_failure(error)
    else:
        return await run.write(_new_record(call, "done", result, tries, began))
    delay_ms = _retry_delay_ms(call, tries, failure)
    sentry.report(failure)
    with sentry.no_events():
        logger.warning(
            "step %s failed in try %d %s: %s",
            *(call.place, tries, "for good" if delay_ms is None else "and is tried again"),
            error_line(failure.kind, failure.message),
            exc_info=exception_of(failure),
        )
    record = _new_record(
        call, "failed" if delay_ms is None else "waiting", pack(tuple(failure)), tries, began
    )
    return await run.write(record._replace(delay_ms=delay_ms))


def _new_record(call: StepCall, state: StepState, value: bytes, tries: int, began: float) -> StepRecord:
    return StepRecord(
        call.place,
        "step",
        call.digest,
        state,
        value,
        tries,
        round((time.monotonic() - began) * 1000),
        has_undo=call.step.undo is not None,
    )


def _retry_delay_ms(call: StepCall, tries: int, failure: Failure) -> int | None:
    """Return the time until the next try, or None if there is none."""
    from quorker_core.jobs.rules.leases import retry_delay_ms  # The rules are slow to import.

    retry = call.step.retry
    if failure.kind == qualified_name(ResultNotStored) or not may_retry(retry.headers(), failure.error_types):
        return None
    default_ms = retry_delay_ms(retry.policy(), call.id, tries)
    function: Callable[..., Any] | None = retry.function
    if default_ms is None or function is None:
        return default_ms
    try:
        delay = function(tries, failure) if wants_failure(function) else function(tries)
        return default_ms if delay is None else milliseconds(delay, "its answer")
    except Exception:
        logger.exception("%r gave no delay for step %s: using the default delay", function, call.place)
        return default_ms


async def _perform(run: BodyRun, call: StepCall) -> Any:
    """Call the function of a step. Inside it, calls are not recorded."""
    step, start = call.step, partial(call.step.function, *call.args, **call.kwargs)
    has_process = run.code.owns_process and threading.current_thread() is threading.main_thread()
    hidden = process_body.pop() if has_process and process_body else None
    body, outer = current_body.set(None), current_step.set(RunningStep(call.id, run.version))
    try:
        if step.timeout is None:
            return await start() if step.is_async else start()
        late = TimeoutError(f"{step.name} had not finished after {step.timeout:g} s, its timeout")
        if step.is_async:
            return await await_within(step.timeout, start, late)
        with (interrupting if has_process else measuring)(step.timeout, late):
            return start()
    finally:
        current_body.reset(body)
        current_step.reset(outer)
        if hidden is not None:
            process_body.append(hidden)
