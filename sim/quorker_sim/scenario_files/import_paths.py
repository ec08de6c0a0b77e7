"""Lets a command import a simulation's file, which may be a script or a test of a whole project.

A script is imported with its folder first on `sys.path`, as Python would run it. A file that needs
its package is imported by its dotted name, as pytest would. Both also find the code of their
project: in pytest's `pythonpath`, in the project's root and its `src`, and in the current folder.
"""

import ast
import configparser
import shlex
import sys
import tomllib
from collections.abc import Iterable
from itertools import takewhile
from pathlib import Path
from typing import Any, Final

from quorker_core.text_files import decode_text

CONFIGURATIONS: Final = {
    "pytest.toml": ("pytest",),
    ".pytest.toml": ("pytest",),
    "pytest.ini": ("pytest",),
    ".pytest.ini": ("pytest",),
    "pyproject.toml": ("tool", "pytest"),
    "tox.ini": ("pytest",),
    "setup.cfg": ("tool:pytest",),
}
"""Holds the files that mark the root of a project, each with the keys of pytest's section."""


def make_importable(file: Path) -> str:
    """Extend `sys.path` for the file with this absolute path, and return the name of its module."""
    roots = (folder for folder in file.parents if any((folder / name).is_file() for name in CONFIGURATIONS))
    root = next(roots, Path.cwd())
    depth = _package_depth(file)
    configured = [root / folder for name in CONFIGURATIONS for folder in _pythonpath(root / name)]
    sys.path[:0] = _missing([file.parents[depth], *configured])
    sys.path.extend(_missing([root, root / "src", Path.cwd(), file.parent]))
    return ".".join(file.with_suffix("").parts[-depth - 1 :])


def _missing(folders: Iterable[Path]) -> list[str]:
    names = dict.fromkeys(str(folder.resolve()) for folder in folders if folder.is_dir())
    return [name for name in names if name not in sys.path]


def _package_depth(file: Path) -> int:
    """Return how many folders belong to the name of the module. That is none for a script, even
    inside a package: its neighbors import it by its plain name, and would get a second copy."""
    packages = [*takewhile(_is_package, file.parents)]
    nodes = [*ast.walk(ast.parse(file.read_bytes(), file))]
    if level := max((node.level for node in nodes if isinstance(node, ast.ImportFrom)), default=0):
        return min(max(level, len(packages)), len(file.parents) - 1)
    if not packages or file.match("test_*.py") or file.match("*_test.py"):
        return len(packages)
    imported = [node.module or "" for node in nodes if isinstance(node, ast.ImportFrom)]
    imported += [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    top = packages[-1].name
    is_neighbor = file.with_name(f"{top}.py").exists() or file.with_name(top).is_dir()
    return len(packages) if not is_neighbor and any(name.partition(".")[0] == top for name in imported) else 0


def _is_package(folder: Path) -> bool:
    return folder.name.isidentifier() and (folder / "__init__.py").is_file()


def _pythonpath(file: Path) -> list[str]:
    """Return pytest's setting `pythonpath` from a file. pytest itself reports a damaged file."""
    try:
        section = _sections(file)
        for key in CONFIGURATIONS[file.name]:
            section = section[key]
        folders = section.get("ini_options", section)["pythonpath"]
        return shlex.split(folders) if isinstance(folders, str) else [*map(str, folders)]
    except OSError, KeyError, TypeError, ValueError, RecursionError, configparser.Error:
        return []


def _sections(file: Path) -> Any:
    text = decode_text(file.read_bytes())
    if file.suffix == ".toml":
        return tomllib.loads(text)
    parser = configparser.ConfigParser(interpolation=None)
    parser.read_string(text)
    return parser
