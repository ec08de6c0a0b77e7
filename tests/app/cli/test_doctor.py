"""`quorker doctor` on real disks, limits and members, and on answers that no test can provoke."""

import json
import os
import resource
import shutil
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from quorker.cli import main
from quorker.cli.doctor import Probe, judge_cluster
from quorker.cli.machine_checks import check_authentication, check_file_system, check_processor
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, EXIT_USAGE
from quorker_jepsen_like.commands import COMMAND
from quorker_jepsen_like.waiting import until
from quorker_transport.connection import Status
from quorker_transport.member.health import status_findings

# The clock of this member is 0.8 s ahead.
AHEAD = "import sys, time; real = time.time_ns; time.time_ns = lambda: real() + 800_000_000; " + (
    "from quorker.cli import main; sys.exit(main(sys.argv[1:]))"
)


@pytest.fixture
def doctor(capsys):
    """Runs the command; returns its exit code, and the findings by check."""

    def run(*arguments):
        code = main(["doctor", *map(str, arguments), "-o", "json"])
        return code, by_check(json.loads(capsys.readouterr().out))

    return run


def by_check(found):
    checks = {}
    for each in found:
        checks.setdefault(each["check"], []).append((each["result"], each["found"], each["remedy"]))
    return checks


# This machine -------------------------------------------------------------------------------------


def test_doctor_runs_every_machine_check_and_leaves_no_file_behind(doctor, tmp_path):
    code, found = doctor("--data", tmp_path / "new")
    has_error = any(result == "error" for ((result, *_),) in found.values())  # the disk may be slow
    assert code == (EXIT_REFUSED if has_error else EXIT_OK)
    assert set(found) == {"fsync", "open files", "disk space", "processor", "file system"}
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("strace") is None, reason="strace slows the disk down")
@pytest.mark.parametrize(("delay_ms", "results"), [(15, {"warning", "error"}), (105, {"error"})])
def test_slow_disk_is_found(tmp_path, delay_ms, results):
    """The test allows for the delay that a busy disk adds."""
    slow = ["strace", "-f", "-qq", "-o", os.devnull, "-e", "trace=fdatasync"]
    slow += ["-e", f"inject=fdatasync:delay_exit={delay_ms}000"]
    ran = subprocess.run(
        [*slow, *COMMAND, "doctor", "--data", tmp_path, "-o", "json"],
        capture_output=True,
        text=True,
        check=False,
    )
    if "ptrace" in ran.stderr:
        pytest.skip("this machine allows no ptrace")
    (found,) = by_check(json.loads(ran.stdout))["fsync"]
    assert found[0] in results


