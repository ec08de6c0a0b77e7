"""Scenario files: each mistake has an exact message, and each valid file survives rewriting."""

import ast
from dataclasses import replace
from importlib import import_module
from pathlib import Path

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import OpKind
from quorker_sim.cluster.cases.oracle_names import ORACLES
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnCore
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.cluster.files.key_listing import sections
from quorker_sim.cluster.generators.cases import Profile
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.case_codec import slots_of
from quorker_sim.scenario_files.heading import Expect, ExpectedOutcome, Heading
from quorker_sim.scenario_files.scenario import Scenario, dump, find, judge, load, parse, unreached
from quorker_sim.workloads.profiles import PROFILES, expand
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import Violation

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]
FAULT = '[[plan]]\nat="1ms"\nfor="1ms"\n'
ASKED_OF_MEMBER = 'spares=1\n[[ops]]\nat="1ms"\nnode=4\n'
ASKED = '[jobs]\n[[ops]]\nat="1ms"\nkind="enqueue"\nnode=1\n'


def test_scenario_file_sets_the_cluster_network_clocks_and_faults_of_a_run() -> None:
    scenario = parse(
        """
        name = "two faults"
        sometimes = ["fault isolate"]
        voters = 5
        chaos = "1.5s"
        jobs = {}
        network = { loss = 0.02, median = "250us" }
        clocks = [{ rate = -0.02 }, {}, {}, {}, { wall_offset = "-10m" }]
        [[plan]]
        at = "1s"
        kind = "split"
        for = "400ms"
        amount = [1, 2]
        [[plan]]
        at = "400ms"
        kind = "wall-jump"
        for = "0s"
        amount = "-30s"
        """
    )
    case = scenario.case
    assert (scenario.name, scenario.sometimes, case.subject.voters, case.chaos_ns) == (
        "two faults",
        ("fault isolate",),
        5,
        1_500 * MS,
    )
    assert (case.network.loss_ppm, case.network.median_ns) == (20_000, 250_000)
    assert (case.clocks[0].rate_ppm, case.clocks[4].wall_offset_ms) == (-20_000, -600_000)
    assert [(fault.kind, fault.at_ns, fault.amount) for fault in case.plan] == [
        (FaultKind.WALL_JUMP, 400 * MS, -30_000),
        (FaultKind.SPLIT, SECOND, 0b110),
    ]


