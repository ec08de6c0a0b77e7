"""A cluster of one with its dashboard, and a browser without JavaScript."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import httpx2
import pytest
import trio

from quorker import NO_RETRY, App, current_job
from quorker.cli.options import ClientOptions
from quorker.dashboard import asgi
from quorker.dashboard.guard import Access
from quorker.dashboard.serving import serve
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll
from quorker_transport.network.endpoint import Endpoint

Open = Callable[..., AbstractAsyncContextManager[httpx2.AsyncClient]]


@dataclass
class Seen(HTMLParser):
    """What a browser makes of a page."""

    html: str
    tags: list[tuple[str, dict[str, str | None]]] = field(default_factory=list)
    text: str = ""

    def __post_init__(self) -> None:
        super().__init__()
        self.feed(self.html)
        self.text = " ".join(self.text.split())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, dict(attrs)))

    def handle_data(self, data: str) -> None:
        self.text += data

    def links(self) -> list[str]:
        return [attrs["href"] or "" for tag, attrs in self.tags if tag == "a"]


class Chromium:
    """A page in a real browser, driven through the pipes of its DevTools protocol."""

    def __init__(self, to: trio.lowlevel.FdStream, by: trio.lowlevel.FdStream) -> None:
        self._to, self._by = to, by
        self._buffer = b""
        self._number = 0
        self._session = ""
        self.errors: list[str] = []

    async def open(self, width: int, height: int = 900) -> None:
        target = await self.call("Target.createTarget", url="about:blank")
        attached = await self.call("Target.attachToTarget", targetId=target["targetId"], flatten=True)
        self._session = attached["sessionId"]
        for domain in ("Page", "Runtime", "Log"):
            await self.call(f"{domain}.enable")
        await self.show(width=width, height=height)

    async def show(self, scheme: str = "light", width: int = 1440, height: int = 900) -> None:
        """Another size of the window, or the colours "dark"."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 720}
        await self.call("Emulation.setDeviceMetricsOverride", **size)
        wanted = {"prefers-color-scheme": scheme, "prefers-reduced-motion": "reduce"}
        features = [{"name": name, "value": value} for name, value in wanted.items()]
        await self.call("Emulation.setEmulatedMedia", features=features)

    async def call(self, method: str, **params: Any) -> Any:
        """The result of a command. What the page complains about meanwhile is kept in `errors`."""
        self._number += 1
        session = {"sessionId": self._session} if self._session else {}
        command = {"id": self._number, "method": method, "params": params, **session}
        await self._to.send_all(json.dumps(command).encode() + b"\0")
        while True:
            while b"\0" not in self._buffer:
                self._buffer += await self._by.receive_some(1 << 16)
            text, _, self._buffer = self._buffer.partition(b"\0")
            message = json.loads(text)
            if message.get("id") == self._number:
                assert "error" not in message, message
                return message["result"]
            if message.get("method") in (
                "Runtime.exceptionThrown",
                "Log.entryAdded",
                "Runtime.consoleAPICalled",
            ):
                self.errors.append(str(message["params"]))

    async def visit(self, address: str) -> None:
        await self.call("Page.navigate", url=address)
        await self.wait_for(f"document.readyState == 'complete' && location.href == {address!r}")

    async def run(self, script: str) -> Any:
        found = await self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in found, found
        return found["result"].get("value")

    async def press(self, *keys: str) -> None:
        for key in keys:
            text = {"text": "\r"} if key == "Enter" else {}
            await self.call("Input.dispatchKeyEvent", type="keyDown", key=key, code=key, **text)
            await self.call("Input.dispatchKeyEvent", type="keyUp", key=key, code=key)

    async def wait_for(self, script: str) -> None:
        """Wait until the expression is true."""

        async def is_true() -> bool | None:
            return bool(await self.run(script)) or None

        await poll(is_true, script, PROCESS_PATIENCE_SECONDS)


