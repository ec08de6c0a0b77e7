"""A search on a real Dask cluster gives the verdict of a local search, or a clear error."""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
import trustme

from quorker_sim.search.remote import versions
from tests.support.dask_cluster import HOST, ONLY_LOOPBACK, WAIT_SECONDS, DaskCluster, is_running, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux]

EXAMPLES = Path(__file__).parents[4] / "examples"
SIMULATION = """
import os, pathlib, time
from quorker_sim import Host, Hosts, Simulation, Workload
import rule

class Echo(Host):
    def on_request(self, request, reply):
        reply(request)

    def on_message(self, source, message):
        pass

class Asking(Workload):
    requests = 4

    def request(self, client, draw):
        call = yield client.ask(1, rule.WORD)
        assert not call.ok or call.value != "wrong", "a wrong word"
        if rule.WORD == "again":
            yield client.ask(1, rule.WORD)

class BySeed(Simulation):
    def judge(self, case, **more):
        rule.before(case.seed)
        return super().judge(case, **more)

    def _run(self, case, trace):
        rule.WORD = rule.word(case.seed)
        return super()._run(case, trace)

simulation = BySeed(Hosts(Echo), Asking, faults=[])
"""
RULE = """
import os, pathlib, time

def word(seed):
    return {word}

def before(seed):
    {before}
"""
FAILS_AT_60 = "'wrong' if seed >= 60 else 'right'"
IMPATIENT = {"DASK_DISTRIBUTED__COMM__TIMEOUTS__CONNECT": "2s"}
SOON_EMPTY = "import quorker_sim.search.remote.workers as w; w.WORKERS_SECONDS = 1"
ENDLESS_CHUNKS = "import quorker_sim.verification.guarantees.seed_campaign as f; f.CHUNKS['short'] = 10**9"
STARTED = []
SOON_SLOW = "import quorker_sim.search.processes as p; p.SLOW_SECONDS = 1"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with DaskCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.add_workers("one", "two", variables={"PYTHONHASHSEED": "7", "PYTHONOPTIMIZE": "1"})
        yield cluster


@pytest.fixture
def bare_cluster(tmp_path_factory):
    with DaskCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")  # Python can miss an edit within a second.
    Path("echo_sim.py").write_text(SIMULATION)
    set_rule()
    yield
    while STARTED:
        with STARTED.pop() as process:
            process.kill()


def set_rule(word="'right'", before="pass"):
    Path("rule.py").write_text(RULE.format(word=word, before=before))