@pytest.mark.slow
@pytest.mark.parametrize(("files", "result"), [(4_000, "warning"), (1_000, "error")])
def test_low_limit_of_open_files_is_found(tmp_path, files, result):
    def lower():
        resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))

    ran = subprocess.run(
        [*COMMAND, "doctor", "--data", tmp_path, "-o", "json"],
        preexec_fn=lower, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert by_check(json.loads(ran.stdout))["open files"] == [
        (result, f"at most {files:,}", "raise the limit of the service, as with LimitNOFILE=65536 in systemd")
    ]


def test_doctor_reports_a_data_directory_on_a_small_tmpfs(doctor, tmp_path):
    mount = ["mount", "-t", "tmpfs", "-o", "size=32m", "tmpfs", str(tmp_path)]
    if shutil.which("mount") is None or subprocess.run(mount, capture_output=True, check=False).returncode:
        pytest.skip("no file system can be mounted here")
    try:
        code, found = doctor("--data", tmp_path)
    finally:
        subprocess.run(["umount", str(tmp_path)], check=True)
    assert code == EXIT_REFUSED
    assert found["disk space"][0][:2] == ("error", "0.0 GiB free, 100 %")
    assert found["file system"][0][:2] == ("error", f"{tmp_path} is on tmpfs, it is lost at a restart")


@pytest.mark.parametrize(("kind", "result"), [("overlay", "error"), ("nfs4", "error"), ("zfs", "warning")])
def test_unsafe_file_systems_are_found(kind, result):
    mounts = (
        "22 1 8:1 / / rw,relatime - ext4 /dev/sda1 rw\n"
        f"40 22 0:35 / /var/my\\040data rw,relatime shared:1 - {kind} source rw\n"
    )
    assert check_file_system(Path("/var/my data/n1"), mounts).result == result
    assert check_file_system(Path("/var/my"), mounts).result == "ok"


@pytest.mark.parametrize(
    ("files", "said"),
    [
        ({"cpu.max": "50000 100000", "cpu.stat": "nr_throttled 0"}, "a quota of 0.5 CPUs"),
        ({"cpu.max": "200000 100000", "cpu.stat": "nr_throttled 7"}, "a quota of 2 CPUs, throttled 7 times"),
        ({"cpu.max": "max 100000", "cpu.stat": "nr_throttled 0"}, None),
    ],
)
@pytest.mark.parametrize(("cgroups", "mount"), [("0::/", ""), ("4:cpu,cpuacct:/docker/a", "cpu")])
def test_processor_quota_is_found(tmp_path, files, said, cgroups, mount):
    """The quota is read from the files of cgroups version 2 and version 1."""
    if mount:
        quota, period = files["cpu.max"].replace("max", "-1").split()
        files = {"cpu.cfs_quota_us": quota, "cpu.cfs_period_us": period, "cpu.stat": files["cpu.stat"]}
    texts = {f"sys/fs/cgroup/{mount}/{name}": text for name, text in files.items()}
    for name, text in (texts | {"proc/7/cgroup": cgroups}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    found = check_processor(7, str(tmp_path))
    assert (found.result, found.found) == (("warning", said) if said else ("ok", "no quota"))


def test_secret_that_others_can_read_is_found(doctor, tmp_path):
    secret = tmp_path / "key"
    secret.write_bytes(b"s" * 32)
    secret.chmod(0o644)
    code, found = doctor("--data", tmp_path, "--secret-file", secret)
    assert code == EXIT_REFUSED
    assert found["secret"] == [("error", f"others can read {secret} (644)", f"run `chmod 600 {secret}`")]
    secret.chmod(0o640)
    assert doctor("--data", tmp_path, "--secret-file", secret)[1]["secret"][0][0] == "ok"


def test_member_that_last_ran_without_authentication_is_reported():
    terms = {"listen": "0.0.0.0:7701", "insecure_no_auth": True, "secret": None, "tls": None}
    assert [each.result for each in check_authentication(terms)] == ["error"]
    assert list(check_authentication(terms | {"listen": "127.0.0.1:7701"})) == []
    assert list(check_authentication(terms | {"secret": "/key"})) == []


# Members ------------------------------------------------------------------------------------------


@pytest.fixture
def members(tmp_path):
    """Return the reports of two of three members, with different clocks and settings."""
    addresses = free_addresses(3)
    named = ",".join(f"{node}={address}" for node, address in enumerate(addresses, 1))
    begin = ["node", "--cluster", "shop", "--members", named, "--no-rejoin-if-empty"]
    running = []
    for node, run, profile in ((1, COMMAND, "default"), (2, (sys.executable, "-c", AHEAD), "fast")):
        own = ["--id", str(node), "--listen", addresses[node - 1], "--data", str(tmp_path / f"n{node}")]
        with (tmp_path / f"{node}.log").open("w") as log:
            running.append(
                subprocess.Popen([*run, *begin, *own, "--profile", profile], stdout=log, stderr=log)
            )
    yield addresses, running
    for process in running:
        process.send_signal(signal.SIGKILL)
        process.wait()


@pytest.mark.slow
def test_problems_of_a_real_cluster_are_found(doctor, members, capsys):
    addresses, (_, other) = members

    def answer():
        code = main(["status", "--address", addresses[0]])
        capsys.readouterr()
        return code == EXIT_OK

    until(answer)
    _, found = doctor("--address", addresses[0])
    ((result, missing, remedy),) = found["members"]
    assert (result, "refused" in missing) == ("warning", True)
    assert missing.startswith(f"member 3 at {addresses[2]} is unreachable")
    assert missing.endswith("connection refused)"), "the remedy says what to do"
    assert "`quorker member remove 3`" in remedy
    ((result, text, _),) = found["clocks"]
    assert (result, text[:12]) == ("warning", "member 2 is ")
    assert [each[:2] for each in found["settings"]] == [
        ("warning", "election timeout differs: 1000 ms at 1; 400 ms at 2")
    ]
    assert {found[check][0][0] for check in ("names", "versions")} == {"ok"}
    assert doctor("--address", ",".join(addresses))[1]["members"] == found["members"]
    other.send_signal(signal.SIGKILL)
    other.wait()
    until(lambda: not answer())
    code, found = doctor("--address", addresses[0])
    result, text, remedy = found["members"][0]
    assert (code, result) == (EXIT_REFUSED, "error")
    assert text.startswith("member 1 knows no leader, so calls to it wait (2 of 3 members cannot be reached")
    assert remedy == "follow the plan"
    assert f"--stale --address {addresses[0]}`" in found["step 3"][0][2]
    assert "member remove" not in str(found), "that command needs a majority"


@pytest.mark.slow
def test_doctor_reports_an_error_if_no_member_answers(doctor):
    (address,) = free_addresses(1)
    code, found = doctor("--address", address)
    assert (code, found["members"][0][0]) == (EXIT_REFUSED, "error")


@pytest.mark.linux
def test_doctor_refuses_a_data_directory_that_it_cannot_write_to(capsys):
    assert main(["doctor", "--data", "/proc/self/n1"]) == EXIT_USAGE
    assert "cannot write in /proc/self/n1: run this as the user of the member" in capsys.readouterr().err


GUARDED = (("election timeout", "1000 ms"), ("authentication", "a secret"))
FINE = Status(
    1, "shop", "leader", 2, 1, (1, 2, 3), 9, 9, 9, 0, 0, "", "0.2.0", 4, wall_ms=1, settings=GUARDED
)
FINE = replace(FINE, disk_free_bytes=1 << 40)


def three(**changes):
    """Return three healthy members, the last one with these changes."""
    statuses = [FINE, replace(FINE, node_id=2), replace(FINE, node_id=3)]
    seen = [
        Probe(each.node_id, f"m{each.node_id}:7701", each, "", ("10.0.0.1",), 1.0, 0.0) for each in statuses
    ]
    last = replace(seen[2], **changes)
    return [*seen[:2], replace(last, findings=tuple(status_findings(last.status or FINE)))]


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, None),
        ({"status": replace(FINE, node_id=3, version="0.1.0")}, ("warning", "versions")),
        ({"status": replace(FINE, node_id=3, state_machine=3)}, ("error", "versions")),
        ({"status": replace(FINE, node_id=3, members=(1, 2))}, ("warning", "members")),
        ({"status": replace(FINE, node_id=3, contradiction="differs")}, ("error", "members")),
        ({"status": replace(FINE, node_id=3, rejoining="hard_state")}, ("error", "members")),
        ({"status": replace(FINE, node_id=3, disk_free_bytes=1 << 29)}, ("warning", "disk space")),
        ({"status": replace(FINE, node_id=3, disk_free_bytes=1 << 20)}, ("error", "disk space")),
        ({"status": replace(FINE, node_id=3, disk_free_bytes=0)}, ("error", "disk space")),
        ({"status": replace(FINE, node_id=3, leader=0)}, ("error", "members")),
        ({"status": replace(FINE, node_id=3, unreachable=((2, "no route"),))}, ("warning", "members")),
        ({"status": None, "hosts": (), "why": "m3 does not resolve"}, ("error", "names")),
        ({"status": FINE}, ("error", "names")),
        ({"round_trip_ms": 51.0}, ("warning", "round trip")),
        ({"round_trip_ms": 501.0}, ("error", "round trip")),
        ({"ahead_ms": 5_100.0}, ("error", "clocks")),
        ({"hosts": ("8.8.8.8",)}, ("warning", "settings")),
        (
            {"status": replace(FINE, node_id=3, settings=(GUARDED[0], ("authentication", "none")))},
            ("error", "settings"),
        ),
    ],
)
def test_doctor_finds_problems_in_the_status_of_members_and_gives_a_remedy(changes, expected):
    found = [
        each for each in judge_cluster(FINE, three(**changes), is_kubernetes=False) if each.result != "ok"
    ]
    worst = min(found, key=lambda each: each.result, default=None)
    assert (worst and (worst.result, worst.check)) == expected
    assert all(each.remedy for each in found if each.check != "situation")


