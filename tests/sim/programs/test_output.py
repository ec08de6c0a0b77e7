"""What a named program prints goes into the story, and changes nothing in the run."""

import mmap
import os
import re
import tempfile
from itertools import count
from pathlib import Path

import pytest

from tests.sim.programs.running import run_call, run_script

PROGRAM = """
import os, sys, time
from pathlib import Path

print("banner", Path("varies").read_text(), file=sys.__stdout__)
time.sleep(0.01)
print("print", Path("varies").read_text())
print("stdout", file=sys.__stdout__)
print("stderr \\x1b[2J", file=sys.__stderr__)
assert os.write(sys.__stdout__.fileno(), b"one\\n\\ntwo\\n") == 9
os.write(2, b"three")
for stream in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__):
    assert (stream.mode, stream.buffer.mode) == ("w", "wb")
"""


@pytest.fixture
def run(tmp_path, monkeypatch):
    def script(cluster, client):
        yield client.call(int)

    monkeypatch.chdir(tmp_path)
    for name, text in {"main.py": PROGRAM, "varies": "1"}.items():
        Path(name).write_text(text)
    return run_script(script, {"web": "main.py"}).check()


def test_each_way_to_print_reaches_the_story_as_plain_text_and_not_the_console(capfd, run):
    printed = [each for each in run.story.events if each.text.startswith("prints: ")]
    texts = [each.text.removeprefix("prints: ") for each in printed]
    assert texts == ["banner 1", "print 1", "stdout", "stderr \\x1b[2J", "one", "two", "three"]
    assert [each.text for each in printed if not each.details.get("outlined")] == ["prints: banner 1"]
    assert all(each.text in run.outline(full=True) for each in printed)
    assert capfd.readouterr() == ("", "")


def test_output_that_varies_leaves_a_run_deterministic(run):
    Path("varies").write_text("22")
    assert run.repeated().violation is None


def test_banner_is_not_blamed_for_a_difference_between_runs(run, monkeypatch):
    monkeypatch.setattr(os, "starts", count(), raising=False)
    Path("main.py").write_text(
        "import os\nprint(number := next(os.starts))\nwith open('/data/n', 'w') as file: print(number, file=file)"
    )
    assert re.search("one run has `[^`]* web writes", str(run.repeated().violation))


def map_a_file():
    with tempfile.TemporaryFile() as file:
        mmap.mmap(file.fileno(), 1)


@pytest.mark.parametrize("call", [lambda: os.fork(), map_a_file])  # The run replaces it.
def test_refusal_of_what_workers_do_names_a_section_of_the_manual(call):
    heading, page = re.search(r'see "(.+)" in (\S+)', str(run_call(call).violation)).groups()
    assert f"# {heading}\n" in (Path(__file__).parents[3] / page).read_text()


def test_refusal_of_mmap_names_the_setting_of_prometheus(monkeypatch, tmp_path):
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    assert "do not set PROMETHEUS_MULTIPROC_DIR" in str(run_call(map_a_file).violation)
