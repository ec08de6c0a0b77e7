"""Defines the handlers for queues, tasks, workers, recurring jobs, batches, locks, limits, tenants,
the store and members."""

from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from typing import Final

from quorker.admin import audit, backups, changes, history, reads, rules
from quorker.admin.kinds import Kind
from quorker.admin.members import change_member, leaders_view, member_rows, read_workers
from quorker.admin.rows import StoreLimitsRow
from quorker.admin.text import queue_shares, schedule_words
from quorker.client.operations import Operation
from quorker.dashboard.api import responses
from quorker.dashboard.api.parsing import read_limit, read_numbers, read_object
from quorker.dashboard.api.responses import ChangedResponse, document
from quorker.dashboard.api.schemas import NEW_STORE_LIMITS, SCHEMAS, STORE_LIMITS
from quorker.dashboard.forms import read_node
from quorker.dashboard.pages.quorum import survives
from quorker.dashboard.routing import SiteRequest
from quorker.records import Page
from quorker_core.jobs.queries.rows import ReplyRow
from quorker_core.member.membership_changes import Action, MemberChange

ROWS: Final = 100


async def _listed[T](request: SiteRequest, name: str, rows: Page[T], fields: Callable[[T], object]) -> object:
    return {name: await request.sources.compute(lambda: [*map(fields, rows)]), "next": rows.after}


async def _page[Row: ReplyRow](
    name: str, read: Callable[[int, str], Operation[Page[Row]]], request: SiteRequest
) -> object:
    """Return a response whose field `name` has the requested page of a list."""
    rows = await request.run(read(read_limit(request) or ROWS, request.parameter("after")))
    return await _listed(request, name, rows, document)


async def _all[Row: ReplyRow](
    name: str, read: Callable[[int | None, str], Operation[Page[Row]]], request: SiteRequest
) -> object:
    """Return a response whose field `name` has a whole list, unless the request sets a limit."""
    rows = await request.run(read(read_limit(request), request.parameter("after")))
    return await _listed(request, name, rows, document)


limits: Final = partial(_all, "limits", reads.limits)
locks: Final = partial(_all, "locks", reads.locks)
batches: Final = partial(_page, "batches", reads.batches)
held_keys: Final = partial(_page, "keys", rules.held_keys)
limit_rules: Final = partial(_page, "rules", rules.limit_rules)
retention_rules: Final = partial(_page, "rules", history.retention_rules)
retries: Final = partial(_page, "jobs", reads.retry_jobs)
tasks: Final = partial(_page, "tasks", reads.tasks)
tenants: Final = partial(_page, "tenants", rules.tenants)


async def retry_groups(request: SiteRequest) -> object:
    return await request.sources.retries.get(None)


async def queues(request: SiteRequest) -> object:
    rows = await request.run(reads.queues(read_limit(request), request.parameter("after")))
    return await _listed(
        request, "queues", rows, lambda row: {**document(row), "waiting": row.length, "running": row.fetched}
    )


async def recurring(request: SiteRequest) -> object:
    read = reads.recurring_jobs(read_limit(request), request.parameter("after"))
    rows = await request.run_in_thread(read)
    return await _listed(
        request, "recurring", rows, lambda row: {**document(row), "when": schedule_words(row)}
    )


async def audit_trail(request: SiteRequest) -> object:
    limit = read_limit(request) or ROWS
    after = request.parameter("after")
    rows = await request.run(audit.entries(limit, after, routine=not request.flag("operators_only")))
    return await _listed(request, "entries", rows, asdict)


async def workers(request: SiteRequest) -> object:
    start = reads.position(request.parameter("after"))
    found = await read_workers(request.connection, await request.sources.reports.get(None))
    rows = reads.page_from(start, found[start:], read_limit(request))
    return await _listed(request, "workers", rows, lambda row: {**document(row), "shares": queue_shares(row)})


async def tenant(request: SiteRequest) -> object:
    return document(await request.run(rules.tenant(request.path_params["name"])))


async def set_rule(kind: Kind, schema: str, request: SiteRequest) -> object:
    name = request.path_params["name"]
    settings = await read_object(request, SCHEMAS[schema], "a rule")
    change = rules.set_rule(request.actor, kind, name, settings)
    warning = await request.run(rules.why_unused(kind, name))
    notes = {"warnings": [warning]} if warning else {}
    return responses.RuleSetResponse(id=name, changed=await request.run(change), **notes)


