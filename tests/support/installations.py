"""Makes virtual environments that have only the packages which one installation brings.

`make release` names a file of quorker, and pip then installs it. Otherwise nothing is downloaded:
the environment gets links to those packages of the running Python that pip would install, according
to their metadata. Unlike an import hook, this also hides metadata, entry points and programs, and
it holds in every child process.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
import sysconfig
import tomllib
from collections import Counter
from contextlib import contextmanager, suppress
from functools import cache
from importlib.metadata import PackageNotFoundError, distribution, distributions
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[2]
FILE = os.environ.get("QUORKER_TESTED_FILE")
PACKAGES = Path(sysconfig.get_path("purelib"))
PROGRAMS = Path(sysconfig.get_path("scripts"))
DATA = ("etc", "share", "node_modules")  # Jupyter's files, and what the Makefile installs with npm


def project_in(folder):
    return tomllib.loads((folder / "pyproject.toml").read_text())["project"]


PROJECT = project_in(ROOT)
EXTRAS = PROJECT["optional-dependencies"]
MAKEFILE = (ROOT / "Makefile").read_text()
TARGETS = re.findall(r"(?m)^([\w-]+):", MAKEFILE.partition("### Try quorker")[2].partition("###")[0])


@cache
def commands_of(target):
    """Return the commands that `make` runs for a target in a fresh clone."""
    make = ["make", "--dry-run", "--always-make", "--no-print-directory", target]
    variables = os.environ | {"MAKEFLAGS": "", "ARGS": "", "SCENARIO": ""}
    return subprocess.check_output(make, cwd=ROOT, env=variables, text=True).splitlines()


def requirements_of(target):
    """Return what a target installs. An example stands for its dependencies."""
    found = []
    for command in commands_of(target):
        for word in shlex.split(command.partition(" -c constraints.txt ")[2]):
            if word.startswith(".["):
                found.append(f"quorker{word[1:]}")
            elif word.startswith("examples/"):
                found += project_in(ROOT / word)["dependencies"]
            elif not word.startswith("-") and word != "pip":
                found.append(word)
    return found


def needs_of(name, extra):
    """Return the direct requirements of a package with one of its extras, or with ""."""
    if name == "quorker":  # Its installed metadata may be older than pyproject.toml.
        texts = EXTRAS[extra] if extra else PROJECT["dependencies"]
    else:
        texts = distribution(name).requires or []
    needs = map(Requirement, texts)
    return [need for need in needs if need.marker is None or need.marker.evaluate({"extra": extra})]


def brought_by(requirements):
    """Return the names of all packages that pip installs for these requirements."""
    waiting = [*map(Requirement, requirements)]
    seen = set()
    while waiting:
        need = waiting.pop()
        name = canonicalize_name(need.name)
        for extra in ("", *need.extras):
            if (name, extra) not in seen:
                seen.add((name, extra))
                waiting += needs_of(name, extra)
    return {name for name, _ in seen}


@cache
def installed_files():
    """Return the paths of each installed package's files, relative to site-packages."""
    return {
        canonicalize_name(each.name): [
            line.partition(",")[0] for line in each.read_text("RECORD").splitlines()
        ]
        for each in distributions(path=[str(PACKAGES)])
    }


def tops_of(files):
    return {file.partition("/")[0] for file in files} - {"..", "__pycache__"}


def link_packages(names, home):
    """Link whole folders, except those that packages share, such as `opentelemetry`."""
    owners = Counter(top for files in installed_files().values() for top in tops_of(files))
    shared = {top for top, count in owners.items() if count > 1}
    files = {file for name in names for file in installed_files()[name]}
    in_shared = {file for file in files if file.partition("/")[0] in shared and not file.endswith(".pyc")}
    (packages,) = home.glob("lib/*/site-packages")
    for path in (tops_of(files) - shared) | in_shared:
        (packages / path).parent.mkdir(parents=True, exist_ok=True)
        (packages / path).symlink_to(PACKAGES / path)
    for file in files:
        if re.fullmatch(r"(\.\./)+bin/[^/]+", file):
            add_program(PROGRAMS / Path(file).name, home / "bin")


