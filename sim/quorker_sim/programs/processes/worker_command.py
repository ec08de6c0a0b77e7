"""Lets a host run `quorker worker` or `manage.py quorker worker`.

The real command reads its options and loads the App. It then gets the connection of its process,
and leaves the settings and the signals of the real Python process alone.
"""

import signal
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any, Final

import trio

from quorker.application import App
from quorker.connection_context import OpenConnection
from quorker.options import WorkerSettings
from quorker_sim.programs.processes.named_programs import Main, commands_of
from quorker_sim.programs.processes.process import here, refuse
from quorker_sim.programs.standard_library import Replacements
from quorker_sim.stack_engine.threads import in_loop

FOR_REAL_PROCESS: Final = (
    "quorker.cli.serving:prepare_process quorker.cli.serving:notify_ready "
    "quorker.cli.worker:_collect_less_often quorker.runtime.exiting:exit_despite_threads"
)


def hosts_with_worker_command(mains: Mapping[str, Main]) -> list[str]:
    return [name for name, main in mains.items() if any(each.is_worker for each in commands_of(main))]


def worker_command(
    open_worker: Callable[[App, WorkerSettings], AbstractAsyncContextManager[OpenConnection]],
    slots: int,
    report_untested: Callable[[str], None],
) -> Replacements:
    """Return the replacements for the command. `slots` is its default for `--workers`, because the
    number of real CPUs must not change a run."""

    def read_workers(real: Any, text: str | None) -> Any:
        return slots if text is None else real(text)

    def open_connection(_: object, app: App, /, *args: Any, lease: float | None, **__: object) -> Any:
        *_credentials, settings, _timeout, http = args
        for option in [
            name for name, value in {"--lease": lease, "--http": http}.items() if value is not None
        ]:
            report_untested(
                f"the option {option} of the worker on {here().name} is not simulated: leave it out"
            )
        return open_worker(app, settings)

    return {
        **dict.fromkeys(FOR_REAL_PROCESS.split(), _do_nothing),
        "quorker.cli.serving:_stop_on_signal": _stop_on_signal,
        "quorker.cli.serving:_stop_at_eof": _refuse_input,
        "quorker.cli.worker:read_workers": read_workers,
        "quorker.cli.worker:open_client_connection": open_connection,
    }


def _do_nothing(*_: object) -> None: ...


async def _stop_on_signal(_: object, __: str, stop: trio.Event) -> None:
    def handle(*_: object) -> None:
        in_loop(stop.set)

    signal.signal(signal.SIGTERM, handle)


async def _refuse_input(*_: object) -> None:
    refuse("reads the real standard input", "leave out --stop-at-eof")