async def reset_rule(kind: Kind, request: SiteRequest) -> object:
    name = request.path_params["name"]
    return ChangedResponse(id=name, changed=await request.run(rules.reset_rule(request.actor, kind, name)))


async def task(request: SiteRequest) -> object:
    return document(await request.run(reads.task_stats(request.path_params["task"])))


async def batch(request: SiteRequest) -> object:
    return document(await request.run(reads.batch(request.path_params["batch_id"], "local")))


async def pause(kind: Kind, request: SiteRequest) -> object:
    (name,) = request.path_params.values()
    changed = await request.run(changes.pause(request.actor, kind, name, request.parameter("reason")))
    return ChangedResponse(id=name, changed=bool(changed))


async def resume(kind: Kind, request: SiteRequest) -> object:
    (name,) = request.path_params.values()
    return ChangedResponse(
        id=name, changed=bool(await request.run(changes.resume(request.actor, kind, name)))
    )


async def trigger(request: SiteRequest) -> object:
    made = await request.run(changes.trigger_recurring(request.actor, request.path_params["recurring_id"]))
    notes = {"warnings": made.warnings} if made.warnings else {}
    return responses.EnqueuedResponse(id=made.job_id, **notes)


async def remove_recurring(request: SiteRequest) -> object:
    result = await request.run(changes.remove_recurring(request.actor, request.path_params["recurring_id"]))
    return ChangedResponse(id=result.id, changed=True)


async def health(request: SiteRequest) -> object:
    findings = await request.sources.findings.get(None)
    return responses.HealthResponse(ok=not findings, findings=findings)


async def store(request: SiteRequest) -> object:
    sizes = await request.run(reads.store_sizes())
    found = await request.run(reads.store_limits())
    with_defaults = StoreLimitsRow.of({name: getattr(found, name) for name in STORE_LIMITS})
    return responses.StoreResponse(jobs=sizes.jobs, state_bytes=sizes.state_bytes, limits=with_defaults)


async def set_store_limits(request: SiteRequest) -> object:
    wanted = await read_numbers(request, NEW_STORE_LIMITS, "the store")
    await request.run(changes.set_store_limits(request.actor, wanted))
    request.sources.clear()
    return await store(request)


async def history_status(request: SiteRequest) -> object:
    found = await request.run(history.status())
    return {name: getattr(found, name) for name in SCHEMAS["History"]["properties"]}


async def set_history_limits(request: SiteRequest) -> object:
    wanted = await read_numbers(request, SCHEMAS["NewHistoryLimits"], "the history")
    await request.run(history.set_limits(request.actor, **wanted))
    return await history_status(request)


async def forget_gaps(request: SiteRequest) -> object:
    await request.run(history.forget_gaps(request.actor))
    request.sources.clear()
    return await history_status(request)


async def set_retention(scope: str, request: SiteRequest) -> object:
    name = request.path_params["name"]
    wanted = await read_numbers(request, SCHEMAS["Retention"], "a rule")
    await request.run(history.set_retention(request.actor, scope, name, **wanted))
    return ChangedResponse(id=name, changed=True)


async def resume_restored(request: SiteRequest) -> object:
    resumed_queues, schedules = await request.run(backups.resume_restored(request.actor))
    request.sources.clear()
    return responses.ResumedResponse(queues=resumed_queues, schedules=schedules)


async def cluster(request: SiteRequest) -> object:
    status = await request.connection.status()
    seen = await leaders_view(request.sources.clients, status)
    return responses.ClusterResponse(
        leader=seen.leader or None,
        term=seen.term,
        survives=survives(status),
        members=member_rows(seen),
        jobs=await request.run(reads.statistics()),
    )


async def change_members(action: Action, request: SiteRequest) -> object:
    node = read_node(request.path_params["member_id"])
    await request.sources.require_majority()
    await change_member(
        request.connection, request.actor, MemberChange(action, node, request.parameter("address"))
    )
    return responses.MemberChangedResponse(id=node, changed=True)