def test_repeated_item_expands_in_order_of_time() -> None:
    case = parse(
        """
        [[ops]]
        at = "100ms"
        every = "20ms"
        times = 3
        kind = "propose"
        node = 0
        [[ops]]
        at = "110ms"
        kind = "read"
        node = 2
        """
    ).case
    assert [(op.at_ns // MS, op.kind) for op in case.subject.ops] == [
        (100, OpKind.PROPOSE),
        (110, OpKind.READ),
        (120, OpKind.PROPOSE),
        (140, OpKind.PROPOSE),
    ]


@pytest.mark.parametrize("profile", PROFILES.values(), ids=lambda profile: profile.name)
@pytest.mark.filterwarnings(r"ignore:scenario\.plan")  # Drawn faults overlap, and outlast the chaos phase.
def test_generated_scenario_is_unchanged_after_writing_and_parsing(profile: Profile) -> None:
    for seed in range(20):
        scenario = Scenario(
            f"seed-{seed}",
            expand(seed, profile),
            'What "it" does:\nlines, \\ and \u00e9.\n',
            3,
            Expect(ExpectedOutcome.PASS, "liveness", "read-without-a-round"),
            ("fault crash",),
        )
        assert parse(dump(scenario)) == scenario


@pytest.mark.parametrize(
    "text",
    [
        "voters = 3\nseed = 7\n[seeds]\ncount = 2",
        "voters = 3\n[seeds]\nfirst = 7\ncount = 2",
        "voters = 3\nseed = 7\n[seeds]\nfirst = 7\ncount = 2",
    ],
)
def test_first_seed_can_be_given_under_two_keys(text: str) -> None:
    """Every command must honor both keys."""
    scenario = parse(text)
    assert scenario.case.seed == 7
    assert [case.seed for case in scenario.cases()] == [7, 8]


def test_job_store_with_default_settings_survives_writing_and_reading() -> None:
    scenario = Scenario("plain", Case(JobsOnCore(), seed=0))
    assert parse(dump(scenario)).case.subject.jobs == JobsKnobs()


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("votters = 3", r"unknown key 'votters'; did you mean 'voters'\? allowed: name, .*, voters, "),
        ('[network]\nloss = "2%"', r"network.loss: '2%' is not a fraction; write a number such as 0.02"),
        ("[network]\nloss = 1.5", r"network.loss: 1.5 is not a chance; write a fraction from 0 to 1"),
        ('[network]\nlatency = "slow"', r"network.latency: 'slow' is not allowed; one of: constant, expo"),
        ("[network]\nlosses = 1", r"network: unknown key 'losses'; allowed: latency, median, loss, "),
        ("chaos = 3", r"chaos: 3 is not a duration; write one such as"),
        ('chaos = "0s"', r"chaos: 0s must be from 1ns to 3600s"),
        ("voters = 17", r"voters: 17 must be from 1 to 16"),
        ("voters = true", r"voters: True is not a whole number"),
        ("spares = 99", r"spares: 99 must be from 0 to 13"),
        ("dead_in_calm = 2", r"dead_in_calm: 2 must leave a majority of 3"),
        ("voters = 2\nsteady = true", r"steady: needs 3 voters or more that stay the same"),
        ("dead_in_calm = 1\nsteady = true", r"steady: needs all members; leave dead_in_calm out"),
        ("steady = true\n[raft]\npre_vote = false", r"steady: needs raft.pre_vote and raft.check_quorum: without"),
        ("thorough = 1", r"thorough: 1 is not true or false"),
        ("clocks = [{}]", r"clocks: 1 clocks for 3 nodes; give each one, or none"),
        ("clocks = [{ rate = 0.2 }, {}, {}]", r"clocks\[0\].rate: 0.2 must be from -0.09 to 0.09"),
        ("plan = 3", r"plan: 3 is not a list"),
        ("[[plan]]", r"plan\[0\]: 'at' is missing"),
        ('[[plan]]\nat="1ms"\nfor="1ms"\nkind="crush"', r"plan\[0\].kind: 'crush' is not allowed; did you mean 'crash'"),
        ('[[plan]]\nat="1ms"\nfor="1ms"\nkind="crash"\nnode=4', r"plan\[0\].node: 4 must be one of the nodes 1 to 3"),
        ('[[plan]]\nat="-1ms"\nfor="1ms"\nkind="crash"', r"plan\[0\].at: it and `for` must not be negative"),
        ('[[plan]]\nat="1ms"\nfor="1ms"\nkind="split"\namount=3', r"plan\[0\].amount: 3 is not a group of nodes"),
        ('[[plan]]\nat="1ms"\nfor="1ms"\nkind="disk-slow"', r"plan\[0\].amount: 0 must be how many times slower"),
        ('[[plan]]\nat="1ms"\nfor="1ms"\nkind="clock-rate"\namount=0.5', r"plan\[0\].amount: must be within 0.09"),
        (FAULT + 'kind="clock-rate"\namount=0.9', r"plan\[0\].amount: must be within 0.09 of 0, and is 0.9"),
        ('[jobs]\n' + FAULT + 'kind="client-clock-rate"\namount=-0.9', r"plan\[0\].amount: must be within 0.09 of 0"),
        (FAULT + 'kind="file-rot"', r"plan\[0\].kind: file-rot strikes files only; add disk.files = true"),
        ('spares=1\ndisk={files=true}\n' + FAULT + 'kind="wipe"', r"plan\[0\].kind: wipe strikes no files where the"),
        (FAULT + 'kind="client-crash"', r"plan\[0\].kind: client-crash is about clients of a job store; add \[jobs\]"),
        (FAULT + 'kind="line-reset"', r"plan\[0\].kind: line-reset is about clients of a job store; add \[jobs\]"),
        ('chaos="1s"\n[[plan]]\nat="2s"\nfor="1ms"\nkind="crash"', r"plan\[0\].at: 2s is after the chaos of 1s; strike earlier, or"),
        (FAULT + 'kind="crash"\npeer=2', r"plan\[0\].peer: only link and slow-pair have one; leave it out"),
        (FAULT + 'kind="link"\npeer=4', r"plan\[0\].peer: 4 must be one of the nodes 1 to 3"),
        (FAULT + 'kind="link"\npeer=1', r"plan\[0\].peer: 1 is the target itself; name another node"),
        (FAULT + 'kind="split"', r"plan\[0\].amount: all nodes are on one side; name those of one of two, such as \[1\]"),
        (FAULT + 'kind="bridge"\namount=[1, 2, 3]', r"plan\[0\].amount: all nodes are on one side"),
        (FAULT + 'kind="split"\namount=[1, 9]', r"plan\[0\].amount: 9 must be one of the nodes 1 to 3"),
        ('voters=1\n' + FAULT + 'kind="isolate"', r"plan\[0\].kind: isolate takes 2 nodes, and there are 1"),
        (FAULT + 'kind="wall-jump"\namount="1m"', r"plan\[0\].kind: wall-jump changes nothing for Raft, which looks at"),
        (FAULT + 'kind="filter"\namount="Letter"', r"plan\[0\].amount: 'Letter' is not a kind of message; one of: App"),
        (FAULT + 'kind="slow-node"\namount=3', r"plan\[0\].amount: 3 is not a duration"),
        ("[jobs]\nmax_lost_deliveries = 0", r"jobs.max_lost_deliveries: 0 must be from 1 to 1000"),
        (ASKED.replace("enqueue", "lock") + 'lock_name="a"', r"ops\[0\].lock_name: .* \[cluster\], where its key is `name`"),
        (ASKED + 'queue="a"', r"ops\[0\].queue: 'a' is not allowed; one of: default, other"),
        (ASKED + 'amount={prio=1}', r"ops\[0\]: unknown key 'prio'; allowed: at, kind, node, queue, "),
        (ASKED + 'count=1', r"ops\[0\]: unknown key 'count'; allowed: at, kind, node, queue, "),
        (ASKED + "amount=-1", r"ops\[0\].amount: -1 must be from 0 to 4294967296"),
        (ASKED + 'amount="1"', r"ops\[0\].amount: '1' is not a whole number"),
        ('[[traps]]\npoint="voted"\nnth=0\nfor="1ms"', r"traps\[0\].nth: 0 must be at least 1"),
        ('[[ops]]\nat="1ms"\nkind="enqueue"\nnode=1', r"ops\[0\].kind: enqueue is for clients of a job store; add"),
        ('[[ops]]\nat="1ms"\nkind="read"\nnode=7', r"ops\[0\].node: 7 must be one of the nodes 1 to 3, or 0"),
        ('[jobs]\n[[ops]]\nat="1ms"\nkind="read"\nnode=1', r"ops\[0\].kind: read is for bare members; leave \[jobs\]"),
        ('[jobs]\n[[ops]]\nat="1ms"\nkind="enqueue"\nnode=9', r"ops\[0\].node: 9 must be one of the clients 1 to 3"),
        ('[[ops]]\nat="1ms"\nkind="read"\nnode=1\nevery="1ms"', r"ops\[0\].times: must be from 1 to"),
        ('[[ops]]\nat="1ms"\nkind="read"\nnode=1\ntimes=3', r"ops\[0\].every: `times` needs `every`"),
        ('[[ops]]\nat="1ms"\nkind="read"\nnode=1\nevery=1\ntimes=2', r"ops\[0\].every: 1, with an `at` of '1ms', is no"),
        ("[jobs]\nclients = 0", r"jobs.clients: 0 must be from 1 to 16"),
        ("[jobs]\nhoused = 4", r"jobs.colocated: 4 must be from 0 to 3, as there are"),
        ('[raft]\nelection = "5s"', r"calm: 10s is too short to elect a leader; raft.election = 5s needs 25s"),
        ('[raft]\nelection = "10ms"', r"raft.heartbeat: 12ms must be below raft.election, 10ms"),
        ("[expect]\noutcome = 'maybe'", r"expect.outcome: 'maybe' is not allowed; one of: pass, violation"),
        ("[expect]\noutcome = 'violation'", r"expect: a violation needs the oracle that sees it"),
        ("[expect]\noracle = 'liveness'", r"expect: an oracle goes with outcome = \"violation\" or a mutant"),
        ("[expect]\nmutant = 'read-without-a-round'", r"expect: .* and a mutant with an oracle"),
        (
            "[expect]\noutcome = 'violation'\noracle = 'liveness'\nmutant = 'read-without-a-round'",
            r"expect: a mutant goes with outcome = \"pass\"",
        ),
        ("[expect]\noutcome = 'violation'\noracle = 'luck'", r"expect.oracle: 'luck' is not allowed; one of: elec"),
        ("seed = 3\n[seeds]\nfirst = 7", r"seeds.first: 7 differs from `seed`, 3"),
        ("seed = 3\n[seeds]\nfirst = 0", r"seeds.first: 0 differs from `seed`, 3"),
        ('[network]\nmedian = "-1ms"', r"network.median: -1ms must be from 0s to 10s"),
        ("[network]\nbytes_per_s = -1", r"network.bytes_per_s: -1 must be from 0 to \d+"),
        ('[disk]\nmedian = "-1ms"', r"disk.median: -1ms must be from 0s to 10s"),
        ("[disk]\ngrouped_max = 0", r"disk.grouped_max: 0 must be from 1 to \d+"),
        ("[disk]\nsegment_bytes = 1025", r"disk.segment_bytes: 1025 must be a multiple of 512"),
        ("[machine]\nsnapshot_every = -1", r"machine.snapshot_every: -1 must be from 0 to \d+"),
        ("[raft]\nmax_inflight_messages = 0", r"raft.max_inflight_messages: 0 must be from 1 to \d+"),
        ('[jobs]\nttl = "0s"', r"jobs.ttl: 0s must be from 1s to 3600s"),
        ("[jobs]\nslots = -1", r"jobs.slots: -1 must be from 1 to 1024"),
        (ASKED_OF_MEMBER + 'kind="propose"\ncount=-3', r"ops\[0\].count: -3 must be from 1 to 1000"),
        (ASKED_OF_MEMBER + 'kind="swap"\namount=99', r"ops\[0\].replaces: 99 must be from 1 to 4"),
        (ASKED_OF_MEMBER.replace("4", "0") + 'kind="remove"', r"ops\[0\].node: 0 must be one of the nodes 1 to 4"),
        (
            'chaos="400ms"\n[[ops]]\nat="5s"\nkind="propose"\nnode=0',
            r"ops\[0\].at: 5s is after the chaos of 400ms; ask earlier, or make `chaos` longer",
        ),
        (FAULT + 'kind="throttle"\namount=-1', r"plan\[0\].amount: -1 must not be negative"),
        ('sometimes = ["fault crsh"]', r"sometimes: no run can come to 'fault crsh'; near to it: .*fault crash"),
        ("[seeds]\ncount = 0", r"seeds.count: 0 must be from 1 to 10000"),
        ("sometimes = 'x'", r"sometimes: 'x' is not a list"),
        ("name = ", r"not TOML: "),
        ("seed = -3", r"seed: -3 must be from 0 to \d+"),
        ("", r"this scenario tests nothing: add `\[\[plan\]\]`"),
        ('name = "x"\nseed = 3\n[seeds]\ncount = 2', r"this scenario tests nothing: "),
    ],
)  # fmt: skip
def test_error_for_an_invalid_scenario_names_the_mistake_and_the_allowed_values(
    text: str, complaint: str
) -> None:
    """This includes faults that cannot strike, such as a split with all members on one side.

    They were a tenth of all drawn faults, and counted as coverage.
    """
    with pytest.raises(InvalidInput, match=rf"^f.toml[.:] ?{complaint}"):
        parse(text, "f.toml")