def add_program(original, folder):
    """Give a script the Python of the new environment. Link a compiled program."""
    program = folder / original.name
    with original.open("rb") as file:
        is_script = file.read(2) == b"#!"
    if is_script:
        program.write_text(original.read_text().replace(str(PROGRAMS), str(folder)))
        program.chmod(0o755)
    else:
        program.symlink_to(original)


def install_packages(requirements, home):
    named = [re.sub(r"^quorker\b", lambda _: FILE, each) for each in requirements]
    pip = [sys.executable, "-m", "pip", "--python", home / "bin/python", "install", "--quiet", "--no-compile"]
    subprocess.run([*pip, "--disable-pip-version-check", *named], cwd=home, check=True)


def make_environment(requirements, home):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", home], check=True)
    if FILE:
        install_packages(requirements, home)
    else:
        try:
            link_packages(brought_by(requirements), home)
        except PackageNotFoundError as error:
            pytest.skip(f"{error.name} is not installed, so only `make release` tests this")
    for name in DATA:
        if not (home / name).exists():
            (home / name).symlink_to(Path(sys.prefix, name))


_homes = {}


def environment_with(requirements, tmp_path_factory):
    """Return the folder of an environment. Tests with the same requirements share it."""
    key = frozenset(requirements)
    if key not in _homes:
        home = tmp_path_factory.mktemp("environment")
        make_environment(requirements, home)
        _homes[key] = home
    return _homes[key]


class Shell:
    """Runs commands in `folder`, as a user does who has activated the environment in `home`."""

    def __init__(self, home, folder):
        self.home = home
        self.folder = folder
        others = [each for each in os.get_exec_path() if Path(each) != PROGRAMS]
        self.variables = os.environ | {
            "PATH": os.pathsep.join([str(home / "bin"), *others]),
            "PYTHONPATH": "",
            "PYTHONDONTWRITEBYTECODE": "",
            "PYTHONUNBUFFERED": "1",
            "IPYTHONDIR": str(folder / ".ipython"),
            "JUPYTER_RUNTIME_DIR": str(folder / ".jupyter"),
        }

    def write(self, name, text):
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text)

    @contextmanager
    def start(self, command):
        """Yield a function that waits for a pattern in the output. Stop the command at the end."""

        def wait_for(pattern):
            for line in process.stdout:
                lines.append(line)
                if found := re.search(pattern, line):
                    return found[0]
            pytest.fail(f"`{command}` ended without printing {pattern!r}:\n{''.join(lines)}")

        lines = []
        with subprocess.Popen(command, start_new_session=True, **self._options()) as process:
            try:
                yield wait_for
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGTERM)
                process.stdout.read()  # This waits for the children too.

    def run(self, command, code=0):
        done = subprocess.run(command, check=False, **self._options())
        assert done.returncode == code, done.stdout
        return done.stdout

    def python(self, program, *arguments):
        self.write("program.py", program)
        return self.run(shlex.join(["python", "program.py", *arguments]))

    def _options(self):
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return {"shell": True, "cwd": self.folder, "env": self.variables, "text": True, **pipes}


SMALL_SITE = """
site_name: small
docs_dir: pages
plugins:
  - mkdocstrings:
      handlers: {python: {options: {separate_signature: true}}}
"""


def build_small_site(shell):
    """Load the builder of the manual, and use its tools on one page. All pages take minutes."""
    assert "--serve" in shell.run(f"python '{ROOT}/docs/site/build.py' --help")
    shell.write("mkdocs.yml", SMALL_SITE)
    shell.write("pages/index.md", "::: greeting")
    shell.write("greeting.py", 'def greet(name):\n    """Say hello."""')
    shell.run("python -m zensical build --strict")
    assert "Say hello." in (shell.folder / "site/index.html").read_text()
