"""Does with manifests what Kubernetes does: starts the pods of StatefulSets and Deployments with
their variables, volumes and probes, updates them, and gives them the names of Services."""

import http.client
import os
import re
import stat
from itertools import count

import yaml
from containers import Container, Settings, output_of

from quorker_jepsen_like.waiting import until

SECRET = "only-for-this-test"
READY_SECONDS = 300


def rendered(folder):
    """The objects of a Kustomize folder, by kind and name."""
    documents = yaml.safe_load_all(output_of("kubectl", "kustomize", folder))
    return {(each["kind"], each["metadata"]["name"]): each for each in documents}


def open_to_group(folder, group):
    """What `fsGroup` does to a volume before a start."""
    for path in [folder, *folder.rglob("*")]:
        os.chown(path, -1, group)
        mode = stat.S_IMODE(path.stat().st_mode)
        path.chmod(mode | (0o2770 if path.is_dir() else 0o660))


def variables(container, pod_name, index):
    """The environment of a container."""
    fields = {"metadata.name": pod_name, "metadata.labels['apps.kubernetes.io/pod-index']": str(index)}
    found = {}
    for each in container["env"]:
        match each:
            case {"value": text}:
                value = re.sub(r"\$\((\w+)\)", lambda name: found[name.group(1)], text)
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                value = fields[path]
            case {"valueFrom": {"secretKeyRef": _}}:
                value = SECRET
        found[each["name"]] = value
    return found


def answers(container, probe, address):
    """Whether the container's probe of this name succeeds, or there is none."""
    asked = container.get(probe)
    if asked is None:
        return True
    ports = {each["name"]: each["containerPort"] for each in container["ports"]}
    port = ports[(asked.get("httpGet") or asked["tcpSocket"])["port"]]
    connection = http.client.HTTPConnection(address, port, timeout=asked.get("timeoutSeconds", 1))
    try:
        connection.connect()
        if "httpGet" not in asked:
            return True
        connection.request("GET", asked["httpGet"]["path"])
        return connection.getresponse().status == 200
    except OSError:
        return False
    finally:
        connection.close()


class Pod:
    """One pod of a workload, with its ordinal in a StatefulSet. `container` is the running
    container."""

    def __init__(self, cluster, name, workload, index=None):
        self.name, self.index, self.cluster = name, index, cluster
        self.labels = workload["spec"]["template"]["metadata"]["labels"]
        self.spec = workload["spec"]["template"]["spec"]
        self.is_ready = False
        self.restarts = 0
        self._later = [*self.spec.get("initContainers", ()), *self.spec["containers"]]
        self._start_next()

    def _start_next(self):
        self.container_spec = self._later.pop(0)
        self._start()

    def _start(self):
        log = self.cluster.folder / f"{self.name}.log"
        self.container = Container(self.name, self._settings(), self.cluster.network, log)

    def finish_init(self):
        """Wait for the containers that come before the last one."""
        while self._later:
            assert self.container.process.wait(60) == 0, self.container.log.read_text()
            self.container.remove()
            self._start_next()
            self.cluster.tell_names()

    def _settings(self):
        spec, security = self.container_spec, self.spec.get("securityContext", {})
        volumes = {each["name"]: each for each in self.spec.get("volumes", ())}
        group = security.get("fsGroup", 0)
        settings = Settings(
            image=self.cluster.images[spec["image"]],
            command=[*spec.get("command", ()), *spec.get("args", ())],
            env=variables(spec, self.name, self.index),
            user=security.get("runAsUser", 0),
            groups=(group,) if group else (),
            grace_seconds=self.spec.get("terminationGracePeriodSeconds", 30),
            read_only_mounts=dict(self.cluster.code.get(spec["image"], {})),
            mounts=dict(self.cluster.shared.get(spec["image"], {})),
        )
        for mount in spec["volumeMounts"]:
            volume = volumes.get(mount["name"])
            if volume is None:  # the volume comes from volumeClaimTemplates
                folder = self.cluster.folder / f"{mount['name']}-{self.name}"
                folder.mkdir(exist_ok=True)
                if security.get("fsGroupChangePolicy") != "OnRootMismatch" or folder.stat().st_gid != group:
                    open_to_group(folder, group)
                settings.mounts[mount["mountPath"]] = folder
            elif "secret" in volume:
                settings.read_only_mounts[mount["mountPath"]] = self.cluster.secret(volume["secret"], group)
        return settings

    def answers(self, probe):
        return answers(self.container_spec, probe, self.container.address)

    def wait_ready(self):
        until(self.check, f"{self.name} to be ready", READY_SECONDS)

    def check(self):
        """Return whether the pod is ready, and restart its container if it has ended."""
        if self.container.process.poll() is not None:
            self.restarts += 1
            assert self.restarts < 10, f"{self.name}: {self.container.log.read_text()}"
            self.container.remove()
            self._start()
            self.is_ready = False
            self.cluster.tell_names()
        if not self.is_ready and self.answers("startupProbe") and self.answers("readinessProbe"):
            self.is_ready = True
            self.cluster.tell_names()
        return self.is_ready


