"""Serves the pages that change jobs: one job, its arguments, or many jobs.

A change of many jobs begins with a page that counts them, and then runs in steps of about a second.
Each form carries all that the next step needs, so the dashboard keeps no state between steps.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from starlette.exceptions import HTTPException
from starlette.responses import Response

from quorker.admin import bulk, changes, kinds, reads, relatives, side_effects
from quorker.admin.changes import REQUEUE, RESTORE
from quorker.admin.editing import DoubtfulEdit, StoredArguments, edit_job, not_editable, why_not
from quorker.admin.parsing import Json, exact_json
from quorker.admin.search import JobSearch, count_jobs, search_page, time_limit
from quorker.admin.search_language import SearchMoment, current_moment, read_moment, read_search
from quorker.admin.side_effects import EXAMINED_MAX, Preview, SideEffectCounts
from quorker.admin.text import json_text
from quorker.dashboard.forms import Form, read_form, whole_number
from quorker.dashboard.job_actions import ACTIONS, JobButton
from quorker.dashboard.once import StaleForm, once
from quorker.dashboard.pages.rendering import address, bare_page, page, redirect
from quorker.dashboard.routing import SiteRequest, message_of, route, status_of
from quorker.dashboard.shown_states import digest, job_state
from quorker.values.payload import PAYLOAD_BYTES_MAX
from quorker.values.printable import printable
from quorker_core.errors import InvalidInput, QuorkerError, Rejected
from quorker_core.jobs.records.lifecycle import DELETED, ENDED, FAILED, QUARANTINED, STATES, SUCCEEDED

COUNT_SECONDS: Final = 1.0
EDIT_BYTES_MAX: Final = 8 * PAYLOAD_BYTES_MAX  # Arguments are longer as JSON, and URL encoding adds more.


def _action(request: SiteRequest) -> JobButton:
    """Return the action that the path names. Raises `HTTPException` if there is no such action."""
    if request.path_params["action"] not in ACTIONS:
        raise HTTPException(404)
    return ACTIONS[request.path_params["action"]]


def job_page(request: SiteRequest, _: Form) -> str:
    """Return the address of the job that a form changes."""
    return address("", f"/jobs/{request.path_params['job_id']}")


async def read_job_state(request: SiteRequest, _: Form, action: str) -> object:
    """Return the current state of a job for `action`."""
    job = await request.run(reads.job(request.path_params["job_id"]))
    return await request.sources.compute(partial(job_state, job, action))


async def _shown_states(request: SiteRequest, action: JobButton, form: Form) -> changes.States:
    """Return the states in which the store may change the job of a form. A worker may change the
    job after it is read here, so the store compares the state again. Raises `StaleForm`."""
    name = request.path_params["action"]
    await request.run(reads.clock("linearizable"))  # The connected member catches up.
    job = await request.run(reads.job(request.path_params["job_id"]))
    if form["shown"] != await request.sources.compute(lambda: digest(job_state(job, name))):
        raise StaleForm
    is_offered = job.state in action.states
    if name == "delete" and not is_offered:  # A job that cannot be cancelled can be deleted instead.
        is_offered = bool((await request.run(side_effects.preview([job.id], cancels=True))).refused)
    return (job.state or "",) if name != "cancel" and is_offered else action.states


async def confirm_one(request: SiteRequest) -> Response:
    """Ask for confirmation before a job is cancelled or deleted."""
    action = _action(request)
    job = await request.run(reads.job(request.path_params["job_id"]))
    others = (await _preview_of_jobs(request, action, [job.id])).counts
    of_batch = await request.run(relatives.batch_text(job)) if action.verb.deletes else ""
    name = request.path_params["action"]
    return await page(
        request, "confirm.html", job=job, action=action, name=name, others=others, of_batch=of_batch
    )


def require_announced(preview: Preview, form: Form) -> None:
    """Raise `StaleForm` if a change has more side effects than its confirmation announced. Fewer
    are accepted, because jobs finish all the time."""
    if preview.counts.exceeds(SideEffectCounts.read(form.get("announced", ""))):
        raise StaleForm


async def _preview_of_jobs(request: SiteRequest, action: JobButton, ids: Sequence[str]) -> Preview:
    if action.verb.deletes:
        return await request.run(side_effects.preview(ids, cancels=action.verb.cancels))
    if action.verb is RESTORE:
        return Preview(refused=await request.run(relatives.had_succeeded(ids)))
    return Preview()


async def _preview_of_search(request: SiteRequest, action: JobButton, search: JobSearch) -> Preview:
    is_over = time_limit(COUNT_SECONDS)
    if action.verb.deletes:
        return await request.run(
            side_effects.preview_search(search, EXAMINED_MAX, cancels=action.verb.cancels, is_over=is_over)
        )
    if action.verb is RESTORE:
        rows, _ = await request.run(search_page(search, EXAMINED_MAX, is_over=is_over))
        return await _preview_of_jobs(request, action, [row.id for row in rows if row.deliveries])
    return Preview()


async def change_one(request: SiteRequest) -> Response:
    """Change a job, and return to its page. Raises `JobNotFound`."""
    action = _action(request)
    job_id = request.path_params["job_id"]
    form = await read_form(request)
    states = await _shown_states(request, action, form)
    require_announced(await _preview_of_jobs(request, action, [job_id]), form)
    result = await request.run(changes.change_job(request.actor, action.verb, job_id, states))
    # If a deleted job could not be restored, show the reason as an error, because the reason tells
    # the user what to do.
    if action.verb is RESTORE and result.ending == "skipped":
        raise Rejected("wrong_state", f"job {job_id} was not restored: {result.why}")
    done = request.path_params["action"] if result.ending == "changed" else "unchanged"
    others = bulk.side_effects_of([result])
    return redirect(request, f"/jobs/{job_id}", done=done, others=others if others.text() else None)


# Editing ----------------------------------------------------------------------------------------


async def show_editor(
    request: SiteRequest, entered: Mapping[str, str] | None = None, error: QuorkerError | None = None
) -> Response:
    """Show the form that edits the arguments of a job as JSON. After a failed submission, show the
    form again with the `entered` values and the `error`.

    Raises `JobNotFound`, and `Rejected` if the job cannot be edited.
    """
    job = await request.run(reads.job(request.path_params["job_id"]))

    def read_arguments() -> tuple[dict[str, str], list[str]]:
        if why := why_not(job):
            raise not_editable(job.id, why)
        stored = StoredArguments(job)
        texts = {
            "args": json_text(stored.shown_args, 2),
            "kwargs": json_text(stored.shown_kwargs, 2),
            **(entered or {}),
        }
        return {name: _visible_json(text) for name, text in texts.items()}, stored.inexact_names()

    texts, inexact = await request.sources.compute(read_arguments)
    status = 200 if error is None else status_of(error)
    return await page(
        request,
        "edit.html",
        status,
        job=job,
        texts=texts,
        inexact=inexact,
        is_doubt=isinstance(error, DoubtfulEdit),
        error=message_of(error) if error else "",
        has_ended=job.state in ENDED,
    )


async def edit(request: SiteRequest) -> Response:
    """Store the edited arguments, and requeue the job if that button was pressed."""
    form = await read_form(request, EDIT_BYTES_MAX)
    job_id = request.path_params["job_id"]
    try:
        args = _parse(form.get("args"), list)
        kwargs = _parse(form.get("kwargs"), dict)
        await request.run_in_thread(edit_job(request.actor, job_id, args, kwargs, form.get("warned", "")))
    except (InvalidInput, Rejected) as error:
        return await show_editor(request, form, error)
    done = "edit"
    if "requeue" in form:
        result = await request.run(changes.change_job(request.actor, REQUEUE, job_id, (FAILED, QUARANTINED)))
        done = "edit-requeue" if result.ending == "changed" else done
    return redirect(request, f"/jobs/{job_id}", done=done)


def _visible_json(text: str) -> str:
    """Escape invisible characters as JSON does. The page would otherwise show Python's escapes,
    such as `\\x7f`, which are not JSON."""
    lines = text.replace("\r\n", "\n").expandtabs().split("\n")
    return "\n".join([printable(line, json.dumps) for line in lines])


def _parse(text: str | None, kind: type) -> Json:
    """Parse a field of the form. A missing field is None, and a cleared field is empty."""
    if text is None:
        return None
    try:
        found = exact_json(text) if text.strip() else kind()
    except InvalidInput:
        raise
    except (ValueError, RecursionError) as error:
        raise InvalidInput(f"the arguments are not JSON: {error}") from None
    if not isinstance(found, kind):
        example = "[42]" if kind is list else '{"name": 42}'
        raise InvalidInput(f"the arguments are {text[:40]!r}: write {example}")
    return found


# Many jobs --------------------------------------------------------------------------------------


async def confirm_many(request: SiteRequest) -> Response:
    """Show the confirmation page of a bulk change, with the number of affected jobs. If the action
    needs a state and the search has none, the page asks for the state."""
    action = _action(request)
    text = request.parameter("q").strip()
    await request.sources.require_majority()
    at = await current_moment(request.connection, "linearizable")
    if "all" not in request.query_params:  # The user has ticked the jobs as the list showed them.
        at = read_moment(request.parameter("at")) or at
    render = partial(
        page, request, "change_many.html", action=action, name=request.path_params["action"], at=at, q=text
    )
    listed = read_search(text, at.now_wt)
    if "all" not in request.query_params:
        selected = kinds.JOB.checked(request.query_params.getlist("id"))
        ids = await _changeable_ids(request, action, listed, selected)
        preview = await _preview_of_jobs(request, action, ids)
        return await render(
            ids=" ".join(each for each in ids if each not in preview.refused),
            count=len(ids) - len(preview.refused),
            left_out=len(set(selected)) - len(ids),
            refused=len(preview.refused),
            others=preview.counts,
            choices={},
            other_states={},
            is_complete=True,
            is_examined=True,
            retrying=False,
        )
    needs_state = not listed.states and not action.verb.states
    search = listed if needs_state else bulk.changeable(listed, action.verb, action.states, at)
    found = await request.run(count_jobs(search, is_over=time_limit(COUNT_SECONDS)))
    choices = {
        state: count
        for state, count in found.by["state"].most_common()
        if needs_state and state in action.states
    }
    preview = Preview() if needs_state else await _preview_of_search(request, action, search)
    return await render(
        ids="",
        count=sum(choices.values()) if needs_state else max(0, found.total - len(preview.refused)),
        left_out=0,
        refused=len(preview.refused),
        others=preview.counts + SideEffectCounts(is_complete=found.is_complete or not action.verb.deletes),
        choices=choices,
        other_states=await _left_out_by_state(
            request, listed, action.states if needs_state else search.states
        ),
        is_complete=found.is_complete,
        is_examined=found.total <= EXAMINED_MAX,
        retrying=listed.retrying,
    )


async def _left_out_by_state(
    request: SiteRequest, listed: JobSearch, changed: changes.States
) -> dict[str, str]:
    """Count the matches in each state that the change leaves out, as text."""
    states = tuple([each for each in listed.states or STATES if each not in changed])
    if not states:
        return {}
    found = await request.run(count_jobs(replace(listed, states=states), is_over=time_limit(COUNT_SECONDS)))
    least = "" if found.is_complete else "at least "
    return {state: f"{least}{count:,}" for state, count in found.by["state"].most_common()}


async def _changeable_ids(
    request: SiteRequest, action: JobButton, search: JobSearch, selected: Sequence[str]
) -> list[str]:
    """Return the selected jobs that are in a state which the action changes."""
    states = bulk.states_to_change(search, action.verb, action.states)
    jobs = await request.run(reads.find_jobs([*dict.fromkeys(selected)], "local"))
    return [job.id for job in jobs if job.state in states]


async def _preview_of_many(
    request: SiteRequest, action: JobButton, search: JobSearch, at: SearchMoment, ids: Sequence[str]
) -> Preview:
    """Return the preview for the ticked jobs, or else for all that match."""
    await request.run(reads.clock("linearizable"))  # The connected member catches up.
    if ids:
        changeable = await _changeable_ids(request, action, search, kinds.JOB.checked(ids))
        return await _preview_of_jobs(request, action, changeable)
    return await _preview_of_search(request, action, bulk.changeable(search, action.verb, action.states, at))


async def change_many(request: SiteRequest) -> Response:
    """Change the next portion of the jobs of a bulk change, and show the overall progress."""
    action = _action(request)
    form = await read_form(request)
    text = form["q"]
    at = read_moment(form["at"])
    ids = form["ids"].split()
    if at is None:
        raise InvalidInput(f"at is {form['at']!r}: open the page with the button again")
    count, changed, left_alone, past_cancel = (
        _number(form, name) for name in ("count", "changed", "left_alone", "past_cancel")
    )
    search = read_search(text, at.now_wt)
    await request.sources.require_majority()
    if action.verb.deletes and "changed" not in form:  # Only the first step follows the confirmation.
        require_announced(await _preview_of_many(request, action, search, at, ids), form)
    if ids:
        expected = dict.fromkeys(
            sorted(kinds.JOB.checked(ids)), bulk.states_to_change(search, action.verb, action.states)
        )
        verb = bulk.rechecking(action.verb, search, at)
        step = bulk.BulkStep.of(await bulk.change_jobs(request.connection, request.actor, verb, expected))
    else:
        search = bulk.changeable(search, action.verb, action.states, at)
        step = await bulk.change_step(
            request.connection, request.actor, action.verb, search, form.get("after", "")
        )
    request.sources.clear()
    render = bare_page if step.error else page  # After an error, the cluster may not answer.
    return await render(
        request,
        "changed_many.html",
        action=action,
        name=request.path_params["action"],
        q=text,
        at=at,
        step=step,
        count=count,
        changed=changed + step.changed,
        left_alone=left_alone + step.left_alone,
        past_cancel=past_cancel + step.past_cancel,
        others=SideEffectCounts.read(form.get("others", "")) + step.side_effects,
        offers_restore=action.verb.deletes and not set(search.states or STATES) <= {SUCCEEDED, DELETED},
        ids=" ".join(step.failed) if ids else "",
    )


def _number(form: Mapping[str, str], name: str) -> int:
    text = form.get(name, "0")
    number = whole_number(text)
    if number is None:
        raise InvalidInput(f"{name} is {text!r}: open the page with the button again")
    return number


def _page_of_many(request: SiteRequest, form: Form) -> str:
    """Return the page that shows what is left to do, because a step may not have been the last."""
    if form["ids"]:
        return address("", "/jobs", q=form["q"])
    return address("", f"/jobs/*/{request.path_params['action']}", q=form["q"], all="on")


ROUTES: Final = (
    # No job has the id "*". The view compares each job with the moment `at` of the form.
    route("/jobs/*/{action}", get=confirm_many, post=once(change_many, _page_of_many, None)),
    route(
        "/jobs/{job_id}/edit",
        get=show_editor,
        post=once(edit, job_page, partial(read_job_state, action="edit"), EDIT_BYTES_MAX),
    ),
    route("/jobs/{job_id}/{action}", get=confirm_one, post=once(change_one, job_page, None)),
)
