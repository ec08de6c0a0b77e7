"""`quorker worker MODULE:app` runs jobs for a cluster of other processes."""

import gc
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Annotated, Final, cast

import trio
from cyclopts import App as Program
from cyclopts import Parameter
from cyclopts.config import Env

from quorker.admin import reads
from quorker.admin.reads import run
from quorker.application import App
from quorker.cli import serving
from quorker.cli.config_file import ConfigTable, warn_about_client_address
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
from quorker.cli.values import LevelOption, LogFormatOption, option, read_queues, read_workers
from quorker.connection_context import OpenConnection, open_client_connection
from quorker.options import ProcessLimits, read_worker_settings
from quorker.runtime.early_process import end_early_process
from quorker.runtime.environment import tls_paths
from quorker.values.checks import read_lease
from quorker_core.errors import IdentityMismatch, InvalidInput, OperationError
from quorker_core.jobs.queries.rows import SessionRow
from quorker_core.member.state_machine import CLUSTER_MARK
from quorker_transport.client.client import Client
from quorker_transport.connection import Connection
from quorker_transport.side_work import keep_running

CALL_SECONDS: Final = 30.0
MANY_SLOTS: Final = 100
OBJECTS_PER_JOB: Final = 100

CHECK_SECONDS: Final = 0.5


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerOptions:
    """One worker. Every option can also be set in [worker] of quorker.toml or in
    QUORKER_<OPTION>."""

    address: Annotated[
        tuple[str, ...], option("Members, host:port, separated by commas. Name several to fall back on.")
    ] = (DEFAULT_ADDRESS,)
    cluster: ClusterNameOption = None
    secret_file: Annotated[SecretFile, VARIABLE_IS_KNOWN] = None
    tls_certificate: Annotated[TlsCertificate, VARIABLE_IS_KNOWN] = None
    tls_key: Annotated[TlsKey, VARIABLE_IS_KNOWN] = None
    tls_authority: Annotated[TlsAuthority, VARIABLE_IS_KNOWN] = None
    workers: Annotated[
        str | None,
        option(
            "Jobs at a time, in all or for each queue: 8, or mail=4,default=16. Default: 5 for each CPU, at most 20."
        ),
    ] = None
    queues: QueuesOption = ()
    shutdown_timeout: ShutdownOption = 15.0
    lease: LeaseOption = None
    preload: PreloadOption = False
    grace_period: GraceOption = 0.0
    keep_processes: KeepProcessesOption = 0
    max_jobs_per_process: Annotated[
        int | None, option("Replace a worker process after about so many jobs.")
    ] = None
    max_memory_per_process: Annotated[
        int | None, option("Replace a worker process that has more MiB of memory after a job.")
    ] = None
    exit_when_empty: Annotated[
        bool,
        option("Exit when no job runs here or waits in the queues. Jobs scheduled for later do not count."),
    ] = False
    http: HttpOption = None
    stop_at_eof: StopAtEofOption = False
    log_level: LevelOption = "info"
    log_format: LogFormatOption = "text"
    config: Annotated[ConfigFile, VARIABLE_IS_KNOWN] = None


worker_program = Program(
    name="worker",
    config=[
        Env(VARIABLE_PREFIX, command=False),
        ConfigTable("worker", WorkerOptions),
        warn_about_client_address,
    ],
    result_action="return_value",
)


@worker_program.default
def worker(app: str, *, options: WorkerOptions = WorkerOptions()) -> None:
    """Run the jobs of APP (MODULE:app) for the cluster at --address. A worker stores nothing.

    It waits for the cluster as long as needed. SIGTERM, SIGHUP or Ctrl-C stops it after its running
    jobs; those that take longer than --shutdown-timeout return to their queues.

    Behind a TCP load balancer, choose a --lease of at least three times the time that the
    balancer's health check needs to remove a member. A worker that loses its member dials the
    balancer twice a second. With the default lease, it stops its jobs if the balancer picks a
    silent member four times in a row.
    """
    serving.prepare_process(options.log_level, options.log_format)
    trio.run(serving.serve, partial(_run_worker, serving.load_working_app(app, options.workers), options))


