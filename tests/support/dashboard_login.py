"""Logs in to dashboards."""

import re
from pathlib import Path

import httpx2

from quorker.dashboard.guard import Access
from quorker.dashboard.once import new_form_id

ACCESS = Access("the token of the tests")
"""The dashboards of the fixtures have this token, and their browsers are logged in."""
ANNOUNCEMENT = r"(http://\S+) with the token in (\S+)"


def login_link(printed):
    """Return the link that logs in, from the line that the dashboard has printed to a pipe."""
    address, path = re.search(ANNOUNCEMENT, printed).groups()
    return f"{address}/?token={Path(path).read_text()}"


def logged_in(printed):
    """Return the options of an HTTP client that is logged in."""
    link = login_link(printed)
    address = link.partition("/?")[0]
    cookies = httpx2.get(link, timeout=120, verify=False, trust_env=False).cookies
    options = {"timeout": 120, "verify": False, "trust_env": False}
    return {"base_url": address, "cookies": cookies, "headers": {"Origin": address}, **options}


def read_page(printed, path):
    with httpx2.Client(**logged_in(printed)) as browser:
        return browser.get(path).raise_for_status()


def fresh_form(**fields):
    """Return the fields of a form with a new id."""
    return {"form_id": new_form_id(), **fields}


class Browser(httpx2.AsyncClient):
    """Sends each form with a new id, as if its page had just been loaded."""

    async def post(self, url, **options):
        if "/api/" not in str(url) and not options.keys() & {"content", "files", "json"}:
            options["data"] = fresh_form(**options.get("data") or {})
        return await super().post(url, **options)
