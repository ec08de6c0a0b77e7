"""Stands in for the scheduler and the kubelet: runs the pods of one namespace of a real API server
as processes on loopback, and reports their readiness to it.

Commands, variables and probes come from the pods. Only what a container would isolate is rewritten:
a host name becomes an address in 127.0.0.0/8, and a mount path becomes a folder. A volume belongs
to its PersistentVolumeClaim, so a pod whose claim was deleted starts on an empty one.
"""

import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from itertools import count
from pathlib import Path

from pods import SECRET, answers, variables

SYNC_SECONDS = 0.5
NETWORK = f"127.{os.getpid() % 200 + 20}.0"  # differs between two runs on one machine
MEMBERS = ",".join(f"{NETWORK}.{index}:7701" for index in (1, 2, 3))
OTHER_HOSTS = count(10)


class Pod:
    """A pod. `exits` has the exit codes of the containers that ended without being stopped."""

    def __init__(self, pod, folder, claims, image_variables):
        self.name, self.spec = pod["metadata"]["name"], pod["spec"]
        self.index = pod["metadata"]["labels"].get("apps.kubernetes.io/pod-index")
        self.address = f"{NETWORK}.{self.index or next(OTHER_HOSTS)}"
        self.log = folder / f"{pod['metadata']['uid']}-{self.name}.log"
        self.volumes = {each["name"]: self._volume(each, folder, claims) for each in self.spec["volumes"]}
        self.exits, self.is_ready, self.was_killed = [], False, False
        self._image_variables, self._kill_at = image_variables, None
        self._containers = [*self.spec.get("initContainers", ()), *self.spec["containers"]]
        self._start()

    def _volume(self, volume, folder, claims):
        claim = volume.get("persistentVolumeClaim")
        path = folder / (claims[claim["claimName"]] if claim else f"{self.log.stem}-{volume['name']}")
        path.mkdir(exist_ok=True)
        if "secret" in volume:
            (path / "secret").write_text(SECRET)
            (path / "secret").chmod(volume["secret"]["defaultMode"])
        return path

    @property
    def container(self):
        return self._containers[0]

    def _local(self, text):
        """`text` with the paths and addresses of this machine."""
        mounts = {each["mountPath"]: self.volumes[each["name"]] for each in self.container["volumeMounts"]}
        text = re.sub(r"(?<![\w/])/\w+", lambda path: str(mounts.get(path[0], path[0])), text)
        text = re.sub(r"quorker-(\d+)\.quorker\b", rf"{NETWORK}.\1", text)
        return text.replace("quorker:7701", MEMBERS).replace(f"{self.name}:", f"{self.address}:")

    @property
    def environment(self):
        given = variables(self.container, self.name, self.index)
        return self._image_variables | {name: self._local(value) for name, value in given.items()}

    def _start(self):
        command = [*self.container["command"], *self.container.get("args", ())]
        self.is_ready, self._has_started, self._alive_at = False, False, time.monotonic()
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                [*map(self._local, command)], env=self.environment, cwd=self.volumes["tmp"],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
            )  # fmt: skip

    def execute(self, *command, stdin=b""):
        """What a command prints, as with `kubectl exec`."""
        # In a container, this is the default address.
        own_member = {"QUORKER_ADDRESS": f"{self.address}:7701"}
        ran = subprocess.run(
            [*map(self._local, command)], env=own_member | self.environment, cwd=self.volumes["tmp"],
            input=stdin, capture_output=True, check=False,
        )  # fmt: skip
        assert ran.returncode == 0, f"{command} in {self.name}: {ran.stderr}"
        return ran.stdout

    def keep_running(self):
        """Start the next container, restart one that has failed, or probe the one that runs."""
        code = self.process.poll()
        if code is None:
            self._probe()
            return
        if code == 0 and len(self._containers) > 1:
            del self._containers[0]
        else:
            self.exits.append(code)
        self._start()

    def _probe(self):
        probe = "livenessProbe" if self._has_started else "startupProbe"
        if answers(self.container, probe, self.address):
            self._has_started, self._alive_at = True, time.monotonic()
        else:
            patience = self.container[probe]["periodSeconds"] * self.container[probe]["failureThreshold"]
            assert time.monotonic() < self._alive_at + patience, f"{self.name} fails its {probe}"
        is_last = len(self._containers) == 1
        self.is_ready = is_last and answers(self.container, "readinessProbe", self.address)

    @property
    def is_terminating(self):
        return self._kill_at is not None

    def terminate(self):
        """SIGTERM at the first call, and SIGKILL after the grace. Returns whether it has ended."""
        self.is_ready = False
        if not self.is_terminating:
            self._kill_at = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
            self.process.terminate()
        if time.monotonic() > self._kill_at:
            self.was_killed = True
            self.send(signal.SIGKILL)
        return self.process.poll() is not None

    def send(self, number):
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)


class Kubelet(threading.Thread):
    """Runs pods. `pods` has the running ones by name, and `history` all that ever ran. The pods
    named in `held` stay pending, as if their node were down."""

    def __init__(self, api, namespace, folder, app_variables):
        super().__init__()
        self.pods, self.history, self.held = {}, [], set()
        self._api, self._path, self._folder = api, f"/api/v1/namespaces/{namespace}", folder
        self._variables = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}", **app_variables}
        self._closing = threading.Event()

    def run(self):
        while not self._closing.wait(SYNC_SECONDS):
            for pod in self._list("pods"):
                self._sync(pod)

    def close(self):
        self._closing.set()
        self.join()
        for pod in self.pods.values():
            pod.send(signal.SIGKILL)
            pod.process.wait()

    def _list(self, kind):
        return json.loads(self._api.request("GET", f"{self._path}/{kind}"))["items"]

    def _sync(self, pod):
        name = pod["metadata"]["name"]
        if "deletionTimestamp" in pod["metadata"]:
            self._remove(pod)
        elif name in self.pods:
            self.pods[name].keep_running()
            self._report(pod, self.pods[name].is_ready)
        elif name not in self.held:
            self._schedule(pod)

    def _schedule(self, pod):
        """Start the pod if all its claims exist."""
        name, found = pod["metadata"]["name"], self._list("persistentvolumeclaims")
        alive = [each["metadata"] for each in found if "deletionTimestamp" not in each["metadata"]]
        claims = {each["name"]: each["uid"] for each in alive}
        wanted = [each.get("persistentVolumeClaim") for each in pod["spec"]["volumes"]]
        if any(each and each["claimName"] not in claims for each in wanted):
            return
        if self._change("POST", pod, "/binding", {"metadata": {"name": name}, "target": {"name": "node"}}):
            self.pods[name] = Pod(pod, self._folder, claims, self._variables)
            self.history.append(self.pods[name])

    def _report(self, pod, is_ready):
        condition = {"type": "Ready", "status": str(is_ready)}
        if not any(condition.items() <= each.items() for each in pod["status"].get("conditions", ())):
            condition["lastTransitionTime"] = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            self._change("PATCH", pod, "/status", {"status": {"phase": "Running", "conditions": [condition]}})

    def _remove(self, pod):
        name = pod["metadata"]["name"]
        if name not in self.pods or self.pods[name].terminate():
            self.pods.pop(name, None)
            only_this = {"uid": pod["metadata"]["uid"]}
            self._change("DELETE", pod, "", {"gracePeriodSeconds": 0, "preconditions": only_this})

    def _change(self, method, pod, part, body):
        """Returns False if a controller has deleted or replaced the pod meanwhile."""
        path = f"{self._path}/pods/{pod['metadata']['name']}{part}"
        return self._api.accepts(method, path, body, refusals=(404, 409))
