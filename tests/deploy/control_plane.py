"""Runs a real Kubernetes control plane on loopback: etcd, the API server and the controllers."""

import json
import secrets
import ssl
import subprocess
import urllib.request
from contextlib import contextmanager
from urllib.error import HTTPError

import trustme

from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.waiting import until

# Without the controllers for nodes, which would remove the pods of a node that does not exist.
CONTROLLERS = "statefulset,deployment,replicaset,disruption,serviceaccount,garbagecollector,pvc-protection"


class Api:
    """Talks to one API server as its administrator, and ignores the user's own kubeconfig."""

    def __init__(self, folder, port):
        self.url, self.config = f"https://127.0.0.1:{port}", folder / "kubeconfig"
        self._folder, token, authority = folder, secrets.token_hex(), trustme.CA()
        self._headers = {"Authorization": f"Bearer {token}"}
        authority.cert_pem.write_to_path(folder / "authority.pem")
        certificate = authority.issue_cert("127.0.0.1")
        certificate.private_key_and_cert_chain_pem.write_to_path(folder / "server.pem")
        (folder / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
        cluster = {"server": self.url, "certificate-authority": "authority.pem"}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.config.write_text(json.dumps(config))
        tls = ssl.create_default_context(cafile=folder / "authority.pem")
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
        self._opener = urllib.request.build_opener(*handlers)

    def request(self, method, path, body=None):
        """The body of the answer. Raises `HTTPError`."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        data = None if body is None else json.dumps(body).encode()
        headers = self._headers | {"Content-Type": kind}
        request = urllib.request.Request(self.url + path, data, headers, method=method)
        try:
            with self._opener.open(request, timeout=60) as answer:
                return answer.read()
        except HTTPError as error:
            error.close()
            raise

    def accepts(self, method, path, body, refusals):
        """Whether the request succeeds. Raises `HTTPError` for a status outside `refusals`."""
        try:
            self.request(method, path, body)
        except HTTPError as error:
            if error.code not in refusals:
                raise
            return False
        return True

    def is_ready(self):
        try:
            return self.request("GET", "/readyz") == b"ok"
        except OSError:
            return False

    def kubectl(self, *words):
        """What the command prints. Raises `Refused`, also for a warning of the server."""
        options = "--kubeconfig", self.config, "--cache-dir", self._folder / "cache", "--warnings-as-errors"
        ran = subprocess.run(["kubectl", *options, *words], capture_output=True, text=True, check=False)
        if ran.returncode:
            raise Refused(ran.stderr)
        return ran.stdout


class Refused(Exception):
    pass


def free_ports(number):
    return [int(each.rpartition(":")[2]) for each in free_addresses(number)]


@contextmanager
def running(folder, program, *options):
    with (folder / f"{program}.log").open("w") as log:
        process = subprocess.Popen([program, *options], cwd=folder, stdout=log, stderr=subprocess.STDOUT)
    try:
        yield
    finally:
        process.kill()
        process.wait()


@contextmanager
def control_plane(folder):
    client_port, peer_port, api_port = free_ports(3)
    clients, peers = f"http://127.0.0.1:{client_port}", f"http://127.0.0.1:{peer_port}"
    api = Api(folder, api_port)
    etcd = (
        f"--listen-client-urls={clients}",
        f"--advertise-client-urls={clients}",
        f"--listen-peer-urls={peers}",
        f"--initial-advertise-peer-urls={peers}",
        f"--initial-cluster=default={peers}",
    )
    server = (
        f"--etcd-servers={clients}",
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",  # the other types refuse a loopback address
        f"--secure-port={api_port}",
        "--tls-cert-file=server.pem",
        "--tls-private-key-file=server.pem",
        "--token-auth-file=tokens.csv",
        "--authorization-mode=RBAC",
        f"--service-account-issuer={api.url}",
        "--service-account-key-file=server.pem",
        "--service-account-signing-key-file=server.pem",
        "--service-cluster-ip-range=10.96.0.0/24",
    )
    manager = f"--kubeconfig={api.config}", f"--controllers={CONTROLLERS}", "--secure-port=0"
    with running(folder, "etcd", *etcd), running(folder, "kube-apiserver", *server):
        until(api.is_ready, f"the API server, whose log is in {folder}", 180)
        with running(folder, "kube-controller-manager", *manager, "--leader-elect=false"):
            yield api
