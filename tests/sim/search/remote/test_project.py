"""Says which files travel with a remote search, and what is refused before it connects."""

import io
import sys
from pathlib import Path
from types import ModuleType
from zipfile import ZipFile

import pytest

from quorker.cli import main
from quorker_core.errors import InvalidInput
from quorker_sim import SimulationWarning
from quorker_sim.search.remote import project, versions

ADDRESS = "tcp://127.0.0.1:1"  # No test connects to it.


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    return tmp_path


def write(*names, text=""):
    for name in names:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def sent_files(*modules):
    names = ZipFile(io.BytesIO(project.pack(modules).archive)).namelist()
    return sorted(name for name in names if not name.endswith("/"))


def test_hidden_files_environments_and_caches_stay_here():
    write("a.py", "shop/page.html", ".env", "shop/.env", ".git/config", "__pycache__/a.pyc")
    write("venv/pyvenv.cfg", "venv/lib/b.py", "node_modules/c.js")
    with pytest.warns(SimulationWarning, match=".env is not sent"):
        assert sent_files() == ["a.py", "shop/page.html"]


def test_link_cannot_carry_a_hidden_file():
    write(".token", ".secrets/key")
    Path("settings").symlink_to(".token")
    Path("keys").symlink_to(".secrets")
    with pytest.warns(SimulationWarning, match="symbolic links are not sent to the workers: keys, settings"):
        assert sent_files() == []


@pytest.mark.linux
def test_copy_keeps_execute_bits(tmp_path_factory):
    write("tools/build.sh", "tools/data")
    Path("tools/build.sh").chmod(0o4750)
    Path("empty").mkdir()
    copy = tmp_path_factory.mktemp("copy")
    project.unpack(project.pack([]).archive, copy)
    assert (copy / "tools/build.sh").stat().st_mode & 0o7111 == 0o110
    assert (copy / "tools/data").stat().st_mode & 0o7111 == 0
    assert (copy / "empty").is_dir()


def test_guide_states_the_limit_of_the_folder():
    guide = Path(__file__).parents[4] / "docs/simulate/search.md"
    assert f"up to {project.BYTES_MAX // 10**6} MB" in guide.read_text(encoding="utf-8")


def test_folder_is_sent_up_to_the_limit(monkeypatch):
    monkeypatch.setattr(project, "BYTES_MAX", 10)
    write("data/big", text="x" * 10)
    assert sent_files() == ["data/big"]
    write("small", text="x")
    with pytest.raises(InvalidInput, match=r"11 bytes.* 10 .*data/big"):
        sent_files()


@pytest.mark.parametrize("file", ["../elsewhere/shop.py", ".hidden/shop.py"])
def test_imported_file_that_would_not_travel_is_refused(folder, file):
    module = ModuleType("shop")
    module.__file__ = str(folder / file)
    with pytest.raises(InvalidInput, match=r"shop\.py.* is neither installed nor sent"):
        sent_files(module)
    assert sent_files(pytest, io, project) == []


def test_versions_differ_by_quorkers_sources_but_not_by_a_package_of_one_side():
    ours = versions.installed()
    assert versions.differences(ours, ours | {"another": "1"}) == ""
    assert versions.differences(ours | {"another": "1"}, ours) == ""
    assert versions.differences(ours, ours | {"quorker": "edited"}).startswith("quorker edited instead of 0.")
    assert {"Python", "trio"} <= ours.keys()


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["fuzz", "--scheduler", ""], "'' is not the address of a Dask scheduler"),
        (["verify", "--scheduler", "tcp://host"], "'tcp://host' is not the address"),
        (["fuzz", "--scheduler", ADDRESS, "--jobs", "3"], "jobs is 3, but the Dask workers decide"),
        (["test", "a.py", "--env", "HOME"], "HOME is only sent to a Dask cluster"),
        (["test", "a.py", "--scheduler", ADDRESS, "--env", "NO_SUCH"], "'NO_SUCH' is not set"),
        (["test", "racing.py", "--scheduler", ADDRESS], "Races cannot run on a Dask cluster"),
    ],
)
def test_what_cannot_run_remotely_is_refused_at_once(capsys, monkeypatch, words, message):
    monkeypatch.setattr("quorker_sim.commands.test.searches_at", lambda _: (object(), object()))
    assert main(["sim", *words]) == 2
    assert message in capsys.readouterr().err


def test_missing_extra_is_named(capsys, monkeypatch):
    monkeypatch.setitem(sys.modules, "distributed", None)
    assert main(["sim", "fuzz", "--scheduler", ADDRESS]) == 2
    assert 'pip install "quorker[dask]"' in capsys.readouterr().err


def test_package_from_a_folder_is_compared_by_its_sources(folder):
    def versions_with(digest):
        write("site/shop-1.dist-info/METADATA", text="Name: shop\nVersion: 1\n")
        write("site/shop-1.dist-info/direct_url.json", text='{"dir_info": {}}')
        write("site/shop-1.dist-info/RECORD", text=f"shop.py,sha256={digest},0\n")
        return versions.installed()

    write("site/shop.py")
    sys.path[:] = [str(folder / "site")]
    assert versions.differences(versions_with("old"), versions_with("old")) == ""
    assert versions.differences(versions_with("new"), versions_with("old")).startswith("shop sources ")


def test_module_that_another_folder_hides_is_refused(folder):
    write("tests/sent_conf.py", "src/sent_conf.py", "src/sent_app.py", "site/sent_app.py")
    sys.path.append(str(folder / "site"))
    problem = project.import_from_copy({"sent_conf": "tests", "sent_app": "src"})
    assert problem.startswith("finds another module sent_conf than the one in tests")
