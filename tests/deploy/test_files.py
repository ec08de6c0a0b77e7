"""Every file of deploy/ is valid, and sets only what exists. `test_alerts*` and `test_dashboard*`
check theirs."""

import os
import re
import shutil
import subprocess
import sys
from dataclasses import fields
from importlib.metadata import version
from pathlib import Path

import pytest
import yaml

from quorker.cli.node import NodeOptions
from quorker.cli.worker import WorkerOptions
from quorker_core.jobs.records.limits import DEFAULT_LIMITS
from quorker_transport.network.endpoint import parse_endpoint

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
DEPLOY = ROOT / "deploy"
DOCKERFILES = [*ROOT.glob("deploy/*Dockerfile"), *ROOT.glob("examples/*/Dockerfile")]
COMPOSE = [*ROOT.glob("deploy/compose*.yaml"), *ROOT.glob("examples/*/compose*.yaml")]
MANIFESTS = [*ROOT.glob("deploy/kubernetes/*/*.yaml"), *ROOT.glob("examples/*/kubernetes/*.yaml")]
OVERLAYS = [path.parent for path in MANIFESTS if path.name == "kustomization.yaml"]
UNITS = [*DEPLOY.rglob("*.service"), *DEPLOY.glob("systemd/*.timer")]
OTHERS = {"alerts.yml", "alerts_test.yml", "dashboard.json", "quorker.toml"}  # their own tests use them

BIN = Path(sys.executable).parent
OPTIONS = {"QUORKER_APP", "QUORKER_ID"} | {
    f"QUORKER_{field.name.upper()}" for options in (NodeOptions, WorkerOptions) for field in fields(options)
}


def name(path):
    return str(path.relative_to(ROOT))


def output_of(*command):
    ran = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    return ran.returncode, ran.stdout


def verdict_of(validator, *words):
    """Run a validator without a package that takes seconds to import. The package only checks the
    format `iri`, which these schemas do not use."""
    start = "sys.modules['rfc3987_syntax'] = None; runpy.run_path(sys.argv.pop(1), run_name='__main__')"
    return output_of(sys.executable, "-c", f"import runpy, sys; {start}", BIN / validator, *words)


def rendered(overlay):
    """The manifests of a Kustomize folder, as text."""
    if shutil.which("kubectl") is None:
        pytest.skip("there is no kubectl, which renders Kustomize folders")
    code, manifests = output_of("kubectl", "kustomize", overlay)
    assert code == 0, manifests
    return manifests


def test_every_file_in_the_deploy_folder_is_covered_by_a_test():
    known = {*DOCKERFILES, *COMPOSE, *MANIFESTS, *UNITS}
    files = {path for path in DEPLOY.rglob("*") if path.is_file() and path.suffix != ".secret"}
    assert {name(path) for path in files - known if path.name not in OTHERS} == set()


@pytest.mark.parametrize("path", DOCKERFILES, ids=name)
def test_dockerfile_is_valid(path):
    assert output_of(BIN / "hadolint", path) == (0, "")


def test_compose_files_are_valid():
    code, said = verdict_of("check-jsonschema", "--builtin-schema", "vendor.compose-spec", *COMPOSE)
    assert code == 0, said


def test_manifests_are_valid(tmp_path):
    """The validator is slow, so an object that several overlays share is checked only once."""
    objects = {each.strip() for overlay in OVERLAYS for each in rendered(overlay).split("\n---\n")}
    (tmp_path / "all.yaml").write_text("\n---\n".join(sorted(objects)))
    code, said = verdict_of("kubernetes-validate", "--strict", tmp_path / "all.yaml")
    assert code == 0, said


@pytest.mark.parametrize("overlay", OVERLAYS, ids=name)
def test_pods_have_restricted_security_settings_and_empty_members_rejoin(overlay):
    """`make deploy-test` shows with a real API server that these settings are enough."""
    objects = yaml.safe_load_all(rendered(overlay))
    specs = [(each["metadata"]["name"], each["spec"].get("jobTemplate", each)["spec"]) for each in objects]
    workloads = {workload: spec for workload, spec in specs if "template" in spec}
    pods = {workload: spec["template"]["spec"] for workload, spec in workloads.items()}
    for pod in pods.values():
        assert pod["securityContext"]["runAsNonRoot"] is True
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        for container in (*pod.get("initContainers", ()), *pod["containers"]):
            assert container["securityContext"]["allowPrivilegeEscalation"] is False
            assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}
    if overlay.name == "backups":
        assert [*pods] == ["quorker-backup"]
        return
    assert {"name": "QUORKER_REJOIN_IF_EMPTY", "value": "true"} in pods["quorker"]["containers"][0]["env"]
    assert "replicas" not in workloads["worker"]


