"""Packs the current folder for the Dask workers, and lets a slice import from its copy."""

import io
import os
import sys
import sysconfig
from collections.abc import Iterable, Iterator, Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Final, NamedTuple
from zipfile import ZIP_DEFLATED, ZipFile

from quorker_core.errors import InvalidInput
from quorker_sim.scenario_files.replay_tokens import ALL_PACKAGES
from quorker_sim.search.remote.versions import library_folders
from quorker_sim.world.warning import warn

BYTES_MAX: Final = 50_000_000
EXECUTE_BITS: Final = 0o111
GENERATED: Final = ("__pycache__", "node_modules")
OF_THIS_PROCESS: Final = ("__main__", "__mp_main__", "sitecustomize", "usercustomize")


class Project(NamedTuple):
    archive: bytes
    homes: Mapping[str, str]  # for each top-level module of the archive, the folder that has it


def pack(modules: Iterable[object]) -> Project:
    """Raise `InvalidInput` if the folder is too large, or if a worker could not import one of these
    loaded modules."""
    paths = sorted(_visible_paths())
    if links := [path.as_posix() for path in paths if path.is_symlink()]:
        warn(f"symbolic links are not sent to the workers: {', '.join(links)}; copy what your runs need")
    if settings := sorted(path.name for path in Path().glob(".env*") if path.is_file()):
        warn(
            f"{', '.join(settings)} is not sent to the workers: name the variables that your runs need with --env"
        )
    paths = [path for path in paths if not path.is_symlink() and (path.is_file() or path.is_dir())]
    sizes = {path: path.stat().st_size for path in paths if path.is_file()}
    if (total := sum(sizes.values())) > BYTES_MAX:
        raise InvalidInput(
            f"the files in {Path.cwd()} have {total:,} bytes, but at most {BYTES_MAX:,} are sent to the "
            f"workers: move large files such as {max(sizes, key=sizes.__getitem__)} into a hidden folder"
        )
    sent = {path.resolve(): path for path in paths}
    _require_reachable(modules, sent)
    with ZipFile(packed := io.BytesIO(), "w", ZIP_DEFLATED, strict_timestamps=False) as archive:
        for path in paths:
            archive.write(path)
    names = {part for path in sizes if path.suffix == ".py" for part in path.with_suffix("").parts}
    places = {name: _place_of(name) for name in sorted(names) if name.isidentifier()}
    homes = {name: sent[place].parent.as_posix() for name, place in places.items() if place in sent}
    return Project(packed.getvalue(), homes)


def unpack(archive: bytes, folder: Path) -> None:
    """`ZipFile` records the mode of each file, but does not restore it."""
    with ZipFile(io.BytesIO(archive)) as packed:
        for member in packed.infolist():
            path = Path(packed.extract(member, folder))
            mode = member.external_attr >> 16
            path.chmod(path.stat().st_mode | (mode & EXECUTE_BITS))


def _visible_paths() -> Iterator[Path]:
    def fail(error: OSError) -> None:
        raise error

    for parent, folders, files in os.walk(".", onerror=fail):
        folders[:] = [name for name in folders if _is_source_folder(Path(parent, name))]
        yield from (Path(parent, name) for name in (*folders, *files) if not name.startswith("."))


def _is_source_folder(folder: Path) -> bool:
    return not (folder.name.startswith(".") or folder.name in GENERATED or (folder / "pyvenv.cfg").exists())


def _require_reachable(modules: Iterable[object], sent: Mapping[Path, Path]) -> None:
    """A worker might have an older copy of any other file, and no version would tell."""
    own = [place.parent for place in map(_place_of, ALL_PACKAGES) if place]
    shared = {*own, *library_folders(), Path(sysconfig.get_path("stdlib")).resolve()}
    for module in modules:
        variables = getattr(module, "__dict__", {})  # Asking a lazy module would run its code.
        name = str(variables.get("__name__"))
        file = variables.get("__file__")
        if not isinstance(file, str) or name.partition(".")[0] in {
            *OF_THIS_PROCESS,
            *sys.stdlib_module_names,
        }:
            continue
        if (path := Path(file).resolve()) not in sent and shared.isdisjoint(
            (*path.parents, *Path(file).parents)
        ):
            raise InvalidInput(
                f"{file} was imported, but is neither installed nor sent to the workers with {Path.cwd()}: "
                "start in a folder that contains it and does not hide it, or install it without --editable"
            )


def _place_of(name: str) -> Path | None:
    """Return the file or the folder that the import of a top-level name would load."""
    try:
        spec = find_spec(name)
    except ValueError:  # A module such as `__main__` may have no spec.
        return None
    if spec is None:
        return None
    place = spec.origin if spec.has_location else None
    place = next(iter(spec.submodule_search_locations or ()), place)
    return Path(place).resolve() if place else None


def import_from_copy(homes: Mapping[str, str]) -> str | None:
    """Find the project's modules in the current folder, even if the worker has installed them.
    Return the problem if one still comes from another folder than on the client."""
    folders = {name: Path(home).resolve() for name, home in homes.items()}
    sys.path.extend(dict.fromkeys(map(str, folders.values())))

    def is_misplaced(name: str) -> bool:
        return (place := _place_of(name)) is None or place.parent != folders[name]

    for name in filter(is_misplaced, folders):
        sys.path.insert(0, str(folders[name]))
    problems = (
        f"finds another module {name} than the one in {homes[name]}" for name in filter(is_misplaced, folders)
    )
    return next((f"{each}: give each module a name of its own" for each in problems), None)
