"""Changes all jobs that match a search, for the HTTP API."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from starlette.requests import Request

from quorker.admin.bulk import change_step, changeable
from quorker.admin.counts import count_jobs
from quorker.admin.reads import run
from quorker.admin.records import unknown_page
from quorker.admin.search_language import current_moment, read_moment, read_search
from quorker.dashboard.api_enqueueing import BODY_BYTES_MAX, read_object, value_of_field
from quorker.dashboard.api_parameters import check_parameters
from quorker.dashboard.forms import read_body
from quorker.dashboard.guard import user_of
from quorker.dashboard.job_actions import Action
from quorker_core.errors import InvalidInput, Rejected
from quorker_transport.connection import Connection

FIELDS: Final = ("q", "at_most", "after")


async def change_matching(request: Request, connection: Connection, action: Action) -> Mapping[str, Any]:
    """Carry out one step. Its `next` is the `after` of the next one, with the same search.

    Raises `InvalidInput`, and `Rejected` if more jobs match than expected.
    """
    check_parameters(request)
    body = read_object(await read_body(request, BODY_BYTES_MAX, "body"), FIELDS, "a change")
    if "q" not in body:
        raise InvalidInput('q is missing: send the search in every call, or "q": "" to match all jobs')
    text, after = value_of_field(body, "q", str, "a search"), value_of_field(body, "after", str, "text")
    at_text, colon, cursor = after.partition(":")
    at = read_moment(at_text) if after else await current_moment(connection, "linearizable")
    if at is None or (after and not colon):
        raise unknown_page(after)
    search = changeable(read_search(text, at.now_wt), action.verb, action.states, at)
    if not after:
        at_most = value_of_field(body, "at_most", int, "how many jobs you expect at most")
        if "at_most" not in body:
            raise InvalidInput("at_most is missing: write how many jobs you expect at most")
        total = (await run(connection, count_jobs(search, is_over=lambda: False))).total
        if total > at_most:
            raise Rejected("too_many", f"{total} jobs match, and at_most is {at_most}: nothing was changed")
    step = await change_step(connection, user_of(request), action.verb, search, cursor)
    return {
        "changed": step.changed,
        "left_alone": step.left_alone,
        "error": step.error,
        "next": f"{at}:{step.after}" if step.after or step.error else "",
    }
