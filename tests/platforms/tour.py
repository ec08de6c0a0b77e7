"""Does what docs/operate/plan.md promises for this system, and exits with 1 if a step fails.

    python tests/platforms/tour.py [ADDRESS SECRET_FILE]

It needs the extras celery, cli, dashboard, dramatiq and sim. On Windows, ADDRESS is a member of a
cluster named `tour` that runs the task `double`. Without it, no connection is tried there.
SECRET_FILE is the absolute path of that cluster's secret.
"""

import asyncio
import io
import pkgutil
import re
import subprocess
import sys
import tempfile
import traceback
from contextlib import chdir, redirect_stderr, redirect_stdout
from importlib import import_module
from pathlib import Path
from queue import SimpleQueue
from urllib.request import HTTPCookieProcessor, build_opener

from quorker import App
from quorker.cli import main
from quorker_core.errors import ConfigurationError
from quorker_transport.systems import IS_WINDOWS

ROOT = Path(__file__).absolute().parents[2]
CLIENTS = "machines contrib.celery.transport contrib.dramatiq cli.status cli.jobs cli.members cli.dashboard"
SERVERS = ("quorker.worker", "quorker.members", "quorker_transport.directory")
NOT_LOADED = r"__main__|dev_server|django|figures|flask|opentelemetry|pictures|sqlalchemy|tracing"
"""These modules run when they are imported, or only adapt a library that is slow to import.
`dev_server` serves a command that Windows refuses, and needs a DLL that Wine 8 lacks."""
OF_OTHER_EXTRAS = (
    "distributed",
    "greenback",
    "greenlet",
    "ipywidgets",
    "IPython",
    "matplotlib",
    "prometheus_client",
    "redis",
)
ONLY_ELSEWHERE = ("node", "worker tasks:app", "dev tasks:app", "demo", "wal data", "restore file data",
                  "doctor --data data", "backup file --data data", "status --address unix:data")  # fmt: skip
REFUSAL = "needs Linux, macOS or WSL"

app = App("tour")


@app.task(name="double")
async def double(number: int) -> int:
    return 2 * number


@app.task
def triple(number: int) -> int:
    return 3 * number


def quorker(*words):
    """Run a command, and return its exit code and what it has printed."""
    printed = io.StringIO()
    with redirect_stdout(printed), redirect_stderr(printed):
        return main(words), printed.getvalue()


def succeeds(*words):
    code, printed = quorker(*words)
    assert code == 0, printed
    return printed


def clients_load_without_server_code():
    for name in CLIENTS.split():
        import_module(f"quorker.{name}")
    assert not [name for name in SERVERS if name in sys.modules]


def all_modules_load(names=("quorker", "quorker_core", "quorker_transport", "quorker_sim")):
    for name in names:
        try:
            below = pkgutil.iter_modules(getattr(import_module(name), "__path__", ()), f"{name}.")
        except ModuleNotFoundError as error:
            if error.name not in OF_OTHER_EXTRAS:
                raise
            continue
        all_modules_load(each.name for each in below if not re.search(NOT_LOADED, each.name))


def jobs_run_in_a_test():
    tested = App("tested")

    @tested.task(runs_in="asyncio")
    async def in_asyncio() -> int:
        await asyncio.sleep(60)
        return await asyncio.to_thread(len, "four")

    @tested.step(timeout=60)
    def charge() -> int:
        return 5

    @tested.task(durable=True)
    def order() -> int:
        return charge()

    with tested.testing() as test:
        jobs = [in_asyncio.enqueue(), order.enqueue()]
        test.drain()
        assert [job.result() for job in jobs] == [4, 5]


def large_value_is_stored():
    from quorker.values import folders

    folders.write(str(Path("large").absolute()), "tour/a/b", b"value")
    assert Path("large/tour/a/b").read_bytes() == b"value"


def scenario_passes():
    succeeds("sim", "run", "figure-8")


def scenario_with_real_members_passes():
    succeeds("sim", "replay", "frozen-worker")


def simulation_finds_the_bug_of_the_ticket_example():
    file = str(ROOT / "examples/tickets/tickets.py")
    code, printed = quorker("sim", "test", file, "--first", "1", "--runs", "1")
    assert code == 1, printed
    assert "seed 1 breaks ExactlyOnce" in printed, printed


def failure_of_hosts_is_told():
    from quorker_sim import Host, Hosts, Simulation, Workload

    class Echo(Host):
        def on_request(self, request, reply):
            reply(request)

        def on_message(self, source, message):
            pass

    class Greeting(Workload):
        requests = 1

        def request(self, client, draw):
            call = yield client.ask(1, "hello")
            assert call.value == "welcome", "nobody is welcome"

    run = Simulation(Hosts(Echo), Greeting, faults=[]).run(0)
    assert "nobody is welcome" in str(run.violation), run.violation


