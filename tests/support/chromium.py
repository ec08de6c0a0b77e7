"""Drives a real browser. `tests/conftest.py` makes the fixture available to all tests."""

import json
import os
import shutil
import subprocess
from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll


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
        """Change the size of the window, or switch to the dark color scheme."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 720}
        await self.call("Emulation.setDeviceMetricsOverride", **size)
        wanted = {"prefers-color-scheme": scheme, "prefers-reduced-motion": "reduce"}
        features = [{"name": name, "value": value} for name, value in wanted.items()]
        await self.call("Emulation.setEmulatedMedia", features=features)

    async def call(self, method: str, **params: Any) -> Any:
        """Send a command, and return its result. Errors that the page reports meanwhile are kept in
        `errors`."""
        self._number += 1
        session = {"sessionId": self._session} if self._session else {}
        command = {"id": self._number, "method": method, "params": params, **session}
        await self._to.send_all(json.dumps(command).encode() + b"\0")
        while True:
            while b"\0" not in self._buffer:
                if not (received := await self._by.receive_some(1 << 16)):
                    raise trio.BrokenResourceError("the browser has ended: see the captured stderr")
                self._buffer += received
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
    from tests.support.dashboard_login import ACCESS  # It loads the dashboard, which few tests need.

    # On Ubuntu 24.04, only Chrome may start its sandbox.
    program = shutil.which("google-chrome") or shutil.which("chromium")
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
        # A start page and the popups of the address bar would take more time than most tests.
        "--no-startup-window",
        "--disable-extensions",
        "--disable-component-extensions-with-background-pages",
        "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,SpareRendererForSitePerProcess",
        f"--user-data-dir={tmp_path}/browser",
    ]
    options += ["--no-sandbox"] if os.geteuid() == 0 else []

    @asynccontextmanager
    async def opening(width: int = 1440) -> AsyncGenerator[Chromium]:
        (its_in, to), (by, its_out) = os.pipe(), os.pipe()
        command = ["bash", "-c", f'exec "$@" 3<&{its_in} 4>&{its_out}', "-", program, *options]
        process = await trio.lowlevel.open_process(
            command, pass_fds=(its_in, its_out), stdout=subprocess.DEVNULL
        )
        os.close(its_in)
        os.close(its_out)
        async with trio.lowlevel.FdStream(to) as sending, trio.lowlevel.FdStream(by) as receiving:
            try:
                page = Chromium(sending, receiving)
                await page.open(width)
                login = {"name": ACCESS.cookie_name, "value": ACCESS.new_login()}
                await page.call("Network.setCookie", url="http://127.0.0.1/", **login)
                yield page
            finally:
                process.terminate()
                with trio.CancelScope(shield=True):
                    await process.wait()

    return opening
