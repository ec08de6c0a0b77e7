"""Defines what a procedure is, and the operator who carries it out."""

import json
import re
import secrets
import shlex
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, TypeAlias, cast
from urllib.parse import quote, urlencode

import trio

from quorker.application import App
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import EXIT_NO_QUORUM
from quorker_jepsen_like.commands import Ran
from quorker_jepsen_like.dashboard_forms import hidden_fields, page_of_form
from quorker_jepsen_like.rehearsal.aging import Past, check_member
from quorker_jepsen_like.rehearsal.browser import Answer, Browser
from quorker_jepsen_like.rehearsal.cluster import SecuredCluster
from quorker_jepsen_like.rehearsal.load import Load
from quorker_jepsen_like.rehearsal.manual import Manual, left_out, select
from quorker_jepsen_like.rehearsal.shell import Service, Shell, eventually

Steps: TypeAlias = Callable[["Operator"], Awaitable[None]]

PLACEHOLDER: Final = re.compile(r"(?<![$\w])[A-Z][A-Z_]+(?![=\w])")
UNAVAILABLE: Final = 503
ELECTION_SECONDS: Final = 20.0  # A command that has waited longer for a leader has failed.


@dataclass(frozen=True, slots=True)
class Procedure:
    """Carries out `sections` of the manual, with every command that they print. Only the whole
    form has the procedures that are not `short`."""

    steps: Steps
    sections: Sequence[str]
    short: bool

    @property
    def name(self) -> str:
        return self.steps.__name__

    def printed(self, manual: Manual) -> list[str]:
        return [command for section in self.sections for command in manual[section]]


def procedure(*sections: str, short: bool = False) -> Callable[[Steps], Procedure]:
    return lambda steps: Procedure(steps, sections, short)


