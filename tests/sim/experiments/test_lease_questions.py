"""Questions about leases can be asked: faults find the holder of a job, work and leases may be
long, and all views of a run name its jobs and tokens as its story does."""

import json
import re
from functools import cache

import pytest

from quorker.cli import main
from quorker_core.errors import InvalidInput
from quorker_sim import Host, Hosts, NotTested, Simulation, Workload, run
from quorker_sim.cases.fault_table import OF_CLIENTS
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.long_work import waiting_ns
from quorker_sim.cluster.files.real_processes import obstacles
from quorker_sim.harness.injection import Injection
from quorker_sim.scenario_files.scenario import dump, parse, save
from quorker_sim.stories.diagram import content_of

FREEZE = {"kind": "client-pause", "target": "holder", "at": "1.6s", "for": "1.2s"}
BOTH_STACKS = pytest.mark.parametrize("real", [False, True], ids=["simpy", "real"])


def one_job(*plan, real=False, chaos="3s", **jobs):
    """Return a scenario whose job starts after 1.5 s, and lasts until the faults have ended."""
    work = {"endless": 1.0} if real else {"reliable": True}
    timeouts = {"real": True} if real else {"raft": {"election": "400ms", "heartbeat": "200ms"}}
    return timeouts | {
        "voters": 1,  # More members would only make the runs slower.
        "chaos": chaos,
        "jobs": {"clients": 2, "colocated": 0, "work": "1.5s"} | work | jobs,
        "ops": [{"kind": "enqueue", "node": 1, "at": "1.5s"}],
        "plan": plan,
    }


class Silent(Host):
    """Does nothing."""


class Idle(Workload):
    def request(self, client, draw):
        yield self.cluster.sleep(1)


@cache
def frozen():
    return run(one_job(FREEZE)).check()


@pytest.mark.slow
@BOTH_STACKS
def test_fault_strikes_whichever_client_holds_the_job(real):
    holders = set()
    for seed in range(6):
        finished = run(one_job(FREEZE, real=real), seed).check()
        holder = finished.leases()[0]["client"]
        assert f"Worker {holder} is frozen" in finished.tell()
        holders.add(holder)
        if holders == {1, 2}:
            return
    pytest.fail(f"only the clients {holders} ever held the job")


@pytest.mark.slow
@BOTH_STACKS
def test_fault_without_a_holder_says_that_it_had_no_effect(real):
    scenario = one_job(FREEZE | {"at": "1.2s", "for": "100ms"}, real=real, chaos="1.6s")
    scenario["ops"].insert(0, {"kind": "lock", "node": 2, "at": "1s", "hold": "50ms"})
    finished = run(scenario)
    with pytest.raises(NotTested, match="had no effect: client-pause"):
        finished.check()
    assert "The planned fault `client-pause` has no effect." in finished.tell()


@pytest.mark.parametrize("kind", FaultKind)
def test_only_faults_of_clients_aim_at_the_holder(kind):
    fault = {"kind": kind.value, "target": "holder", "at": "1s", "for": "0s"}
    if kind not in OF_CLIENTS:
        with pytest.raises(InvalidInput, match=r"plan\[0\]"):
            parse(one_job(fault))
        return
    amounts = {"client-clock-rate": 0.01, "client-wall-jump": "1s", "client-cancel": 1}
    scenario = parse(one_job(fault | {"amount": amounts.get(kind, 0)}, real=True))
    assert parse(dump(scenario)).case == scenario.case


@pytest.mark.parametrize(
    ("scenario", "message"),
    [
        (one_job(FREEZE | {"kind": "pause"}), "is a client, which pause cannot strike; use one of: client-"),
        (one_job(FREEZE | {"client": 1}), "contradicts client 1"),
        ({"simulation": "own.py", "plan": [FREEZE]}, "does not know the holder of a job"),
    ],
)
def test_holder_is_refused_where_it_means_nothing(scenario, message):
    with pytest.raises(InvalidInput, match=message):
        parse(scenario)


def test_real_processes_accept_the_holder():
    assert obstacles(parse(one_job(FREEZE))) == {}


def test_host_may_be_called_holder():
    fault = {"kind": "crash", "node": "holder", "at": "1ms", "for": "1ms"}
    assert parse({"simulation": "own.py", "plan": [fault]}).case.plan[0].host == "holder"


