"""Models how a waiting job lends its place under a concurrency limit to another job."""

from __future__ import annotations

from quorker_sim.model.dispatch import grant_job, has_slot_for, is_suspect, offer_slot
from quorker_sim.model.lifecycle import remove_from_queues
from quorker_sim.model.limits import is_at_limit, is_behind, running_of
from quorker_sim.model.state import ModelJob, ModelSession, ModelState


def lend(state: ModelState, lender: ModelJob, borrower_id: str) -> ModelSession | None:
    """Start a job in the place of `lender` if it may, and return the session that gets it."""
    job = state.jobs.get(borrower_id)
    if job is None or not _may_borrow(state, lender, job):
        return None
    queue, own = job.spec.queue, state.holder(lender.id)
    takers = [own] if own and own.slots and queue in own.queues else []
    free = [state.sessions[session_id] for session_id in state.turns]
    takers += [each for each in free if queue in each.queues and has_slot_for(state, each, queue)]
    session = next((each for each in takers if not each.tasks or job.spec.task in each.tasks), None)
    if session is None:
        return None
    remove_from_queues(state, job.id)
    job.taken_from = queue
    state.turns[:] = [each for each in state.turns if each != session.id]
    session.dispatched.append(job.id)
    grant_job(state, session, job)
    offer_slot(state, session)
    return session


def _may_borrow(state: ModelState, lender: ModelJob, job: ModelJob) -> bool:
    rules, lent = state.rules_of(job.id), state.rules_of(lender.id)
    if any(each.token and each.token == state.lent.get(lender.token) for each in state.jobs.values()):
        return False
    if job.state != "Enqueued" or not state.is_queued(job.id) or job.spec.queue in state.paused:
        return False
    if any(each.job_id == job.id for each in state.fetched.values()) or is_suspect(state, job):
        return False
    if 0 < job.start_by <= state.wt or is_behind(state, job.id):
        return False
    if state.setting("limit", rules.key, "paused") or (rules.rate and rules.key in state.shut):
        return False
    by_tenant = 0 < state.setting("tenant", rules.tenant, "concurrency") <= running_of(state, rules.tenant)
    by_key = is_at_limit(state, rules)
    is_foreign = (by_tenant and lent.tenant != rules.tenant) or (by_key and lent.key != rules.key)
    return (by_tenant or by_key) and not is_foreign