class Operator:
    """Types commands and sends requests, and checks their outcomes.

    `lines` and `routes` collect what was called. An election may strike at any time, so a call is
    repeated if its answer says that nothing has changed for lack of a leader; `repeats` counts
    this. A wrong outcome raises `AssertionError`, unless `on_wrong` is replaced.
    """

    past: Past

    def __init__(self, cluster: SecuredCluster, shell: Shell, app: App, repository: Path) -> None:
        self.cluster = cluster
        self.app = app
        self.load = Load(app)
        self.repository = repository
        self.variables: dict[str, str] = {}
        self.lines: list[str] = []
        self.routes: set[str] = set()
        self.repeats = 0
        self.on_wrong: Callable[[str], None] = _fail
        self.browser = Browser(secrets.token_urlsafe(32))
        self._shell = shell
        self._services: list[Service] = []
        self._dashboard = ""
        self._printed: Sequence[str] = ()
        self._selected: list[str] = []

    @property
    def release(self) -> Path:
        """Return the wheel of the last release."""
        wheels = self.repository.glob("tests/released/*/quorker-*.whl")
        return max(wheels, key=lambda wheel: [int(part) for part in wheel.parent.name.split(".")])

    async def perform(self, procedure: Procedure, manual: Manual) -> None:
        """Carry out a procedure, and check that the cluster is healthy afterwards."""
        self._printed = procedure.printed(manual)
        self._selected = []
        await procedure.steps(self)
        self.check(not (left := left_out(self._printed, self._selected)), f"commands were left out: {left}")
        await self.cluster.wait_ready()
        await self.load.wait_served()

    def check(self, is_right: object, otherwise: str) -> None:
        if not is_right:
            self.on_wrong(otherwise)

    def close(self) -> None:
        for service in self._services:
            service.destroy()

    # ------------------------------------------------------------------ commands of the manual

    def printed(self, start: str, **values: object) -> str:
        """Return the command of the current sections that begins with `start`, with this cluster's
        addresses. `values` replace its placeholders, such as QUEUE."""
        self._selected.append(command := select(self._printed, start))
        line = self.cluster.localized(command)
        return PLACEHOLDER.sub(lambda found: shlex.quote(str(values[found[0]])), line)

    async def follow(
        self, start: str, more: str = "", *, says: str = "", code: int | None = 0, **values: object
    ) -> Ran:
        """Run the printed command that begins with `start`, followed by the arguments in `more`."""
        return await self.run(f"{self.printed(start, **values)} {more}".strip(), says, code)

    async def start_member(self, line: str) -> None:
        self.lines.append(line)
        await self.cluster.start_as(line)

    # ------------------------------------------------------------------ any commands

    async def run(self, line: str, says: str = "", code: int | None = 0) -> Ran:
        """Run a command line. It must print a match of the pattern `says`, and exit with `code`
        unless that is None."""
        self.lines.append(line)
        await self.cluster.wait_replicated()

        async def attempt() -> Ran | None:
            began = trio.current_time()
            ran = await self._shell.run(line, self.cluster.client_environment | self.variables)
            if ran.code == EXIT_NO_QUORUM != code and trio.current_time() < began + ELECTION_SECONDS:
                self.repeats += 1
                return None
            return ran

        ran = await eventually(attempt, f"`{line}` finds a leader and ends")
        wanted = f"`{line}` should exit with {code} and print {says!r}"
        is_right = code in (ran.code, None) and re.search(says, ran.out + ran.err)
        self.check(is_right, f"{wanted}, but exits with {ran.code}:\n{ran.out[:1000]}{ran.err}")
        return ran

    async def read(self, line: str) -> Any:
        """Run a command, and return its output in JSON."""
        return json.loads((await self.run(f"{line} -o json")).out)

    async def start(self, line: str, says: str) -> Service:
        """Start a command that keeps running, and wait until it prints `says`."""
        self.lines.append(line)
        log = self.cluster.directory / f"{line.split()[1]}.log"
        service = Service(self.cluster.program_of(None), line, self.cluster.client_environment, log)
        self._services.append(service)
        await service.wait_printed(says)
        return service

    # ------------------------------------------------------------------ HTTP

    async def request(
        self,
        route: str,
        body: object = None,
        *,
        says: str = "",
        server: str = "",
        headers: Mapping[str, str] | None = None,
        **values: object,
    ) -> Answer:
        """Call a route such as "GET /jobs/{job_id}", by default on the dashboard. It must succeed,
        with a match of the pattern `says`.

        `values` fill the path, and the others go into the query. `body` is sent as JSON to the API,
        and as a form to a page, unless it is bytes.

        The dashboard sees its own writes at once. After a write of the app, call `wait_state` or
        `cluster.wait_replicated` first.
        """
        self.routes.add(route)
        method, pattern = route.split()
        path = re.sub(r"{(\w+)}", lambda found: quote(str(values.pop(found[1])), safe=""), pattern)
        path += f"?{urlencode(values)}" if values else ""
        server = server or await self._dashboard_address()

        def send() -> Answer:
            if method == "GET" or path.startswith("/api/") or isinstance(body, bytes):
                return self.browser.send(server, method, path, _encoded(body), headers or {})
            fields = cast("dict[str, object]", body or {})
            page = self.browser.send(server, "GET", page_of_form(path, fields), b"", headers or {})
            form = urlencode(hidden_fields(page.text) | fields).encode()
            return self.browser.send(server, method, path, form, headers or {})

        async def attempt() -> Answer | None:
            answer = await trio.to_thread.run_sync(send, abandon_on_cancel=True)
            if answer.status == UNAVAILABLE and '"unknown"' not in answer.text:
                self.repeats += 1
                return None
            return answer

        answer = await eventually(attempt, f"{method} {path} is available")
        # A page that is not a form's target redirects only to the login.
        is_right = answer.status < (300 if method == "GET" else 400) and re.search(says, answer.text)
        self.check(is_right, f"{method} {path} should say {says!r}: {answer.status} {answer.text[-1500:]}")
        return answer

    async def _dashboard_address(self) -> str:
        if not self._dashboard:
            (self._dashboard,) = free_addresses(1)
            (self.cluster.directory / "token").write_text(self.browser.token)
            await self.start(f"quorker dashboard --listen {self._dashboard} --token-file token", " is at ")
            await self.request("POST /login", {"token": self.browser.token})
        return self._dashboard

    # ------------------------------------------------------------------ what the operator looks at

    async def check_data(self, node: int) -> None:
        """Wait until all members are ready, and check that this one has the aged data."""
        await self.cluster.wait_ready()
        async with self.cluster.connect(node) as member:
            await check_member(member, self.past)

    async def wait_state(self, job_id: str, state: str) -> None:
        """Wait until the job has this state on every member."""

        async def has_state() -> bool:
            return await self.app.job(job_id).astate() == state

        await eventually(has_state, f"job {job_id} is {state}")
        await self.cluster.wait_replicated()

    async def new_job(self, task: str, argument: object, state: str, **options: Any) -> str:
        """Enqueue a job, and return its id once it has reached `state`."""
        job = await self.app.tasks[task].using(**options).aenqueue(argument)
        await self.wait_state(job.id, state)
        return job.id

    async def wait_finding(self, code: str, *, is_reported: bool = True) -> None:
        """Wait until the members report a finding, or no longer report it."""

        async def is_so() -> bool:
            return (code in await self.cluster.findings()) == is_reported

        await eventually(is_so, f"the finding {code} {'appears' if is_reported else 'ends'}")


def _encoded(body: Any) -> bytes:
    if body is None or isinstance(body, bytes):
        return body or b""
    return json.dumps(body).encode()


def _fail(why: str) -> None:
    raise AssertionError(why)