def test_file_is_found_by_path_or_by_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    mine = tmp_path / "mine.toml"
    mine.write_text('name = "mine"\nvoters = 3')
    assert load("mine.toml").name == load(mine).name == "mine"
    assert load("partition-leader").name == load("partition-leader.toml").name == "partition-leader"
    with pytest.raises(InvalidInput, match=r"nowhere: no such file, and no shipped scenario of that name"):
        find("nowhere")


def test_unreadable_file_is_reported(tmp_path: Path) -> None:
    (tmp_path / "bad.toml").write_bytes(b"name = '\xff'")
    with pytest.raises(
        InvalidInput, match=r"bad.toml: byte 8 is not valid UTF-8.* `quorker sim replay-recording`"
    ):
        load(tmp_path / "bad.toml")


def test_outcome_of_a_run_is_compared_with_the_outcome_that_its_scenario_expects() -> None:
    passing = Scenario("s", Case(BareRaft(), seed=0, chaos_ns=200 * MS))
    report = run_case(passing.case)
    broken = replace(report, violation=Violation("liveness", "stuck"))
    failing = replace(passing, expect=Expect(ExpectedOutcome.VIOLATION, "liveness"))
    other = replace(passing, expect=Expect(ExpectedOutcome.VIOLATION, "one vote"))
    assert judge(passing, report) == judge(failing, broken) == ""
    assert judge(passing, broken) == "breaks liveness: stuck"
    assert judge(failing, report) == "breaks nothing, but a violation was expected (oracle: liveness)"
    assert judge(other, broken) == "breaks liveness: stuck; expected was one vote"


