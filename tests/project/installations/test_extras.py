"""Each extra of pyproject.toml is used with only the packages that it brings.

A new extra fails here until it has a function `use_NAME`.
"""

import re
from pathlib import Path

import httpx2
import pytest

from quorker_sim import run
from quorker_sim.stories.diagram import page_of
from tests.support.dashboard_login import ANNOUNCEMENT, logged_in
from tests.support.dask_cluster import ONLY_LOOPBACK, DaskCluster
from tests.support.installations import EXTRAS, ROOT, build_small_site

pytestmark = [pytest.mark.slow, pytest.mark.essential]

TASKS = """
from quorker import App

app = App("shop")

@app.task
async def double(number):
    return 2 * number
"""
NODE = "quorker node --data data --app tasks:app --listen 127.0.0.1:0 --workers 1"


@pytest.mark.parametrize("extra", EXTRAS)
def test_extra_works_alone(extra, install):
    name = f"use_{extra.replace('-', '_')}"
    assert name in globals(), f"add {name} to {Path(__file__).name}"
    shell = install(f"quorker[{extra}]")
    shell.write("tasks.py", TASKS)
    globals()[name](shell)


def test_first_job_of_the_readme_needs_no_extra(install):
    program = re.search(r"(?ms)^```python\n(# tasks.py.*?)^```$", (ROOT / "README.md").read_text())[1]
    assert install("quorker").python(program) == "welcome, user 42\n"


def use_cli(shell):
    with shell.start(NODE) as wait_for:
        address = wait_for(r"127\.0\.0\.1:[1-9]\d*")
        assert "leader" in shell.run(f"quorker status --address {address} --cluster shop")
    assert shell.python(DEV) == "tasks.py\n"


DEV = """
import pathlib, trio
from quorker.members.dev_server import source_changes

async def edit():
    while True:
        pathlib.Path("tasks.py").write_text("")
        await trio.sleep(1)

async def main():
    async with trio.open_nursery() as nursery:
        nursery.start_soon(edit)
        changes = source_changes(pathlib.Path.cwd())
        print(*await anext(changes))
        await changes.aclose()
        nursery.cancel_scope.cancel()

trio.run(main)
"""


TYPED = """
from dataclasses import dataclass
from tasks import app

@dataclass
class Order:
    count: int

@app.task
def larger(order: Order) -> Order:
    return Order(order.count + 1)

with app.testing() as test:
    job = larger.enqueue(Order(1))
    test.drain()
    print(job.result())
"""


def use_typed(shell):
    assert shell.python(TYPED) == "Order(count=2)\n"


METRICS = """
import logging, signal
from tasks import app, double

logging.basicConfig(level="INFO")
with app.node(http="127.0.0.1:0", workers=1):
    print("result:", double.enqueue(1).result())
    signal.pause()
"""


def use_metrics(shell):
    shell.write("program.py", METRICS)
    with shell.start("python program.py") as wait_for, browser_at(wait_for(r"http://\S+")) as browser:
        wait_for("result: 2")
        assert "# TYPE quorker_" in browser.get("/metrics").text


def browser_at(address):
    return httpx2.Client(base_url=address, timeout=120, trust_env=False)


def use_dashboard(shell):
    command = f"{NODE} --dashboard 127.0.0.1:0 --record recording"
    with (
        shell.start(command) as wait_for,
        httpx2.Client(**logged_in(wait_for(rf"{ANNOUNCEMENT} "))) as browser,
    ):
        links = set(re.findall(r'href="(/[^"]*)"', browser.get("/").text))
        assert "/timeline" in links
        for link in {*links, "/api/v1/jobs"}:
            assert browser.get(link, follow_redirects=True).status_code == 200, link
        simulated = page_of(run("figure-8").story, "a run").encode()
        for file in (simulated, (shell.folder / "recording").read_bytes()):
            answer = browser.post("/timeline", files={"recording": ("run", file)})
            assert answer.status_code == 200, answer.text
    shell.python("from tasks import app; from quorker.dashboard import asgi; asgi(app, allow=print)")


OTEL = """
from opentelemetry import trace
from quorker.telemetry.tracing import Tracing
from tasks import app

app.add_filter(Tracing())

@app.task
async def trace_id():
    return trace.get_current_span().get_span_context().trace_id

span = trace.NonRecordingSpan(trace.SpanContext(7, 8, is_remote=False))
with app.testing() as test:
    with trace.use_span(span):
        job = trace_id.enqueue()
    test.drain()
    print(job.result())
"""


def use_otel(shell):
    assert shell.python(OTEL) == "7\n"


LARGE = """
from pathlib import Path
from quorker import App

app = App("shop", large_values=str(Path("large").absolute()))

@app.task
async def size(data):
    return [len(data), any(path.is_file() for path in Path("large").rglob("*"))]

with app.node(workers=1):
    print(*size.enqueue(bytes(5_000_000)).result())
"""


def use_large(shell):
    assert shell.python(LARGE) == "5000000 True\n"


FAULTS = """
from quorker.testing import survives
from tasks import app

runs = []

@app.task
def triple(number):
    return 3 * number

@survives(app, runs=3)
def check(world):
    runs.append(triple.enqueue(1))
    world.run()

check()
print(len(runs))
"""


