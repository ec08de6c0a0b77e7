"""Implements commands that need no cluster: `dev`, `demo` and `wal`."""

import tempfile
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Annotated, Final

import trio
from cyclopts import App as Program
from cyclopts import Parameter
from cyclopts.config import Env

from quorker.cli.dashboard import LISTEN, pages_at
from quorker.cli.options import VARIABLE_PREFIX, ClientOptions
from quorker.cli.values import LevelOption, check_range, option
from quorker.runtime.importing import require_module
from quorker.values.failure import sole_member
from quorker_core.disk.storage_open import describe_storage
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, InvalidInput, QuorkerError
from quorker_core.optional import installed_by
from quorker_transport.directory.disk import LOCK, hide_from_git, lock_directory
from quorker_transport.directory.errors import errors_naming
from quorker_transport.network.endpoint import parse_endpoint
from quorker_transport.syncs import make_directories
from quorker_transport.systems import refuse_windows
lazy from quorker.demo.story import Demo, Script
lazy from quorker.members.loopback_addresses import free_addresses, is_free

NODES_MAX: Final = 9
FIRST_PORT: Final = 7701
PORT_MAX: Final = 65_535 - NODES_MAX


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class DevOptions:
    """Every option can also be set in QUORKER_<OPTION>."""

    nodes: Annotated[int, option(f"Number of members, 1 to {NODES_MAX}.")] = 1
    port: Annotated[
        int, option("Port of the first member; the others use the next ones. 0 picks free ports.")
    ] = FIRST_PORT
    fresh: Annotated[bool, option("Start without data, and delete it at the end.")] = False
    log_level: LevelOption = "info"


dev_program = Program(name="dev", config=[Env(VARIABLE_PREFIX, command=False)], result_action="return_value")


@dev_program.default
async def dev(app: str, *, options: DevOptions = DevOptions()) -> None:
    """Run APP (MODULE:app) while you write it: members restart when a .py file changes.

    Data is kept in .quorker/dev-1, or dev-3 for three members. Ctrl-C stops. In production use
    `quorker node`.
    """
    refuse_windows("`quorker dev`")
    with installed_by("quorker[cli]"):
        from quorker.members.dev_server import DevMembers, DevServer  # Only this command needs it.

    check_range("--nodes", options.nodes, 1, NODES_MAX)
    require_module(app)
    with _directory(options) as directory:
        members = DevMembers(directory, app, _addresses(options), options.log_level)
        show = partial(show_dashboard, LISTEN if options.port else "127.0.0.1:0")
        await DevServer(app, members, Path.cwd(), partial(print, flush=True), show).run()


async def show_dashboard(listen: str, members: Sequence[str], report: Callable[[str], None]) -> None:
    """Serve the dashboard of these members at `listen`, or on a free port if that port is taken."""
    listen = listen if is_free(parse_endpoint(listen, listening=True).port) else "127.0.0.1:0"
    client = ClientOptions(address=tuple(members))
    try:
        serve = pages_at(listen, None, "--listen")
        async with client.connect(writes=True) as connection:
            await serve(client, connection, trio.Event(), lambda at: report(f"dev: the dashboard is at {at}"))
    except* QuorkerError as errors:
        report(f"dev: there is no dashboard: {sole_member(errors)}")


@contextmanager
def _directory(options: DevOptions) -> Generator[Path]:
    """Yield the data directory of `quorker dev`. Each number of members has its own directory,
    because each is a different cluster."""
    if options.fresh:
        with tempfile.TemporaryDirectory(prefix="quorker-dev-") as temporary:
            yield Path(temporary)
        return
    directory = Path(f".quorker/dev-{options.nodes}")
    make_directories(str(directory.absolute()))
    hide_from_git(directory)
    yield directory


def _addresses(options: DevOptions) -> list[str]:
    if not options.port:
        return free_addresses(options.nodes)
    check_range("--port", options.port, 0, PORT_MAX)
    ports = range(options.port, options.port + options.nodes)
    if taken := [port for port in ports if not is_free(port)]:
        raise InvalidInput(
            f"port {taken[0]} is in use: stop what listens there, or use --port 0 for free ports"
        )
    return [f"127.0.0.1:{port}" for port in ports]


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class DemoOptions:
    jobs: Annotated[int, option("Jobs to enqueue.")] = 2000
    kills: Annotated[int, option("How often to kill the leader.")] = 2
    blackout: Annotated[bool, option("Kill all members at once at the end.")] = True


demo_program = Program(name="demo", result_action="return_value")


@demo_program.default
async def demo(*, options: DemoOptions = DemoOptions()) -> int:
    """Kill leaders, then all members, while jobs run. Then check every job.

    Three members run on this machine for less than a minute. Exit code 1 means that an acknowledged
    job was lost, is stuck or completed twice.
    """
    refuse_windows("`quorker demo`")
    if options.jobs < 1 or options.kills < 0:
        raise InvalidInput("--jobs must be at least 1, --kills at least 0")
    default = Script()
    seconds = default.seconds * min(1.0, options.jobs / default.jobs)
    script = Script(jobs=options.jobs, kills=options.kills, blackout=options.blackout, seconds=seconds)
    result = await Demo(script, partial(print, flush=True)).run()
    print("no job was lost, stuck or completed twice" if result.is_good else "GUARANTEES WERE BROKEN")
    return EXIT_OK if result.is_good else EXIT_REFUSED


wal_program = Program(name="wal")


@wal_program.default
def describe(
    data: Path, *, entries: Annotated[bool, option("Also list the log entries.", negative="")] = False
) -> None:
    """Check and describe the data directory of a stopped member, without changing it.

    Exit code 3 means damage: the message names file and offset.
    """
    refuse_windows("`quorker wal`")
    with errors_naming(str(data)):
        is_there = (data / LOCK).is_file()
    if not is_there:
        raise InvalidInput(f"{data} is not a data directory: give the --data of a stopped member")
    files = lock_directory(str(data), "quorker wal")
    try:
        lines = describe_storage(files, entries)
        with errors_naming(files.root):
            first = next(lines)  # All files are read before the first line, so errors occur here.
        for line in chain([first], lines):
            print(line)
    finally:
        files.leave_as_found()