@pytest.mark.slow
@BOTH_STACKS
def test_recovery_waits_for_long_work(real):
    finished = run(one_job(real=real, chaos="2s", work="6s") | {"calm": "2s"}).check()
    assert max(lease["to_ms"] for lease in finished.leases()) > 4_000


@pytest.mark.slow
def test_recovery_waits_for_the_long_lease_of_a_worker_that_stays_away():
    scenario = one_job(chaos="2s", clients=3, colocated=3, slots=1, ttl="13s")
    finished = run(scenario | {"voters": 3, "dead_in_calm": 1, "ops": 3 * scenario["ops"]})
    with pytest.raises(NotTested, match="1 job started after its end"):
        finished.check()
    assert finished.leases()[-1]["from_ms"] > 2_000 + 10_000  # `chaos` and `calm`


def test_short_work_and_a_chosen_calm_keep_their_limit():
    assert not waiting_ns(parse(one_job()).case)
    assert not waiting_ns(parse(one_job(ttl="15s") | {"calm": "3s"}).case)


@pytest.mark.parametrize(
    ("kind", "advice"),
    [
        ("network_partition", "did you mean 'isolate' or 'split'"),
        ("clock-skew", "did you mean 'wall-jump' or 'clock-rate'"),
        ("Isolated", "did you mean 'isolate'"),
        ("moth", "one of: crash, "),
    ],
)
def test_unknown_kind_gets_advice_at_every_entrance(kind, advice):
    entrances = (
        lambda: parse({"plan": [{"kind": kind, "at": "1s"}]}),
        lambda: Injection(parse(one_job()).case, kind, 1, "none", 1),
        lambda: Simulation(Hosts(Silent), Idle, faults=[kind]),
    )
    for entrance in entrances:
        with pytest.raises(InvalidInput, match=advice):
            entrance()


def test_tables_have_the_names_of_the_story_beside_the_ids():
    finished, leases = frozen(), frozen().leases()
    told = re.findall(r"Job (\w+) is leased to worker (\d) with token (\d)", finished.tell())
    assert len(told) == 2
    rows = [(each["story_what"], each["client"], each["story_token"]) for each in leases]
    assert rows == [(f"job {job}", int(worker), int(token)) for job, worker, token in told]
    assert finished.table("hold")[0]["story_text"] == "holds job A with token 1"
    assert "job A" in finished.calls()[0]["story_result"]
    key = f"In the story, {leases[0]['what']} is job A, token {leases[0]['token']} is token 1"
    assert key in finished.outline()


@pytest.mark.slow
def test_explanation_says_how_its_ids_and_shortened_tokens_map_to_the_story(tmp_path, capsys):
    save(parse(one_job(FREEZE)), file := tmp_path / "frozen.toml")
    arguments = ["sim", "explain", str(file), "--event", str(frozen().table("hold")[0]["number"])]
    main(arguments)
    *lines, key = capsys.readouterr().out.splitlines()
    assert re.match(r"In the story, \w{13} is job A.* token …\d{7} is token 1", key)
    main([*arguments, "-o", "json"])
    assert json.loads(capsys.readouterr().out)["lines"] == lines


def test_timeline_has_the_sentences_and_names_of_the_story():
    content, story = content_of(frozen().story), frozen().tell()
    sentences = [text for _, text in content["sentences"]]
    assert "Job A has succeeded." in sentences
    assert [text for text in sentences if text not in story] == []
    hold = frozen().table("hold")[0]
    assert content["renamed"][hold["number"]] == "holds job A with token 1"
    assert content["events"]["text"][hold["number"] - 1] == hold["text"]


@pytest.mark.slow
def test_pictures_use_the_names_of_the_story():
    (axes,) = frozen().plot_lease("A").figure.axes
    shown = [label.get_text() for label in axes.texts]
    assert shown[0].endswith(": job A")
    assert {"worker 1", "worker 2", "token 1", "token 2"} <= {*shown}
    for picture in (frozen().plot_members(), frozen().plot_logs(), frozen().plot_calls()):
        words = " ".join(label.get_text() for label in picture.figure.axes[0].texts)
        assert re.search(r"(member|worker) 1", words)
        assert not re.search(r"\b[nc]\d\b", words)
        assert not picture.figure.texts
