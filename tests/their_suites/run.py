"""`make their-suites`: the integration tests of kombu, Dramatiq and Celery, on three members.

    python tests/their_suites/run.py [kombu | dramatiq | celery [TEST ...]]

They come from the source distributions of the installed versions. What does not pass runs again on
Redis. The exit code is 1 if a test passes only there, and `reasons.toml` does not say why.
"""

import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from collections import Counter
from importlib.metadata import version
from pathlib import Path
from xml.etree import ElementTree

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1] / "bench"))

from celery_brokers import members
from servers import redis

REASONS = tomllib.loads((HERE / "reasons.toml").read_text())
NEEDS_REDIS = re.compile(r"""(if not \S*result_backend\.startswith\()(['"]redis['"]|\('redis', 'rpc'\))\)""")


def prepare_kombu(home):
    shutil.copy(HERE / "kombu_cases.py", home / "t/integration/test_quorker.py")
    return ["-o", "python_classes=Test*"], ["t/integration/test_quorker.py"]


def prepare_dramatiq(home):
    """Two modules need the client of RabbitMQ, and have no test that uses Redis."""
    for name in ("conftest.py", "common.py"):
        shutil.copy(HERE / "dramatiq_fixtures.py", home / "tests" / name)
    (home / "tests/__init__.py").touch()
    return [
        "-o",
        "addopts=",
        "--timeout=90",
        "--show-capture=no",
        "--ignore=tests/test_rabbitmq.py",
        "--ignore=tests/test_broker.py",
    ], ["tests"]


def prepare_celery(home):
    """Prepare Celery's tests so that they do not skip backends other than Redis."""
    for path in home.glob("t/integration/test_*.py"):
        path.write_text(NEEDS_REDIS.sub(r"\1('redis', 'quorker'))", path.read_text()))
    of_other_servers = ("backend", "cache_backend", "database_backend", "redis_backend")
    ignored = [f"--ignore=t/integration/test_{name}.py" for name in of_other_servers]
    return ["-p", "celery.contrib.pytest", *ignored], ["t/integration"]


SUITES = {"kombu": prepare_kombu, "dramatiq": prepare_dramatiq, "celery": prepare_celery}
"""Each function gets the folder of the project, and returns the options for pytest and the
tests."""


def fetch(project):
    """Fetch the tests without the package itself, so that they import the installed package."""
    folder = Path(sys.prefix) / "their-suites"
    home = folder / f"{project}-{version(project)}"
    if not home.exists():
        download = ["download", "--quiet", "--no-deps", "--no-binary", project, "--dest", folder]
        subprocess.run([sys.executable, "-m", "pip", *download, f"{project}=={version(project)}"], check=True)
        with tarfile.open(f"{home}.tar.gz") as archive:
            archive.extractall(folder)
        shutil.rmtree(home / project)
    return home


def run(home, url, redis_url, arguments):
    """The outcome of each test. Some tasks of Celery write to Redis, whatever the broker is."""
    host, port = redis_url.removeprefix("redis://").split(":")
    servers = {"TEST_BROKER": url, "TEST_BACKEND": url, "REDIS_HOST": host, "REDIS_PORT": port}
    path = {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}  # for `celery`
    report = home / f"{url.partition(':')[0]}.xml"
    report.unlink(missing_ok=True)
    options = ["-q", "--tb=native", "--rootdir=.", "-p", "no:quorker", "-p", "no:trio", "--timeout=300"]
    command = [sys.executable, "-m", "pytest", *options, f"--junitxml={report}", *arguments]
    subprocess.run(command, cwd=home, env=os.environ | servers | path, check=False)
    return {name_of(case): outcome_of(case) for case in ElementTree.parse(report).iter("testcase")}


def name_of(case):
    module, classes = re.fullmatch(r"(.*?\.test_\w+)\.?(.*)", case.get("classname")).groups()
    return "::".join(filter(None, [f"{module.replace('.', '/')}.py", *classes.split("."), case.get("name")]))


def outcome_of(case):
    return next((each.tag for each in case if each.tag in ("failure", "error", "skipped")), "passed")


def compare(project, chosen):
    """Return lines that describe the differences, and whether all of them are explained."""
    home = fetch(project)
    options, everything = SUITES[project](home)
    with (
        tempfile.TemporaryDirectory(prefix="quorker-suite-") as folder,
        redis(Path(folder)) as server,
        members(3, Path(folder)) as url,
    ):
        own = run(home, url, server.url, options + (chosen or everything))
        others = [name for name, outcome in own.items() if outcome != "passed"]
        on_redis = run(home, server.url, server.url, options + others) if others else {}
    only_there = [name for name in others if on_redis.get(name) == "passed"]
    reasons = {name: REASONS[project].get(name.rpartition("::")[2].partition("[")[0]) for name in only_there}
    lines = [f"{project} on quorker: {dict(Counter(own.values()))}; {len(only_there)} pass on Redis only"]
    lines += [f"  {name} ({own[name]}): {reason or 'NO REASON IS KNOWN'}" for name, reason in reasons.items()]
    return lines, bool(own) and None not in reasons.values()


def main():
    results = [compare(project, sys.argv[2:]) for project in sys.argv[1:2] or SUITES]
    print(*(line for lines, _ in results for line in lines), sep="\n")
    return 0 if all(is_explained for _, is_explained in results) else 1


if __name__ == "__main__":
    sys.exit(main())
