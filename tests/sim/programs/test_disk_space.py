"""A program reads the free space of its simulated disk, and cannot make links there."""

import os
import shutil
import time
from itertools import groupby
from pathlib import Path

import pytest

from tests.sim.programs.running import run_call, run_script, value_of

pytestmark = pytest.mark.slow


def test_writes_use_up_the_free_space_under_every_path():
    def call():
        before = shutil.disk_usage("/data")
        Path("/data/file").write_bytes(bytes(1 << 20))
        with pytest.raises(FileNotFoundError):
            shutil.disk_usage("/data/missing")
        with open("/data/file") as file:
            assert os.fstatvfs(file.fileno()) == os.statvfs("/")
        return before.total, before.free - shutil.disk_usage("/data").free

    assert value_of(call) == (100 << 30, 1 << 20)


def test_full_disk_has_no_free_space():
    free = []

    def main():
        while True:
            free.append(shutil.disk_usage("/data").free)
            time.sleep(0.1)

    def script(cluster, client):
        yield cluster.inject("file-full", "server", ms=300)

    run_script(script, {"server": main}).check()
    assert [each for each, _ in groupby(free)][:2] == [100 << 30, 0]


@pytest.mark.parametrize(("name", "kind"), [("link", "hard"), ("symlink", "symbolic")])
def test_link_is_refused_by_its_name(name, kind):
    violation = run_call(lambda: getattr(os, name)("/data/a", "/data/b")).violation
    assert f"calls os.{name} to make a {kind} link at test_disk_space.py:" in violation.detail
