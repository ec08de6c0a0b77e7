"""Names the things on which a setup can depend, and finds their current values."""

import hashlib
import hmac
import os
import re
import stat
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from importlib.machinery import all_suffixes
from pathlib import Path
from typing import Final, NamedTuple

OF_SESSION: Final = re.compile(
    r"_|OLDPWD|PWD|SHLVL|PS[0-4]|COLUMNS|LINES|DISPLAY|WINDOWID|WINDOW|STY|GPG_TTY|LS_COLORS|COLORTERM"
    r"|TERM|TMUX|TMUX_PANE|DBUS_SESSION_BUS_ADDRESS|INVOCATION_ID|JOURNAL_STREAM|SECURITYSESSIONID|HOSTNAME"
    r"|SSH_(AGENT_PID|AUTH_SOCK|CLIENT|CONNECTION|TTY)|MAKEFLAGS|MAKELEVEL|MFLAGS|PATH|VIRTUAL_ENV(_PROMPT)?"
    r"|PYTHON(PATH|UNBUFFERED|DONTWRITEBYTECODE)"
    r"|(PYTEST|TERM|ITERM|KITTY|KONSOLE|ALACRITTY|WEZTERM|GNOME_TERMINAL|VSCODE|XDG_SESSION)_\w+"
    r"|(GITHUB|RUNNER|ACTIONS|CI|GITLAB|CIRCLE|BUILDKITE|BITBUCKET|TRAVIS)_\w+|SYSTEMD_EXEC_PID"
)
"""Matches the variables that describe a shell, a test or a CI run. They count only if the setup
reads them. All others always count, because C code, or a library that was imported earlier, reads
them unseen."""
HASH_SEED: Final = "PYTHONHASHSEED"  # Without it, each process has another hash seed anyway.
EVERY_VARIABLE: Final = "="  # No variable has this name.
SPECIAL: Final = "no regular file"


class Input(NamedTuple):
    kind: str
    name: str

    def __str__(self) -> str:
        name = self.name.removeprefix(os.path.join(os.getcwd(), ""))
        return name if self.kind == "setting" else f"the {self.kind} {name}"


@dataclass(frozen=True, slots=True)
class Circumstances:
    """Holds what is known before a setup runs. `search_path` has the folders of its modules."""

    cache_dir: str
    settings: Mapping[str, object]
    search_path: Sequence[str]
    environment: Mapping[str, str] = field(default_factory=lambda: dict(os.environ))

    def packages(self) -> list[str]:
        """Return the folders that describe the installed packages."""
        return [f"{folder}/{name}" for folder in self.search_path for name in _packages_in(folder)]

    def values(self, salt: str, variables_read: Iterable[str]) -> dict[Input, str]:
        """Return the settings, variables and packages. Secrets may be among them, so each value is
        a salted hash."""
        read = {*variables_read}
        values = {Input("setting", name): value for name, value in self.settings.items()}
        for name, value in self.environment.items():
            may_be_read = EVERY_VARIABLE in read or not OF_SESSION.fullmatch(name)
            if name in read or (may_be_read and name != HASH_SEED):
                values[Input("variable", name)] = value
        values |= {Input("package", Path(each).stem): "" for each in self.packages()}
        return {
            key: hmac.digest(salt.encode(), ascii((key, value)).encode(), "sha256").hex()
            for key, value in values.items()
        }


def search_path(first: Iterable[str]) -> list[str]:
    return [*dict.fromkeys(os.path.realpath(each) for each in (*first, *sys.path))]


class Survey:
    """Looks at the real disk, and at each input only once."""

    def __init__(self, circumstances: Circumstances) -> None:
        self._circumstances = circumstances
        self.value_of = cache(self._value_of)
        self._modules_in = cache(_modules_in)
        self._archives = [each for each in circumstances.search_path if os.path.isfile(each)]

    def _value_of(self, of: Input) -> str:
        finders: dict[str, Callable[[str], str]] = {
            "file": _contents,
            "path": _kind,
            "status of": _status,
            "folder": self._listing,
            "packages in": lambda folder: " ".join(_packages_in(folder)),
            "module": self._candidates,
        }
        try:
            return finders[of.kind](of.name)
        except (OSError, ValueError) as error:
            return type(error).__name__

    def _listing(self, folder: str) -> str:
        with os.scandir(os.path.realpath(folder)) as entries:
            found = sorted(
                (each.name, each.is_dir(), each.is_file(), each.is_symlink())
                for each in entries
                if each.name != "__pycache__" and self._circumstances.cache_dir not in (each.path, folder)
            )
        return hashlib.sha256(ascii(found).encode()).hexdigest()

    def _candidates(self, module: str) -> str:
        """Return all that an import could find, for a name or for FOLDER/NAME."""
        parent, name = os.path.split(module)
        found = [self.value_of(Input("file", each)) for each in self._archives]
        folders = [parent] if parent else self._circumstances.search_path
        for folder in folders:
            for entry in self._modules_in(folder).get(name, ()):
                if entry != name:
                    found.append(entry if parent else f"{folder}/{entry}")
                elif os.path.isdir(package := f"{folder}/{entry}"):
                    found += [package, *self._modules_in(package).get("__init__", ())]
        return " ".join(found)


def _names_in(folder: str) -> list[str]:
    try:
        return sorted(os.listdir(folder))
    except OSError:
        return []


def _packages_in(folder: str) -> list[str]:
    return [name for name in _names_in(folder) if name.endswith((".dist-info", ".egg-info"))]


def _modules_in(folder: str) -> Mapping[str, list[str]]:
    modules = defaultdict[str, list[str]](list)
    suffixes = {"", *all_suffixes()}
    for entry in _names_in(folder):
        if entry.removeprefix(name := entry.partition(".")[0]) in suffixes:
            modules[name].append(entry)
    return modules


def _contents(path: str) -> str:
    if stat.S_IFMT(os.stat(path).st_mode) not in (stat.S_IFREG, stat.S_IFDIR):
        return SPECIAL
    digest = hashlib.sha256()
    with open(path, "rb", buffering=0) as file:
        while data := file.read(65_536):
            digest.update(data)
    return digest.hexdigest()


def _kind(path: str) -> str:
    target = os.readlink(path) if os.path.islink(path) else ""
    return f"{os.path.exists(path) and os.stat(path).st_mode} {target}"


def _status(path: str) -> str:
    status = os.stat(path)
    return f"{status.st_size} {status.st_mtime_ns}" if stat.S_ISREG(status.st_mode) else ""
