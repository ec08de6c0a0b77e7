"""Runs the commands of simulate/tutorial.md, and writes their output into the page.

Run `python docs/make_tutorial_output.py`, and then check the text beside each output.
"""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

PAGE = Path(__file__).resolve().parent / "simulate/tutorial.md"
BLOCK = re.compile(r"^```(python|console)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
PROGRESS = re.compile(r"^no failure up to seed .*\n", re.MULTILINE)  # Slow machines print these lines.


def played(block: re.Match[str], folder: Path) -> str:
    """Write the file of a block, or return the block with today's output."""
    if block[1] == "python":
        (folder / block[2].partition("\n")[0].removeprefix("# ")).write_text(block[2])
        return block[0]
    commands = re.findall(r"^\$ (.*)", block[2], re.MULTILINE)
    session = "".join(f"$ {each}\n{output_of(each, folder)}" for each in commands)
    return f"```console\n{session}```"


def output_of(command: str, folder: Path) -> str:
    words = [sys.executable, "-B", "-m", *command.removeprefix("python -m ").split()]
    done = subprocess.run(
        words, cwd=folder, env=os.environ | {"COLUMNS": "80"}, text=True, check=False,
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
    )  # fmt: skip
    return PROGRESS.sub("", done.stdout)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        PAGE.write_text(BLOCK.sub(lambda block: played(block, Path(name)), PAGE.read_text()))
