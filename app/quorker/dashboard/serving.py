"""Serves the dashboard over HTTP until it is stopped."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import cast

import trio

from quorker.client.gateway import OpensClients
from quorker.dashboard.guard import Access
from quorker.dashboard.proxies import BehindProxy
from quorker.dashboard.site import make_site
from quorker.dashboard.web_server import WebServer
from quorker_core.errors import ConfigurationError
from quorker_transport.connection import Connection
from quorker_transport.network.endpoint import Endpoint
from quorker_transport.network.sockets import open_tcp
from quorker_transport.side_work import keep_running


def check_listen(
    endpoint: Endpoint, access: Access, option: str = "--listen", token_option: str = "--token-file"
) -> None:
    """Raise `ConfigurationError` if other machines could use the dashboard without a token."""
    if not endpoint.is_loopback and not access.token:
        raise ConfigurationError(
            f"{option} {endpoint} lets other machines change your jobs: "
            f"give {token_option} FILE, or listen on 127.0.0.1"
        )


async def serve(
    client: OpensClients,
    connection: Connection,
    endpoint: Endpoint,
    access: Access,
    stop: trio.Event,
    on_started: Callable[[str], None],
    prefix: str = "",
) -> None:
    """Serve the dashboard below the path `prefix` until `stop` is set. `on_started` gets its URL.
    Raises `ConfigurationError` if the address cannot be used."""
    check_listen(endpoint, access)
    bound, listeners = await open_tcp(endpoint)
    with ExitStack() as stack:
        sockets = [stack.enter_context(cast("trio.SocketListener", each).socket) for each in listeners]
        server = WebServer(BehindProxy(make_site(client, connection, access), prefix))
        on_started(f"http://{bound}{prefix}")
        await keep_running("the dashboard's web server", partial(server.run, sockets, stop))
