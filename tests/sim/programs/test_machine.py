"""Programs get simulated files, clocks and random numbers, and crash as processes do."""

import asyncio
import datetime as dates
import email.utils
import fcntl
import io
import os
import random
import secrets
import shelve
import shutil
import sqlite3
import tarfile
import tempfile
import time
import uuid
from contextlib import closing
from contextvars import Context, ContextVar, copy_context
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path
from threading import Thread
from time import monotonic

import pydantic
import pytest
import trio

from tests.sim.programs.running import run_call, run_script, value_of


def use_files(root):
    """Use a directory in many ways, and return all results."""

    def outcome(call, *args):
        try:
            return call(*args)
        except OSError as error:
            return type(error)

    (root / "a/b").mkdir(parents=True)
    file = root / "a/file"
    file.write_text("a longer text")
    file.write_text("één\n", encoding="utf-8")
    with file.open("a+b") as opened:
        fcntl.flock(opened, fcntl.LOCK_EX | fcntl.LOCK_NB)
        opened.write(b"two")
        opened.seek(1)
        seen = [opened.read(), opened.truncate(3), opened.tell(), os.fstat(opened.fileno()).st_size]
    with tempfile.NamedTemporaryFile(dir=root / "a", delete=False) as new:
        new.write(b"new")
    os.replace(new.name, root / "a/b/moved")
    number = os.open(file, os.O_RDWR)
    seen += [os.pwrite(number, b"x", 6), os.read(number, 99), os.close(number)]
    seen += [outcome(open, root / "missing"), outcome(open, file, "x"), outcome(open, root / "a", "w")]
    seen += [outcome(os.listdir, file), outcome(os.rmdir, root / "a"), outcome(os.mkdir, root / "x/y")]
    seen += [sorted(root.glob("a/*")), sorted(root.rglob("moved")), sorted(root.iterdir())]
    seen += [file.exists(), file.is_dir(), file.unlink(), file.exists(), outcome(file.unlink)]
    (root / "tree/branch").mkdir(parents=True)
    number, name = tempfile.mkstemp(dir=root / "tree")
    seen += [os.fchmod(number, 0o640), os.utime(name, (5, 5)), os.close(number)]
    copy = Path(shutil.copy2(name, root / "tree/branch/copy"))
    with copy.open() as old, copy.open() as other:
        seen += [copy.stat().st_mode, copy.stat().st_mtime, fcntl.flock(old, fcntl.LOCK_EX)]
        seen += [outcome(fcntl.flock, other, fcntl.LOCK_SH | fcntl.LOCK_NB), fcntl.flock(old, fcntl.LOCK_UN)]
        seen += [fcntl.flock(other, fcntl.LOCK_EX), os.replace(name, copy)]
        seen += [os.fstat(old.fileno()).st_ino == copy.stat().st_ino]
    with tarfile.open(root / "tree/tar", "w"), io.FileIO(root / "tree/raw", "w") as raw:
        seen += [raw.write(b"raw"), time.time() - os.path.getmtime(raw.name) < 60]
    with shelve.open(root / "tree/branch/shelf") as shelf:
        shelf["key"] = 1
        seen += [dict(shelf), sorted(os.listdir(root / "tree"))]
    shutil.rmtree(root / "tree")
    return [
        *seen,
        [(sorted(folders), files) for _, folders, files in os.walk(root)],
        (root / "a/b/moved").read_bytes(),
    ]


def test_files_behave_like_real_files(tmp_path):
    simulated = value_of(lambda: use_files(tmp_path), data_dir=tmp_path)
    assert not any(tmp_path.iterdir())
    assert simulated == use_files(tmp_path)


def found_after(faults, write):
    """Return all contents of a file that the last start finds, over several seeds."""
    found = set()

    def script(cluster, client):
        for fault in faults:
            yield cluster.inject(fault, "server", ms=100) & cluster.sleep(300)

    for seed in range(12):
        starts = []

        async def main(starts=starts):
            path = Path("/data/file")
            starts.append(path.read_bytes() if path.exists() else None)
            if len(starts) == 1:
                write(path)
            await asyncio.Future()

        run_script(script, {"server": main}, seed=seed).check()
        found.add(starts[len(faults)])
    return found


def write_synced(path, data=b"old"):
    with path.open("wb", buffering=0) as file:
        file.write(data)
        os.fsync(file)


def replace_file(path):
    write_synced(path)
    write_synced(path.with_name("next"), b"new")
    path.with_name("next").replace(path)


def replace_durably(path):
    replace_file(path)
    os.fsync(os.open(path.parent, os.O_RDONLY))