@pytest.mark.parametrize("overlay", OVERLAYS, ids=name)
def test_removing_an_overlay_deletes_no_volume(overlay):
    kinds = {each["kind"] for each in yaml.safe_load_all(rendered(overlay))}
    assert not kinds & {"PersistentVolumeClaim", "Namespace"}


@pytest.mark.parametrize("page", ["docker", "kubernetes", "systemd"])
@pytest.mark.parametrize("is_damaged", [False, True])
def test_documented_restore_changes_nothing_until_its_backup_has_passed(page, is_damaged, tmp_path):
    """Shell functions stand in for the programs, and print their calls."""
    blocks = re.findall(r"```sh\n(.*?)```", (ROOT / f"docs/operate/{page}.md").read_text(), re.DOTALL)
    (recipe,) = (each for each in blocks if " restore " in each)
    body = f'echo "$*"; case "$*" in *"backup show"*) return {int(is_damaged)};; esac'
    programs = ("docker", "kubectl", "quorker", "systemctl", "mv", "chown")
    script = "".join(f"{each}() {{ {body}; }}\n" for each in programs) + recipe
    (tmp_path / "shop.backup").touch()
    ran = subprocess.run(["sh", "-c", script], cwd=tmp_path, capture_output=True, text=True, check=False)
    first, *later = ran.stdout.splitlines()
    assert "backup show" in first
    assert (bool(later), ran.stderr) == (not is_damaged, "")


@pytest.mark.parametrize("page", ["backup", "docker", "kubernetes", "security", "systemd"])
def test_documented_commands_create_secrets_and_backups_as_private_files(page):
    lines = (ROOT / f"docs/operate/{page}.md").read_text().splitlines()
    creating = [line for line in lines if re.search(r" > \S*(secret|key|backup|part)\b", line)]
    assert creating
    assert [line for line in creating if "umask 077" not in line] == []


