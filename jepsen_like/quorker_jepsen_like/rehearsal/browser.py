"""Sends HTTP requests to the dashboard, as a browser and as a program with the token."""

import json
import re
from collections.abc import Mapping
from contextlib import closing
from html import unescape
from http.client import HTTPConnection
from typing import Any, Final, NamedTuple

from quorker_jepsen_like.rehearsal.shell import PATIENCE_SECONDS

HIDDEN_FIELD: Final = re.compile(r'<input type="hidden" name="(\w+)" value="([^"]*)"')


class Answer(NamedTuple):
    status: int
    body: bytes

    @property
    def text(self) -> str:
        return self.body.decode(errors="replace")

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def hidden_fields(self) -> dict[str, str]:
        return {name: unescape(value) for name, value in HIDDEN_FIELD.findall(self.text)}


class Browser:
    """Sends the token to the API, and the login cookie to the pages. It follows no redirects."""

    def __init__(self, token: str) -> None:
        self.token = token
        self._cookie = ""

    def send(self, address: str, method: str, path: str, body: bytes, headers: Mapping[str, str]) -> Answer:
        """Send one request, and block until its answer. Of an event stream, read the first job."""
        if path.startswith("/api/"):
            own = {"Authorization": f"Bearer {self.token}"}
        else:
            own = {"Cookie": self._cookie, "Sec-Fetch-Site": "same-origin"}
        with closing(HTTPConnection(address, timeout=PATIENCE_SECONDS)) as connection:
            connection.request(method, path, body, {**own, **headers})
            with connection.getresponse() as response:
                self._cookie = response.getheader("Set-Cookie", self._cookie).partition(";")[0]
                if response.getheader("Content-Type", "").startswith("text/event-stream"):
                    return Answer(
                        response.status, next(line for line in response if line.startswith(b"data"))
                    )
                return Answer(response.status, response.read())
