"""Changes all jobs that match a search, in steps of bounded time.

A step returns where the next one continues, so an interrupted change can go on at any time, and
through any member.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from starlette.requests import Request

from quorker.admin.search import JobSearch, search_page
from quorker.cli.jobs import JobVerb, States
from quorker.cli.resources import ChangeResult, ask, change_all
from quorker.dashboard.audit import record
from quorker.dashboard.job_actions import Action
from quorker.dashboard.paging import time_limit, whole_number
from quorker.dashboard.rendering import address
from quorker.dashboard.search_box import Moment, read_search
from quorker.errors import JobNotFound
from quorker_core.errors import InvalidInput
from quorker_transport.connection import Connection

STEP_SECONDS: Final = 1.0
ROWS_AT_A_TIME: Final = 250


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """`left_alone`: jobs that changed their state meanwhile, or are gone. `after`: where the next
    step continues, "" at the end. `error`: why the jobs in `failed` could not be changed."""

    changed: int = 0
    left_alone: int = 0
    after: str = ""
    failed: tuple[str, ...] = ()
    error: str = ""


def read_moment(text: str) -> Moment | None:
    """Parse the text of a `Moment`, or return None. A single number stands for both times."""
    first, dash, second = text.partition("-")
    now_wt, stored_wt = whole_number(first, 15), whole_number(second if dash else first, 15)
    return None if now_wt is None or stored_wt is None else Moment(now_wt, stored_wt)


def changeable(text: str, action: Action, at: Moment) -> JobSearch:
    """Return the search for the jobs that matched the text at that moment and allow the action.

    The result only narrows the search that the list of jobs makes of the same text. Raises
    `InvalidInput`, also when the text has no state and the action means something else in each.
    """
    search = read_search(text, at.now_wt)
    if not search.states and not action.verb.states:
        verb = action.text.lower()
        raise InvalidInput(f"to {verb} all that match, say in which state: add state:failed, for example")
    return replace(search, states=_states_to_change(search, action)).unchanged_since(at.stored_wt)


def _states_to_change(search: JobSearch, action: Action) -> States:
    """Never returns an empty tuple, which would stand for every state."""
    states = tuple([each for each in search.states or action.states if each in action.states])
    if not states:
        raise InvalidInput(f"cannot {action.text.lower()} {search.states[0].lower()} jobs")
    return states


async def record_step(request: Request, connection: Connection, action: Action, text: str, jobs: str) -> None:
    """Each step leaves an audit entry, as nothing proves that there was one before it. `jobs`: how
    many, for the first one."""
    what = f"{action.text}: {jobs or 'more'} jobs that match {text}"
    await record(request, connection, what, address("", "/jobs", q=text))


async def change_matches(connection: Connection, verb: JobVerb, search: JobSearch, after: str = "") -> Step:
    """One step. A job is changed only in the state in which it was found."""
    is_over = time_limit(STEP_SECONDS)
    done = Step(after=after)
    while True:
        plan = search_page(search, ROWS_AT_A_TIME, done.after, is_over=is_over)
        rows, following = await ask(connection, plan)
        expected: dict[str, States] = {row["id"]: (row["state"],) for row in reversed(rows)}
        step = await _change(connection, verb, expected)
        done = replace(
            step,
            changed=done.changed + step.changed,
            left_alone=done.left_alone + step.left_alone,
            after=done.after if step.error else following,
        )
        if step.error or not following or is_over():
            return done


async def change_selected(
    connection: Connection, action: Action, search: JobSearch, ids: Sequence[str]
) -> Step:
    """Change the selected jobs, unless they have left the states of the search that listed them."""
    return await _change(connection, action.verb, dict.fromkeys(ids, _states_to_change(search, action)))


async def _change(connection: Connection, verb: JobVerb, expected: dict[str, States]) -> Step:
    results: list[ChangeResult] = []
    await change_all(connection, verb.on(expected).change, list(expected), results.append)
    failed = [each for each in results if each.ending == "failed" and not isinstance(each.error, JobNotFound)]
    changed = sum(each.ending == "changed" for each in results)
    return Step(
        changed=changed,
        left_alone=len(results) - len(failed) - changed,
        failed=tuple([each.id for each in failed]),
        error=failed[0].why if failed else "",
    )
