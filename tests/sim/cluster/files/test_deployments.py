"""A file with `[cluster]` has production's defaults and an operator's words, and no others."""

import json
import re

import pytest

from quorker.cli import main
from quorker_core.errors import InvalidInput
from quorker_core.jobs.records.limits import DEFAULT_LIMITS
from quorker_core.timing import SHUTDOWN_SECONDS, TIMINGS
from quorker_sim.cases.faults import FOREVER_NS, FaultKind
from quorker_sim.cluster.cases.deployments.faults import links_of, usual_delays
from quorker_sim.cluster.cases.deployments.vocabulary import (
    CHANGES,
    CLUSTER,
    FAULT_KEYS,
    FAULTS,
    OP_KEYS,
    OPS,
    WORDS_FOR_KINDS,
)
from quorker_sim.cluster.cases.operations import OpKind
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.cluster.files.real_processes import left_out, obstacles
from quorker_sim.experiments.playground.page import PlaygroundPage
from quorker_sim.scenario_files.scenario import dump, load, parse, shipped

ZONES = {"zones": ["a", "b", "b"], "workers": 2}
NEEDED = {"delay": "10ms", "by": "-3s", "member": 2, "rate": 0.95, "share": 0.2}


def file(*lines, **cluster):
    lines = [{"at": "1s", **{key.rstrip("_"): value for key, value in line.items()}} for line in lines]
    ops = [line for line in lines if line.get("kind") in OPS]
    return {"cluster": cluster, "ops": ops, "plan": [line for line in lines if line not in ops]}


def case_of(*lines, **cluster):
    return parse(file(*lines, **cluster)).case


@pytest.mark.parametrize("profile", TIMINGS)
def test_defaults_are_those_of_production(profile):
    case, timing = case_of(profile=profile), TIMINGS[profile]
    assert (case.subject.election_timeout_ms, case.subject.jobs.grace_ms) == (
        timing.election_ms,
        1000 * SHUTDOWN_SECONDS,
    )
    assert case.subject.jobs.invisibility_ms == DEFAULT_LIMITS.invisibility_ms
    assert (case.subject.jobs.ttl_ms, case.subject.jobs.colocated) == (TIMINGS["default"].session_ttl_ms, 0)
    assert case_of(profile=profile, embedded=True).subject.jobs.ttl_ms == timing.session_ttl_ms


@pytest.mark.parametrize("word", [*FAULTS, *CHANGES, *(word for word in OPS if word != "set-rule")])
def test_each_word_is_read_and_saved_and_runs_on_real_processes(word):
    keys = ["member", *FAULTS[word].keys] if word in FAULTS else CHANGES[word].keys if word in CHANGES else ()
    keys = () if "task" in keys else keys  # These faults strike all workers by default.
    scenario = parse(file({"kind": word, **{key: NEEDED[key] for key in keys if key in NEEDED}}, **ZONES))
    assert scenario.case.plan or scenario.case.subject.ops
    assert parse(dump(scenario)).case == scenario.case
    refused = ["the fault lossy-link"] if word == "lossy-link" else []
    assert ([*obstacles(scenario)], left_out(scenario)) == (refused, [])


@pytest.mark.parametrize(
    ("scenario", "part"),
    [
        (file(without=["fsync"]), "the key without"),
        (file({"kind": "power-cut", "torn": True}), "the key torn"),
        (file({"kind": "clock-rate", "worker": 1, "rate": 0.8}), "a rate beyond 0.9 to 1.1"),
    ],
)
def test_real_processes_refuse_what_only_the_simulator_can_do(scenario, part):
    assert [*obstacles(parse(scenario))] == [part]
    assert parse(dump(parse(scenario))).case == parse(scenario).case


