"""Serves the dashboard over HTTP until it is stopped."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Final, cast

import trio
from hypercorn.config import Config
from hypercorn.trio import serve as serve_http  # pyright: ignore[reportUnknownVariableType]

from quorker.client.gateway import OpensClients
from quorker.dashboard.guard import Access
from quorker.dashboard.proxies import BehindProxy
from quorker.dashboard.site import make_site
from quorker_core.errors import ConfigurationError
from quorker_transport.connection import Connection
from quorker_transport.network.endpoint import Endpoint
from quorker_transport.network.sockets import open_tcp

# At shutdown, requests get this long to finish. That is enough, because pages repeat interrupted
# requests.
GRACE_SECONDS: Final = 0.5
# A connection is closed if it is idle this long, or takes this long to send the headers of a
# request.
IDLE_SECONDS: Final = 5.0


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
    config = Config()
    config.bind = [f"fd://{cast('trio.SocketListener', each).socket.detach()}" for each in listeners]
    config.graceful_timeout = GRACE_SECONDS
    config.keep_alive_timeout = IDLE_SECONDS
    config.include_server_header = False
    config.errorlog = logging.getLogger("quorker.dashboard")
    site = BehindProxy(make_site(client, connection, access), prefix)
    async with trio.open_nursery() as nursery:
        await nursery.start(partial(serve_http, site, config, shutdown_trigger=stop.wait))  # type: ignore[arg-type]
        on_started(f"http://{bound}{prefix}")
