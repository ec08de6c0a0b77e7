"""The dashboard and the alert rules, in a Prometheus that scrapes three members and a worker.

Rules run as they are, but a minute lasts a second.
"""

import json
import re
import shutil
import signal
import subprocess
import sys
import urllib.parse
import urllib.request
from pathlib import Path

import pytest
import yaml

from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.commands import COMMAND
from quorker_jepsen_like.waiting import until

pytestmark = pytest.mark.skipif(
    not (shutil.which("prometheus") and shutil.which("promtool")),
    reason="needs prometheus and promtool (Debian: apt install prometheus)",
)

DEPLOY = Path(__file__).parents[2] / "deploy"
SHOP = """
import os
import time
from quorker import NO_RETRY, App

app = App("shop")

@app.task(queue="mail")
async def send(user: int) -> None: pass

@app.task
async def order(user: int) -> None:
    await send.aenqueue(user)

@app.task(retry=NO_RETRY)
def fail() -> None: raise ValueError("no money")

@app.task(retry=NO_RETRY)
def crash() -> None: os._exit(1)

@app.task
def wait() -> None:
    print("waits", flush=True)
    time.sleep(600)

@app.task(queue="forgotten")
async def forgotten() -> None: pass
"""
CELERY_GUIDE = (DEPLOY.parent / "docs/frameworks/celery.md").read_text()
CELERY_TASKS = """
from celery import Celery, signals

app = Celery("shop")
again = {"countdown": 1, "max_retries": 100, "kwargsrepr": "{'card': 'hidden'}"}

@app.task(autoretry_for=(PermissionError,), retry_kwargs=again)
def capture(card):
    for _ in range(2):
        mail.apply_async(kwargs={"card": card}, kwargsrepr=again["kwargsrepr"])
    raise PermissionError("the key has expired")

@app.task(bind=True)
def mail(self, card):
    if not self.request.retries:
        raise self.retry(countdown=0, kwargsrepr=self.request.kwargsrepr)

@signals.worker_ready.connect
def begin(**_):
    for _ in range(4):
        capture.apply_async(kwargs={"card": "number-4242"}, kwargsrepr=again["kwargsrepr"])
"""


def in_seconds(rules):
    """The same rules with seconds instead of minutes."""
    text = re.sub(r"\b(\d+)m\b", r"\1s", rules)
    return re.sub(r"\b1h\b", "60s", text)


class Cluster:
    """Three members, a worker, and the Prometheus that watches them."""

    def __init__(self, folder):
        self.folder = folder
        (folder / "shop.py").write_text(SHOP)
        self.members, self.http = free_addresses(3), free_addresses(4)
        (self.prometheus,) = free_addresses(1)
        self.processes = {}

    def start(self, name, *command):
        """Start a process that ends with the tests, because its standard input is a pipe."""
        with (self.folder / f"{name}.log").open("w") as log:
            self.processes[name] = subprocess.Popen(
                command, cwd=self.folder, stdin=subprocess.PIPE, stdout=log, stderr=log
            )

    def start_all(self):
        listed = ",".join(f"{node}={address}" for node, address in enumerate(self.members, 1))
        common = ("--profile", "fast", "--workers", "0", "--members", listed, "--stop-at-eof")
        for node, (address, http) in enumerate(zip(self.members, self.http, strict=False), 1):
            own = ("--id", str(node), "--listen", address, "--http", http, "--data", f"n{node}")
            self.start(f"member{node}", *COMMAND, "node", "shop:app", *own, *common)
        own = ("--address", ",".join(self.members), "--http", self.http[3], "--queues", "default,mail")
        self.start("worker", *COMMAND, "worker", "shop:app", *own, "--workers", "4", "--stop-at-eof")
        (self.folder / "alerts.yml").write_text(in_seconds((DEPLOY / "alerts.yml").read_text()))
        rules = yaml.safe_load(in_seconds(re.search(r"```yaml\n(.*?)```", CELERY_GUIDE, re.DOTALL)[1]))
        (self.folder / "celery.yml").write_text(yaml.safe_dump({"groups": [{"name": "own", "rules": rules}]}))
        config = {
            "global": {"scrape_interval": "1s", "scrape_timeout": "1s", "evaluation_interval": "1s"},
            "rule_files": ["alerts.yml", "celery.yml"],
            "scrape_configs": [{"job_name": "quorker", "static_configs": [{"targets": self.http}]}],
        }
        (self.folder / "prometheus.yml").write_text(yaml.safe_dump(config))
        own = ("--storage.tsdb.path=metrics", f"--web.listen-address={self.prometheus}")
        self.start("prometheus", "prometheus", "--config.file=prometheus.yml", *own)

    def stop(self):
        for process in self.processes.values():
            process.kill()
            process.wait()
            process.stdin.close()

    def enqueue(self, task, *arguments, wait=False):
        """Enqueue a job. With `wait`, wait until it has ended, even if it fails."""
        options = ["--app", "shop:app", "--address", ",".join(self.members), "--timeout", "60"]
        options += ["--wait", "60"] if wait else []
        command = [*COMMAND, "job", "enqueue", task, *arguments, *options]
        subprocess.run(command, cwd=self.folder, capture_output=True, check=not wait)

    def query(self, expression):
        """The series that Prometheus finds."""
        text = urllib.parse.urlencode({"query": expression})
        with urllib.request.urlopen(f"http://{self.prometheus}/api/v1/query?{text}", timeout=20) as answer:
            return json.load(answer)["data"]["result"]

    def firing(self):
        """The texts of all alerts that fire, by name."""
        with urllib.request.urlopen(f"http://{self.prometheus}/api/v1/alerts", timeout=20) as answer:
            alerts = json.load(answer)["data"]["alerts"]
        found = {}
        for alert in alerts:
            if alert["state"] == "firing":
                found.setdefault(alert["labels"]["alertname"], []).append(str(alert["annotations"]))
        return found

    def wait_firing(self, name):
        texts = until(lambda: self.firing().get(name), f"the alert {name}")
        assert not re.search("<no value>|error", texts[0])
        return texts[0]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    started = Cluster(tmp_path_factory.mktemp("prometheus"))
    try:
        started.start_all()
        started.enqueue("order", "42", wait=True)
        started.enqueue("fail", wait=True)
        subprocess.run([*COMMAND, "queue", "pause", "mail", "--address", started.members[0]], check=True)
        started.enqueue("send", "7")
        backup = ["backup", started.folder / "shop.backup", "--address", started.members[0]]
        subprocess.run([*COMMAND, *backup], check=True)
        until(lambda: len(started.query("up == 1")) == 4, "four scraped processes")
        yield started
    finally:
        started.stop()


