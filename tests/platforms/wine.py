"""Runs what the manual promises for Windows on a Windows build of Python, under Wine.

It needs Debian's packages `wine` and `wine64`, and the folder of that Python, for example from

    micromamba create -p FOLDER --platform win-64 -c conda-forge python=3.15

It follows the simulator's tutorial, and runs `tour.py` with a member on Linux. trio does not start
under Wine 8, which lacks a socket call for one of its checks. So this campaign turns that check off
in its own copy of trio.
"""

import argparse
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.platforms import tour
from tests.support.manual import ROOT, assert_excerpt, blocks_of

PACKAGES = (f"{ROOT}[celery,dashboard,dramatiq,sim]", "pytest")
ONLY_ON_WINDOWS = ("cffi", "colorama", "tzdata")  # pip reads the markers of dependencies as on Linux.
SETTINGS = {
    "COLUMNS": "81",  # On Windows, pytest's rules leave the last column empty.
    "PYTHONDONTWRITEBYTECODE": "",
    "WINEDEBUG": "-all",
    # Wine installs no .NET or browser, and opens no debugger. Python asks WMI for the version of
    # Windows, which can crash under Wine.
    "WINEDLLOVERRIDES": "mscoree,mshtml,wbemprox,winedbg.exe=",
}
BROKEN = 'breaks the guarantee "News"'
WITH_THE_BUG = {
    "quorker sim replay lost-news.toml": BROKEN,
    "quorker sim shrink lost-news.toml --to 'Grüße/the smallest.toml'": "written: Grüße",
    "quorker sim explain 'Grüße/the smallest.toml'": BROKEN,
    "quorker sim html lost-news.toml": ".html",
    "quorker sim test test_broadcast.py --jobs 2": "seed 1 breaks News",
}
"""These commands follow the tutorial's failing search. Each prints its text, and exits with 1."""


def installed(folder, version):
    """Install this checkout and its dependencies for Windows, and return their folder."""
    target = folder / "site-packages"
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "-c", ROOT / "constraints.txt"]
    system = ["--platform", "win_amd64", "--python-version", version, "--only-binary", ":all:"]
    subprocess.check_call([*pip, *system, "--target", target, *PACKAGES, *ONLY_ON_WINDOWS])
    return target


def let_trio_start(packages):
    """trio asks for two handles of a socket, and checks that they are equal. Wine has only one."""
    file = packages / "trio/_core/_io_windows.py"
    file.write_bytes(file.read_bytes().replace(b".SIO_BSP_HANDLE_SELECT", b".SIO_BASE_HANDLE"))


class Windows:
    """Runs the commands `python` and `quorker` in a new installation of Wine."""

    def __init__(self, python, folder):
        self.python = python
        self.project = folder / "project"
        (self.project / "Grüße").mkdir(parents=True)
        self.variables = os.environ | SETTINGS | {"WINEPREFIX": str(folder / "wine")}
        # Wine's services would otherwise keep the pipes of the first command open.
        silent = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        subprocess.check_call(["wineboot"], env=self.variables, **silent)
        version = self.run("python -c 'import sysconfig; print(sysconfig.get_python_version())'")
        packages = installed(folder, version.strip())
        let_trio_start(packages)
        self.variables["PYTHONPATH"] = f"Z:{packages}"

    def run(self, command, code=0):
        """Return what a command prints, and check its exit code."""
        print(f"$ {command}", flush=True)
        words = shlex.split(re.sub("^quorker ", "python -m quorker ", command))
        ran = subprocess.run(
            ["wine", self.python, *words[1:]],
            cwd=self.project,
            env=self.variables,
            input="",
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            encoding="utf-8",
            check=False,
        )
        print(ran.stdout, flush=True)
        assert ran.returncode == code, f"the exit code is {ran.returncode} instead of {code}"
        return ran.stdout


def play(windows, console, code):
    """Each command of a block must print the words that the manual shows."""
    for shown in re.split(r"^\$ ", console, flags=re.MULTILINE)[1:]:
        command, _, lines = shown.partition("\n")
        if command.startswith("quorker sim test"):
            command += " --shrink-time 1h"  # Otherwise, a busy machine would tell another story.
        printed = windows.run(command, code)
        assert printed.split() == lines.split(), f"the manual shows\n{lines}"


def follow_tutorial(windows):
    blocks = blocks_of("simulate/tutorial.md")
    test, naive, fixed, regression = (each.text for each in blocks if each.language == "python")
    *failing, passing = (each.text for each in blocks if each.language == "console")
    (windows.project / "test_broadcast.py").write_text(test)
    (windows.project / "broadcast.py").write_text(naive)
    for console in failing:
        play(windows, console, code=1)
    for command, text in WITH_THE_BUG.items():
        assert text in windows.run(command, code=1), f"the output lacks {text!r}"
    (windows.project / "broadcast.py").write_text(fixed)
    (windows.project / "test_regressions.py").write_text(regression)
    play(windows, passing, code=0)


def replay_as_on_linux(windows):
    replay = "-m quorker sim replay figure-8"
    here = subprocess.check_output([sys.executable, *replay.split()], text=True)
    assert_excerpt(here, windows.run(f"python {replay}"))


def take_tour(windows, data):
    secret = data.with_name("key")
    secret.write_text(os.urandom(16).hex())
    with tour.app.node(data, listen="127.0.0.1:0", secret=secret, workers=1) as node:
        windows.run(shlex.join(["python", tour.__file__, node.address, str(secret)]))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", type=Path, help="the folder that has python.exe")
    python = parser.parse_args().folder.absolute() / "python.exe"
    if not python.exists():
        parser.error(f"{python} does not exist: name the folder of a Windows build of Python")
    if not shutil.which("wine"):
        parser.error("wine is not on the PATH: install the packages wine and wine64")
    with tempfile.TemporaryDirectory() as folder:
        windows = Windows(python, Path(folder))
        follow_tutorial(windows)
        replay_as_on_linux(windows)
        take_tour(windows, Path(folder, "member"))
        subprocess.check_call(["wineserver", "--wait"], env=windows.variables)  # It writes as it ends.
    print("Every step has passed under Wine.")


if __name__ == "__main__":
    main()
