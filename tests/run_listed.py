"""Runs one entry of `tests/campaigns.toml` or `bench/benchmarks.toml`, or lists the entries.

    python tests/run_listed.py tests/campaigns.toml soak

An entry has one line `about` it, arguments for `pip install` under `installs`, and `commands`. The
commands run in a shell at the root of the repository, with this Python's programs first on the
PATH. make passes variables such as `ARGS` to them. The first command that fails ends the run.
"""

import os
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).absolute().parents[1]
INSTALL = "python -m pip install --quiet --disable-pip-version-check -c constraints.txt"


def run(entry: dict) -> int:
    installs = [f"{INSTALL} {shlex.join(entry['installs'])}"] if "installs" in entry else []
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
    for command in [*installs, *entry["commands"]]:
        print(command, flush=True)
        if code := subprocess.call(command, shell=True, cwd=ROOT, env=environment):
            return code
    return 0


def main(table: str, name: str = "list") -> int | str:
    entries = tomllib.loads(Path(table).read_text())
    if name in entries:
        return run(entries[name])
    listed = "\n".join(f"  {each:<17} {entry['about']}" for each, entry in entries.items())
    if name != "list":
        return f"{table} has no entry {name!r}. Set RUN to one of these:\n{listed}"
    print(f"Set RUN to one of these:\n{listed}")
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
