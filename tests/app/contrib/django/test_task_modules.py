"""An error in another package's tasks.py is logged, but one in the project's own is raised."""

import sys

import pytest

from quorker.runtime.distributions import foreign_distribution

BROKEN = "import another_queue_library\n"
START = """
import logging
from importlib import import_module

import django
from django.conf import settings

from quorker.errors import ConfigurationError

logging.getLogger("quorker.worker")  # LOGGING disables the loggers that exist.
django.setup()
try:
    import_module("quorker.contrib.django_workers")
except ConfigurationError as error:
    print(error)
settings.QUORKER_SKIP_TASKS_OF = ["orders"]
import_module("quorker.contrib.django_workers")
"""


def install(root, name, files, requires="", record=True):
    for path, text in files.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(text)
    (info := root / f"{name}-1.dist-info").mkdir()
    (info / "METADATA").write_text(f"Name: {name}\n" + (requires and f"Requires-Dist: {requires}\n"))
    (info / "RECORD").write_text("".join(f"{path},,\n" for path in files if record))


@pytest.mark.parametrize(
    ("files", "options", "expected"),
    [
        (["addon/tasks.py"], {}, "addon"),
        (["addon/tasks/__init__.py"], {"requires": "quorker-like"}, "addon"),
        (["addon/tasks.py"], {"record": False}, ""),
        (["addon/tasks.py"], {"requires": "Quorker[typed]>=0.5"}, ""),
        (["addon/tasks.py", "shop/__init__.py"], {}, ""),
        (["addon/tasks.py", "urls.py"], {}, ""),
    ],
)
def test_only_a_module_of_another_distribution_is_foreign(tmp_path, monkeypatch, files, options, expected):
    install(tmp_path, "addon", dict.fromkeys(files, BROKEN), **options)
    monkeypatch.syspath_prepend(tmp_path)
    try:
        assert foreign_distribution("addon.tasks", ["shop.settings.live", "urls"]) == expected
    finally:
        del sys.modules["addon"]


@pytest.mark.slow
def test_worker_stops_only_for_the_own_module_of_a_project_in_site_packages(tmp_path, run):
    site = tmp_path / "site-packages"
    install(site, "chat", {"chat/tasks.py": BROKEN})
    settings = 'INSTALLED_APPS = ["chat", "shop", "orders", "mail"]; LOGGING = {"version": 1}'
    install(
        site,
        "shop",
        {"shop/settings.py": settings, "orders/tasks.py": BROKEN, "mail/tasks.py": "print('mail')"},
    )
    ran = run("python", "-c", START, PYTHONPATH=str(site), DJANGO_SETTINGS_MODULE="shop.settings")
    assert ran.returncode == 0, ran.stderr
    assert "cannot import chat.tasks of the package chat, so its tasks will not run" in ran.stderr
    assert ran.stdout == (
        "importing 'orders.tasks' failed: it needs 'another_queue_library', not installed "
        f"(imported in {site}/orders/tasks.py, line 1). If the module has no tasks for quorker, "
        "add 'orders' to the setting QUORKER_SKIP_TASKS_OF\nmail\n"
    )