@pytest.mark.parametrize(
    ("scenario", "problem"),
    [
        (file(without="fsync"), "without: 'fsync' must be a list with some of: pre-vote"),
        (file(without=["prevote"]), "unknown word 'prevote'; did you mean 'pre-vote'"),
        (file({"kind": "clock-rate", "member": 1, "rate": "20%"}), "'20%' must be a number from 0.5 to 2"),
        (file({"kind": "clock-rate", "member": 1, "rate": 1}), "rate: 1 would change no clock"),
        (file({"kind": "lossy-link", "member": 1, "share": 30}), "30 must be a number from 0.001 to 0.5"),
        (file({"kind": "power-cut", "worker": 1, "torn": True}), "only members have a log"),
        (file({"kind": "damaged-disk", "worker": 1}), "strikes only members"),
        (
            file({"kind": "damaged-disk", "member": 1}, {"kind": "lost-disk", "member": 2}),
            "one member in a file",
        ),
        (file({"kind": "add-worker"}, embedded=True), "leave `embedded` out"),
        (file({"kind": "add-worker"}, workers=15), "would add worker 16"),
    ],
)
def test_bad_use_of_a_word_for_teaching_is_refused(scenario, problem):
    with pytest.raises(InvalidInput, match=problem):
        parse(scenario)


def test_added_worker_gets_the_next_number_and_its_zone_and_the_client_stays_last():
    added, cut = {"kind": "add-worker", "zone": "b"}, {"kind": "partition", "zone": "b"}
    case = case_of(added, cut, {"kind": "write"}, zones=["a", "b", "b"])
    assert [fault.group for fault in case.plan] == [("c2",), ("n2", "n3", "c2")]
    assert case.subject.ops[0].node == 3


@pytest.mark.parametrize(
    "line",
    [
        {"kind": "kill", "target": "leader"},
        {"kind": "lossy-link", "share": 0.1},
        {"kind": "deaf", "member": 1},
        {"kind": "enqueue", "work": "1s"},
        {"kind": "write"},
    ],
)
def test_file_that_lacks_the_table_but_uses_its_words_is_told_to_add_it(line):
    lines = {key: value for key, value in file(line).items() if key != "cluster"}
    with pytest.raises(InvalidInput, match=r"add a line `\[cluster\]`"):
        parse(lines)


@pytest.mark.parametrize(("kind", "word"), WORDS_FOR_KINDS.items())
def test_kind_of_a_test_case_is_refused_with_the_word_to_write(kind, word):
    assert word in {*FAULTS, *CHANGES, *OPS}
    assert kind not in {*FAULTS, *CHANGES, *OPS}
    with pytest.raises(InvalidInput, match=f"'{kind}' is a word of files without .*; write '{word}'"):
        case_of({"kind": kind})


def test_fault_without_for_lasts_to_the_end_and_strikes_each_target():
    plan = case_of({"kind": "kill", "member": 1, "worker": [1, 2]}, workers=2).plan
    assert [(each.kind, each.group, each.for_ns) for each in plan] == [
        (FaultKind.CRASH, ("n1",), FOREVER_NS),
        (FaultKind.CLIENT_CRASH, ("c1",), FOREVER_NS),
        (FaultKind.CLIENT_CRASH, ("c2",), FOREVER_NS),
    ]


def test_zones_have_round_trips_and_are_cut_off_with_their_workers():
    case = case_of({"kind": "partition", "zone": "b"}, round_trip={"a": {"b": "30ms"}}, **ZONES)
    delays, (fault,) = usual_delays(case), case.plan
    assert delays["n1", "n2"] == delays["c2", "n1"] == 0.015
    assert {*links_of(fault, fault.group)} == {*delays}
    assert ("n2", "n3") not in delays


def test_replacement_removes_first_and_joins_the_same_zone():
    case = case_of({"kind": "replace-member", "member": 2}, round_trip="30ms", **ZONES)
    assert [(op.kind, op.node) for op in case.subject.ops] == [(OpKind.REMOVE, 2), (OpKind.ADD_MEMBER, 4)]
    assert ("n1", "n4") in usual_delays(case)
    assert ("n3", "n4") not in usual_delays(case)


