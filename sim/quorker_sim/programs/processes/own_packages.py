"""Treats installed packages as the user's own code, which each start of a program imports anew."""

import re
import sys
import tomllib
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from functools import cache, partial
from importlib.metadata import PackageNotFoundError, distribution
from pathlib import Path
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.harness.evidence import Demands
from quorker_sim.harness.summary import harmless
from quorker_sim.harness.user_lines import is_users, own_places
from quorker_sim.programs.processes.memory import is_always_shared, places_of
from quorker_sim.programs.processes.named_programs import NamedProgram, require_module
from quorker_sim.programs.processes.process import ProgramProcess
from quorker_sim.programs.standard_library import REPLACEMENTS
from quorker_transport.machine import REAL, running_on

OF_SIMULATOR: Final = frozenset(
    {
        "outcome",
        "simpy",
        "sniffio",
        "psycopg",
        "psycopg2",
        *(place.partition(":")[0].partition(".")[0] for place in REPLACEMENTS),
    }
)
"""The simulator runs on these packages, or replaces their functions. A copy would bypass it."""
LAUNCHERS: Final = frozenset(
    [
        "alembic",
        "arq",
        "celery",
        "daphne",
        "dramatiq",
        "fastapi",
        "flask",
        "huey",
        "hypercorn",
        "litestar",
        "procrastinate",
        "quart",
        "rq",
        "uvicorn",
    ]
)
"""The commands of these packages run a program that is in another package."""


def checked_packages(names: Sequence[str]) -> tuple[str, ...]:
    """Return the user's `own_packages` as a tuple. Raises `InvalidInput`."""
    if type(names) not in (list, tuple) or not all(
        type(each) is str and each.isidentifier() for each in names
    ):
        raise InvalidInput(
            f'own_packages is {names!r}: pass a list of top-level packages as you import them, such as ["my_shop"]'
        )
    for name in names:
        if is_always_shared(name) or name in OF_SIMULATOR:
            raise InvalidInput(
                f"own_packages has {name!r}, which programs must share with the simulator: remove it"
            )
        try:
            require_module(name)
        except ValueError as error:
            raise InvalidInput(f"own_packages has {name!r}: {error}") from None
    return tuple(names)


@contextmanager
def owning(packages: Sequence[str]) -> Generator[None]:
    """Count the files of these packages as the user's during the block."""
    own_places[:] = [f"{place}/" for package in packages for place in places_of(package)]
    try:
        yield
    finally:
        own_places.clear()


def expect_own_module(program: NamedProgram, process: ProgramProcess, proofs: Demands) -> None:
    """Demand of a search that some process of this program imports a module of its own, and
    that none shares a package of the user's project."""
    process.at_end.append(partial(_expect_own_project, process, proofs))
    command = program.commands[-1]
    if command.target.endswith(".py") or command.package in sys.stdlib_module_names:
        return
    demand = (
        f"{process.name} imports only installed packages for `{program}`, so a crash forgets none of their "
        f"variables: name the package of the program in `own_packages` of Programs, or, if its variables "
        f"may survive, the host in `keeps_variables`"
    )

    def judge() -> None:
        if process.memory is not None:
            proofs.expect(demand, met=process.memory.has_own_module)

    process.at_end.append(judge)


def _expect_own_project(process: ProgramProcess, proofs: Demands) -> None:
    if (memory := process.memory) is None:
        return
    with running_on(REAL):
        packages = _packages_of_project(Path.cwd())
    for package in sorted(packages & memory.imported):
        if not (memory.is_own(package) or is_always_shared(package)):
            proofs.expect(
                f"{process.name} imports the installed package {package!r} of your project, so a crash forgets none "
                "of its variables: add it to `own_packages` of Programs, or, if they may survive, the host to "
                "`keeps_variables`"
            )


@cache
def _packages_of_project(folder: Path) -> frozenset[str]:
    """Return the installed top-level packages of the project that the nearest pyproject.toml
    names."""
    files = (each / "pyproject.toml" for each in (folder, *folder.parents))
    file = next(filter(Path.is_file, files), None)
    if file is None:
        return frozenset()
    try:
        name = tomllib.loads(file.read_text(encoding="utf-8"))["project"]["name"]
        installed = distribution(name).files or ()
    except ValueError, KeyError, PackageNotFoundError:  # The folder has no installed project.
        return frozenset()
    return frozenset(each.parts[0].removesuffix(".py") for each in installed if each.suffix == ".py")


def hints_of_sharing(process: ProgramProcess) -> Iterator[str]:
    """After a run, yield a hint for each command that has run from a shared package."""
    if not isinstance(process.main, NamedProgram) or (memory := process.memory) is None:
        return
    for command in (each for each in process.main.commands if not each.target.endswith(".py")):
        package = re.split("[.:]", command.entry_point)[0] or command.package
        if command.is_file or package in LAUNCHERS:
            is_shared = not memory.has_own_module
            name = "the package of its program"
        else:
            is_fixed = is_always_shared(package) or package in OF_SIMULATOR
            is_own = is_fixed or memory.is_own(package) or any(map(is_users, places_of(package)))
            is_shared = not is_own
            name = repr(package)
        if is_shared:
            yield harmless(
                f"{process.name} runs `{command}` from an installed package, whose variables all processes "
                f"and runs share. If that is the cause, add {name} to `own_packages` of Programs."
            )