class Cluster:
    """Runs the pods of manifests. `images` has the images by name, and `code` and `shared` are
    further mounts."""

    def __init__(self, network, folder, images, code, shared):
        self.network, self.folder, self.images, self.code, self.shared = network, folder, images, code, shared
        self.objects = {}
        self.pods = {}
        self._numbers = count(1)

    def secret(self, volume, group):
        """A folder with the secret that `kubectl create secret` made in
        docs/operate/kubernetes.md."""
        folder = self.folder / f"secret-{volume['secretName']}"
        folder.mkdir(exist_ok=True)
        file = folder / "secret"
        if not file.exists():
            file.write_text(SECRET)
        os.chown(file, 0, group)
        file.chmod(volume["defaultMode"])
        return folder

    def apply(self, folder):
        """As `kubectl apply --kustomize`, but the `roll_` methods replace pods that run."""
        self.objects |= rendered(folder)
        for (kind, name), workload in self.objects.items():
            if kind == "StatefulSet":
                self._start_missing(name, workload)
            elif kind == "Deployment" and not self.of(name):
                for _ in range(workload["spec"].get("replicas", 1)):
                    self._start(f"{name}-{next(self._numbers)}", workload)

    def _start_missing(self, name, workload):
        spec = workload["spec"]
        replicas, first = spec.get("replicas", 1), spec.get("ordinals", {"start": 0})["start"]
        assert replicas == 1 or spec["podManagementPolicy"] == "Parallel"
        for index in range(first, first + replicas):
            if f"{name}-{index}" not in self.pods:
                self._start(f"{name}-{index}", workload, index)

    def of(self, workload):
        """The pods of a workload, the first one first."""
        return [self.pods[name] for name in sorted(self.pods) if re.fullmatch(rf"{workload}-\d+", name)]

    def wait_ready(self):
        for pod in self.pods.values():
            pod.finish_init()
        until(
            lambda: {pod.check() for pod in self.pods.values()} == {True},
            "all pods to be ready",
            READY_SECONDS,
        )

    def _start(self, name, workload, index=None):
        pod = self.pods[name] = Pod(self, name, workload, index)
        self.tell_names()
        return pod

    def tell_names(self):
        """Publish the names of Services, which point to ready pods unless a Service publishes the
        others too."""
        services = {name: each["spec"] for (kind, name), each in self.objects.items() if kind == "Service"}
        self.network.tell_names(
            (pod.container.address, (f"{pod.name}.{name}", name))
            for pod in self.pods.values()
            for name, service in services.items()
            if service["selector"].items() <= pod.labels.items()
            and (pod.is_ready or service.get("publishNotReadyAddresses"))
        )

    def restart(self, pod):
        """Replace a pod of a StatefulSet, with the template of today and a new address."""
        pod.container.stop()
        return self._start(pod.name, self.objects["StatefulSet", pod.name.rpartition("-")[0]], pod.index)

    def roll_members(self, name="quorker"):
        """As `kubectl rollout restart statefulset`: one after the other, the last one first."""
        for pod in reversed(self.of(name)):
            self.restart(pod).wait_ready()

    def roll_workers(self, name="worker"):
        """As `kubectl rollout restart deployment`: the new pod first."""
        for pod in self.of(name):
            self._start(f"{name}-{next(self._numbers)}", self.objects["Deployment", name]).wait_ready()
            pod.container.stop()
            del self.pods[pod.name]

    def close(self):
        for pod in self.pods.values():
            pod.container.kill()