def _collect_less_often(slots: int) -> None:
    """Keep Python's garbage collector from visiting hundreds of running jobs again and again, which
    takes a third of the worker's time. The thresholds of the older generations are lowered in
    return, so that garbage does not pile up."""
    if slots >= MANY_SLOTS and 0 < gc.get_threshold()[0] < slots * OBJECTS_PER_JOB:
        gc.set_threshold(slots * OBJECTS_PER_JOB, 2, 2)


async def _run_worker(app: App, options: WorkerOptions, opened: list[OpenConnection]) -> None:
    workers = read_workers(options.workers)
    queues = read_queues(options.queues)
    limits = ProcessLimits(options.max_jobs_per_process, options.max_memory_per_process)
    plan = replace(
        read_worker_settings(
            workers,
            queues,
            options.shutdown_timeout,
            preload=options.preload,
            grace_period=options.grace_period,
            keep_processes=options.keep_processes,
        ),
        process_limits=limits,
    )
    if options.exit_when_empty and not plan.slots:
        raise InvalidInput("--exit-when-empty would wait forever with --workers 0: give at least 1")
    if not plan.slots or plan.preload or all(task.runs_in != "process" for task in app.tasks.values()):
        end_early_process()
    _collect_less_often(plan.slots)
    addresses = ",".join(options.address).split(",")
    cluster = options.cluster or app.name
    if CLUSTER_MARK in cluster:
        raise InvalidInput(f"{cluster} runs a state machine, and workers are for job stores")
    opening = open_client_connection(
        app,
        addresses,
        cluster,
        options.secret_file,
        tls_paths(options.tls_certificate, options.tls_key, options.tls_authority),
        plan,
        CALL_SECONDS,
        options.http,
        lease=read_lease(options.lease),
        wait=False,
        warns=False,  # `keep_connecting` prints the warning.
    )
    async with (
        serving.until_stopped("the worker", at_eof=options.stop_at_eof) as stop,
        opening as connection,
        trio.open_nursery() as nursery,
    ):
        opened.append(connection)
        work = serving.work_text(workers, queues or app.task_queues)
        ready = f"the worker is up: cluster {cluster} at {', '.join(addresses)}, {work} (Ctrl-C stops)"
        nursery.start_soon(_print_when_connected, cast("Client", connection.connection), cluster, ready)
        if options.exit_when_empty:
            check = partial(_stop_when_empty, connection.connection, plan.queues or app.task_queues, stop)
            nursery.start_soon(keep_running, "the check of --exit-when-empty", check)
        serving.notify_ready()  # Report the start before connecting, because the members may start later.
        await stop.wait()
        nursery.cancel_scope.cancel()
        serving.report_waiting(connection, options.shutdown_timeout)


async def _print_when_connected(client: Client, cluster: str, ready: str) -> None:
    try:
        await serving.keep_connecting(client, cluster)
    except IdentityMismatch as error:
        if CLUSTER_MARK in str(error):
            raise IdentityMismatch(
                f"{error}. That is a state machine, and workers are for job stores"
            ) from error
        raise
    serving.announce(ready)


async def _stop_when_empty(connection: Connection, queues: Sequence[str], stop: trio.Event) -> None:
    """Set `stop` when this worker has no job, and no job waits in one of its queues. Jobs in paused
    queues do not count, and neither do jobs that are scheduled for later."""
    while True:
        with suppress(OperationError):  # A cluster that does not answer may still have jobs.
            if await _is_empty(connection, queues):
                break
        await trio.sleep(CHECK_SECONDS)
    serving.announce("the worker stops because its queues are empty")
    stop.set()


async def _is_empty(connection: Connection, queues: Sequence[str]) -> bool:
    """Return whether nothing is left to do. The worker is checked twice, because a job may move
    from a queue to the worker meanwhile."""
    if not await _is_idle(connection):
        return False
    rows = await run(connection, reads.queues())
    has_jobs = any(row.name in queues and row.length and not row.paused for row in rows)
    return not has_jobs and await _is_idle(connection)


async def _is_idle(connection: Connection) -> bool:
    """Return whether this worker has no job. The store is asked, because it also knows the jobs
    that it has assigned to this worker but that have not arrived yet."""
    if not connection.session_id:
        return False
    found = await connection.query("session", {"session": connection.session_id}, consistency="linearizable")
    session = SessionRow.of(found.value) if found.value else None
    return session is not None and bool(session.queues) and not session.leases