@pytest.mark.parametrize(
    ("table", "error"),
    [
        (file() | {"chaos": "5s"}, "chaos: this is a setting of the search.*lasts until its work has ended"),
        (file() | {"jobs": {"ttl": "5s"}}, "`workers`, `slots` and `lease` in"),
        (file() | {"steady": True}, "only what a deployment can do"),
        (file() | {"opps": []}, "unknown key 'opps'; did you mean 'ops'"),
        ({"members": 3}, r"unknown key 'members'; write it below a line `\[cluster\]`"),
        ({"Cluster": {}}, r"'Cluster'; did you mean 'cluster'\? allowed: .*found, cluster, seed, plan, ops$"),
        ({"clsuter": {}}, r"'clsuter'; did you mean 'cluster'\? allowed: .*found, cluster, seed, plan, ops$"),
        ({"cluster": 3}, "3 is not a table"),
        (file(member=3), "did you mean 'members'"),
        (file(members=True), "must be a whole number from 1 to"),
        (file(lease="1s"), "lease: '1s' must be from 5s"),
        (file(lease=10), "lease: 10"),
        (file(election_timeout="100ms"), "must be from 400ms"),
        (file(workers=4, embedded=True), "need as many members"),
        (file(zones=["a"]), "a zone for each of the 3 members"),
        (file(zones=["a", "b", "c"], round_trip={"a": {"b": "1ms"}}), "lacks a pair"),
        (file({"kind": "swizzle"}), "belongs to the search"),
        (file({"kind": "kil"}), "did you mean 'kill'"),
        (file({}), "'kind' is missing"),
        (file({"kind": "kill"}), "say whom this kill strikes"),
        (file({"kind": "kill", "member": 4}), "must name members from 1 to 3"),
        (file({"kind": "kill", "member": 1, "target": "leader"}), "contradicts `member`"),
        (file({"kind": "kill", "node": 1}), "unknown key 'node'; .*member"),
        (file({"kind": "kill", "zone": "a"}), "add `zones`"),
        (file({"kind": "full-disk", "worker": 1}), "strikes only members"),
        (file({"kind": "slow-link", "member": 1}), "'delay' is missing"),
        (file({"kind": "partition", "target": "members", "from": "members"}), "nobody on its other side"),
        (file({"kind": "lost-disk", "member": [1, 2]}), "may strike one member"),
        (file({"kind": "lock"}, workers=0), "has workers = 0"),
        (file({"kind": "write", "name": "a\x1b"}), "printable characters"),
    ],
)
def test_mistake_is_refused_with_its_remedy(table, error):
    with pytest.raises(InvalidInput, match=error):
        parse(table)


def test_keys_shows_the_vocabulary_and_the_rest_on_request(capsys):
    assert main(["sim", "keys"]) == 0
    lines = capsys.readouterr().out.splitlines()
    words = {*CLUSTER, *FAULTS, *CHANGES, *OPS, *FAULT_KEYS, *OP_KEYS}
    assert len(lines) <= 80
    assert words <= {*(line.partition(" ")[0] for line in lines), *re.split("[:,] ", lines[-2])}
    assert main(["sim", "keys", "--all"]) == 0
    of_deployments = capsys.readouterr().out.partition("A file without [cluster]")[0]
    assert words <= {line.partition(" ")[0] for line in of_deployments.splitlines()}
    assert main(["sim", "keys", "--output", "json"]) == 0
    assert json.loads(capsys.readouterr().out).keys() == {"notes", "sections", "cluster"}


@pytest.mark.slow
def test_ls_fits_the_deployments_on_one_screen_and_calls_the_other_files_test_cases(capsys):
    names = [path.stem for path in shipped() if isinstance(load(path).case.subject, Deployment)]
    assert main(["sim", "ls"]) == 0
    screen = capsys.readouterr().out
    assert len(screen.splitlines()) < 24
    assert max(map(len, screen.splitlines())) <= 80
    assert re.findall(r"^(\S+)  ", screen, re.MULTILINE) == ["SCENARIO", *names]
    replay, everything = re.findall(r": quorker (.+)", screen)
    assert main(replay.split()) == 0
    assert "Every guarantee held" in capsys.readouterr().out
    assert main(everything.split()) == 0
    tables = capsys.readouterr().out
    assert re.findall(r"^(\S+) +deployment  ", tables, re.MULTILINE) == names
    others = [path.stem for path in shipped() if path.stem not in names]
    assert re.findall(r"^(\S+) +test case  ", tables, re.MULTILINE) == others


def test_playground_says_why_it_cannot_run_a_deployment():
    answer = json.loads(PlaygroundPage().answer(json.dumps(["start_scenario", "[cluster]\nworkers = 2"])))
    assert (
        answer["error"] == "The browser cannot run a file with [cluster], so use `quorker sim replay FILE`."
    )
