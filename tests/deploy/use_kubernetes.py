"""Runs the rendered manifests as Kubernetes would, in containers of the built image, under load."""

import shutil
import signal
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest
from containers import Container, Network, Settings, image
from load_notes import check_all_jobs_ran, lines
from pods import Cluster, open_to_group
from shop_page import order_tea

from quorker_jepsen_like.waiting import until

ROOT = Path(__file__).parents[2]
KUBERNETES = ROOT / "deploy/kubernetes"
LOAD = {"/app": Path(__file__).parent / "load"}


@pytest.fixture
def notes(tmp_path):
    folder = tmp_path / "notes"
    folder.mkdir()
    folder.chmod(0o777)
    return folder


@pytest.fixture
def cluster(tmp_path, notes):
    """Return a cluster that runs the app `load` instead of the shop."""
    network = Network(tmp_path)
    code = {"shop": LOAD}
    images = {"quorker": image("quorker"), "shop": image("quorker")}
    cluster = Cluster(network, tmp_path, images, code, {"shop": {"/notes": notes}})
    yield cluster
    cluster.close()
    network.close()


@contextmanager
def load(cluster, notes, enqueue_timeout=5):
    """Enqueue jobs while the block runs. All calls must succeed, and all jobs must run."""
    (worker,) = cluster.of("worker")
    settings = worker.container.settings
    client = Settings(
        image=settings.image,
        command=["python3", "-m", "shop.enqueue"],
        env=settings.env | {"ENQUEUE_TIMEOUT": str(enqueue_timeout)},
        mounts=settings.mounts,
        read_only_mounts=settings.read_only_mounts,
        groups=settings.groups,
    )
    log = cluster.folder / "load.log"
    container = Container("load", client, cluster.network, log)
    until(lambda: len(lines(notes / "calls")) > 100, "load")
    yield
    assert container.stop() == 0, log.read_text()
    check_all_jobs_ran(notes)


def test_three_members_are_updated_under_load(cluster, notes):
    cluster.apply(KUBERNETES / "three")
    cluster.wait_ready()
    before = {pod.container.address for pod in cluster.pods.values()}
    with load(cluster, notes):
        cluster.roll_members()
        cluster.roll_workers()
        cluster.roll_members()
    assert before.isdisjoint(pod.container.address for pod in cluster.pods.values())
    assert not any(pod.container.killed or pod.restarts for pod in cluster.pods.values())


def test_frozen_member_is_killed_after_its_grace_period(cluster, notes):
    cluster.apply(KUBERNETES / "three")
    cluster.wait_ready()
    with load(cluster, notes, enqueue_timeout=30):
        frozen = cluster.of("quorker")[0]
        frozen.container.send(signal.SIGSTOP)
        frozen.container.settings.grace_seconds = 5
        cluster.restart(frozen).wait_ready()
        assert frozen.container.killed


def test_cluster_recovers_after_all_members_restart_at_new_addresses(cluster, notes):
    """This happens after a failure of all nodes. Some storage ignores OnRootMismatch."""
    cluster.apply(KUBERNETES / "three")
    cluster.wait_ready()
    with load(cluster, notes, enqueue_timeout=60):
        for pod in cluster.of("quorker"):
            pod.container.send(signal.SIGKILL)
        for pod in cluster.of("quorker"):
            open_to_group(cluster.folder / f"data-{pod.name}", 10001)
            cluster.restart(pod)
        cluster.wait_ready()


def test_cluster_grows_from_one_to_three(cluster, notes):
    cluster.apply(KUBERNETES / "one")
    cluster.wait_ready()
    with load(cluster, notes):
        cluster.apply(KUBERNETES / "growing")
        first = cluster.of("quorker")[0].container
        for node in (2, 3):
            first.execute("quorker", "member", "add", f"{node}=quorker-{node}.quorker:7701", "--wait", "60")
        cluster.wait_ready()
        cluster.roll_members()
    assert "3 vote" in cluster.of("quorker")[0].container.execute("quorker", "status")


def test_example_shop_is_deployed_and_ships_an_order(cluster):
    cluster.images = {name: image(name) for name in ("quorker", "shop", "postgres:17")}
    cluster.code = cluster.shared = {}
    cluster.apply(ROOT / "examples/shop/kubernetes")
    cluster.wait_ready()
    order_tea(cluster.of("web")[0].container.address)


def test_members_are_restored_from_a_backup(cluster, notes):
    cluster.apply(KUBERNETES / "three")
    cluster.wait_ready()
    with load(cluster, notes):
        pass
    before = cluster.of("quorker")[0].container
    before.execute("quorker", "backup", "/tmp/shop.backup")
    backup = before.execute("base64", "/tmp/shop.backup")
    for pod in cluster.of("quorker"):
        pod.container.stop()
        shutil.rmtree(cluster.folder / f"data-{pod.name}")
        del cluster.pods[pod.name]
    cluster.apply(KUBERNETES / "restoring")
    for pod in reversed(cluster.of("quorker")):
        until(partial(pod.container.runs, "test", "-f", "/secret/secret"), f"{pod.name} to start")
        pod.container.execute(
            "sh", "-c", f"echo '{backup}' | base64 -d > /data/part && mv /data/part /data/backup"
        )
    cluster.wait_ready()
    found = cluster.of("quorker")[0].container.execute("quorker", "job", "ls", "--state", "succeeded")
    assert found.count(" note(") == 50
