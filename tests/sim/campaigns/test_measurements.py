"""The campaigns that measure the simulator, and `quorker sim fuzz --require-functions`."""

import json
from dataclasses import replace

import pytest

from quorker.cli import main as quorker
from quorker_sim.campaigns.__main__ import main
from quorker_sim.campaigns.measurements import score
from quorker_sim.campaigns.score.mutations import generate
from quorker_sim.campaigns.score.runs_of_verify import runs_of_verify
from quorker_sim.verification.functions import function_probe


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_sim_score_detects_generated_bugs_in_the_raft_log(capsys, monkeypatch):
    monkeypatch.setattr("quorker_sim.campaigns.score.measure.RAFT_RUNS", 2)
    names = [
        each.name
        for each in generate(("raft/log.py",))
        if each.function == "term_at" and each.change.endswith("True")
    ]
    options = f"--only {','.join(names)} --profile short --seeds 1 --jobs 1 -o json"
    assert main(["score", *options.split()]) == 0
    document = json.loads(capsys.readouterr().out)
    assert len(document["mutants"]) == sum(document["verdicts"].values()) == len(names)
    assert document["shares"]["changed a run"]["detected"] > 0


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_runs_of_verify_detect_generated_bugs_in_the_transport_and_the_worker(capsys, monkeypatch):
    few = [replace(each, seeds=each.seeds[:1]) for each in runs_of_verify() if each.source == "real"]
    monkeypatch.setitem(score.__globals__, "runs_of_verify", lambda: few)
    files = ("transport/member/log_writer.py", "app/worker/worker.py")
    dropped = ("`self._replica.persisted(", "`nursery.start_soon(self._receive)")
    names = [each.name for each in generate(files, files) if each.change.startswith(dropped)]
    assert main(["score", "--verify", "--only", ",".join(names), "--jobs", "1", "-o", "json"]) == 0
    mutants = json.loads(capsys.readouterr().out)["mutants"]
    detected = [each["name"] for each in mutants if each["verdict"].startswith(("found", "crashed"))]
    assert {name.partition(":")[0] for name in detected} == {*files}


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ("--verify --seeds 2", "leave out --profile and --seeds"),
        ("--sample 0", "--sample is 0"),
        ("--runs 0", "--runs is 0"),
        ("--profile none", "--profile 'none' does not exist"),
        ("--only raft/log.py,nowhere", "--only 'nowhere' matches no mutant"),
    ],
)
def test_bad_option_is_refused(capsys, options, text):
    assert main(["score", *options.split()]) == 2
    assert text in capsys.readouterr().err


@pytest.mark.slow
def test_campaign_fails_if_too_few_functions_ran(capsys, tmp_path):
    options = ["--seeds", "1", "--jobs", "1", "--require-functions", "--failures", str(tmp_path)]
    assert quorker(["sim", "fuzz", *options]) == 1
    lines = capsys.readouterr().out.splitlines()
    missing = [line.removeprefix("never ran: ") for line in lines if line.startswith("never ran: ")]
    assert "jobs/kernel/store.py:KernelStore.apply" in missing
    assert "raft/log.py:RaftLog.term_at" not in missing
    assert not function_probe().is_below_floor(function_probe().names - {*missing[:100]})


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_runs_without_a_job_store_miss_the_line_coverage_goals(capsys):
    assert main(["lines", "--profile", "short", "--seeds", "1", "--jobs", "1", "-o", "json"]) == 1
    shares = {each["package"]: each["percent"] for each in json.loads(capsys.readouterr().out)}
    assert 0 == shares["quorker.durable"] < shares["quorker_core"] < 90


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_sim_decisions_lists_the_conditions_that_one_run_leaves_undecided(capsys, monkeypatch):
    monkeypatch.setattr("quorker_sim.campaigns.score.decisions.STORE_RUNS", 1)
    options = "--only jobs/kernel/ --profile store --seeds 1 --jobs 1 -o json"
    assert main(["decisions", *options.split()]) == 1
    document = json.loads(capsys.readouterr().out)
    (part,) = document["parts"]
    assert 0 < part["decided"] == part["conditions"] - len(document["undecided"])
    assert document["below_floor"] == ["jobs/"]


@pytest.mark.slow
@pytest.mark.parametrize(("options", "below"), [([], ["raft/", "the rest"]), (["--seeds", "1"], [])])
def test_each_part_has_a_floor_for_the_default_seeds(capsys, monkeypatch, options, below):
    def undecided(watched, *_):
        return [each for each in watched if each.file.startswith(("raft/", "history/"))]

    monkeypatch.setattr("quorker_sim.campaigns.measurements.undecided", undecided)
    assert main(["decisions", "-o", "json", *options]) == bool(below)
    assert json.loads(capsys.readouterr().out)["below_floor"] == below
