"""Reads the settings of a libpq connection, and makes those with which it reaches only its relay.

libpq takes a setting from the environment or from a service file only if the connection string
lacks it. So a string that has `host`, `hostaddr` and `port` decides the address.
"""

import os
from collections.abc import Mapping
from itertools import zip_longest
from typing import Final

from quorker_sim.programs.network.sockets import ANY, LOOPBACK, Address, resolve
from quorker_sim.programs.network.tcp import IDLE, INTERVAL, KEEPALIVE, PROBES, Options
from quorker_sim.programs.processes.process import here, refuse

DEFAULT_PORT: Final = 5432
NAME_A_HOST: Final = 'add a host such as "db": Postgres(), and connect with host=db'
VARIABLES: Final = {
    "application_name": "PGAPPNAME",
    "channel_binding": "PGCHANNELBINDING",
    "client_encoding": "PGCLIENTENCODING",
    "connect_timeout": "PGCONNECT_TIMEOUT",
    "dbname": "PGDATABASE",
    "gssencmode": "PGGSSENCMODE",
    "host": "PGHOST",
    "hostaddr": "PGHOSTADDR",
    "options": "PGOPTIONS",
    "password": "PGPASSWORD",
    "port": "PGPORT",
    "requiressl": "PGREQUIRESSL",
    "service": "PGSERVICE",
    "sslmode": "PGSSLMODE",
    "sslrootcert": "PGSSLROOTCERT",
    "target_session_attrs": "PGTARGETSESSIONATTRS",
    "user": "PGUSER",
}
"""Names the variable of each setting. libpq does not see the environment of a simulated process."""
NEED_ENCRYPTION: Final = {
    "sslmode": ("require", "verify-ca", "verify-full"),
    "sslrootcert": ("system",),
    "requiressl": ("1",),
    "gssencmode": ("require",),
    "channel_binding": ("require",),
}
"""Holds the values that demand encryption. libpq would ignore some of them on a Unix socket."""
TIMES_OF_KEEPALIVE: Final = {
    "keepalives_idle": IDLE,
    "keepalives_interval": INTERVAL,
    "keepalives_count": PROBES,
}


class Settings:
    """Holds what a program has asked for. The constructor refuses what cannot be simulated."""

    def __init__(self, given: Mapping[str, str]) -> None:
        inherited = {key: os.environ[name] for key, name in VARIABLES.items() if os.environ.get(name)}
        self._values = {**inherited, **given}
        self._refuse_unsupported()
        self.targets = self._targets()
        self.host = self._list("host")[0] or self.targets[0][0]
        self.timeout_seconds = max(self._number("connect_timeout"), 0) or None
        times = {option: self._number(key) for key, option in TIMES_OF_KEEPALIVE.items()}
        self.options: Options = {option: value for option, value in times.items() if value > 0}
        self.options[KEEPALIVE] = self._number("keepalives", 1)

    def for_relay(self, folder: str) -> str:
        """Return the connection string for a Unix socket in `folder`."""
        values = {**self._values, "host": folder, "hostaddr": "", "port": str(self.targets[0][1])}
        values |= {"passfile": f"{folder}/none", "requirepeer": ""}
        if values.get("target_session_attrs") == "prefer-standby":  # No host is a standby.
            values["target_session_attrs"] = "any"
        escaped = {key: value.replace("\\", "\\\\").replace("'", "\\'") for key, value in values.items()}
        return " ".join(f"{key}='{value}'" for key, value in escaped.items())

    def _refuse_unsupported(self) -> None:
        for key, value in self._values.items():
            if value in NEED_ENCRYPTION.get(key, ()):
                remedy = f"it has no TLS, so leave out {key} and {VARIABLES[key]} in the simulation"
                refuse(f"connects to the simulated PostgreSQL with {key}={value}", remedy)
        if "service" in self._values:
            act = f"looks for PostgreSQL in a service file, as {self._values['service']!r},"
            refuse(act, f"leave out service and PGSERVICE, {NAME_A_HOST}")

    def _targets(self) -> list[Address]:
        pairs = zip_longest(self._list("hostaddr"), self._list("host"), fillvalue="")
        hosts = [address or name for address, name in pairs]
        ports = [_as_number("port", each, DEFAULT_PORT) for each in self._list("port")]
        if len(ports) not in (1, len(hosts)):
            refuse(f"gives libpq {len(ports)} ports for {len(hosts)} hosts", "give one port, or one for each")
        targets = [*zip(hosts, ports * len(hosts), strict=False)]
        for host, port in targets:
            if not host or host.startswith(("/", "@")):
                refuse("connects to PostgreSQL through a Unix socket", NAME_A_HOST)
            if resolve(host) in (ANY, LOOPBACK) and port not in here().ports:
                refuse("looks for PostgreSQL on localhost, which is its own simulated host,", NAME_A_HOST)
        return targets

    def _list(self, key: str) -> list[str]:
        return self._values.get(key, "").split(",")

    def _number(self, key: str, default: int = 0) -> int:
        return _as_number(key, self._values.get(key, ""), default)


def _as_number(key: str, text: str, default: int) -> int:
    try:
        return int(float(text or default))
    except ValueError:
        refuse(f"connects to PostgreSQL with {key}={text!r}", "give a number")