def test_documented_kustomization_deploys_another_app(tmp_path):
    page = (ROOT / "docs/operate/kubernetes.md").read_text()
    text = re.search(r"```yaml\n(resources:.*?)```", page, re.DOTALL).group(1)
    folder = os.path.relpath(DEPLOY, tmp_path)
    (tmp_path / "kustomization.yaml").write_text(text.replace("quorker/deploy", folder))
    objects = {each["kind"]: each for each in yaml.safe_load_all(rendered(tmp_path))}
    (member,) = objects["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    (worker,) = objects["Deployment"]["spec"]["template"]["spec"]["containers"]
    cluster = {"name": "QUORKER_CLUSTER", "value": "mine"}
    assert (member["image"], worker["image"]) == (
        f"registry.example.org/quorker:{version('quorker')}",
        "registry.example.org/mine:1",
    )
    assert cluster in member["env"]
    assert cluster in worker["env"]
    assert {"name": "QUORKER_APP", "value": "mine.tasks:app"} in worker["env"]


def test_plain_manifests_are_valid_without_kubectl():
    names = "base/members.yaml", "base/workers.yaml", "backups/volume.yaml"
    files = [DEPLOY / "kubernetes" / each for each in names]
    code, said = verdict_of("kubernetes-validate", "--strict", *files)
    assert code == 0, said


@pytest.mark.parametrize("unit", UNITS, ids=name)
def test_systemd_unit_is_valid(unit, tmp_path):
    if shutil.which("systemd-analyze") is None:
        pytest.skip("there is no systemd-analyze")
    for each in UNITS:  # A timer needs its service.
        text = re.sub(r"/[\w/.]+/bin/(quorker|docker)", f"{BIN}/quorker", each.read_text())
        (tmp_path / each.name).write_text(text)
    (tmp_path / "docker.service").write_text(f"[Service]\nExecStart={BIN}/quorker\n")
    # systemd-analyze exits with 0 for settings that it does not know.
    assert output_of("systemd-analyze", "verify", tmp_path / unit.name) == (0, "")


@pytest.mark.parametrize("path", [*DOCKERFILES, *COMPOSE, *MANIFESTS, *UNITS], ids=name)
def test_every_environment_variable_in_a_deploy_file_is_a_quorker_option(path):
    assert set(re.findall(r"\bQUORKER_[A-Z_]+", path.read_text())) - OPTIONS == set()


def test_grace_periods_are_30_seconds_longer_than_the_shutdown_timeout():
    """Jobs get `shutdown_timeout` to end, and after that leadership and sessions are handed
    over."""
    grace = NodeOptions().shutdown_timeout + 30
    assert WorkerOptions().shutdown_timeout == NodeOptions().shutdown_timeout
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"].values()
    assert {service["stop_grace_period"] for service in services} == {f"{grace:g}s"}
    for file in ("members.yaml", "workers.yaml"):
        text = (DEPLOY / "kubernetes/base" / file).read_text()
        assert f"terminationGracePeriodSeconds: {grace:g}\n" in text
    for unit in ("quorker.service", "quorker-worker.service"):
        assert f"TimeoutStopSec={grace:g}\n" in (DEPLOY / "systemd" / unit).read_text()


def setting_of(unit, key):
    return " ".join(re.findall(rf"^{key}=(.*)", (DEPLOY / unit).read_text(), re.MULTILINE)).split()


def test_systemd_stops_the_worker_before_the_member_but_needs_no_member():
    unit = "systemd/quorker-worker.service"
    assert "quorker.service" in setting_of(unit, "After")
    assert "quorker.service" not in setting_of(unit, "(?:Wants|Requires|BindsTo|PartOf)")


def test_compose_stops_the_member_last_also_at_a_reboot():
    services = yaml.safe_load((ROOT / "examples/shop/compose.yaml").read_text())["services"]
    assert [name for name, each in services.items() if each.get("depends_on") != ["member"]] == ["member"]
    unit = "quorker-compose.service"
    assert "docker.service" in setting_of(unit, "After")
    assert setting_of(unit, "ExecStop")[1:] == ["compose", "stop"]
    extended = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"].values()
    graces = sum(int(each["stop_grace_period"].removesuffix("s")) for each in extended)
    assert int(*setting_of(unit, "TimeoutStopSec")) > graces


@pytest.mark.parametrize("overlay", [each for each in OVERLAYS if each.name != "backups"], ids=name)
def test_probes_are_served_over_ipv4_and_ipv6(overlay):
    """The kubelet probes the primary address of a pod, which may be of either family."""
    workloads = [each for each in yaml.safe_load_all(rendered(overlay)) if "template" in each["spec"]]
    pods = {each["metadata"]["name"]: each["spec"]["template"]["spec"] for each in workloads}
    for workload in ("quorker", "worker"):
        env = {each["name"]: each.get("value") for each in pods[workload]["containers"][0]["env"]}
        address = env["QUORKER_HTTP"].replace("$(POD_NAME)", f"{workload}-1")
        assert parse_endpoint(address).bind_hosts == ("0.0.0.0", "::")
        assert [*env].index("POD_NAME") < [*env].index("QUORKER_HTTP")  # Only earlier ones are expanded.


def test_web_server_of_the_example_is_not_bound_to_one_family():
    assert '"--host="]' in (ROOT / "examples/shop/Dockerfile").read_text()


@pytest.mark.parametrize("unit", ["quorker.service", "quorker-worker.service"])
def test_unit_retries_the_exit_code_of_a_taken_port(unit):
    text = (DEPLOY / "systemd" / unit).read_text()
    assert "Restart=on-failure\n" in text
    assert not re.search(r"^RestartPreventExitStatus=.*\b2\b", text, re.MULTILINE)


def test_documented_memory_rule_covers_the_benchmarks_and_the_manifest_follows_it():
    def needed_mib(store_mib):
        return 2 * store_mib + 512

    guide = " ".join((ROOT / "docs/operate/plan.md").read_text().replace(",", "").split())
    assert "twice the store's memory limit plus 512 MiB" in guide
    measurements = (ROOT / "bench/README.md").read_text().replace(",", "")
    rows = re.findall(r"\| (\d+) MiB[ a-z]*\| (\d+) MiB \| (\d+) MiB \|", measurements)
    peaks = {int(store): max(map(int, measured)) for store, *measured in rows}
    default_mib = DEFAULT_LIMITS.max_state_bytes >> 20
    assert default_mib in peaks
    assert all(peak <= needed_mib(store) for store, peak in peaks.items())
    manifest = (DEPLOY / "kubernetes/base/members.yaml").read_text()
    (gib,) = re.findall(r"limits: {memory: (\d+)Gi}", manifest)
    assert int(gib) * 1024 >= needed_mib(default_mib)
    assert f"allow them {gib} GiB of memory" in (ROOT / "docs/operate/kubernetes.md").read_text()
