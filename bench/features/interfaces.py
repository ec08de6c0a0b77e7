"""Calls quorker as its users do: by commands, by async calls, and through the dashboard."""

import os
import re
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from functools import partial
from io import StringIO
from pathlib import Path
from unittest.mock import patch

import requests
import trio
from member_protocol import DASHBOARD_TOKEN
from servers import dashboard, members

from quorker.cli import main

type Work = tuple[str, Callable[[], object]]
type Timed = Generator[Work]


def run_command(words: str, codes: tuple[int, ...] = (0,)) -> None:
    printed = StringIO()
    with redirect_stdout(printed), redirect_stderr(printed):
        code = main(words.split())
    assert code in codes, printed.getvalue()[-2000:]


def command(words: str, job_or_batch: str = "", codes: tuple[int, ...] = (0,)) -> Work:
    return f"quorker {words}", partial(run_command, words.replace("ID", job_or_batch), codes)


def awaited(name: str, call: Callable[..., Awaitable[object]], *args: object) -> Work:
    return name, partial(trio.run, call, *args)


class Site:
    """A user who has logged in to the dashboard. `ID` in a path stands for a job or a batch."""

    def __init__(self, session: requests.Session, url: str) -> None:
        self._session, self._url = session, url
        self._request("GET", f"/?token={DASHBOARD_TOKEN}")

    def _request(self, method: str, path: str, **options: object) -> str:
        response = self._session.request(method, self._url + path, headers={"Origin": self._url}, **options)
        assert response.ok, response.text[-2000:]
        assert "unchanged=" not in response.url, response.url
        return response.text

    def get(self, path: str, job_or_batch: str = "") -> Work:
        return f"GET {path}", partial(self._request, "GET", path.replace("ID", job_or_batch))

    def post(self, path: str, body: object, job_or_batch: str = "") -> Work:
        return f"POST {path}", partial(self._request, "POST", path.replace("ID", job_or_batch), json=body)

    def confirm(self, path: str, job_or_batch: str) -> Work:
        """Open a page that asks for confirmation, and submit its form."""

        def submit(own_path: str) -> None:
            page = self._request("GET", own_path)
            fields = re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page)
            self._request("POST", own_path, data=dict(fields))

        return f"GET and POST {path}", partial(submit, path.replace("ID", job_or_batch))


@contextmanager
def member() -> Generator[dict[str, str]]:
    """Start a member in the current directory. Commands and `app.connect()` find it."""
    with members(Path.cwd(), 1) as server, patch.dict(os.environ, server.environment):
        yield {**os.environ}


@contextmanager
def member_with_dashboard() -> Generator[Site]:
    with member() as environment, dashboard(Path.cwd(), environment) as url, requests.Session() as session:
        yield Site(session, url)
