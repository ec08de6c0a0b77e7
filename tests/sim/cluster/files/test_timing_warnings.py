"""A scenario warns where its answer is not that of a real cluster."""

import pytest

from quorker.cli import main
from quorker_core.timing import SHUTDOWN_SECONDS
from quorker_sim import SimulationWarning, run
from quorker_sim.scenario_files.scenario import parse
from quorker_sim.scenario_files.untested import mistakes_in

JOBS = {"clients": 1, "reliable": True, "work": "1s"}
REAL = {"real": True, "timing": "fast", "voters": 1, "jobs": JOBS}
SLOW = {"kind": "disk-slow", "at": "1s", "for": "1s", "amount": 4}


def test_slow_disk_that_is_still_too_fast_is_a_mistake():
    assert "syncs its log in no time" in str(mistakes_in(parse(REAL | {"plan": [SLOW]})))


def test_disk_that_is_too_fast_to_take_time_warns_only_on_the_stack_engine_with_timing():
    keys = {"disk": {"median": "500us"}}
    with pytest.warns(SimulationWarning, match="syncs its log in no time"):
        parse(REAL | keys)
    parse(REAL | keys | {"disk": {"median": "1ms"}})
    parse(REAL | keys | {"real": False})
    parse(REAL | keys | {"timing": ""})


def test_stop_warns_of_the_short_shutdown_timeout_and_its_remedy_saves_the_job():
    ops, plan = [{"kind": "enqueue", "node": 1, "at": "1s"}], [{"kind": "stop", "at": "1.5s", "for": "2s"}]
    scenario, grace = REAL | {"chaos": "5s", "ops": ops, "plan": plan}, f"{SHUTDOWN_SECONDS:g}s"
    with pytest.warns(SimulationWarning, match=f'set grace = "{grace}"'):
        parse(scenario)
    assert len(run(scenario | {"jobs": JOBS | {"grace": grace}}).check().leases()) == 1


def test_replay_and_story_warn_of_a_job_that_is_cut_short(tmp_path, capsys):
    (file := tmp_path / "mine.toml").write_text("""
        voters = 1
        jobs = { clients = 1, slots = 1, reliable = true, work = "1s" }
        ops = [{ kind = "send", node = 1, at = "500ms", count = 2 }]
    """)
    main(["sim", "replay", str(file)])
    assert "1 job started after its end" in capsys.readouterr().err
    assert "A job starts after the end of `chaos`" in run(file).tell()


def test_amount_of_a_wipe_is_a_mistake_unless_it_has_an_effect():
    wipe = {"kind": "wipe", "at": "1s", "for": "1s"}
    assert mistakes_in(parse({"real": True, "jobs": JOBS, "plan": [wipe | {"amount": 1}]})) == []
    for real, amount in ((False, 1), (True, 2)):
        scenario = parse({"real": real, "jobs": JOBS, "plan": [wipe | {"amount": amount}]})
        assert "amount: this key has no effect" in str(mistakes_in(scenario))
