"""The two examples that teach the reference implementation run, and the guide shows their code."""

import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest
import trio
import trio.testing

from quorker_core.raft.core import Raft
from quorker_core.raft.effects import Apply, Persist, Send

ROOT = Path(__file__).resolve().parents[3]
CLUSTER = ROOT / "examples/trio_cluster/cluster.py"
DRIVER = ROOT / "examples/smallest_driver/driver.py"
GUIDE = ROOT / "docs/start/trio-cluster.md"


def blocks(language):
    return re.findall(rf"^```{language}\n(.*?)^```$", GUIDE.read_text(), re.MULTILINE | re.DOTALL)


@pytest.mark.slow
def test_cluster_prints_what_its_guide_shows(tmp_path):
    ran = subprocess.run(
        [sys.executable, "-W", "error", CLUSTER],
        cwd=tmp_path, capture_output=True, text=True, check=False, timeout=120,
    )  # fmt: skip
    assert ran.returncode == 0, ran.stderr
    (shown,) = blocks("text")
    assert re.sub(r"\d", "N", ran.stdout) == re.sub(r"\d", "N", shown)
    assert len({*re.findall(r"Member (\d)", ran.stdout)}) == 2
    assert [*tmp_path.iterdir()] == []


def test_guide_shows_the_whole_example():
    _docstring, code = CLUSTER.read_text().split("\n\n", 1)
    assert "\n\n".join(blocks("python")[:3]) == code


def run_driver(driver):
    trio.run(driver["main"], clock=trio.testing.MockClock(autojump_threshold=0))


def test_smallest_driver_applies_one_entry_on_each_member(capsys):
    run_driver(runpy.run_path(DRIVER))
    leader, *applied = capsys.readouterr().out.splitlines()
    assert re.fullmatch(r"member \d leads term 1", leader)
    assert sorted(applied) == [f"member {n} applies entry 2: b'hello'" for n in (1, 2, 3)]


def test_smallest_driver_obeys_the_four_rules(monkeypatch):
    """What each member does, in order, must be exactly what its effects ask for."""
    driver, asked, done = runpy.run_path(DRIVER)["main"].__globals__, {}, {}
    drain, perform, send = Raft.drain, driver["perform"], trio.MemorySendChannel.send

    def note(*event):
        done.setdefault(trio.lowlevel.current_task(), []).append(event)

    def noted_drain(raft):
        effects = drain(raft)
        events = asked.setdefault(trio.lowlevel.current_task(), [])
        for effect in effects:
            match effect:
                case Send():
                    events += [("sent", effect.message), ("performed",)]
                case Persist():
                    events += [("durable", effect.seq), *(("sent", each.message) for each in effect.then)]
                    events += [("performed",), ("persisted", effect.seq)]
                case Apply():
                    events += [("performed",), ("applied", effect.entries[-1].index)]
                case _:
                    events += [("performed",)]
        return effects

    def noting(call, event):
        async def noted(*args):
            await call(*args)
            note(*event(*args))

        return noted

    def reporting(name):
        original = getattr(Raft, name)
        return lambda raft, number: (note(name, number), original(raft, number))

    monkeypatch.setattr(Raft, "drain", noted_drain)
    monkeypatch.setattr(Raft, "persisted", reporting("persisted"))
    monkeypatch.setattr(Raft, "applied", reporting("applied"))
    monkeypatch.setattr(trio.MemorySendChannel, "send", noting(send, lambda _, message: ("sent", message)))
    driver["perform"] = noting(perform, lambda *_: ("performed",))
    driver["write_to_disk"] = noting(driver["write_to_disk"], lambda effect: ("durable", effect.seq))
    run_driver(driver)
    assert len(done) == 3
    for task, events in done.items():  # The end of the program may cancel the last effects.
        assert events == asked[task][: len(events)]
        assert {"sent", "durable", "persisted", "applied"} <= {event[0] for event in events}
