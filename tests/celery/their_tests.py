"""`make celery-tests`: Celery's own integration tests, with three members as broker and backend.

They come from the source distribution of the installed Celery. What does not pass runs again on
Redis. The exit code is 1 if a test passes only there, and `REASONS` does not say why.
"""

import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections import Counter
from importlib.metadata import version
from pathlib import Path
from xml.etree import ElementTree

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "bench"))

from celery_brokers import members
from compare_peers import install_redis, redis

OF_OTHER_SERVERS = (
    "test_backend.py",
    "test_cache_backend.py",
    "test_database_backend.py",
    "test_redis_backend.py",
)
NEEDS_REDIS = re.compile(r"""(if not \S*result_backend\.startswith\()(['"]redis['"]|\('redis', 'rpc'\))\)""")
REASONS = {
    "test_fixture_teardown_releases_backend_connections": "counts the connections of Redis",
    "test_reconnect_cleanup_is_bounded": "puts a proxy in front of Redis",
    "test_cold_shutdown_teardown_is_bounded": "puts a proxy in front of Redis",
    "test_chord_on_error": "reads the keys of Redis",
    "test_asyncresult_forget_cancels_subscription": "reads the channels of Redis",
    "test_asyncresult_get_cancels_subscription": "reads the channels of Redis",
    "test_scheduled": "tasks with an ETA wait in the store, not in a worker",
    "test_replaced_task_nesting_level_0": "it resets what it checks after sending, and a worker may be quicker",
    "test_pidbox_reset_after_repeated_control_errors": "passes alone; after the others Celery refuses its `get`",
}
"""Why a test passes on Redis only, by its name."""


def fetch(folder):
    """The tests, changed so that they do not skip other backends than Redis."""
    download = ["download", "--quiet", "--no-deps", "--no-binary", "celery", "--dest", folder]
    home = folder / f"celery-{version('celery')}"
    if not home.exists():
        subprocess.run([sys.executable, "-m", "pip", *download, f"celery=={version('celery')}"], check=True)
        with tarfile.open(f"{home}.tar.gz") as archive:
            archive.extractall(folder)
        shutil.rmtree(home / "celery")
    for path in home.glob("t/integration/test_*.py"):
        path.write_text(NEEDS_REDIS.sub(r"\1('redis', 'quorker'))", path.read_text()))
    return home


def run(home, url, redis_url, chosen):
    """The outcome of each test. Some tasks write to Redis, whatever the broker is."""
    host, port = redis_url.removeprefix("redis://").split(":")
    servers = {"TEST_BROKER": url, "TEST_BACKEND": url, "REDIS_HOST": host, "REDIS_PORT": port}
    report = home / f"{url.partition(':')[0]}.xml"
    ignored = [f"--ignore=t/integration/{name}" for name in OF_OTHER_SERVERS]
    options = [
        "-q",
        "--tb=short",
        "-p",
        "celery.contrib.pytest",
        "-p",
        "no:quorker",
        "-p",
        "no:trio",
        "--timeout=300",
        f"--junitxml={report}",
    ]
    command = [sys.executable, "-m", "pytest", *options, *ignored, *chosen]
    subprocess.run(command, cwd=home, env=os.environ | servers, check=False)
    return {name_of(case): outcome_of(case) for case in ElementTree.parse(report).iter("testcase")}


def name_of(case):
    _, _, module, *classes = case.get("classname").split(".")
    return "::".join([f"t/integration/{module}.py", *classes, case.get("name")])


def outcome_of(case):
    return next((each.tag for each in case if each.tag in ("failure", "error", "skipped")), "passed")


def main():
    home = fetch(Path(sys.prefix) / "celery-tests")
    with (
        tempfile.TemporaryDirectory(prefix="quorker-celery-") as folder,
        redis(install_redis(), Path(folder)) as (_, redis_url),
        members(3, Path(folder)) as url,
    ):
        own = run(home, url, redis_url, sys.argv[1:] or ["t/integration"])
        others = [name for name, outcome in own.items() if outcome != "passed"]
        on_redis = run(home, redis_url, redis_url, others) if others else {}
    only_there = [name for name in others if on_redis.get(name) == "passed"]
    reasons = {name: REASONS.get(name.rpartition("::")[2].partition("[")[0]) for name in only_there}
    print(f"on quorker: {dict(Counter(own.values()))}; {len(only_there)} pass on Redis only")
    for name, reason in reasons.items():
        print(f"{name} ({own[name]}): {reason or 'NO REASON IS KNOWN'}")
    return int(None in reasons.values())


if __name__ == "__main__":
    sys.exit(main())