def test_required_situation_that_no_run_reached_is_reported() -> None:
    scenario = replace(load("partition-leader"), sometimes=("fault isolate", "fault crash"))
    assert unreached(scenario, [run_case(case) for case in scenario.cases()[:2]]) == ["fault crash"]


def test_scenario_reference_lists_every_key_and_describes_every_allowed_value() -> None:
    listed = {section.title.strip("[]"): section.rows for section in sections()}
    keys = {name for name, *_ in listed["at the top"]} | {*listed}
    assert {slot.key for cls in (Heading, CaseKeys) for slot in slots_of(cls)} <= keys
    words = {name: meaning for title, rows in listed.items() if "." in title for name, _, meaning in rows}
    assert len(words) > 85
    assert [name for name, meaning in words.items() if not meaning] == []


def test_example_in_the_docs_is_a_valid_scenario() -> None:
    example = (ROOT / "docs/simulate/scenarios.md").read_text().split("```toml\n")[1].split("```")[0]
    assert [op.work_ms for op in parse(example).case.subject.ops] == [8_000]


def oracles_in(path: Path) -> set[str]:
    """The oracles that a source file can raise."""
    tree = ast.parse(path.read_text())
    constants = {
        node.target.id: node.value
        for node in tree.body
        if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name)
    }
    for node in tree.body:
        if isinstance(node, ast.ImportFrom) and node.module.startswith("quorker_sim."):
            values = {name.name: getattr(import_module(node.module), name.name, None) for name in node.names}
            constants |= {name: ast.Constant(text) for name, text in values.items() if isinstance(text, str)}
    calls = [node for node in ast.walk(tree) if isinstance(node, ast.Call)]
    given = [
        call.args[0] for call in calls if isinstance(call.func, ast.Name) and call.func.id == "Violation"
    ]
    named = [constants.get(name.id) if isinstance(name, ast.Name) else name for name in given]
    names = {str(name.value) for name in named if isinstance(name, ast.Constant)}
    returned = [each for node in ast.walk(tree) if isinstance(node, ast.Return) for each in ast.walk(node)]
    names |= {each.value for each in returned if isinstance(each, ast.Constant) and each.value in ORACLES}
    texts = {node.value for node in ast.walk(tree) if isinstance(node, ast.Constant)}
    can_raise = given or any(ast.unparse(call.func) == "self.wrong" for call in calls)  # the model's helper
    chosen = {oracle for oracle in ORACLES if can_raise and oracle in texts}
    is_named = all(isinstance(name, ast.Constant) for name in named)
    assert chosen or is_named, f"{path.name}: an oracle has a name"
    return names | chosen


