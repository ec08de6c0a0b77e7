"""A cluster of one with its dashboard, and a browser without JavaScript."""

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from html.parser import HTMLParser
from pathlib import Path

import httpx2
import pytest
import trio

from quorker import NO_RETRY, App, current_job
from quorker.cli.options import ClientOptions
from quorker.dashboard import asgi
from quorker.dashboard.guard import Access
from quorker.dashboard.serving import serve
from quorker_transport.network.endpoint import Endpoint
from tests.support.dashboard_login import ACCESS, Browser

Open = Callable[..., AbstractAsyncContextManager[httpx2.AsyncClient]]


@dataclass
class Seen(HTMLParser):
    """The contents of a page, as a browser would show them."""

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
        endpoint, access = Endpoint("127.0.0.1", 0), Access(token) if token else ACCESS
        nursery.start_soon(serve, client, connection, endpoint, access, stop, on_started, prefix)
        await started.wait()
        # This is plain HTTP, and loading the system's certificates takes longer than most tests.
        async with Browser(base_url=addresses[0], timeout=30, verify=False) as browser:
            if not token:
                browser.headers["Cookie"] = f"{access.cookie_name}={access.new_login()}"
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
        transport = httpx2.ASGITransport(asgi(shop, allow=lambda _: "administer"), root_path=root)
        headers = {"Sec-Fetch-Site": "same-origin"}
        async with (
            shop.node(tmp_path / "data", profile="fast", workers=workers) as node,
            Browser(transport=transport, base_url=f"http://127.0.0.1{root}", headers=headers) as browser,
        ):
            yield browser, node.connection

    return opening
