"""`manage.py quorker ...` runs the command line of quorker with the project's App and cluster.

The command passes what the settings say through the variables that every command of quorker reads.
So it has all commands and options of `quorker`, and an option on the command line still wins.
"""

import argparse
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser

from quorker.cli import main
from quorker.cli.user_tracebacks import print_user_traceback
from quorker.contrib.django.backend import QuorkerBackend, configured_backends
from quorker.runtime.environment import ClientSettings
from quorker_core.errors import ConfigurationError


class Command(BaseCommand):
    help = (
        "Runs a command of quorker with the App and the cluster of the setting TASKS. 'worker' runs jobs. "
        "'dev' runs a cluster that restarts when the code changes. Without arguments, it lists all commands."
    )
    requires_system_checks = ()  # `dev` must also start while the code has a mistake
    _is_program = False

    def run_from_argv(self, argv: list[str]) -> None:
        self._is_program = True  # `call_command` does not come through here.
        super().run_from_argv(argv)

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "--backend", help="Alias in the setting TASKS. Default: the first QuorkerBackend."
        )
        parser.add_argument("words", nargs=argparse.REMAINDER, metavar="COMMAND ...", help="As for quorker.")

    def handle(self, *args: Any, **options: Any) -> None:
        words = _without_options_of_django(options["words"])
        backend = _backend_named(options["backend"])
        variables = {"QUORKER_APP": backend.options["app"]}
        if words[:1] == ["dev"]:
            # `dev` starts members as new Python processes, which must find the project as manage.py
            # does.
            variables["PYTHONPATH"] = os.pathsep.join(sys.path)
        elif (cluster := _cluster_of(backend)) is not None:
            variables |= _variables_of(cluster)
            self._warn_of_secret_without_file(cluster, words)
        before = {name: os.environ.get(name) for name in variables}
        os.environ.update(variables)
        try:
            exit_code = main(words, is_program=self._is_program)
        finally:
            _restore(before)
        if exit_code:
            sys.exit(exit_code)  # the command has printed its error

    def _warn_of_secret_without_file(self, cluster: ClientSettings, words: Sequence[str]) -> None:
        has_file = "QUORKER_SECRET_FILE" in os.environ or any(w.startswith("--secret-file") for w in words)
        if isinstance(cluster.secret, str | bytes) and not has_file:
            self.stderr.write(
                "The secret in the setting TASKS is not used, because commands read the secret from a file. "
                "Write secret=Path(...) in the setting, or give --secret-file."
            )


def _without_options_of_django(words: Sequence[str]) -> list[str]:
    """Remove the options that manage.py has already applied, wherever they were given."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--settings")
    parser.add_argument("--pythonpath")
    return parser.parse_known_args(words)[1]


def _backend_named(alias: str | None) -> QuorkerBackend:
    backends = {backend.alias: backend for backend in configured_backends()}
    if not backends:
        raise CommandError(
            'The setting TASKS has no backend of quorker. Add {"default": {"BACKEND": '
            '"quorker.contrib.django.QuorkerBackend", "OPTIONS": {"open": lambda app: app.connect(ADDRESS)}}}.'
        )
    if alias is None:
        return next(iter(backends.values()))
    if alias not in backends:
        raise CommandError(f"--backend is {alias!r}, but the backends of quorker are: {', '.join(backends)}.")
    return backends[alias]


def _cluster_of(backend: QuorkerBackend) -> ClientSettings | None:
    """Return the cluster that the option `open` connects to, if it calls `app.connect`."""
    try:
        _ = backend.app
    except ConfigurationError as error:
        print_user_traceback(error)
        raise CommandError(f"OPTIONS of the task backend {backend.alias!r}: {error}") from None
    try:
        connection = backend.new_connection()
    except ConfigurationError:
        return None  # `app.connect()` found no QUORKER_ADDRESS, so options or quorker.toml name the cluster
    return None if connection is None else connection.client_settings


def _variables_of(cluster: ClientSettings) -> dict[str, str]:
    values: dict[str, object] = {"ADDRESS": ",".join(cluster.addresses), "CLUSTER": cluster.cluster}
    if isinstance(cluster.secret, Path):
        values["SECRET_FILE"] = cluster.secret
    if (tls := cluster.tls) is not None:
        values |= {"TLS_CERTIFICATE": tls.certificate, "TLS_KEY": tls.key, "TLS_AUTHORITY": tls.authority}
    return {f"QUORKER_{name}": str(value) for name, value in values.items() if value is not None}


def _restore(variables: dict[str, str | None]) -> None:
    """Undo the changes of the environment, for code that continues after `call_command`."""
    for name, value in variables.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
