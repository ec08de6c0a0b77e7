"""`quorker dashboard` serves web pages that show and change jobs, until a signal stops it."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Final, TypeAlias

import trio

from quorker.cli.options import ClientOptions, client_program
from quorker.cli.resources import note_machine
from quorker.cli.serving import keep_connecting, until_stopped
from quorker.cli.values import option
from quorker.client.gateway import OpensClients
from quorker.dashboard import needing_extra
from quorker_core.errors import OperationError
from quorker_transport.client.client import Client
from quorker_transport.connection import Connection
from quorker_transport.network.endpoint import parse_endpoint
from quorker_transport.open_files import raise_file_limit

LISTEN: Final = "127.0.0.1:7790"
ServePages: TypeAlias = Callable[
    [OpensClients, Connection, trio.Event, Callable[[str], None]], Awaitable[None]
]
"""The type of `quorker.dashboard.serving.serve`, which runs the dashboard's web server."""

dashboard_program = client_program("dashboard")


@dashboard_program.default
async def dashboard(
    *,
    listen: Annotated[str, option("host:port of the pages.")] = LISTEN,
    token_file: Annotated[Path | None, option("File with the token that browsers log in with.")] = None,
    path_prefix: Annotated[str, option("Serve the pages below this path, such as /quorker.")] = "",
    client: ClientOptions = ClientOptions(),
) -> None:
    """Show jobs, queues and members in a browser, and change them there.

    Without --token-file, each start makes a new token. On a terminal, the command prints a link
    that logs you in. Otherwise it prints the path of a private file with the token.

    A login lasts 12 hours, and a restart of the dashboard logs all users out. If a proxy sends
    `X-Forwarded-Proto: https`, the login cookie is `Secure`.

    Pages and searches use the time zone of your browser, or UTC without JavaScript. Exports and the
    daily bars of charts use UTC. Without a majority of the members, pages show what the connected
    member knows, and say that it may be out of date.
    """
    serve = pages_at(listen, token_file, "--listen", path_prefix)
    raise_file_limit()

    def announce(address: str) -> None:
        print(f"the dashboard is at {address} (Ctrl-C stops)", flush=True)

    async def connect(connection: Client) -> None:
        await keep_connecting(connection, client.cluster)
        with suppress(OperationError):
            await note_machine(connection)

    async with (
        client.connect(writes=True, wait=False) as connection,
        until_stopped("the dashboard", at_eof=False) as stop,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(connect, connection)
        await serve(client, connection, stop, announce)
        nursery.cancel_scope.cancel()


def pages_at(listen: str, token_file: Path | None, listen_option: str, path_prefix: str = "") -> ServePages:
    """Check the options, and return the function that serves the dashboard.

    Raises `InvalidInput` or `ConfigurationError`.
    """
    with needing_extra():
        from quorker.dashboard.guard import Access, read_token
        from quorker.dashboard.proxies import checked_prefix
        from quorker.dashboard.serving import serve

        endpoint = parse_endpoint(listen, what=listen_option, listening=True)
        access = None if token_file is None else Access(read_token(token_file), endpoint.port)
        prefix = checked_prefix(path_prefix, "the path prefix of the dashboard")

        async def serve_there(
            client: OpensClients, connection: Connection, stop: trio.Event, on_started: Callable[[str], None]
        ) -> None:
            await serve(client, connection, endpoint, access, stop, on_started, prefix)

        return serve_there
