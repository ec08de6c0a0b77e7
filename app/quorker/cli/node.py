"""`quorker node MODULE:app` runs a member of the cluster until a signal stops it."""

from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import trio
from cyclopts import App as Program
from cyclopts import Parameter
from cyclopts.config import Env

from quorker.application import App
from quorker.cli import serving
from quorker.cli.config_file import ConfigTable
from quorker.cli.dashboard import ServePages, pages_at
from quorker.cli.machine_node import run_machine
from quorker.cli.options import (
    DEFAULT_ADDRESS,
    VARIABLE_IS_KNOWN,
    VARIABLE_PREFIX,
    ClusterNameOption,
    ConfigFile,
    GraceOption,
    HttpOption,
    KeepProcessesOption,
    LeaseOption,
    PreloadOption,
    QueuesOption,
    SecretFile,
    ShutdownOption,
    StopAtEofOption,
    TlsAuthority,
    TlsCertificate,
    TlsKey,
)
from quorker.cli.values import (
    AS_DURATION,
    LevelOption,
    LogFormatOption,
    option,
    read_members,
    read_queues,
    read_workers,
)
from quorker.connection_context import ConnectionContext, OpenConnection
from quorker.runtime.environment import expand_home, tls_paths
from quorker.runtime.importing import import_attribute
from quorker.telemetry.task_logging import app_may_configure_logging
from quorker_core.errors import ConfigurationError
from quorker_core.member.state_machine import StateMachine
from quorker_core.timing import Profile
from quorker_transport.member.empty_directory import on_first_wait
from quorker_transport.memory_pauses import tune_gc


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class NodeOptions:
    """One member. Every option can also be set in [node] of quorker.toml or in QUORKER_<OPTION>."""

    node_id: Annotated[int, option("Id of this member, unique in the cluster.", "--id")] = 1
    data: Annotated[Path | None, option("Data directory. Default: .quorker/n1 for member 1.")] = None
    listen: Annotated[
        str,
        option("host:port for members and clients; port 0 picks a free one. Or unix:PATH for this machine."),
    ] = DEFAULT_ADDRESS
    members: Annotated[
        tuple[str, ...],
        option(
            "First members of a new cluster, this one included: 1=host:port,2=host:port. Default: only this one."
        ),
    ] = ()
    join: Annotated[
        tuple[str, ...], option("Join the cluster of these members; waits for `quorker member add`.")
    ] = ()
    moved: Annotated[
        tuple[str, ...],
        option(
            "New addresses of members: 1=host:port,2=host:port. They override the stored addresses until "
            "`quorker member update`. Remove this option afterwards."
        ),
    ] = ()
    cluster: ClusterNameOption = None
    secret_file: Annotated[SecretFile, VARIABLE_IS_KNOWN] = None
    tls_certificate: Annotated[TlsCertificate, VARIABLE_IS_KNOWN] = None
    tls_key: Annotated[TlsKey, VARIABLE_IS_KNOWN] = None
    tls_authority: Annotated[TlsAuthority, VARIABLE_IS_KNOWN] = None
    insecure_no_auth: Annotated[bool, option("Accept other users and machines without secret or TLS.")] = (
        False
    )
    profile: Annotated[
        Profile, option("Timings. fast replaces a dead leader sooner, but needs a quiet network.")
    ] = "default"
    election_timeout: Annotated[
        float | None,
        option("Time without a leader until an election. Default: 1s, or 400ms with --profile fast."),
        AS_DURATION,
    ] = None
    snapshot_mib: Annotated[
        int | None,
        option(
            "MiB of log between two snapshots. Default: their size, at least 16. More means longer starts. "
            "A member also takes a snapshot at least every 75,000 jobs."
        ),
    ] = None
    rejoin: Annotated[
        bool, option("For one start on a wiped or restored directory: no vote until it has caught up.")
    ] = False
    rejoin_if_empty: Annotated[
        bool | None,
        option(
            "On an empty directory, ask the others, and rejoin if the cluster exists. A new cluster waits for "
            "all its members. Default: on if --members names others, or --listen is not on loopback."
        ),
    ] = None
    workers: Annotated[
        str | None,
        option(
            "Jobs at a time, in all or for each queue: 8, or mail=4,default=16. "
            "Default: 5 for each CPU, at most 20. 0 runs no jobs."
        ),
    ] = None
    queues: QueuesOption = ()
    shutdown_timeout: ShutdownOption = 15.0
    lease: LeaseOption = None
    preload: PreloadOption = False
    grace_period: GraceOption = 0.0
    keep_processes: KeepProcessesOption = 0
    http: HttpOption = None
    dashboard: Annotated[
        str | None,
        option("host:port of the dashboard. Needs quorker[dashboard]."),
    ] = None
    dashboard_path_prefix: Annotated[
        str, option("Serve the dashboard below this path, such as /quorker.")
    ] = ""
    dashboard_token_file: Annotated[
        Path | None, option("File with the token that browsers log in to the dashboard with.")
    ] = None
    stop_at_eof: StopAtEofOption = False
    record: Annotated[
        Path | None, option("Record this member's inputs in a file, for `quorker sim replay-recording`.")
    ] = None
    log_level: LevelOption = "info"
    log_format: LogFormatOption = "text"
    config: Annotated[ConfigFile, VARIABLE_IS_KNOWN] = None

    @property
    def data_dir(self) -> Path:
        return expand_home(self.data) if self.data else Path(f".quorker/n{self.node_id}")

    def member_arguments(self) -> dict[str, Any]:
        """Return the arguments that a member of a job store and one of a state machine share."""
        return {
            "node_id": self.node_id,
            "listen": self.listen,
            "members": read_members(self.members),
            "join": [address for given in self.join for address in given.split(",")],
            "moved": read_members(self.moved),
            "secret": self.secret_file,
            "tls": tls_paths(self.tls_certificate, self.tls_key, self.tls_authority),
            "insecure_no_auth": self.insecure_no_auth,
            "profile": self.profile,
            "election_timeout": self.election_timeout,
            "snapshot_mib": self.snapshot_mib,
            "rejoin": self.rejoin,
            "rejoin_if_empty": self.rejoin_if_empty,
        }