@pytest.fixture
def open_chromium(tmp_path: Path) -> Callable[..., AbstractAsyncContextManager[Chromium]]:
    """`async with open_chromium(width=390) as page:`; skips the test without Chromium."""
    program = shutil.which("chromium") or shutil.which("google-chrome")
    if program is None:
        pytest.skip("needs Chromium")
    options = [
        "--headless",
        "--disable-gpu",
        "--remote-debugging-pipe",
        "--no-first-run",
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-sync",
        f"--user-data-dir={tmp_path}/browser",
    ]
    options += ["--no-sandbox"] if os.geteuid() == 0 else []

    @asynccontextmanager
    async def opening(width: int = 1440) -> AsyncGenerator[Chromium]:
        (its_in, to), (by, its_out) = os.pipe(), os.pipe()
        command = ["bash", "-c", f'exec "$@" 3<&{its_in} 4>&{its_out}', "-", program, *options]
        process = await trio.lowlevel.open_process(
            command, pass_fds=(its_in, its_out), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        os.close(its_in)
        os.close(its_out)
        async with trio.lowlevel.FdStream(to) as sending, trio.lowlevel.FdStream(by) as receiving:
            try:
                page = Chromium(sending, receiving)
                await page.open(width)
                yield page
            finally:
                process.terminate()
                with trio.CancelScope(shield=True):
                    await process.wait()

    return opening


@pytest.fixture
def see() -> type[Seen]:
    """`see(answer.text)` reads a page."""
    return Seen


@pytest.fixture
def press() -> Callable[..., Awaitable[str]]:
    """`await press(browser, path, field=value)`: what the page says after a button was pressed."""

    async def pressing(browser: httpx2.AsyncClient, path: str, **fields: str) -> str:
        answer = await browser.post(path, data=fields, headers={"Sec-Fetch-Site": "same-origin"})
        assert answer.status_code == 303, answer.text
        return Seen((await browser.get(answer.headers["location"])).text).text

    return pressing


@pytest.fixture
def shop() -> App:
    """Tasks that succeed and fail, also with hostile texts."""
    app = App("shop")

    @app.task
    async def welcome(user_id: int, name: str = "") -> str:
        current_job.log(f"hello {name}")
        return name

    @app.task(queue="mail", retry=NO_RETRY)
    async def receipt(order_id: int, to: str = "") -> None:
        raise ValueError(f"no address: {to}")

    return app


@asynccontextmanager
async def dashboard_of(
    *members: str, token: str = "", prefix: str = ""
) -> AsyncGenerator[httpx2.AsyncClient]:
    addresses, started, stop = list[str](), trio.Event(), trio.Event()

    def on_started(address: str) -> None:
        addresses.append(address)
        started.set()

    client = ClientOptions(address=members)
    async with client.connect(writes=True) as connection, trio.open_nursery() as nursery:
        endpoint, access = Endpoint("127.0.0.1", 0), Access(token)
        nursery.start_soon(serve, client, connection, endpoint, access, stop, on_started, prefix)
        await started.wait()
        async with httpx2.AsyncClient(base_url=addresses[0], timeout=30) as browser:
            yield browser
        stop.set()


@pytest.fixture
def open_dashboard_of() -> Open:
    """`async with open_dashboard_of(address, ...) as browser:` for members that run already."""
    return dashboard_of


@pytest.fixture
def open_dashboard(shop: App, tmp_path: Path) -> Open:
    """`async with open_dashboard() as browser:` with a cluster of one. With a token it is not
    logged in."""

    @asynccontextmanager
    async def opening(
        token: str = "", workers: int = 2, prefix: str = ""
    ) -> AsyncGenerator[httpx2.AsyncClient]:
        node = shop.node(tmp_path / "data", listen="127.0.0.1:0", profile="fast", workers=workers)
        async with node as opened, dashboard_of(opened.address, token=token, prefix=prefix) as browser:
            yield browser

    return opening


@pytest.fixture
def open_embedded(shop: App, tmp_path: Path):
    """`async with open_embedded() as (browser, connection):` serves the dashboard from the event
    loop of a member, without sockets."""

    @asynccontextmanager
    async def opening(workers: int = 0, root: str = ""):
        transport = httpx2.ASGITransport(asgi(shop), root_path=root)
        headers = {"Sec-Fetch-Site": "same-origin"}
        async with (
            shop.node(tmp_path / "data", profile="fast", workers=workers) as node,
            httpx2.AsyncClient(
                transport=transport, base_url=f"http://127.0.0.1{root}", headers=headers
            ) as browser,
        ):
            yield browser, node.connection

    return opening
