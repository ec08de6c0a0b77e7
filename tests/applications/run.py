"""Installs real applications, and checks that each runs unchanged and without a false alarm.

Each workload adds about six items. After the faults, the application must accept another item, and
list all that it has confirmed. huey, django-tasks-db, RQ, Celery and APScheduler do not repeat the
job of a crashed worker, so they must list only the last item. healthchecks and linkding are cloned
with git.

The CPU time per seed includes the imports, the seeds that a search repeats, and PostgreSQL's
processes and migrations. docs/reference/simulator-limits.md names the refused applications.
"""

import argparse
import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from importlib.metadata import distributions
from pathlib import Path

from tests.applications.catalogue import APPLICATIONS, worker_command
from tests.published_bugs.catalogue import installed

HERE = Path(__file__).absolute().parent
SEEDS = 20


def environment(application, home):
    """Return all variables of a search. It inherits only those that locate PostgreSQL, so no SDK
    finds real credentials."""
    requirements = application.requirements.lower().split()[1 if application.repository else 0 :]
    present = {f"{each.name}=={each.version}".lower().replace("_", "-") for each in distributions()}
    return {
        "PYTHONPATH": "" if present.issuperset(requirements) else installed(*requirements),
        **{name: os.environ[name] for name in ("PATH", "QUORKER_POSTGRES_BIN") if name in os.environ},
        "HOME": home,
        "TMPDIR": tempfile.mkdtemp(dir=home),  # apart from the project, as on a user's machine
        "AWS_EC2_METADATA_DISABLED": "true",
        "DJANGO_SUPERUSER_PASSWORD": "made-up",
        "WORKER_COMMAND": application.worker and worker_command(application.worker),
    }


def clone(application, folder):
    tag = f"v{application.requirements.split()[0].partition('==')[2]}"
    options = ("--quiet", "--config", "advice.detachedHead=false", "--depth", "1", "--branch", tag)
    return subprocess.call(["git", "clone", *options, application.repository, folder])


def search(name, seeds):
    with tempfile.TemporaryDirectory() as home:
        folder = Path(home, "project")
        if APPLICATIONS[name].repository and (code := clone(APPLICATIONS[name], folder)):
            return {"failure": f"`git clone` exits with {code}"}
        shutil.copytree(HERE / "project", folder, dirs_exist_ok=True)
        variables = environment(APPLICATIONS[name], home)
        for command in (*APPLICATIONS[name].preparation, f"measure.py {name} {seeds}"):
            if code := subprocess.call([sys.executable, *shlex.split(command)], cwd=folder, env=variables):
                return {"failure": f"`python {command}` exits with {code}"}
        return json.loads((folder / "result.json").read_text())


def summary_of(application, result):
    """Return one line about the result, or None if the result is not the expected one."""
    start = f"{application.requirements.split()[0].replace('==', ' ')} ({application.about})"
    if refusal := application.refusal:
        return f"{start} is refused: it {refusal}" if refusal in result["failure"] else None
    if result["failure"]:
        return None
    outcome = "passes" if result["is_deterministic"] else "passes, but is not deterministic"
    return f"{start} {outcome}; {result['seconds']:.1f} CPU seconds per seed"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help=f"some of {', '.join(APPLICATIONS)}")
    parser.add_argument("--seeds", type=int, default=SEEDS)
    options, wrong = parser.parse_args(), []
    if unknown := [name for name in options.names if name not in APPLICATIONS]:
        parser.error(f"{unknown[0]} is not one of {', '.join(APPLICATIONS)}")
    for name in options.names or APPLICATIONS:
        print(f"\n{name}", flush=True)
        summary = summary_of(APPLICATIONS[name], result := search(name, options.seeds))
        print(summary or f"NOT AS EXPECTED: {result['failure'] or 'it passes'}", flush=True)
        if summary is None:
            wrong.append(name)
    return f"not as expected: {', '.join(wrong)}" if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