@pytest.mark.slow
def test_crash_loses_only_what_was_not_synced():
    def write(path):
        path.write_bytes(b"old")

    assert found_after(["crash"], write) >= {None, b"old"}
    assert found_after(["stop"], write) == {b"old"}
    assert None in found_after(["stop", "crash"], write)
    assert found_after(["crash"], write_synced) == {b"old"}
    assert found_after(["crash"], replace_file) == {b"old", b"new"}
    assert found_after(["crash"], replace_durably) == {b"new"}


@pytest.mark.parametrize("library", [asyncio, trio], ids=["asyncio", "trio"])
def test_crash_runs_no_finally_block_and_a_pause_stops_everything(library):
    ticks, cleaned = [], []

    async def main():
        try:
            while True:
                await library.sleep(0.01)
                ticks.append(1)
        finally:
            cleaned.append(Path("/data/cleaned").write_text("yes"))

    def script(cluster, client):
        for fault in ("pause", "crash"):
            ended = cluster.inject(fault, "server", ms=500)
            yield cluster.sleep(100)
            before = len(ticks)
            yield cluster.sleep(300)
            assert len(ticks) == before
            yield ended & cluster.sleep(200)
            assert (len(ticks) > before, cleaned) == (True, [])

    run_script(script, {"server": main}, runs_in=library.__name__).check()
    assert cleaned == [3, 3]  # after the run, and still on a simulated disk


@pytest.mark.parametrize("library", [asyncio, trio], ids=["asyncio", "trio"])
@pytest.mark.parametrize(("fault", "end"), [("crash", "loses power"), ("fsync-error", "ends with OSError(5"), ("file-full", "ends with OSError(28")])  # fmt: skip
def test_disk_fault_interrupts_the_write_and_the_program_restarts(library, fault, end):
    steps = []

    def save(file):
        steps.append("begun")
        file.write(b"x")
        os.fsync(file)
        steps.append("done")

    async def main():
        steps.append("start")
        with Path("/data/file").open("ab", buffering=0) as file:
            while True:
                await library.sleep(0.01)
                await trio.to_thread.run_sync(save, file) if library is trio else save(file)

    def script(cluster, client):
        for _ in range(4):
            yield cluster.inject(fault, "server", ms=100) & cluster.sleep(150)

    run = run_script(script, {"server": main}, runs_in=library.__name__).check()
    assert ("begun", "start") in pairwise(steps)
    assert any(event.text.startswith(end) for event in run.story.events)


def test_full_sync_of_macos_is_a_sync():
    def call():
        with Path("/data/file").open("wb") as file:
            return fcntl.fcntl(file, getattr(fcntl, "F_FULLFSYNC", 51))

    async def main():
        assert call() == 0
        await asyncio.sleep(60)

    def script(cluster, client):
        yield cluster.sleep(100)

    run = run_script(script, {"server": main}).check()
    assert "syncs file" in [event.text for event in run.story.events]


def test_clocks_follow_the_host():
    async def call():
        class Order(pydantic.BaseModel):
            at: datetime

        began, wall = monotonic(), time.time()
        await asyncio.sleep(1)
        await asyncio.to_thread(time.sleep, 2)
        now = Order(at=datetime.now(UTC)).at
        assert isinstance(now, datetime)
        assert dates.datetime.now(UTC) == now
        return round(monotonic() - began, 2), round(now.timestamp() - wall), now.year

    assert value_of(call) == (3, 3, 2023)

    def script(cluster, client):
        cluster.inject("client-clock-rate", 1, ms=1, amount=90_000)
        cluster.inject("client-pause", 2, ms=11_000)  # The clock is corrected when all faults end.
        nap = yield client.call(asyncio.sleep, 10.9, timeout_ms=20_000)
        assert round((nap.returned_ns - nap.called_ns) / 1e9, 1) == 10

    run_script(script).check()


def test_libraries_read_the_clock_of_the_program():
    def call():
        mail = email.utils.parsedate_to_datetime(email.utils.format_datetime(email.utils.localtime()))
        years = [mail.year, dates.date.today().year, datetime.utcnow().year, int(time.strftime("%Y"))]  # noqa: DTZ003
        in_sql = "select unixepoch(), strftime('%s', current_timestamp), strftime('%s', 'now', '+0 days')"
        with closing(sqlite3.connect(":memory:")) as db:
            seconds = [*db.execute(in_sql).fetchone(), time.clock_gettime(time.CLOCK_REALTIME)]
        return {*years}, {round(float(each) - time.time()) for each in seconds}, type(datetime.now(UTC))

    years, differences, kind = value_of(call)
    assert (years, kind) == ({2023}, datetime)
    assert differences <= {-1, 0}