def first_jobs_run():
    with app.node(Path("data").absolute(), workers=1):
        assert double.enqueue(4).result(timeout=20) == 8
        assert triple.enqueue(4).result(timeout=20) == 12
    with app.node("data", workers=0):
        pass
    succeeds("backup", "file", "--data", "data")
    succeeds("restore", "file", "restored")


def the_rest_is_refused_in_one_line():
    from quorker.machines import StateMachine, open_member
    from quorker_sim import Programs

    class Nothing(StateMachine):
        apply = snapshot = restore = lambda *_: None

    for command in ONLY_ELSEWHERE:
        code, printed = quorker(*command.split())
        assert code != 0, command
        assert REFUSAL in printed, printed
        assert printed.count("\n") == 1, printed
    for start in (
        lambda: app.node("data").__enter__(),
        lambda: app.connect("127.0.0.1:1", workers=1).__enter__(),
        lambda: open_member(Nothing, "data").__enter__(),
        lambda: Programs({"web": "main.py"}),
    ):
        assert REFUSAL in error_of(start)


def error_of(start):
    try:
        start()
    except ConfigurationError as error:
        return str(error)
    return ""


def clients_connect():
    address, secret = sys.argv[1:]
    with app.connect(address, secret=Path(secret)):
        assert double.enqueue(4).result(timeout=20) == 8
    options = ("--address", address, "--cluster", "tour", "--secret-file", secret)
    assert "double" in succeeds("job", "ls", "--state", "succeeded", *options)
    succeeds("status", *options)
    succeeds("backup", "copy", "--verify", *options)


def celery_runs_a_task():
    from celery import Celery
    from celery.contrib.testing.worker import start_worker

    url = f"quorker://{sys.argv[1]}?cluster=tour&secret_file={sys.argv[2]}"
    with Celery(broker=url, backend=url) as celery:

        @celery.task
        def greet(name):
            return f"hello, {name}"

        with start_worker(celery, perform_ping_check=False, shutdown_timeout=60):
            assert greet.delay("Ada").get(timeout=60) == "hello, Ada"


def dramatiq_runs_an_actor():
    import dramatiq

    from quorker.contrib.dramatiq import QuorkerBroker

    broker = QuorkerBroker(f"quorker://{sys.argv[1]}?cluster=tour&secret_file={sys.argv[2]}")
    heard = SimpleQueue()

    @dramatiq.actor(queue_name="words", broker=broker)
    def hear(word):
        heard.put(word)

    worker = dramatiq.Worker(broker, worker_threads=1)
    worker.start()
    try:
        hear.send("hello")
        assert heard.get(timeout=60) == "hello"
    finally:
        worker.stop()
        broker.close()


def dashboard_serves_a_page():
    command = [sys.executable, "-m", "quorker", "dashboard", "--address", sys.argv[1], "--cluster", "tour"]
    command += ["--secret-file", sys.argv[2]]
    with subprocess.Popen([*command, "--listen", "127.0.0.1:0"], stdout=subprocess.PIPE, text=True) as server:
        try:
            url, file = re.search(
                r"(http://\S+) with the token in (.+) \(", server.stdout.readline()
            ).groups()
            link = f"{url}/cluster?token={Path(file).read_text()}"
            with build_opener(HTTPCookieProcessor()).open(link, timeout=60) as page:
                assert "Survives no loss" in page.read().decode()
        finally:
            server.kill()


def steps():
    if IS_WINDOWS:
        yield from (clients_load_without_server_code, all_modules_load, the_rest_is_refused_in_one_line)
        if sys.argv[1:]:
            yield from (clients_connect, celery_runs_a_task, dramatiq_runs_an_actor, dashboard_serves_a_page)
        yield from (jobs_run_in_a_test, scenario_passes, scenario_with_real_members_passes)
    else:
        yield first_jobs_run
    yield from (large_value_is_stored, failure_of_hosts_is_told)
    yield simulation_finds_the_bug_of_the_ticket_example


def passes(step):
    with tempfile.TemporaryDirectory() as folder, chdir(folder):
        try:
            step()
        except Exception:  # noqa: BLE001  # The other steps still run.
            print(f"FAILED {step.__name__}\n{traceback.format_exc()}", flush=True)
            return False
    print(f"ok {step.__name__}", flush=True)
    return True


if __name__ == "__main__":
    sys.exit(not all([*map(passes, steps())]))
