"""Refuses query parameters that a search or a bulk action of the HTTP API would ignore.

A caller who writes `/jobs?state=failed` believes that the answer has only failed jobs, and may go
on to change all of them.
"""

from __future__ import annotations

from typing import Final

from starlette.requests import Request

from quorker.admin.parsing import without_duplicates
from quorker.admin.search_language import NAMES
from quorker.dashboard.guard import ROLE
from quorker_core.errors import InvalidInput

CACHE_BUSTER: Final = "_"  # jQuery and other clients add it


def check_parameters(request: Request, *known: str) -> None:
    """Raise `InvalidInput` if a parameter is unknown or is given twice.

    The `allow` function of a web app may read parameters of its own, such as an API key. Behind
    `allow`, only parameters that look like a part of a search are refused.
    """
    without_duplicates([pair for pair in request.query_params.multi_items() if pair[0] in known])
    for name in request.query_params:
        is_for_the_app = ROLE in request.scope and name not in ("q", *NAMES) and not name.startswith("args")
        if name not in (*known, CACHE_BUSTER) and not is_for_the_app:
            where = (
                "the parameter q, as in ?q=state:failed" if known else 'the body, as in {"q": "state:failed"}'
            )
            raise InvalidInput(f"this request has no parameter {name[:100]!r}: write the search in {where}")