def test_alert_rules_are_valid():
    subprocess.run(["promtool", "check", "rules", "alerts.yml"], cwd=DEPLOY, check=True)
    subprocess.run(["promtool", "test", "rules", "alerts_test.yml"], cwd=DEPLOY, check=True)


def test_query_of_each_grafana_panel_returns_data(cluster):
    panels = json.loads((DEPLOY / "dashboard.json").read_text())["panels"]
    queries = [
        target["expr"].replace("$job", "quorker").replace("$__rate_interval", "1m")
        for panel in panels
        for target in panel.get("targets", ())
        if "certificate" not in target["expr"] and "outbox" not in target["expr"]  # This cluster has neither.
    ]
    assert len(queries) > 30
    for query in queries:
        until(lambda query=query: cluster.query(query), f"a series for {query}")


def test_alert_names_its_queue(cluster):
    until(lambda: cluster.query('ALERTS{alertname="QuorkerQueuePaused", queue="mail"}'), "the label")


def test_command_and_alert_of_the_celery_guide_show_a_task_that_keeps_retrying(cluster):
    members = ",".join(cluster.members)

    def run(*words):
        return subprocess.check_output([*COMMAND, *words, "--address", members], text=True)

    (cluster.folder / "pay.py").write_text(CELERY_TASKS)
    worker = f"celery -A pay -b quorker://{members} worker --pool solo --without-mingle --without-gossip"
    cluster.start("celery", sys.executable, "-m", *worker.split())
    cluster.wait_firing("CeleryTaskKeepsRetrying")
    alerts = cluster.query('ALERTS{alertname="CeleryTaskKeepsRetrying"}')
    cluster.processes["celery"].terminate()
    cluster.processes["celery"].wait(60)
    assert {each["metric"]["task"] for each in alerts} == {"pay.capture"}
    command = re.search(r"^quorker (job ls .*)TASK$", CELERY_GUIDE, re.MULTILINE)[1]
    listed = run(*command.split(), "pay.capture")
    run("job", "delete", "--queue", "celery", "--state", "scheduled", "--state", "enqueued", "--yes")
    assert "PermissionError" in run("job", "show", listed.splitlines()[1].split()[0])
    assert "hidden" in listed
    assert "number-4242" not in listed + run("job", "ls", "--task", "pay.mail")


def test_alerts_fire_when_their_condition_occurs(cluster):
    happening = {
        "QuorkerFinding",
        "QuorkerWorkerProcessDied",
        "QuorkerAttemptsLost",
        "QuorkerProcessDown",
        "QuorkerNoLeader",
    }
    until(lambda: not happening & cluster.firing().keys(), "a quiet cluster")
    cluster.enqueue("forgotten")
    assert "queue_without_worker" in cluster.wait_firing("QuorkerFinding")

    cluster.enqueue("crash", wait=True)
    assert cluster.http[3] in cluster.wait_firing("QuorkerWorkerProcessDied")

    cluster.enqueue("wait")
    until(lambda: cluster.query('quorker_queue_running_jobs{queue="default"} == 1'), "a running job")
    cluster.processes["worker"].send_signal(signal.SIGKILL)
    assert "they ran wait" in cluster.wait_firing("QuorkerAttemptsLost")
    assert cluster.http[3] in cluster.wait_firing("QuorkerProcessDown")

    assert "QuorkerNoLeader" not in cluster.firing()
    for member in ("member1", "member2"):
        cluster.processes[member].send_signal(signal.SIGKILL)
    cluster.wait_firing("QuorkerNoLeader")
