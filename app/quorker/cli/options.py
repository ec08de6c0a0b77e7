"""Defines options that commands share, and the connection that they describe.

A value comes from the command line, else the environment, else quorker.toml, else the default. Only
options that name the cluster or the output format may come from the environment or the file, so
that a forgotten variable cannot make a `delete` affect more jobs.
"""

import math
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final, TypeAlias

from cyclopts import App as Program
from cyclopts import Group, Parameter

from quorker.cli.config_file import ConfigTable
from quorker.cli.output import Format
from quorker.cli.program import PARTS
from quorker.cli.values import AS_DURATION, WAIT_SECONDS_MIN, check_range, option, waiting_time
from quorker.client.naming import client_name
from quorker.runtime.environment import tls_paths
from quorker.values.checks import author_or_default
from quorker_transport.client.client import Client, open_client

PARAMETERS: Final = "Parameters"
CONNECTION: Final = Group("Connection and output", sort_key=1)
DEFAULT_ADDRESS: Final = "127.0.0.1:7701"
TABLE_ROWS: Final = 200
WAIT_SECONDS: Final = 10.0
DESERTED_SECONDS: Final = 1.0
VARIABLE_PREFIX: Final = "QUORKER_"


def shared(name: str, text: str, *names: str) -> Parameter:
    """Return a command line option that the variable QUORKER_<name> can also set. `text` is its
    help, and `names` are its flags if they differ from the name of the Python parameter."""
    return Parameter(name=names or None, help=text, env_var=VARIABLE_PREFIX + name)


AppOption: TypeAlias = Annotated[str | None, shared("APP", "MODULE:app, where your tasks are defined.")]
SecretFile: TypeAlias = Annotated[
    Path | None, shared("SECRET_FILE", "File with the secret that members and clients share.")
]
TlsCertificate: TypeAlias = Annotated[
    Path | None, shared("TLS_CERTIFICATE", "TLS certificate of this process, PEM.")
]
TlsKey: TypeAlias = Annotated[Path | None, shared("TLS_KEY", "Private key of the certificate, PEM.")]
TlsAuthority: TypeAlias = Annotated[
    Path | None, shared("TLS_AUTHORITY", "CA that signed all certificates of the cluster, PEM.")
]
ConfigFile: TypeAlias = Annotated[
    Path | None,
    shared("CONFIG", "Configuration file. Default: the nearest quorker.toml, here or above.", "--config"),
]

# Options of members and workers
VARIABLE_IS_KNOWN: Final = Parameter(env_var=())
"""This marker removes an option's own environment variable in commands that read all options from
the environment. Without the marker, the help names the variable twice."""
ClusterNameOption: TypeAlias = Annotated[str | None, option("Name of the cluster. Default: the app's name.")]
QueuesOption: TypeAlias = Annotated[
    tuple[str, ...],
    option(
        "Queues to take jobs from, most urgent first, or with weights: mail=3,default=1. "
        "Default: those of the app's tasks."
    ),
]
PreloadOption: TypeAlias = Annotated[
    bool, option("Fork worker processes from a process that has imported the app.")
]
GraceOption: TypeAlias = Annotated[
    float, option("Time for a sync task to clean up at a cancel, timeout or shutdown: 5, 10s."), AS_DURATION
]
KeepProcessesOption: TypeAlias = Annotated[int, option("Keep so many idle worker processes alive.")]
ShutdownOption: TypeAlias = Annotated[
    float, option("Time for running jobs to finish on shutdown: 15, 90s, 2m."), AS_DURATION
]
LeaseOption: TypeAlias = Annotated[
    float | None,
    option("Time after which the jobs of a silent worker go to others: 60, 5m. Default: 10s."),
    AS_DURATION,
]
HttpOption: TypeAlias = Annotated[
    str | None,
    option("host:port for /livez, /readyz and /metrics, without a secret. Needs quorker[metrics]."),
]
StopAtEofOption: TypeAlias = Annotated[bool, option("Stop when standard input ends, for supervisors.")]