def test_address_that_only_this_machine_cannot_resolve_is_not_to_be_changed():
    seen = three(status=None, hosts=(), why="m3 does not resolve")
    results = judge_cluster(replace(FINE, connected=(2, 3)), seen, is_kubernetes=False)
    (found,) = (each for each in results if each.result != "ok")
    assert (found.result, "member update" in found.remedy) == ("warning", False)


def test_members_with_pod_ip_addresses_cause_a_warning():
    seen = three(address="10.0.0.1:7701")
    found = [each for each in judge_cluster(FINE, seen, is_kubernetes=True) if each.result != "ok"]
    assert [(each.result, each.check) for each in found] == [("warning", "names")]


@pytest.mark.parametrize(
    ("changes", "is_found"),
    [
        ({}, True),
        ({"commit_index": 8}, False),
        ({"last_term": 2}, False),
        ({"term": 3}, False),
        ({"last_term": 0}, False),
    ],
)
def test_committed_entries_that_the_leader_lacks_are_found(changes, is_found):
    leader, *others = three(
        status=replace(FINE, **{"node_id": 3, "role": "follower", "last_term": 1, **changes})
    )
    seen = [replace(leader, status=replace(FINE, last_term=2)), *others]
    found = [each for each in judge_cluster(FINE, seen, is_kubernetes=False) if each.result != "ok"]
    assert [each.found for each in found] == is_found * [
        "member 3 has committed entries that the leader, member 1, lacks"
    ]