node_program = Program(
    name="node",
    config=[Env(VARIABLE_PREFIX, command=False), ConfigTable("node", NodeOptions)],
    result_action="return_value",
)


@node_program.default
def node(app: str | None = None, *, options: NodeOptions = NodeOptions()) -> None:
    """Run a cluster member that executes the tasks of APP (MODULE:app).

    Without APP it runs no jobs: leave them to `quorker worker`. APP may also be the class of your
    own state machine.

    SIGTERM or Ctrl-C stops it after its running jobs. A second signal ends it at once: other
    members run its jobs again when its session expires.

    If a majority loses its disks before the cluster's first election, no member can rejoin, but the
    cluster has stored nothing. Only in that case, stop all members, empty their directories, and
    start them again.
    """
    serving.prepare_process(options.log_level, options.log_format)
    on_first_wait.set(serving.notify_ready)  # An operator starts one machine after the other.
    if app is not None:
        with app_may_configure_logging():
            target = import_attribute(app)
        if isinstance(target, type) and issubclass(target, StateMachine):
            trio.run(run_machine, target, options)
            return
        loaded = serving.load_working_app(app, options.workers)
    elif options.cluster is None:
        raise ConfigurationError("a member without APP needs the name of its cluster: --cluster NAME")
    else:
        loaded = App(options.cluster)
        options = replace(options, workers="0")
    trio.run(serving.serve, partial(_run_member, loaded, options))


async def _run_member(app: App, options: NodeOptions, opened: list[OpenConnection]) -> None:
    member = app.node(
        options.data_dir.absolute() if options.data else options.data_dir,  # --data may be anywhere.
        **options.member_arguments(),
        cluster=options.cluster,
        workers=read_workers(options.workers),
        queues=read_queues(options.queues),
        shutdown_timeout=options.shutdown_timeout,
        lease=options.lease,
        preload=options.preload,
        grace_period=options.grace_period,
        keep_processes=options.keep_processes,
        record=options.record,
        shared=False,
        http=options.http,
    )
    pages = dashboard_of(options)
    stopping = serving.until_stopped(f"node {options.node_id}", at_eof=options.stop_at_eof)
    async with stopping as stop, trio.open_nursery() as starting:
        starting.start_soon(_stop_waiting, stop, opened, starting.cancel_scope)
        await _serve_member(app, options, member, pages, stop, opened)


async def _stop_waiting(stop: trio.Event, opened: list[OpenConnection], start: trio.CancelScope) -> None:
    """Cancel the start of the member if a signal arrives while it still waits for the other
    members."""
    await stop.wait()
    if not opened:
        start.cancel()


async def _serve_member(
    app: App,
    options: NodeOptions,
    member: ConnectionContext,
    pages: ServePages | None,
    stop: trio.Event,
    opened: list[OpenConnection],
) -> None:
    workers = read_workers(options.workers)
    queues = read_queues(options.queues)
    async with member as connection, trio.open_nursery() as beside:
        opened.append(connection)
        tune_gc()
        dashboard = "" if pages is None else await beside.start(_serve_pages, pages, connection, stop)
        work = serving.work_text(workers, queues or app.task_queues)
        serving.announce(
            f"node {connection.node_id} is up: cluster {options.cluster or app.name}, {connection.address}, "
            f"data {options.data_dir}, {work}{dashboard} (Ctrl-C stops)"
        )
        serving.notify_ready()
        await stop.wait()
        serving.report_waiting(connection, options.shutdown_timeout)


def dashboard_of(options: NodeOptions) -> ServePages | None:
    """Return the function that serves the dashboard, or None if the options do not request it.
    Raises `InvalidInput` or `ConfigurationError`."""
    if options.dashboard is None:
        return None
    token_file = options.dashboard_token_file
    prefix = options.dashboard_path_prefix
    return pages_at(options.dashboard, token_file, "--dashboard", prefix)


async def _serve_pages(
    serve: ServePages,
    member: OpenConnection,
    stop: trio.Event,
    task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED,
) -> None:
    def tell(address: str) -> None:
        task_status.started(f", dashboard {address}")

    await serve(member.clients, member.connection, stop, tell)