def test_every_oracle_is_described_and_every_description_has_an_oracle() -> None:
    """Those of other protocols are the assertions of their users. The rules for users' state
    machines are described in docs/simulate/state-machines.md, and `state_machines/test_machines.py`
    breaks each. Those for users' programs are in docs/reference/simulator-limits.md, and
    `programs/` breaks each."""
    ours = set((ROOT / "sim/quorker_sim").rglob("*.py"))
    ours -= {
        ROOT / "sim/quorker_sim/oracles/state_machine_rules.py",
        ROOT / "sim/quorker_sim/simulation/other_process.py",
    }
    of_programs = (
        "hosts/host.py",
        "hosts/hosts.py",
        "races/search.py",  # docs/simulate/races.md describes its rule.
        "harness/refusals.py",
        "simulation/search.py",
        "simulation/seed_runs.py",
        "hosts/silence.py",
        "simulation/run.py",
        "programs/processes/caller.py",
        "programs/processes/process.py",
        "programs/databases/postgres/session.py",
        "programs/threading/threads.py",
        "programs/verdict/ending.py",
        "programs/verdict/errors.py",
        "programs/verdict/answering_again.py",
        "programs/verdict/server_errors.py",
    )
    ours -= {ROOT / "sim/quorker_sim" / name for name in of_programs}
    raised = {name for path in ours for name in oracles_in(path)}
    assert raised == set(ORACLES)
