"""`own_packages` makes an installed package the user's own code."""

import socket
import sys
import warnings

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import Programs, Simulation, SimulationWarning, Violation, Workload
from tests.sim.programs.running import idle, run_call, run_script

pytestmark = pytest.mark.slow

SERVER = """
import itertools, logging, socket

numbers = itertools.count(1)


def serve():
    with socket.create_server(("0.0.0.0", 80)) as server:
        while True:
            with server.accept()[0] as peer:
                peer.sendall(bytes([next(numbers)]))


def misspell():
    try:
        numbers.nxet()
    except AttributeError:
        logging.exception("failed")
"""
HOSTS = {"web": "installed_shop.server:serve"}


@pytest.fixture(autouse=True)
def installed(tmp_path, monkeypatch):
    (package := tmp_path / "site-packages/installed_shop").mkdir(parents=True)
    (package / "__init__.py").touch()
    (package / "server.py").write_text(SERVER)
    monkeypatch.syspath_prepend(package.parent)
    yield
    for name in ("installed_shop", "installed_shop.server"):
        sys.modules.pop(name, None)


def take():
    with socket.create_connection(("web", 80)) as server:
        return server.recv(1)[0]


class Takes(Workload):
    requests = 2

    def request(self, client, draw):
        yield client.call(take)


def test_a_crash_forgets_the_variables_of_an_installed_package_only_if_it_is_named():
    def script(cluster, client):
        yield client.call(take)
        cluster.inject("crash", "web", ms=100)
        yield cluster.sleep(500)
        yield client.call(take)

    for names, numbers in [(["installed_shop"], [1, 1]), ([], [1, 2]), (["installed_shop"], [1, 1])]:
        assert [
            call.value for call in run_script(script, HOSTS, own_packages=names).check().history
        ] == numbers


def test_the_errors_of_a_named_package_are_the_users():
    run = run_call(idle, {"web": "installed_shop.server:misspell"}, own_packages=["installed_shop"])
    assert "AttributeError in web at installed_shop/server.py" in str(run.violation)


@pytest.mark.parametrize("names", [[], ["installed_shop"]])
def test_a_search_warns_of_a_program_without_a_module_of_its_own(names):
    with warnings.catch_warnings(action="ignore", category=SimulationWarning):
        search = Simulation(Programs(HOSTS, own_packages=names), Takes, faults=[]).search([0])
    assert any("`own_packages`" in each for each in search.missing) == (not names)


@pytest.mark.parametrize("options", [{}, {"own_packages": ["installed_shop"]}, {"keeps_variables": ["web"]}])
def test_script_that_starts_the_installed_project_needs_a_declaration(options, tmp_path, monkeypatch):
    (metadata := tmp_path / "site-packages/my_shop-1.dist-info").mkdir()
    (metadata / "RECORD").write_text("installed_shop/server.py,,\n")
    (tmp_path / "pyproject.toml").write_text('[project]\nname = "my-shop"\n')
    (tmp_path / "main.py").write_text("from installed_shop.server import serve\nserve()\n")
    monkeypatch.chdir(tmp_path)
    simulation = Simulation(Programs({"web": "main.py"}, **options), Takes, faults=[])
    _, evidence = simulation._observe(simulation.case(0))
    demands = [
        "installed package 'installed_shop' of your project" in each for each in evidence.proofs.unmet()
    ]
    assert demands == ([] if options else [True])


@pytest.mark.parametrize("names", [[], ["installed_shop"]])
def test_a_failure_names_the_shared_package_that_a_command_starts(names):
    def script(cluster, client):
        yield client.call(take)
        raise AssertionError("planted")

    with pytest.raises(Violation) as caught:
        run_script(script, HOSTS, own_packages=names).check()
    assert caught.value.detail == "planted"
    assert caught.value.__notes__[0].count("add 'installed_shop' to `own_packages`") == (not names)


def test_a_failure_does_not_blame_a_server_that_runs_the_users_module(tmp_path, monkeypatch):
    (tmp_path / "site_of_user.py").write_text("import flask\napp = flask.Flask('user')")
    monkeypatch.chdir(tmp_path)
    with pytest.raises(Violation, match="KeyError") as caught:
        run_call({}.popitem, {"web": "flask --app site_of_user run"}).check()
    assert "own_packages" not in caught.value.__notes__[0]


@pytest.mark.parametrize(
    ("names", "message"),
    [
        ("installed_shop", "pass a list"),
        (["installed-shop"], "as you import them"),
        (["installed_shop.server"], "top-level"),
        (["absent_shop"], "there is no module absent_shop"),
        *(([name], "must share with the simulator") for name in ("json", "quorker", "trio", "psycopg")),
    ],
)
def test_unusable_packages_are_refused(names, message):
    with pytest.raises(InvalidInput, match=message):
        Programs(HOSTS, own_packages=names)
