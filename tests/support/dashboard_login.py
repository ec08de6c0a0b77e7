"""Logs in to dashboards."""

import re
from pathlib import Path

import httpx2

from quorker.dashboard.guard import Access
from quorker_jepsen_like.dashboard_forms import hidden_fields, page_of_form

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


def send_form(browser, address, headers=None, /, **fields):
    """Open the page of a form with a synchronous client, and send the form."""
    page = browser.get(page_of_form(address, fields), headers=headers)
    return browser.post(address, data=hidden_fields(page.text) | fields, headers=headers)


async def fresh_form(browser, address, headers=None, /, **fields):
    """Open the page of a form, and return the fields to send."""
    page = await browser.get(page_of_form(address, fields), headers=headers)
    return hidden_fields(page.text) | fields


class Browser(httpx2.AsyncClient):
    """Opens the page of each form before it sends the form."""

    async def post(self, url, **options):
        is_form = not re.search("/api/|/login|/logout|/cluster/backup", str(url))
        if is_form and not options.keys() & {"content", "files", "json"}:
            fields = options.get("data") or {}
            options["data"] = await fresh_form(self, str(url), options.get("headers"), **fields)
        return await super().post(url, **options)
