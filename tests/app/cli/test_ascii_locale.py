"""Commands and members under a locale that knows only ASCII, with a configuration file from
Windows."""

import json
import os
import subprocess

import pytest

from quorker_core.errors import EXIT_OK
from quorker_jepsen_like.commands import COMMAND

TASKS = """
from quorker import App

app = App("café")


@app.task
async def greet(name: str) -> str:
    print("möglich")
    return f"grüße an {name}"
"""
ASCII = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}


@pytest.mark.slow
def test_non_ascii_text_is_printed_escaped_in_an_ascii_locale(tmp_path):
    (tmp_path / "tasks.py").write_text(TASKS, encoding="utf-8")
    (tmp_path / "quorker.toml").write_text('[node]\nlisten = "127.0.0.1:0"\n', encoding="utf-8-sig")
    environment = {**os.environ, **ASCII}

    def run(*words):
        command = [*COMMAND, "job", *words, "--address", f"unix:{tmp_path}/data", "--cluster", "café"]
        ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, check=False)
        assert ran.returncode == EXIT_OK, ran.stderr
        return ran.stdout.decode("ascii")

    node = [*COMMAND, "node", "tasks:app", "--data", "data", "--workers", "1"]
    with subprocess.Popen(node, cwd=tmp_path, env=environment, stdout=subprocess.PIPE) as member:
        assert member.stdout.readline().startswith(b"node 1 is up: cluster caf\\xe9, 127.0.0.1:")
        assert r"gr\xfc\xdfe an J\xf6rg" in run(
            "enqueue", "greet", '"Jörg"', "--app", "tasks:app", "--wait", "60"
        )
        assert r"greet('J\xf6rg')" in run("ls")
        assert json.loads(run("ls", "-o", "json"))[0]["args"] == ["Jörg"]
        member.terminate()
        assert member.stdout.readline() == b"m\\xf6glich\n"
