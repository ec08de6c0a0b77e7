"""Applies the manifests to a real API server that enforces the "restricted" policy, and follows the
Kubernetes guide with real controllers, members and workers. `kubelet.py` runs the pods."""

import json
import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import pytest
from control_plane import Refused, control_plane
from kubelet import Kubelet
from load_notes import check_all_jobs_ran, lines

from quorker_jepsen_like.waiting import until

ROOT = Path(__file__).parents[2]
KUBERNETES = ROOT / "deploy/kubernetes"
OVERLAYS = sorted([*KUBERNETES.iterdir(), *ROOT.glob("examples/*/kubernetes")])
NAMESPACES = count(1)
PATIENCE_SECONDS = 180
WAITS = "has no data, and waits to learn whether its cluster exists"


class Namespace:
    def __init__(self, api, folder):
        self.api, self.folder, self.name = api, folder, f"test-{next(NAMESPACES)}"
        load = {"PYTHONPATH": str(Path(__file__).parent / "load"), "NOTES": str(folder)}
        self.kubelet = Kubelet(api, self.name, folder, load)
        self.pods = self.kubelet.pods
        api.kubectl("create", "namespace", self.name)
        policy = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
        api.kubectl("label", "namespace", self.name, *policy)

    def kubectl(self, *words):
        return self.api.kubectl("--namespace", self.name, *words)

    def get(self, *words):
        return json.loads(self.kubectl("get", "--output=json", *words))

    def apply(self, overlay, tag="1"):
        """Apply a kustomization like that of the guide."""
        kustomization = {
            "resources": [os.path.relpath(KUBERNETES / overlay, self.folder)],
            "images": [{"name": name, "newTag": tag} for name in ("quorker", "shop")],
        }
        (self.folder / "kustomization.yaml").write_text(json.dumps(kustomization))
        self.kubectl("apply", "--validate=strict", "--kustomize", self.folder)

    def wait(self, reached, what):
        def check():
            assert self.kubelet.is_alive()
            return reached()

        return until(check, f"{what} (logs are in {self.folder})", PATIENCE_SECONDS)

    def wait_rolled_out(self):
        for workload in ("statefulset/quorker", "deployment/worker"):
            self.kubectl("rollout", "status", f"--timeout={PATIENCE_SECONDS}s", workload)

    def wait_logged(self, name, text):
        def has_logged():
            return (pod := self.pods.get(name)) and text in pod.log.read_text()

        self.wait(has_logged, f"{name} to log {text!r}")

    def wait_ready(self, *names):
        self.wait(lambda: all((pod := self.pods.get(name)) and pod.is_ready for name in names), f"{names}")

    def lose_volumes(self, *names):
        """The members die with their disks, and an operator deletes their claims and pods."""
        for name in names:
            self.pods[name].send(signal.SIGSTOP)
        self.kubectl("delete", "pvc", "--wait=false", *(f"data-{name}" for name in names))
        self.kubectl("delete", "pod", "--wait=false", *names)
        dying = [self.pods[name] for name in names]
        self.wait(lambda: all(pod.is_terminating for pod in dying), "the pods to be deleted")
        for pod in dying:
            pod.send(signal.SIGKILL)
        self.wait(lambda: not any(self.pods.get(pod.name) is pod for pod in dying), "the pods to be gone")

    def evict(self, name):
        """Ask as `kubectl drain` does, without an effect. Returns whether the budget allows it."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        path = f"/api/v1/namespaces/{self.name}/pods/{name}/eviction?dryRun=All"
        return self.api.accepts("POST", path, eviction, refusals=(429,))

    def quorker(self, name, *words):
        return self.pods[name].execute("quorker", *words).decode()

    def succeeded_jobs(self):
        found = self.quorker("quorker-1", "job", "ls", "--state", "succeeded", "--output", "jsonl")
        return {json.loads(line)["id"] for line in found.splitlines()}

    @contextmanager
    def load(self, enqueue_timeout=30):
        """Enqueue jobs while the block runs. All calls must succeed, and all jobs must run."""
        worker = next(pod for name, pod in self.pods.items() if name.startswith("worker"))
        variables = worker.environment | {"ENQUEUE_TIMEOUT": str(enqueue_timeout), "RATE": "5"}
        with subprocess.Popen([sys.executable, "-m", "shop.enqueue"], env=variables) as client:
            try:
                self.wait_for_more_jobs()
                yield
                self.wait_for_more_jobs()
            finally:
                client.terminate()
        assert client.returncode == 0
        check_all_jobs_ran(self.folder)

    def wait_for_more_jobs(self):
        enough = len(lines(self.folder / "ran")) + 10
        self.wait(lambda: len(lines(self.folder / "ran")) >= enough, "ten more jobs to run")

    def check_no_crashes(self):
        assert [pod.log for pod in self.kubelet.history if pod.exits or pod.was_killed] == []


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    with control_plane(tmp_path_factory.mktemp("control-plane")) as api:
        yield api


@pytest.fixture
def namespace(api, tmp_path):
    return Namespace(api, tmp_path)


@pytest.fixture
def cluster(namespace):
    """A namespace whose pods run."""
    namespace.kubelet.start()
    yield namespace
    namespace.kubelet.close()


def test_namespace_enforces_the_restricted_pod_security_policy(namespace):
    until(lambda: namespace.get("serviceaccounts")["items"], "the default service account")
    with pytest.raises(Refused, match=r'forbidden: violates PodSecurity "restricted'):
        namespace.kubectl("run", "unrestricted", "--image=shop")


@pytest.mark.parametrize("overlay", OVERLAYS, ids=lambda path: str(path.relative_to(ROOT)))
def test_all_pods_are_admitted(namespace, overlay):
    namespace.kubectl("apply", "--validate=strict", "--kustomize", overlay)
    wanted = sum(each["spec"]["replicas"] for each in namespace.get("statefulsets,deployments")["items"])
    until(lambda: len(namespace.get("pods")["items"]) == wanted, f"{wanted} pods")


def test_upgrade_step_of_the_changelog_keeps_the_number_of_worker_replicas(namespace):
    """The changelog has this step. Without it, removing `replicas` resets the number once."""
    old, new = namespace.folder / "old.yaml", KUBERNETES / "base/workers.yaml"
    old.write_text(new.read_text().replace("\nspec:\n", "\nspec:\n  replicas: 1\n"))
    namespace.kubectl("apply", "--filename", old)
    namespace.kubectl("scale", "deployment", "worker", "--replicas=8")
    namespace.kubectl("apply", "set-last-applied", "--filename", new)
    namespace.apply("three", tag="2")
    assert namespace.get("deployment", "worker")["spec"]["replicas"] == 8


def test_upgrade_loses_no_job_and_keeps_the_number_of_workers(cluster):
    cluster.apply("three")
    cluster.kubectl("scale", "deployment", "worker", "--replicas=2")
    cluster.wait_rolled_out()
    with cluster.load():
        cluster.apply("three", tag="2")
        cluster.wait_rolled_out()
    cluster.wait(lambda: len(cluster.pods) == 5, "the old workers to end")
    images = sorted(pod.container["image"] for pod in cluster.pods.values())
    assert images == 3 * ["quorker:2"] + 2 * ["shop:2"]
    cluster.check_no_crashes()


def test_first_start_waits_for_all_members_and_a_member_with_a_lost_volume_rejoins(cluster):
    cluster.kubelet.held.add("quorker-3")
    cluster.apply("three")
    for name in ("quorker-1", "quorker-2"):
        cluster.wait_logged(name, WAITS)
        assert not cluster.pods[name].is_ready
    cluster.kubelet.held.clear()
    cluster.wait_rolled_out()
    with cluster.load():
        cluster.kubelet.held.add("quorker-1")
        cluster.lose_volumes("quorker-1")
        cluster.wait(lambda: not cluster.evict("quorker-2"), "the budget to protect the majority")
        cluster.kubelet.held.clear()
        cluster.wait_logged("quorker-1", "node 1 has no data, and rejoins")
        cluster.wait_ready("quorker-1")
        cluster.wait(lambda: cluster.evict("quorker-2"), "the budget to allow an eviction")
        # The next loss is survived only if the first member has all data and its vote again.
        cluster.lose_volumes("quorker-2")
        cluster.wait_ready("quorker-2")
    cluster.check_no_crashes()


def test_member_with_a_lost_volume_waits_until_the_other_members_are_back(cluster):
    cluster.apply("three")
    cluster.wait_rolled_out()
    with cluster.load(enqueue_timeout=PATIENCE_SECONDS):
        cluster.kubelet.held |= {"quorker-2", "quorker-3"}
        # kubectl can wait for ever if a pod of the same name replaces the deleted one.
        cluster.kubectl("delete", "pod", "--wait=false", "quorker-2", "quorker-3")
        cluster.wait(lambda: cluster.kubelet.held.isdisjoint([*cluster.pods]), "the pods to be gone")
        cluster.lose_volumes("quorker-1")
        cluster.wait_logged("quorker-1", f"{WAITS}: no answer from")
        assert not cluster.pods["quorker-1"].is_ready
        cluster.kubelet.held.clear()
        cluster.wait_ready("quorker-1", "quorker-2", "quorker-3")
    cluster.check_no_crashes()


def test_two_lost_volumes_need_a_restore_after_which_members_rejoin_again(cluster):
    cluster.apply("three")
    cluster.wait_rolled_out()
    with cluster.load():
        pass
    jobs = cluster.succeeded_jobs()
    cluster.kubelet.held.add("quorker-3")
    cluster.kubectl("delete", "pod", "quorker-3")
    cluster.lose_volumes("quorker-1", "quorker-2")
    for name in ("quorker-1", "quorker-2"):
        cluster.wait_logged(name, f"{WAITS}: no answer from")
    cluster.kubelet.held.clear()
    for name in ("quorker-1", "quorker-2"):
        cluster.wait_logged(name, "waits before it rejoins")
    backup = cluster.pods["quorker-3"].execute("quorker", "backup", "-", "--stale")
    assert not any(cluster.pods[f"quorker-{index}"].is_ready for index in (1, 2, 3))

    cluster.kubectl("delete", "statefulset", "quorker")
    cluster.kubectl("delete", "pvc", "--selector", "app.kubernetes.io/name=quorker")
    cluster.apply("restoring")
    for name in ("quorker-3", "quorker-2", "quorker-1"):
        pod = cluster.wait(lambda name=name: cluster.pods.get(name), f"{name} to start")
        assert pod.container["name"] == "restore"
        pod.execute("sh", "-c", "cat > /data/part && mv /data/part /data/backup", stdin=backup)
        cluster.wait_logged(name, " is up")
    cluster.wait_rolled_out()
    cluster.lose_volumes("quorker-1")
    cluster.wait_logged("quorker-1", "node 1 has no data, and rejoins")
    cluster.wait_ready("quorker-1")
    assert cluster.succeeded_jobs() >= jobs != set()
    cluster.check_no_crashes()


def test_members_rejoin_with_lost_volumes_after_the_cluster_grew_to_three(cluster):
    cluster.apply("one")
    cluster.wait_rolled_out()
    with cluster.load():
        cluster.apply("growing")
        for index in (2, 3):
            address = f"{index}=quorker-{index}.quorker:7701"
            cluster.wait_logged(f"quorker-{index}", " is up")
            cluster.quorker("quorker-1", "member", "add", address, "--wait", "60")
        cluster.wait_rolled_out()
        for index in (1, 3):
            cluster.lose_volumes(f"quorker-{index}")
            cluster.wait_logged(f"quorker-{index}", f"node {index} has no data, and rejoins")
            cluster.wait_ready(f"quorker-{index}")
    cluster.check_no_crashes()


def test_growing_with_the_wrong_overlay_does_not_create_a_second_cluster(cluster):
    """An operator grows the cluster with `three` instead of `growing`."""
    cluster.apply("one")
    cluster.wait_rolled_out()
    with cluster.load():
        cluster.apply("three")
        for index in (2, 3):
            cluster.wait_logged(f"quorker-{index}", f"exists already, and node {index} is not among")
    assert not any(" is up" in cluster.pods[name].log.read_text() for name in ("quorker-2", "quorker-3"))
