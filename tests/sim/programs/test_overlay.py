"""A host sees the real files, and its changes go to its own simulated disk."""

import os
import platform
import shutil
import tempfile
import time
from functools import partial
from pathlib import Path
from random import Random

import pytest

from quorker import InvalidInput
from tests.sim.programs.running import run_call, run_script, value_of
from tests.sim.programs.test_machine import use_files, write_synced
from tests.sim.programs.test_real_data import snapshot

pytestmark = pytest.mark.slow

FILES = ("old", "new", "a/old", "a/new", "a/b/old", "to_a/old", "to_a/new", "to_b/../old", "c/new")
DIRECTORIES = ("a", "a/b", "c", "to_a/b")


def change_at_random(root, seed):
    """Return the outcomes of random operations, each with the whole tree after it."""
    draw, seen = Random(seed), []
    for step in range(30):
        file, other = root / draw.choice(FILES), root / draw.choice((*FILES, "to_old"))
        folder = root / draw.choice(DIRECTORIES)
        operations = [
            partial(other.write_text, f"step {step}"),
            partial(os.truncate, other, 2),
            partial(os.replace, file, other),
            partial(shutil.copy2, other, file),
            partial(other.chmod, 0o600),
            partial(shutil.rmtree, folder),
            *(other.unlink, other.read_text, file.touch, folder.mkdir, folder.rmdir, folder.read_text),
        ]
        try:
            seen.append((operation := draw.choice(operations))())
        except OSError as error:
            seen.append((operations.index(operation), type(error)))
        paths = [Path(top, name) for top, folders, files in os.walk(root) for name in folders + files]
        seen.append({each: (each.is_symlink(), each.is_file() and each.read_text()) for each in paths})
    return seen


@pytest.mark.parametrize("seed", range(12))
def test_changes_of_a_real_tree_have_their_real_outcomes(seed, tmp_path):
    async def change():
        return change_at_random(tmp_path, seed)

    (tmp_path / "a/b").mkdir(parents=True)
    for name in ("old", "a/old", "a/b/old"):
        (tmp_path / name).write_text(name)
    for name, target in {"to_a": "a", "to_b": tmp_path / "a/b", "to_old": "old", "a/up": ".."}.items():
        (tmp_path / name).symlink_to(target)
    before, simulated = snapshot(tmp_path), value_of(change, copy_on_write=[tmp_path])
    assert snapshot(tmp_path) == before
    assert simulated == change_at_random(tmp_path, seed)


def test_new_files_at_any_path_behave_like_real_files(tmp_path):
    simulated = value_of(lambda: use_files(tmp_path))
    assert not snapshot(tmp_path)
    assert simulated == use_files(tmp_path)


@pytest.mark.parametrize("change", [Path.unlink, lambda path: path.write_text("new")])
def test_change_of_an_existing_file_needs_its_folder_in_copy_on_write(change, tmp_path):
    (tmp_path / "log").mkdir()
    (tmp_path / "logbook").write_text("real")
    run = run_call(lambda: change(tmp_path / "logbook"), copy_on_write=[tmp_path / "log"])
    assert f"pass copy_on_write=[{str(tmp_path)!r}]" in run.violation.detail


@pytest.mark.parametrize("given", [".", None, [1], ["no such folder"]])
def test_unusable_copy_on_write_is_refused(given):
    with pytest.raises(InvalidInput, match="pass a list of folders or files that exist"):
        run_call(int, copy_on_write=given)


def remove_durably(path):
    directory = os.open(path.parent, os.O_RDONLY)
    os.unlink(path.name, dir_fd=directory)
    os.fsync(directory)
    os.close(directory)


def test_crash_loses_unsynced_changes_of_real_files_and_no_other_host_sees_them(tmp_path):
    changes = {
        tmp_path / "written/file": lambda path: path.write_bytes(b"new"),
        tmp_path / "synced/file": lambda path: write_synced(path, b"new"),
        tmp_path / "removed/file": Path.unlink,
        tmp_path / "gone/file": remove_durably,
    }
    starts = []

    def read():
        return [path.read_bytes() if path.exists() else None for path in changes]

    def main():
        starts.append(read())
        for path, change in changes.items() if len(starts) % 2 else ():
            change(path)
        time.sleep(1000)

    def script(cluster, client):
        yield cluster.inject("crash", "server", ms=100) & cluster.sleep(500)
        yield client.call(read)

    for path in changes:
        path.parent.mkdir()
        path.write_bytes(b"old")
    for seed in range(12):
        run = run_script(script, {"server": main}, seed=seed, copy_on_write=[*changes])
        assert run.check().history[0].value == [b"old"] * 4
    written, *others = map(set, zip(*starts[1::2], strict=True))
    assert written >= {b"old", b"new"}
    assert others == [{b"new"}, {b"old", None}, {None}]


def test_tempfile_works_and_its_names_follow_the_seed(tmp_path, monkeypatch):
    def use():
        with tempfile.TemporaryFile() as nameless, tempfile.SpooledTemporaryFile(1) as spooled:
            for file in (nameless, spooled):
                assert (file.write(b"abc"), file.seek(0), file.read()) == (3, 0, b"abc")
        with tempfile.TemporaryDirectory() as folder, tempfile.NamedTemporaryFile(dir="/data") as named:
            shutil.move(tempfile.mkstemp()[1], folder)
            assert [os.stat(each).st_mode & 0o777 for each in (folder, named.name)] == [0o700, 0o600]
        assert os.listdir(tmp_path) == os.listdir("/data") == []
        return folder, named.name

    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    assert value_of(use) == value_of(use)


def test_platform_describes_the_real_machine(monkeypatch):
    def describe():
        return platform.platform(), platform.processor(), platform.architecture(), [*platform.uname()]

    monkeypatch.setattr(platform, "_uname_cache", None)
    assert value_of(describe) == describe()


LOCKING = """
import fcntl, sys, time
file = open("/data/lock", "a")
getattr(fcntl, sys.argv[1])(file, fcntl.LOCK_EX, *map(int, sys.argv[2:]))
print("begins")
time.sleep(1)
print("ends")
"""


@pytest.mark.parametrize(
    ("first", "second", "then"),
    [("flock", "flock", "ends"), ("lockf", "lockf 1 5", "ends"), ("lockf 5", "lockf 1 5", "begins")],
)
def test_file_lock_keeps_other_processes_out_until_its_holder_ends(
    first, second, then, tmp_path, monkeypatch
):
    def script(cluster, client):
        yield cluster.sleep(3000)

    (tmp_path / "locks.py").write_text(LOCKING)
    (tmp_path / "waits.py").write_text("import time; time.sleep(1000)")
    monkeypatch.chdir(tmp_path)
    run = run_script(script, {"web": [f"locks.py {first} &", f"locks.py {second} &", "waits.py"]}).check()
    printed = [event.text.split()[-1] for event in run.story.events if "prints" in event.text]
    assert (printed[:2], len(printed)) == (["begins", then], 4)
