"""Finds or installs PostgreSQL, and runs a server that listens only on a Unix socket."""

import os
import pwd
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from quorker import InvalidInput
from quorker_sim.programs.databases.postgres import installation

INSTALLED = Path(sys.prefix) / "postgresql"


def why_missing():
    """Return the line with which a simulation refuses `Postgres` here, or ""."""
    try:
        installation.find_programs()
    except InvalidInput as error:
        return str(error)
    return ""


needs_postgres = pytest.mark.skipif(bool(why_missing()), reason=why_missing())


def find_programs():
    """Return the directory of `initdb` and `pg_ctl`, or None."""
    if not why_missing():
        return installation.find_programs()
    candidates = [*INSTALLED.glob("usr/lib/postgresql/*/bin"), INSTALLED / "bin"]
    return next((each for each in candidates if (each / "initdb").exists()), None)


def install():
    """Install PostgreSQL into the virtual environment. Neither way needs root."""
    print(f"installing PostgreSQL into {INSTALLED}", flush=True)
    if shutil.which("micromamba"):
        subprocess.run(
            ["micromamba", "create", "-qy", "-p", INSTALLED, "-c", "conda-forge", "postgresql"], check=True
        )
    elif shutil.which("apt-get"):
        unpack_debian_packages()
    else:
        sys.exit("PostgreSQL is missing: install it so that initdb is on the PATH, or install micromamba")


def unpack_debian_packages():
    """Download the server and its missing libraries, without changing the system's packages."""
    with tempfile.TemporaryDirectory() as folder:
        for part in ("lists", "archives"):
            Path(folder, part, "partial").mkdir(parents=True)
        places = (f"Dir::State::Lists={folder}/lists", f"Dir::Cache={folder}", "Debug::NoLocking=1")
        apt = ["apt-get", "-qq", *(f"-o{place}" for place in places)]
        subprocess.run([*apt, "update"], check=True)
        subprocess.run(
            [*apt, "install", "--download-only", "--no-install-recommends", "postgresql"], check=True
        )
        for package in Path(folder, "archives").glob("*.deb"):
            subprocess.run(["dpkg", "--extract", package, INSTALLED], check=True)


class Postgres:
    """A server with its data and its socket in `directory`."""

    def __init__(self, programs, directory):
        self.directory = directory
        self.user = {}
        directory.mkdir(0o700)
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            nobody = pwd.getpwnam("nobody")
            self.user = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
            os.chown(directory, nobody.pw_uid, nobody.pw_gid)
        root = Path("/")
        if programs.is_relative_to(INSTALLED):
            root = INSTALLED
            if self.user:  # that user may be unable to read root's home directory
                root = shutil.copytree(INSTALLED, directory / "programs", symlinks=True)
                programs = root / programs.relative_to(INSTALLED)
        self.programs = programs
        libraries = os.pathsep.join(map(str, root.glob("usr/lib/*-linux-*")))
        self.environment = {
            "PATH": os.defpath,
            "PGDATA": str(directory / "data"),
            "LD_LIBRARY_PATH": libraries,
        }
        self.run("initdb", "--auth=trust", "--username=shop", "--encoding=UTF8", "--no-locale")

    def run(self, program, *words):
        subprocess.run(
            [self.programs / program, *words],
            cwd=self.directory, env=self.environment, stdout=subprocess.DEVNULL, check=True, **self.user,
        )  # fmt: skip

    def start(self):
        options = f"-c listen_addresses='' -k {self.directory}"
        self.run("pg_ctl", "start", "--wait", "--log=postgres.log", f"--options={options}")

    def stop(self, mode):
        if (self.directory / "data/postmaster.pid").exists():
            self.run("pg_ctl", "stop", "--wait", f"--mode={mode}")
