"""A program that starts in another folder begins no second cluster."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from quorker import App
from quorker.cli import main
from quorker.errors import ConfigurationError
from quorker.runtime.app_origin import ModulePlace
from quorker.runtime.data_place import refuse_stray_cluster


@pytest.mark.parametrize(
    ("name", "file", "package", "allowed"),
    [
        ("tasks", "p/tasks.py", "", {"p"}),
        ("tasks", "p/src/tasks.py", "", {"p", "p/src"}),
        ("shop.tasks", "p/shop/tasks.py", "shop", {"p", "p/shop"}),
        ("shop", "p/src/shop/__init__.py", "shop", {"p", "p/src", "p/src/shop"}),
        ("__main__", "p/src/shop/tasks.py", "", {"p", "p/src", "p/src/shop"}),
        ("__main__", "p/shop/tasks.py", "", {"p/shop"}),
    ],
)
def test_only_the_folder_of_the_code_begins_a_cluster(tmp_path, monkeypatch, name, file, package, allowed):
    for folder in ("p/src/shop", "p/shop", "home"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "p/src/shop/__init__.py").touch()
    (tmp_path / "link").symlink_to(tmp_path)
    module = ModulePlace(name, str(tmp_path / "link" / file), package)
    for folder in (".", "home", "p", "p/shop", "p/src", "p/src/shop"):
        monkeypatch.chdir(tmp_path / folder)
        if folder in allowed:
            refuse_stray_cluster(Path("data"), module)
        else:
            with pytest.raises(ConfigurationError, match="give an absolute path"):
                refuse_stray_cluster(Path("data"), module)


def test_refusal_creates_nothing_and_an_existing_cluster_opens_anywhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    app = App("shop")
    with pytest.raises(ConfigurationError, match=f"does not hold the App's module {__file__}"), app.node():
        pass
    assert not os.listdir()
    Path("data").mkdir(0o700)
    with pytest.raises(ConfigurationError, match="'data' is relative"), app.node("data"):
        pass
    for path in (tmp_path / "data", "data"):
        with app.node(path, workers=0):
            pass


def test_notebook_begins_a_cluster_anywhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys.modules["__main__"], "get_ipython", object, raising=False)
    refuse_stray_cluster(Path("data"), App("shop").made_in)


@pytest.mark.slow
def test_django_project_is_where_its_settings_are(tmp_path):
    pytest.importorskip("django")
    (tmp_path / "project/config").mkdir(parents=True)
    (tmp_path / "project/config/settings.py").write_text("SECRET_KEY = 'test'")
    code = "from quorker.contrib.django_app import app\nimport django; django.setup()\nwith app.node('data', workers=0): pass"
    env = os.environ | {"PYTHONPATH": str(tmp_path / "project"), "DJANGO_SETTINGS_MODULE": "config.settings"}
    away, at_home = (
        subprocess.run(
            [sys.executable, "-c", code], cwd=cwd, env=env, capture_output=True, text=True, check=False
        )
        for cwd in (tmp_path, tmp_path / "project")
    )
    assert f"start the program in {tmp_path / 'project'}," in away.stderr
    assert at_home.returncode == 0, at_home.stderr


def test_git_ignores_a_new_or_restored_directory_but_not_the_files_of_the_user(tmp_path):
    (tmp_path / "mixed").mkdir(0o700)
    (tmp_path / "mixed/prices.csv").touch()
    for name in ("new", "mixed"):
        with App("shop").node(tmp_path / name, workers=0) as node:
            node.status()
    assert main(["restore", str(tmp_path / "new"), str(tmp_path / "restored")]) == 0
    ignoring = {path.parent.name: path.read_text() for path in tmp_path.glob("*/.gitignore")}
    assert ignoring == {"new": "*\n", "restored": "*\n"}


def test_no_second_cluster_begins_in_another_folder_of_the_code(tmp_path, monkeypatch):
    (tmp_path / "shop").mkdir()
    with App("shop").node(tmp_path / "data", workers=0):
        pass
    monkeypatch.chdir(tmp_path / "shop")
    module = ModulePlace("shop.tasks", str(tmp_path / "shop/tasks.py"), "shop")
    with pytest.raises(ConfigurationError, match=f"but {tmp_path / 'data'} has one"):
        refuse_stray_cluster(Path("data"), module)


@pytest.mark.parametrize("folder", ["site-packages", "shop.pyz"])
def test_installed_code_is_no_place_for_data(tmp_path, folder):
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "shop.pyz").touch()
    module = ModulePlace("shop.tasks", str(tmp_path / folder / "shop/tasks.py"), "shop")
    with pytest.raises(ConfigurationError, match="give an absolute path") as raised:
        refuse_stray_cluster(Path("data"), module)
    assert "start the program in" not in str(raised.value)


def test_app_is_where_its_subclass_is_called():
    library = {"__name__": "library", "App": App}
    exec("class Base(App):\n    def __init__(self): super().__init__('shop')", library)  # noqa: S102
    assert library["Base"]().made_in.file == __file__
