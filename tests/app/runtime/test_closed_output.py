"""Programs continue when the reader of their output has ended."""

import os
import subprocess
import sys

import pytest

SCRIPT = """
import sys
from quorker.runtime.closed_output import ignore_closed_output

ignore_closed_output()
sys.stdin.readline()
print("to nobody", flush=True)
sys.stderr.write("to nobody" * 10_000)
sys.stdout.buffer.write(b"bytes")
sys.stdout.flush()
open(sys.argv[1], "w").write("continues")
"""


@pytest.mark.parametrize("options", [[], ["-u"]], ids=["buffered", "unbuffered"])
def test_program_keeps_running_when_the_pipe_of_its_output_is_closed(tmp_path, options):
    reader, writer = os.pipe()
    command = [sys.executable, *options, "-c", SCRIPT, str(tmp_path / "said")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=writer, stderr=writer) as program:
        os.close(writer)
        os.close(reader)
        program.communicate(b"go\n", timeout=60)
    assert program.returncode == 0
    assert (tmp_path / "said").read_text() == "continues"


@pytest.mark.slow
@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="needs /dev/full")
def test_member_runs_although_the_disk_of_its_output_is_full(tmp_path):
    (tmp_path / "tasks.py").write_text("from quorker import App\napp = App('shop')")
    command = [
        sys.executable,
        "-m",
        "quorker",
        "node",
        "tasks:app",
        "--data",
        "data",
        "--listen",
        "127.0.0.1:0",
    ]
    with (
        open("/dev/full", "wb") as full,
        subprocess.Popen(command, cwd=tmp_path, stdout=full, stderr=subprocess.PIPE, text=True) as member,
    ):
        try:
            assert any("(No space left on device): node 1 is up" in line for line in member.stderr)
        finally:
            member.terminate()
        assert "stops on SIGTERM" in member.stderr.read()