def start(line, cluster=None, *, setup="", variables=None):
    code = f"{ONLY_LOOPBACK}\n{setup}\nfrom quorker.cli import main; sys.exit(main())"
    words = ["sim", *line.split(), *(["--scheduler", cluster.address] if cluster else [])]
    process = subprocess.Popen(
        [sys.executable, "-P", "-c", code, *words],
        env=os.environ | (variables or {}),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    STARTED.append(process)
    return process


def finish(process):
    out, err = process.communicate(timeout=WAIT_SECONDS)
    print(err)  # pytest shows it if the test fails.
    return subprocess.CompletedProcess(process.args, process.returncode, out, err)


def sim(*args, **more):
    return finish(start(*args, **more))


def assert_same_as_local(line, cluster, code):
    local, remote = sim(line), sim(line, cluster)
    assert (remote.returncode, remote.stdout) == (code, local.stdout)
    assert warnings_in(remote.stderr) == warnings_in(local.stderr)
    return remote.stdout


def warnings_in(text):
    return [line for line in text.splitlines() if line.startswith("warning")]


def test_counts_seed_and_story_equal_those_of_a_local_search_also_after_an_edit(cluster):
    line = "test echo_sim.py --seeds 90 --runs 20 -o json"
    assert json.loads(assert_same_as_local(line, cluster, 0))["runs"] == 90
    set_rule(FAILS_AT_60)
    found = json.loads(assert_same_as_local(line, cluster, 1))
    assert (found["seed"], found["runs"]) == (60, 61)
    assert found["story"]


def test_slices_grow_and_use_both_workers(cluster, tmp_path_factory):
    notes = tmp_path_factory.mktemp("notes")
    set_rule(before=f"pathlib.Path({str(notes)!r}, f'{{seed}} {{os.getpid()}} {{os.getppid()}}').touch()")
    assert sim("test echo_sim.py --seeds 40", cluster).returncode == 0
    _, processes, parents = zip(*(map(int, each.name.split()) for each in notes.iterdir()), strict=True)
    assert max(map(processes.count, processes)) > 2
    assert {each.pid for each in cluster.workers.values()} <= {*parents}


def test_example_with_programs_takes_the_same_course_on_a_worker(cluster):
    shutil.copytree(EXAMPLES / "double_charge", ".", dirs_exist_ok=True)
    found = json.loads(assert_same_as_local("test checkout_sim.py:fixed --seeds 3 -o json", cluster, 0))
    assert found["runs"] == 3


def test_slice_of_a_killed_worker_is_repeated_and_its_processes_end(bare_cluster, tmp_path_factory):
    bare_cluster.add_workers("one", "two")
    line, waiter = (
        "test echo_sim.py --seeds 90 --runs 20 -o json",
        tmp_path_factory.mktemp("notes") / "waiter",
    )
    set_rule(FAILS_AT_60)
    local = sim(line)
    note = f"os.symlink(str(os.getpid()), {str(waiter)!r})"
    set_rule(FAILS_AT_60, f"if seed == 30 and not os.path.islink({str(waiter)!r}): {note}; time.sleep(600)")
    search = start(line, bare_cluster)
    wait_for(waiter.is_symlink)
    started = {name: bare_cluster.descendants(name) for name in bare_cluster.workers}
    (name,) = (name for name in started if int(os.readlink(waiter)) in [each.pid for each in started[name]])
    bare_cluster.workers[name].kill()
    assert finish(search).stdout == local.stdout
    wait_for(lambda: not any(map(is_running, started[name])))


def test_fuzz_and_verify_find_what_they_find_locally(cluster):
    def documents(line):
        found = [json.loads(each.stdout) for each in (sim(f"{line} --jobs 1"), sim(line, cluster))]
        return [{**each, "cpu_s": 0, "next_first": 0} for each in found]

    local, remote = documents("fuzz --profile short,jobs --seeds 3 -o json")
    assert (remote, remote["runs"]) == (local, 6)
    local, remote = documents("verify D1 --mutant acknowledge-before-fsync --shrink-time 0s -o json")
    assert remote["failures"] == local["failures"] != []


def test_time_limit_of_a_campaign_counts_the_runs_of_unfinished_slices(cluster):
    """The time is over when the file `stop` exists."""
    stop = f"{ENDLESS_CHUNKS}; import os; f._has_passed = lambda _: os.path.exists('stop')"
    search = start("fuzz --profile short --time 1h -o json", cluster, setup=stop)
    wait_for(lambda: busy_forks_of_slices(cluster))
    Path("stop").touch()
    done = finish(search)
    assert (done.returncode, json.loads(done.stdout)["runs"] > 0) == (0, True)
    wait_for(lambda: not cluster.descendants())


def busy_forks_of_slices(cluster):
    started, busy = cluster.descendants(), []
    for each in started:
        with suppress(psutil.NoSuchProcess):  # A short process may have ended since it was listed.
            if each.ppid() in [parent.pid for parent in started] and each.cpu_times().user > 1:
                busy.append(each)
    return busy


def test_killed_process_of_a_campaign_is_named_with_its_seed(cluster):
    search = start("fuzz --profile short --time 1h -o json", cluster, setup=ENDLESS_CHUNKS)
    wait_for(lambda: len(busy_forks_of_slices(cluster)) == 2)
    for each in busy_forks_of_slices(cluster):
        each.kill()
    done = finish(search)
    (failure,) = json.loads(done.stdout)["failures"]
    assert (done.returncode, failure["was_killed"]) == (1, True)
    assert 0 < failure["seed"] < 10**9
    wait_for(lambda: not cluster.descendants())


def test_run_that_ends_its_process_is_named_and_saved(cluster):
    set_rule(before="if seed == 40: os._exit(0)")
    done = sim("test echo_sim.py", cluster)
    assert done.returncode == 1
    assert "the process that ran seed 40 ended with exit code 0" in done.stderr
    assert "seed = 40" in Path("shrunk.toml").read_text()


def test_run_that_hangs_is_named_and_is_no_pass_when_the_search_stops(cluster):
    set_rule(before="if seed == 1: time.sleep(600)")
    search = start("test echo_sim.py --seeds 2", cluster, setup=SOON_SLOW)
    assert any("seed 1 is still running; to see why, run" in line for line in search.stderr)
    wait_for(lambda: len(cluster.descendants()) == 2)  # The slice of seed 0 has ended.
    search.send_signal(signal.SIGINT)
    done = finish(search)
    assert (done.returncode, done.stdout) == (1, "")
    assert "no verdict, because seed 1 is still running" in done.stderr
    wait_for(lambda: not cluster.descendants())


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_end_of_the_command_ends_the_remote_work(cluster, tmp_path_factory, number):
    reached = tmp_path_factory.mktemp("notes") / "reached"
    set_rule(before=f"if seed == 20: pathlib.Path({str(reached)!r}).touch()")
    search = start("test echo_sim.py --time 1h -o json", cluster)
    wait_for(reached.exists)
    search.send_signal(number)
    done = finish(search)
    wait_for(lambda: not cluster.descendants())
    assert not [*cluster.folder.rglob("echo_sim.py")]
    if number == signal.SIGINT:
        found = json.loads(done.stdout)
        assert (done.returncode, found["interrupted"]) == (130, True)
        local = json.loads(sim(f"test echo_sim.py --seeds {found['runs']} -o json").stdout)
        assert found["calls"] == local["calls"], "the counted seeds have no gap"


def test_time_that_ends_before_any_remote_run_is_no_pass(cluster):
    done = sim("test echo_sim.py --time 1ms", cluster)
    assert (done.returncode, done.stdout) == (1, "")
    assert "before a worker had finished a run" in done.stderr


def test_only_named_variables_and_no_hidden_files_travel(cluster, tmp_path_factory):
    seen = tmp_path_factory.mktemp("notes") / "seen"
    facts = "[sorted({*os.listdir()} - {'__pycache__'}), *map(os.environ.get, ['NAMED', 'SECRET', 'PYTHONHASHSEED'])]"
    set_rule(before=f"if seed == 1: pathlib.Path({str(seen)!r}).write_text(repr({facts}))")
    Path(".env").write_text("SECRET=1")
    sim("test echo_sim.py --seeds 2 --env NAMED", cluster, variables={"NAMED": "a", "SECRET": "b"})
    assert seen.read_text() == repr([["echo_sim.py", "rule.py"], "a", None, None])


def test_first_seed_reveals_a_variable_that_was_not_named(cluster):
    set_rule("os.environ.get('WORD', 'right')")
    line, variables = "test echo_sim.py --seeds 3", {"WORD": "again"}
    done = sim(line, cluster, variables=variables)
    assert (done.returncode, done.stdout) == (1, "")
    assert "seed 0 runs differently on a worker" in done.stderr
    assert "runs differently" not in sim(f"{line} --env WORD", cluster, variables=variables).stderr


def test_search_that_has_stopped_does_not_wait_for_the_slices_of_another(bare_cluster):
    bare_cluster.add_workers("one")
    set_rule(before="seed and time.sleep(10_000)")
    start("test echo_sim.py", bare_cluster)
    wait_for(bare_cluster.descendants)
    done = sim("fuzz --time 5s", bare_cluster)
    assert "before the first run" in done.stderr


def test_import_that_fails_on_a_worker_is_an_error(cluster):
    Path(".env").touch()
    Path("rule.py").write_text(f"open('.env').close()\n{Path('rule.py').read_text()}")
    done = sim("test echo_sim.py", cluster)
    assert (done.returncode, done.stdout) == (1, "")
    assert "cannot import echo_sim.py (FileNotFoundError" in done.stderr


def test_sent_files_win_over_a_copy_that_a_worker_has_installed(bare_cluster):
    (installed := bare_cluster.folder / "installed").mkdir()
    shutil.move("rule.py", installed)
    bare_cluster.add_workers("one", variables={"PYTHONPATH": str(installed)})
    set_rule(FAILS_AT_60)
    Path("src").mkdir()
    shutil.move("rule.py", "src")
    assert json.loads(sim("test echo_sim.py --runs 1 -o json", bare_cluster).stdout)["seed"] == 60


WITHOUT_QUORKER = """
import sys

class Lacking:
    def find_spec(name, *_):
        if name == "quorker_sim":
            raise ModuleNotFoundError(name, name=name)

sys.meta_path.insert(0, Lacking)
"""


def test_folder_of_a_package_without_metadata_is_left_out_of_the_versions(tmp_path, monkeypatch):
    expected = versions.installed()
    (tmp_path / "leftover-1.0.dist-info").mkdir()
    monkeypatch.syspath_prepend(tmp_path)
    assert versions.installed() == expected


def other_trio(folder):
    (folder / "trio-0.1.dist-info").mkdir(parents=True)
    (folder / "trio-0.1.dist-info/METADATA").write_text("Name: trio\nVersion: 0.1\n")
    return str(folder)


def test_worker_with_other_versions_is_refused_by_name(bare_cluster):
    bare_cluster.add_workers("good")
    bare_cluster.add_workers("python", setup="import platform; platform.python_version = lambda: '3.99.0'")
    bare_cluster.add_workers("bare", setup=WITHOUT_QUORKER)
    bare_cluster.add_workers("library", variables={"PYTHONPATH": other_trio(bare_cluster.folder / "other")})
    done = sim("fuzz --seeds 1", bare_cluster)
    assert (done.returncode, done.stdout) == (2, "")
    assert "worker python has Python 3.99.0 instead of 3." in done.stderr
    assert "worker bare cannot load quorker" in done.stderr
    assert "worker library has trio 0.1 instead of 0." in done.stderr
    assert "good" not in done.stderr


def test_each_slice_checks_the_versions_again(bare_cluster):
    """Only the slices of this worker differ, as after an upgrade without a restart."""
    other = other_trio(bare_cluster.folder / "other")
    bare_cluster.add_workers("late", setup=f"import os; os.environ['PYTHONPATH'] = {other!r}")
    done = sim("fuzz --seeds 1", bare_cluster)
    assert (done.returncode, done.stdout) == (1, "")
    assert "worker late has trio 0.1 instead of 0." in done.stderr


def hold_seed_1(tmp_path_factory):
    """Return a file that seed 1 creates. The seed then waits for a file `go` beside it."""
    notes = tmp_path_factory.mktemp("notes")
    waiting = f"while seed == 1 and not os.path.exists({str(notes / 'go')!r})"
    set_rule(before=f"{waiting}: pathlib.Path({str(notes / 'held')!r}).touch(); time.sleep(0.1)")
    return notes / "held"


def test_late_workers_with_other_versions_are_named_and_get_no_slice(bare_cluster, tmp_path_factory):
    bare_cluster.add_workers("good")
    held = hold_seed_1(tmp_path_factory)
    search = start("test echo_sim.py --seeds 12 -o json", bare_cluster)
    wait_for(held.exists)
    bare_cluster.add_workers("bare", setup=WITHOUT_QUORKER)
    bare_cluster.add_workers("library", variables={"PYTHONPATH": other_trio(bare_cluster.folder / "other")})
    held.with_name("go").touch()
    done = finish(search)
    assert (done.returncode, json.loads(done.stdout)["runs"]) == (0, 12)
    assert done.stderr.count("warning: worker bare cannot load quorker") == 1
    assert done.stderr.count("warning: worker library has trio 0.1 instead of 0.") == 1
    assert [each.poll() for each in bare_cluster.workers.values()] == [None] * 3


def test_slice_waits_for_a_usable_worker_even_if_another_takes_its_address(bare_cluster, tmp_path_factory):
    with socket.create_server((HOST, 0)) as free:
        port = ["--worker-port", str(free.getsockname()[1])]
    bare_cluster.add_workers("first", options=port)
    held = hold_seed_1(tmp_path_factory)
    withdrawn = held.with_name("withdrawn")
    setup = f"""
import pathlib, quorker_sim.search.remote.workers as w
w.WORKERS_SECONDS = {WAIT_SECONDS}
wait = w.Workers.wait_for_one
def note(self):
    if not self.threads:
        pathlib.Path({str(withdrawn)!r}).touch()
    wait(self)
w.Workers.wait_for_one = note
"""
    search = start("test echo_sim.py --seeds 4 -o json", bare_cluster, setup=setup)
    wait_for(held.exists)
    bare_cluster.workers["first"].kill()
    wait_for(withdrawn.exists)
    bare_cluster.add_workers("bare", setup=WITHOUT_QUORKER, options=port)
    held.with_name("go").touch()
    bare_cluster.add_workers("second")
    done = finish(search)
    assert (done.returncode, json.loads(done.stdout)["runs"]) == (0, 4)
    assert "warning: worker bare cannot load quorker" in done.stderr
    assert bare_cluster.workers["bare"].poll() is None


def test_late_worker_takes_the_slice_that_waits_for_a_busy_one(bare_cluster):
    bare_cluster.add_workers("busy")
    set_rule(before="seed and time.sleep(10_000)")
    start("test echo_sim.py", bare_cluster)
    wait_for(bare_cluster.descendants)
    setup = """
import pathlib, quorker_sim.search.remote.client as c
submit = c._Search._submit
c._Search._submit = lambda *args: (submit(*args), pathlib.Path("submitted").touch())
"""
    search = start("fuzz --profile short --seeds 1 -o json", bare_cluster, setup=setup)
    wait_for(Path("submitted").exists)
    bare_cluster.add_workers("late")
    assert json.loads(finish(search).stdout)["runs"] == 1


def test_slice_that_loses_too_many_workers_ends_the_search(bare_cluster, tmp_path_factory):
    bare_cluster.add_workers("one")
    held = hold_seed_1(tmp_path_factory)
    strict = {"DASK_DISTRIBUTED__SCHEDULER__ALLOWED_FAILURES": "0"}
    search = start("test echo_sim.py --seeds 2", bare_cluster, variables=strict)
    wait_for(held.exists)
    bare_cluster.workers["one"].kill()
    done = finish(search)
    assert (done.returncode, done.stdout) == (1, "")
    assert "have lost more than 0 workers" in done.stderr


@pytest.mark.parametrize("line", ["test echo_sim.py --seeds 1", "verify --time 1s"])
def test_scheduler_without_workers_is_an_error(bare_cluster, line):
    done = sim(line, bare_cluster, setup=SOON_EMPTY)
    assert (done.returncode, done.stdout) == (1, "")
    assert f"has no workers: start one with `dask worker {bare_cluster.address}`" in done.stderr


def test_unreachable_scheduler_is_an_error():
    with socket.socket() as closed:
        closed.bind((HOST, 0))
        address = f"tcp://{HOST}:{closed.getsockname()[1]}"
        done = sim(f"test echo_sim.py --scheduler {address}", variables=IMPATIENT)
    assert (done.returncode, done.stdout) == (1, "")
    assert f"cannot reach the Dask scheduler at {address}" in done.stderr


@pytest.mark.parametrize(
    ("scheme", "variables"),
    [("tls", {}), ("tpc", {}), ("tcp", {"DASK_DISTRIBUTED__COMM__REQUIRE_ENCRYPTION": "True"})],
)
def test_address_that_dask_refuses_gives_only_an_error(scheme, variables):
    with socket.create_server((HOST, 0)) as own:
        address = f"{scheme}://{HOST}:{own.getsockname()[1]}"
        done = sim(f"fuzz --seeds 1 --scheduler {address}", variables=variables)
    assert (done.returncode, done.stdout) == (1, "")
    (line,) = done.stderr.splitlines()
    assert f"cannot reach the Dask scheduler at {address}" in line


@pytest.mark.parametrize("lost", ["scheduler", "worker"])
def test_cluster_that_is_lost_during_a_search_is_an_error(bare_cluster, lost):
    bare_cluster.add_workers("one")
    search = start("test echo_sim.py --time 1h", bare_cluster, setup=SOON_EMPTY)
    started = wait_for(bare_cluster.descendants)
    (bare_cluster.scheduler if lost == "scheduler" else bare_cluster.workers["one"]).kill()
    done = finish(search)
    assert (done.returncode, done.stdout) == (1, "")
    assert f"Dask scheduler at {bare_cluster.address}" in done.stderr.splitlines()[-1]
    wait_for(lambda: not any(map(is_running, started)))


def test_cluster_with_tls_serves_only_a_client_with_a_certificate(tmp_path_factory):
    folder, authority = tmp_path_factory.mktemp("tls"), trustme.CA()
    authority.cert_pem.write_to_path(ca := str(folder / "ca.pem"))
    authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(own := str(folder / "own.pem"))
    trusting = {"DASK_DISTRIBUTED__COMM__TLS__CA_FILE": ca}
    with DaskCluster(folder, "--protocol", "tls", "--tls-ca-file", ca, "--tls-cert", own) as cluster:
        cluster.add_workers("one")
        line = "test echo_sim.py --seeds 20"
        known = sim(line, cluster, variables=trusting | {"DASK_DISTRIBUTED__COMM__TLS__CLIENT__CERT": own})
        unknown = sim(line, cluster, variables=trusting | IMPATIENT)
    assert known.stdout.startswith("every guarantee held: 20 runs")
    assert (unknown.returncode, unknown.stdout) == (1, "")
    assert f"cannot reach the Dask scheduler at tls://{HOST}" in unknown.stderr


def test_sweep_gives_the_rows_of_a_local_sweep(cluster):
    script = f"""{ONLY_LOOPBACK}
import rule
from quorker_sim import sweep

def measure(run):
    return {{"digest": run.report.digest, "word": rule.word(0)}}

local = sweep(lambda name: name, {{"name": ["bit-rot", "figure-8"]}}, measure, seeds=4, jobs=1)
remote = sweep(lambda name: name, {{"name": ["bit-rot", "figure-8"]}}, measure, seeds=4, scheduler=sys.argv[1])
assert remote == local
print(len(remote))
"""
    assert subprocess.check_output([sys.executable, "-c", script, cluster.address], text=True) == "8\n"


def test_sweep_runs_the_sent_copy_of_a_simulation_that_has_an_absolute_path(cluster):
    script = f"""{ONLY_LOOPBACK}
import os
from quorker_sim import sweep

scenario = {{"simulation": os.path.abspath("echo_sim.py"), "voters": 1}}
[row] = sweep(scenario, {{}}, lambda _: {{"file": sys.modules["rule"].__file__}}, seeds=1, scheduler=sys.argv[1])
print(row["file"])
"""
    file = subprocess.check_output([sys.executable, "-c", script, cluster.address], text=True)
    assert Path(file).resolve().is_relative_to(cluster.folder.resolve())
