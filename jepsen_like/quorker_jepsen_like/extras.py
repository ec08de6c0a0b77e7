"""Checks the installation before a runner imports the simulator."""

from importlib.util import find_spec


def exit_without_simulator() -> None:
    if not all(map(find_spec, ("simpy", "tomli_w", "cyclopts"))):
        raise SystemExit('a run on real processes needs an extra: pip install "quorker[sim]"')