@pytest.mark.parametrize("count", [2, 4])
def test_even_number_of_members_is_found(count):
    status = replace(FINE, members=tuple(range(1, count + 1)))
    seen = [Probe(1, "m1:7701", status, "", ("10.0.0.1",), 1.0, 0.0)]
    found = [each for each in judge_cluster(status, seen, is_kubernetes=False) if each.result != "ok"]
    assert [(each.result, each.check) for each in found] == [("warning", "members")]


@pytest.mark.parametrize(
    ("members", "clocks", "named"),
    [
        (3, {3: 60_000}, ["3"]),
        (3, {2: 60_000, 3: 59_200}, ["1"]),
        (3, {2: 60_000, 3: -60_000}, ["2", "3"]),
        (3, {1: 60_000}, []),  # It was measured before this member became the leader.
        (2, {2: 60_000}, ["2"]),
        (5, {2: 60_000, 3: 60_000}, ["2", "3"]),
        (5, {2: 60_000, 3: 60_000, 4: 60_000, 5: 9_000}, ["1", "5"]),
    ],
)
def test_finding_names_the_clocks_that_differ_from_most(members, clocks, named):
    status = replace(FINE, members=tuple(range(1, members + 1)), clocks=tuple(clocks.items()))
    assert [each.subject for each in status_findings(status)] == named


@pytest.mark.parametrize("ahead_ms", [9_000.0, -9_000.0])
@pytest.mark.parametrize("first", [0, 1])
def test_doctor_names_the_clock_that_differs_from_the_others_and_from_its_own(ahead_ms, first):
    results = judge_cluster(FINE, three(ahead_ms=ahead_ms)[first:], is_kubernetes=False)
    assert "member 3 is the furthest" in next(each.found for each in results if each.check == "clocks")


@pytest.mark.parametrize(
    ("why", "names_disk"),
    [
        ("connected, but silent for 4 s", True),
        ("no handshake within 5000 ms", True),
        ("no route to host", False),
    ],
)
def test_remedy_for_a_member_that_accepts_connections_but_is_silent_names_its_disk(why, names_disk):
    for probes in (
        three(status=None, why=why),
        three(status=replace(FINE, node_id=3, unreachable=((2, why),))),
    ):
        (found,) = (each for each in judge_cluster(FINE, probes, is_kubernetes=False) if each.result != "ok")
        assert ("disk" in found.remedy) == names_disk


@pytest.mark.parametrize(("address", "codes"), [("copy:7701", ["second_cluster"]), ("m1:7701", [])])
def test_copied_member_is_a_second_cluster_but_another_name_of_a_member_is_not(address, codes):
    known = replace(FINE, cluster_identity="ab", addresses=((1, "m1:7701"),))
    further = [Probe(0, "copy:7701", replace(known, addresses=((1, address),)))]
    results = judge_cluster(known, [Probe(1, "m1:7701", known)], further, is_kubernetes=False)
    assert [each.code for each in results if each.result == "error"] == codes