def test_random_numbers_follow_the_seed_and_the_real_generator_is_kept():
    def call():
        return random.random(), random.Random().random(), uuid.uuid4(), secrets.token_hex(), os.urandom(8)

    state = random.getstate()
    first, again, other = (value_of(call, seed=seed) for seed in (1, 1, 2))
    assert (first, set(first) & set(other), random.getstate()) == (again, set(), state)


@pytest.mark.parametrize("library", [asyncio, trio], ids=["asyncio", "trio"])
def test_seed_orders_the_tasks_that_wake_together(library):
    async def call():
        order = []

        async def nap(name):
            await library.sleep(0.1)
            order.append(name)

        if library is asyncio:
            await asyncio.gather(*map(nap, "abc"))
            return "".join(order)
        async with trio.open_nursery() as nursery:
            for name in "abc":
                nursery.start_soon(nap, name)
        return "".join(order)

    orders = [value_of(call, seed=seed, runs_in=library.__name__) for seed in (0, 1, 2, 3, 0)]
    assert (len(set(orders)) > 1, orders[0]) == (True, orders[-1])


def test_task_group_cancels_its_tasks_in_the_same_order_each_time():
    async def call():
        order = []

        async def wait(number):
            try:
                await asyncio.Future()
            finally:
                order.append(number)

        with pytest.raises(TimeoutError):  # noqa: PT012
            async with asyncio.timeout(1), asyncio.TaskGroup() as group:
                for number in range(20):
                    group.create_task(wait(number))
        return order

    assert value_of(call) == value_of(call)


def test_bugs_end_the_run_with_their_line_but_expected_errors_do_not():
    async def fail(error):
        raise error

    async def forgets_its_task(error):
        asyncio.get_running_loop().create_task(fail(error))
        await asyncio.Future()

    line = f"test_machine.py:{fail.__code__.co_firstlineno + 1}"
    assert f"KeyError in c1 at {line}" in str(run_call(lambda: fail(KeyError())).violation)
    assert run_call(lambda: fail(OSError()), expected_errors=OSError).check().history[0].unknown
    assert f"OSError in server at {line}" in str(run_call(int, {"server": lambda: fail(OSError())}).violation)
    forgotten = run_call(int, {"server": lambda: forgets_its_task(AssertionError("oh"))})
    assert str(forgotten.violation) == f"server: oh at {line}"
    run_call(int, {"server": lambda: forgets_its_task(OSError())}).check()


def test_wrong_library_gets_a_hint():
    assert "pass runs_in=" in str(run_call(lambda: trio.sleep(1)).violation)
    assert "pass runs_in=" in str(run_call(lambda: asyncio.sleep(1), runs_in="trio").violation)


@pytest.mark.parametrize("version", [6, 7])
def test_ordered_uuids_repeat_and_have_the_time_of_their_host(version):
    def draw():
        return [getattr(uuid, f"uuid{version}")() for _ in range(20)], time.time()

    getattr(uuid, f"uuid{version}")()  # Python remembers the time of this one.
    ids, now = value_of(draw)
    assert value_of(draw) == (ids, now)
    assert ids == sorted(set(ids))
    assert {each.version for each in ids} == {version}
    seconds = ids[0].time / 1000 if version == 7 else ids[0].time / 1e7 - 12_219_292_800
    assert seconds == pytest.approx(now, abs=0.01)


def test_readinto_fills_a_buffer_from_a_simulated_file():
    def read():
        number, name = tempfile.mkstemp()
        Path(name).write_bytes(b"abcdef")
        buffer = bytearray(4)
        return os.readinto(number, buffer), os.readinto(number, buffer), bytes(buffer)

    assert value_of(read) == (4, 2, b"efcd")


def test_path_copies_a_file_and_a_folder():
    def copy():
        Path("/data/a").mkdir()
        Path("/data/a/note").write_text("text")
        return Path("/data/a").copy("/data/b").joinpath("note").copy("/data/c").read_text()

    assert value_of(copy) == "text"


@pytest.mark.parametrize(("make", "expected"), [(copy_context, 3), (Context, 0), (lambda: None, 0)])
def test_thread_has_the_variables_of_its_given_context(make, expected):
    variable = ContextVar("variable", default=0)

    def start():
        found = []
        variable.set(3)
        thread = Thread(target=lambda: (time.sleep(1), found.append(variable.get())), context=make())
        thread.start()
        thread.join()
        return found

    assert value_of(start) == [expected]


def test_threads_that_use_one_context_in_turn_see_each_other():
    variable = ContextVar("variable", default=0)

    def count():
        context = Context()
        for _ in range(3):
            thread = Thread(target=lambda: variable.set(variable.get() + 1), context=context)
            thread.start()
            thread.join()
        return context[variable]

    assert value_of(count) == 3
