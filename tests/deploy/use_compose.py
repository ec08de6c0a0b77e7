"""Runs the services of the Compose files in containers of the built images."""

import json
import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from containers import Container, Network, Settings, image, output_of
from shop_page import order_tea

from quorker_jepsen_like.waiting import until

ROOT = Path(__file__).parents[2]


class Project:
    """The services of a Compose file, which all start at once."""

    def __init__(self, folder, images, network):
        self.folder, self.images, self.network = folder, images, network
        self.containers, self.names = {}, []

    def up(self, *files, machine="", **variables):
        """On one of several machines, the member has the name of the machine."""
        options = [word for file in files for word in ("--file", file)]
        with pytest.MonkeyPatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(name, value)
            config = json.loads(
                output_of(*os.environ["COMPOSE"].split(), *options, "config", "--format", "json")
            )
        for service, spec in config["services"].items():
            name = machine if service == "member" and machine else f"{service}{machine}"
            self._start(name, service, self._settings(name, spec, config["secrets"]))

    def _start(self, name, service, settings):
        container = Container(name, settings, self.network, self.folder / f"{name}.log")
        self.containers[name] = container
        self.names.append((container.address, (name, service)))
        self.network.tell_names(self.names)

    def restore(self, backup):
        """Start the member with new data from this file."""
        settings = self.containers["member"].settings
        shutil.rmtree(settings.mounts["/data"] / "member")
        command = "sh", "-c", "quorker restore - /data/member < /shop.backup"
        files = settings.read_only_mounts | {"/shop.backup": backup}
        once = replace(settings, command=command, read_only_mounts=files)
        container = Container("restore", once, self.network, self.folder / "restore.log")
        container.process.wait(60)
        assert container.remove() == 0, container.log.read_text()
        self._start("member", "member", settings)

    def _settings(self, name, spec, secrets):
        settings = Settings(
            image=self.images[spec["image"]], command=spec["command"], env=spec["environment"]
        )
        for volume in spec.get("volumes", ()):
            settings.mounts[volume["target"]] = self._volume(volume, settings.image, name)
        for secret in spec["secrets"]:
            settings.read_only_mounts[secret["target"]] = Path(secrets[secret["source"]]["file"])
        return settings

    def _volume(self, volume, image, name):
        """A new volume has the owner and the mode of the folder in the image."""
        folder = self.folder / (volume["source"] if volume["source"] != "members" else f"members-{name}")
        if not folder.exists():
            folder.mkdir()
            inside = Path(f"{image.root}{volume['target']}")
            shutil.copystat(inside, folder)
            os.chown(folder, inside.stat().st_uid, inside.stat().st_gid)
        return folder


@pytest.fixture
def project(tmp_path):
    """A copy of the Compose files, with the secret that the pages create."""
    tmp_path.chmod(0o755)
    for folder in ("deploy", "examples/shop"):
        shutil.copytree(ROOT / folder, tmp_path / folder)
        secret = tmp_path / folder / "quorker.secret"
        secret.write_text("only for this test")
        os.chown(secret, -1, 10001)
        secret.chmod(0o640)
    network = Network(tmp_path)
    project = Project(tmp_path, {name: image(name) for name in ("quorker", "shop")}, network)
    yield project
    for container in project.containers.values():
        container.kill()
    network.close()


def test_example_shop_is_deployed_and_ships_an_order(project):
    project.up(project.folder / "examples/shop/compose.yaml")
    order_tea(project.containers["web"].address)


def test_member_is_restored_from_a_backup(project):
    project.up(project.folder / "examples/shop/compose.yaml")
    order_tea(project.containers["web"].address)
    member = project.containers["member"]
    member.execute("quorker", "backup", "/data/shop.backup")
    backup = (member.settings.mounts["/data"] / "shop.backup").rename(project.folder / "shop.backup")
    member.stop()
    project.restore(backup)
    find = "quorker", "job", "ls", "--state", "succeeded", "--task", "ship"
    until(lambda: project.containers["member"].runs("quorker", "status"), "the member")
    assert " ship(1)" in project.containers["member"].execute(*find)


def test_three_machines_form_a_cluster(project):
    files = project.folder / "examples/shop/compose.yaml", project.folder / "deploy/compose.three.yaml"
    machines = [f"{letter}.example.org" for letter in "abc"]
    members = ",".join(f"{number}={machine}:7701" for number, machine in enumerate(machines, 1))
    for number, machine in enumerate(machines, 1):
        variables = {
            "QUORKER_ID": str(number),
            "QUORKER_LISTEN": f"{machine}:7701",
            "QUORKER_MEMBERS": members,
        }
        project.up(*files, machine=machine, **variables)
    order_tea(project.containers["webb.example.org"].address)
    assert "3 vote" in project.containers["a.example.org"].execute("quorker", "status")