@Parameter(name="*", group=CONNECTION)
@dataclass(frozen=True, slots=True, kw_only=True)
class ClientOptions:
    """The options that select the cluster and the output format."""

    address: Annotated[
        tuple[str, ...], shared("ADDRESS", "A member, host:port. Repeat it to name others to fall back on.")
    ] = (DEFAULT_ADDRESS,)
    cluster: Annotated[str | None, shared("CLUSTER", "Refuse a cluster with another name.")] = None
    secret_file: SecretFile = None
    tls_certificate: TlsCertificate = None
    tls_key: TlsKey = None
    tls_authority: TlsAuthority = None
    timeout: Annotated[
        float | None,
        shared(
            "TIMEOUT", "Time to wait for the cluster: 10, 90s, 2m. Default: 10s, or 1s if nothing listens."
        ),
        AS_DURATION,
    ] = None
    output: Annotated[
        Format, shared("OUTPUT", "A table, one JSON document, or one JSON document a line.", "--output", "-o")
    ] = "table"
    config: ConfigFile = None

    @property
    def wait_seconds(self) -> float:
        return WAIT_SECONDS if self.timeout is None else self.timeout

    @property
    def actor(self) -> str:
        """The name under which changes appear in the audit trail."""
        return author_or_default(None)

    def connect(
        self, *addresses: str, writes: bool = False, wait: bool = True
    ) -> AbstractAsyncContextManager[Client]:
        """Return a client of the members at `addresses`, by default --address.

        Raises `NotApplied` when no member answers in time, unless `wait` is off.
        """
        return open_client(
            addresses or self.address,
            secret=self.secret_file,
            tls=tls_paths(self.tls_certificate, self.tls_key, self.tls_authority),
            cluster=self.cluster,
            name=client_name(),
            default_timeout=waiting_time(self.wait_seconds, "--timeout", WAIT_SECONDS_MIN),
            observer=not writes,
            no_listener_seconds=DESERTED_SECONDS if self.timeout is None else math.inf,
            wait=wait,
            warns=wait,  # Without `wait`, `keep_connecting` prints the warning.
        )


@Parameter(name="*", group=CONNECTION)
@dataclass(frozen=True, slots=True, kw_only=True)
class DoctorOptions(ClientOptions):
    """The options of `quorker doctor`: those of a client, and a data directory on this machine. If
    only the directory is given, no member is contacted."""

    address: Annotated[
        tuple[str, ...],
        shared("ADDRESS", "Any member, host:port. Each given address is checked, and all members."),
    ] = ()
    data: Annotated[
        Path | None,
        option("Data directory of a member on this machine, or the place for a new one.", group=PARAMETERS),
    ] = None


@Parameter(name="*", group=CONNECTION)
@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeOptions(ClientOptions):
    """Adds the options that preview and confirm a bulk change."""

    dry_run: Annotated[bool, option("Show what would change, without changing it.", group=PARAMETERS)] = False
    yes: Annotated[bool, option("Change all matches without asking.", "--yes", "-y", group=PARAMETERS)] = (
        False
    )


def client_program(name: str, text: str | None = None) -> Program:
    """Return a command, or a group of commands, that takes the `ClientOptions`."""
    return Program(
        name=name,
        help=text,
        config=ConfigTable("client", ClientOptions),
        default_parameter=Parameter(negative=()),
        result_action="return_value",
    )


def command_group(name: str) -> Program:
    """Return a group of client commands. Its help text is its summary in `quorker --help`."""
    _, summary = PARTS[name]
    return client_program(name, summary)


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class PageOptions:
    """The options that select one page of a list."""

    limit: Annotated[
        int | None, option(f"Maximum number of rows. Default: {TABLE_ROWS} in a table, all in JSON.")
    ] = None
    after: Annotated[str, option("Where to continue. The previous page prints this value.")] = ""

    def rows(self, output: Format) -> int | None:
        """Return the number of rows to print, or None for all rows. JSON output has all rows unless
        the user sets a limit."""
        check_range("--limit", self.limit, 1)
        return self.limit or (TABLE_ROWS if output == "table" else None)