def use_faults(shell):
    assert int(shell.python(FAULTS)) > 1


SIM = """
import quorker_sim
from hypothesis import find, settings, Phase

for name in quorker_sim.__all__:
    getattr(quorker_sim, name)
scenario = find(quorker_sim.deployments(), bool, settings=settings(phases=[Phase.generate], database=None))
print(len(quorker_sim.sweep("figure-8", {}, lambda _: {}, seeds=2, jobs=1)))
"""


def use_sim(shell):
    assert shell.python(SIM) == "2\n"


SIM_REDIS = """
import redis
from quorker_sim import Programs, Redis, Simulation, Workload

def calculate():
    with redis.Redis(host="cache") as cache:
        return cache.eval("return 6 * 7", 0)

class Scripts(Workload):
    requests = 3

    def request(self, client, draw):
        yield client.call(calculate)

    def check(self, client):
        values.update(call.value for call in self.cluster.history)

values = set()
Simulation(Programs({"cache": Redis()}), Scripts, faults=[]).run(0).check()
print(values)
"""


def use_sim_redis(shell):
    assert shell.python(SIM_REDIS) == "{42}\n"


DASK = f"""{ONLY_LOOPBACK}
from quorker_sim import sweep

print("rows:", len(sweep("figure-8", {{}}, lambda _: {{}}, seeds=1, scheduler=sys.argv[1])))
"""


def use_dask(shell):
    folder = shell.folder / ".dask"
    folder.mkdir()
    with DaskCluster(folder, python=shell.home / "bin/python") as cluster:
        cluster.add_workers("worker")
        assert "rows: 1" in shell.python(DASK, cluster.address)


NOTEBOOKS = """
import pandas
from quorker_sim import run
from quorker_sim.experiments.widgets import explore

result = run("figure-8")
print(len(pandas.DataFrame(result.leaders())))
explore(result)
"""


def use_notebooks(shell):
    assert int(shell.python(NOTEBOOKS).split()[0]) > 0
    assert (shell.home / "bin/jupyter-lab").exists()


def use_docs(shell):
    build_small_site(shell)


BENCH = """
import pathlib, sys
sys.path.insert(0, sys.argv[1])
import run

with run.pysyncobj_cluster(pathlib.Path.cwd()) as members:
    run.find_leader(members)
    print(len(run.cpu_seconds(members)))
"""


def use_bench(shell):
    assert shell.python(BENCH, str(ROOT / "bench")) == "3\n"


FLASK = """
from flask import Flask
from quorker.contrib.flask import init_flask
from tasks import app, double

web = Flask(__name__)
opener = init_flask(web, app, app.node(workers=1))
web.get("/")(lambda: str(double.enqueue(21).result()))
print(web.test_client().get("/").text)
opener.close()
"""


def use_flask(shell):
    assert shell.python(FLASK) == "42\n"


CELERY = """
from celery import Celery
from celery.contrib.testing.worker import start_worker
from quorker import App

with App("quorker").node(listen="127.0.0.1:0", workers=0) as node:
    url = f"quorker://{node.address}"
    celery = Celery("shop", broker=url, backend=url)

    @celery.task
    def double(number):
        return 2 * number

    with start_worker(celery, perform_ping_check=False):
        print("result:", double.delay(21).get())
"""


def use_celery(shell):
    assert "result: 42" in shell.python(CELERY)


DRAMATIQ = """
import dramatiq
from quorker import App
from quorker.contrib.dramatiq import QuorkerBroker

with App("quorker").node(listen="127.0.0.1:0", workers=0) as node:
    broker = QuorkerBroker(f"quorker://{node.address}")
    show = dramatiq.actor(lambda number: print("result:", number), actor_name="show", broker=broker)
    show.send(42)
    worker = dramatiq.Worker(broker, worker_threads=1)
    worker.start()
    broker.join("default")
    worker.stop()
    broker.close()
"""


def use_dramatiq(shell):
    assert "result: 42" in shell.python(DRAMATIQ)


def use_django(shell):
    printed = shell.run(f"cp -r '{ROOT}/examples/django_shop/.' . && python manage.py test")
    assert re.search(r"Ran [1-9]\d* tests", printed)


def use_lint(shell):
    shell.write("wrong.py", "import os\n")
    assert "F401" in shell.run("ruff check --isolated wrong.py", code=1)
    for tool in ("mypy --version", "pyright --version", "lint-imports --help"):
        shell.run(tool)


def use_test(shell):
    test = "tests/project/test_package.py::test_missing_extra_is_noticed"
    options = f"-q -p no:cacheprovider --basetemp='{shell.folder}/pytest'"
    assert "1 passed" in shell.run(f"cd '{ROOT}' && pytest {options} {test}")


EXPORT = """
from quorker.telemetry.opentelemetry_metrics import export_metrics
from tasks import app

with app.node(http="127.0.0.1:0", workers=0) as node:
    export_metrics(node)
    print("exported")
"""


def use_all(shell):
    """The export of metrics needs two of the extras that `all` includes."""
    assert shell.python(EXPORT) == "exported\n"
