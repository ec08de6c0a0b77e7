"""Finds the hidden fields without which the dashboard refuses a form."""

import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import parse_qsl, urlencode

from quorker.dashboard.once import new_form_id

_SAME_STATE: Final = {
    "/(queues|workers|recurring)/resume$": r"/\1/pause",
    "/recurring/trigger$": "/recurring",
    "/store/history/[a-z-]+$": "/store/history",
    "/edit$": "/cancel",
    "/requeue-from$": "/requeue",
}
"""Maps the address of a form to a page that always opens, and whose first form has its state."""


def page_of_form(address: str, fields: Mapping[str, object]) -> str:
    """Return the page that shows the state for a form that will be sent to `address`."""
    path, _, query = address.partition("?")
    for pattern, page in _SAME_STATE.items():
        path = re.sub(pattern, page, path)
    selected = {name: fields[name] for name in ("name", "member") if name in fields}
    return f"{path}?{urlencode(selected | dict(parse_qsl(query)))}"


def hidden_fields(html: str) -> dict[str, str]:
    """Return a new id, and the state that the first form of a page shows. The state is empty if the
    page has no form."""
    found = re.search('name="shown" value="([^"]*)"', html)
    return {"form_id": new_form_id(), "shown": found[1] if found else ""}
