"""Says on which installed software a prepared database depends, apart from Python's modules."""

import os
import platform
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from quorker_sim.programs.databases.cache_dir.inputs import Input
from quorker_sim.programs.databases.postgres import catalog
from quorker_sim.programs.databases.postgres.backend import connect
from quorker_sim.programs.databases.postgres.server import Server


def of_machine(programs: Path) -> dict[str, object]:
    return {
        "Python": (sys.version, os.path.realpath(sys.prefix), sys.flags.optimize, sys.flags.utf8_mode),
        "the system": (sys.platform, platform.machine(), platform.libc_ver()),
        "the installation of PostgreSQL": (programs / "postgres").resolve(),
        "the current directory": os.getcwd(),
    }


def files_of(programs: Path, server: Server, database: str) -> Iterator[Input]:
    """Yield PostgreSQL's programs, and the files of the extensions in this database."""
    with closing(connect(server, catalog.ADMIN, database)) as backend:
        folders = dict(backend.run("SELECT name, setting FROM pg_catalog.pg_config"))
        extensions = backend.run("SELECT extname::text FROM pg_catalog.pg_extension")
    scripts = Path(folders["SHAREDIR"], "extension")
    libraries = Path(folders["PKGLIBDIR"])
    files = [programs / "postgres", programs / "initdb", Path("/etc/localtime")]
    files.append(Path(folders["BINDIR"], "postgres"))  # The other one may be a script.
    for (name,) in extensions:
        files += [*scripts.glob(f"{name}[.-]*"), *libraries.glob(f"{name}[.-]*")]
    yield Input("folder", str(scripts))
    yield from (Input("file", str(each)) for each in files)
