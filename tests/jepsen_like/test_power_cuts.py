"""The campaign of power cuts loses only what a drive may lose, and notices each kind of loss. These
tests need no guest."""

import io
import mmap
import os
import struct
from collections import Counter
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
import trio

from quorker_core.errors import EXIT_USAGE, ConfigurationError
from quorker_jepsen_like.power_cuts import events, image, run
from quorker_jepsen_like.power_cuts.drive import (
    BLOCK_BYTES,
    EXT4_COMMIT,
    EXT4_MAGIC,
    EXT4_MAGIC_AT,
    Drive,
    save_blocks,
)
from quorker_jepsen_like.power_cuts.events import (
    BACKUP,
    RESTORED,
    Completed,
    CopiesRead,
    CopyBegan,
    CopyMade,
    Crashed,
    Drained,
    Enqueued,
    Entered,
    Exited,
    Listed,
    Locked,
    NeedsState,
    Ran,
)
from quorker_jepsen_like.power_cuts.ledger import Fault, Findings, Kind, Ledger, Promises, allowed_exit_codes
from quorker_jepsen_like.power_cuts.machine import Console, kernel_command
from quorker_jepsen_like.power_cuts.plan import REMOVED_SYNCS, ROUNDS, Phase, Trouble
from quorker_jepsen_like.power_cuts.rig import Boot, Moment, Schedule, State, draw_schedule, require_evidence
from quorker_jepsen_like.power_cuts.virtio import Operation, Request, Virtqueue

pytestmark = pytest.mark.linux

INTACT = [plan for plan in ROUNDS.values() if plan.removed_sync is None]
PLAIN = ROUNDS["ext4-one-member"]
WITHOUT_SYNC = ROUNDS["without-sync-of-log"]


def contents(blocks, size):
    drive = Drive(512)
    drive.load(blocks)
    return drive.read(0, size)


def test_drive_reads_what_was_written_at_any_offset(tmp_path):
    draw = Random(1)
    drive = Drive(512)
    expected = bytearray(8 * BLOCK_BYTES)
    for _ in range(100):
        offset = 512 * draw.randrange(40)
        data = bytes([draw.randrange(3)]) * 512 * draw.randint(1, 20)
        drive.write(offset, data)
        expected[offset : offset + len(data)] = data
        assert drive.read(512, len(expected) - 1024) == expected[512:-512]
    drive.flush()
    save_blocks(drive.after_cut(draw), tmp_path / "image")
    with (tmp_path / "image").open("rb") as file:
        assert file.read(len(expected)) == expected


@pytest.mark.parametrize("sector_bytes", [512, 4096])
def test_cut_keeps_flushed_writes_and_none_some_or_all_sectors_of_the_others(sector_bytes):
    drive = Drive(sector_bytes)
    drive.write(0, b"a" * 8 * sector_bytes)
    drive.flush()
    drive.write(0, b"b" * 8 * sector_bytes)
    outcomes = set()
    for seed in range(30):
        data = contents(drive.after_cut(Random(seed)), 8 * sector_bytes)
        outcomes.add(frozenset(data[at : at + sector_bytes] for at in range(0, len(data), sector_bytes)))
    old = b"a" * sector_bytes
    new = b"b" * sector_bytes
    assert outcomes == {frozenset({old}), frozenset({new}), frozenset({old, new})}


@pytest.mark.parametrize(
    "start", [EXT4_COMMIT, b"s" * EXT4_MAGIC_AT + EXT4_MAGIC], ids=["commit", "superblock"]
)
def test_cut_does_not_tear_a_block_that_ext4_needs_whole(start):
    block = start.ljust(BLOCK_BYTES, b"c")
    drive = Drive(512)
    drive.write(0, block)
    outcomes = {contents(drive.after_cut(Random(seed)), BLOCK_BYTES) for seed in range(30)}
    assert outcomes == {block, bytes(BLOCK_BYTES)}


@pytest.mark.parametrize(
    ("operation", "answer", "data", "status"),
    [
        (Operation.READ, b"ABCDE", b"", 0),
        (Operation.WRITE, b"", b"abcde", 0),
        (Operation.WRITE, None, b"abcde", 1),
    ],
)
def test_queue_serves_a_request_with_scattered_buffers(operation, answer, data, status):
    memory = mmap.mmap(-1, 1000)
    for index, (address, size) in enumerate([(500, 16), (700, 2), (600, 3), (800, 1)], 2):
        struct.pack_into("<QIHH", memory, 16 * index, address, size, address != 800, index + 1)
    struct.pack_into("<IIQ", memory, 500, operation, 0, 3)
    memory[700:702] = b"ab"
    memory[600:603] = b"cde"
    memory[800] = 9
    queue = Virtqueue(memory, 8, descriptors=0, used=200, available=300)
    assert not queue.has_request
    struct.pack_into("<HHH", memory, 300, 0, 1, 2)
    assert queue.has_request
    requests = []

    async def carry_out(request):
        requests.append(request)
        return answer

    trio.run(queue.serve_request, carry_out)
    assert requests == [Request(operation, 3 * 512, 5, data)]
    assert memory[700:702] + memory[600:603] == (answer or b"abcde")
    assert memory[800] == status
    assert struct.unpack_from("<HHI", memory, 200) == (0, 1, 2)
    assert not queue.has_request


BEFORE_CUT = [
    Enqueued("done"),
    Ran("done", 5),
    Completed("done", True),
    CopyBegan(BACKUP),
    Enqueued("waiting"),
    CopyMade(BACKUP, 7),
    CopyBegan(RESTORED),
    CopyMade(RESTORED),
    Locked(9),
]
JOBS = {"done": "Succeeded", "waiting": "Enqueued"}


def kinds_after_cut(*after, before=BEFORE_CUT):
    findings = Findings()
    ledger = Ledger(Promises(), findings, set())
    for event in before:
        ledger.read_event(event)
    ledger = Ledger(ledger.promises, findings, {6})
    for event in after:
        ledger.read_event(events.decode("half a line of the log" + events.encode(event)))
    return [fault.kind for fault in findings.faults]


def copies(backup, restored):
    found = {name: each for name, each in {BACKUP: backup, RESTORED: restored}.items() if each}
    return CopiesRead(
        {name: each[0] for name, each in found.items()}, {name: each[1] for name, each in found.items()}
    )


def test_ledger_accepts_a_state_with_all_promises_and_with_jobs_that_nobody_acknowledged():
    listed = Listed(1, JOBS | {"unknown": "Enqueued"}, 0)
    assert kinds_after_cut(copies((7, 1), (7, 1)), Locked(10), listed, Ran("waiting", 6), Exited(1, 6)) == []


@pytest.mark.parametrize(
    ("after", "kind"),
    [
        ([Listed(1, {"done": "Succeeded"}, 0)], Kind.LOST),
        ([Listed(1, JOBS, 0), Listed(2, JOBS | {"done": "Processing"}, 0)], Kind.LOST),
        ([Ran("done", 6)], Kind.LOST),
        ([Ran("waiting", 5)], Kind.TOKEN),
        ([Locked(9)], Kind.TOKEN),
        ([Enqueued("waiting")], Kind.WRONG_JOB),
        ([Completed("waiting", False)], Kind.WRONG_JOB),
        ([Drained(), Listed(1, JOBS, 0)], Kind.WRONG_JOB),
        ([Listed(1, JOBS, 1)], Kind.GAP),
        ([copies(None, (7, 1))], Kind.COPY),
        ([copies((6, 1), (7, 1))], Kind.COPY),
        ([copies((7, 1), (7, 0))], Kind.COPY),
        ([CopyBegan(BACKUP), copies(None, (7, 1))], Kind.COPY),
        ([Exited(1, 1)], Kind.EXIT),
        ([Crashed("a segment is damaged", True)], Kind.DAMAGE),
        ([Crashed("KeyError", False)], Kind.UNFINISHED),
    ],
)
def test_ledger_notices_each_broken_promise(after, kind):
    assert kinds_after_cut(*after) == [kind]


def test_restored_directory_may_be_missing_while_it_is_replaced():
    assert kinds_after_cut(copies((7, 1), None), before=[*BEFORE_CUT, CopyBegan(RESTORED)]) == []


def test_member_that_repairs_damage_is_a_fault_and_a_torn_write_is_not():
    findings = Findings()
    ledger = Ledger(Promises(), findings, set())
    ledger.read_log("the last write was incomplete, as after a crash, and was moved to torn")
    assert findings == Findings([], Counter(torn_writes=1))
    ledger.read_log("wal/1 is damaged at byte 0; log and snapshots were renamed to damaged-1")
    assert [fault.kind for fault in findings.faults] == [Kind.DAMAGE]


def test_member_may_exit_only_where_a_guarantee_allows_it():
    assert allowed_exit_codes(PLAIN, 0) == set()
    assert allowed_exit_codes(ROUNDS["xfs-full-disk"], 0) == set()
    assert allowed_exit_codes(ROUNDS["xfs-full-disk"], 1) == {2}
    assert allowed_exit_codes(ROUNDS["btrfs-full-disk"], 0) == {2, 6}
    assert allowed_exit_codes(ROUNDS["xfs-failing-writes"], 0) == {2, 6}
    assert allowed_exit_codes(ROUNDS["xfs-failing-writes"], 2) == set()


class Guest:
    """Plays the guest of a `Boot`, through a real console."""

    def __init__(self, schedule, states):
        self.findings = Findings()
        self.boot = Boot(PLAIN, 1, states, schedule, Random(1), self.findings, io.StringIO())
        self.output, self.screen = os.pipe()
        self.orders, self.keyboard = os.pipe()
        self.console = Console(self.output, self.keyboard)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for handle in (self.output, self.screen, self.orders, self.keyboard):
            os.close(handle)

    def report(self, event):
        os.write(self.screen, f"{events.encode(event)}\n".encode())

    def tell(self, event):
        self.report(event)
        self.boot.read(self.console)

    async def ask(self, operation, data=b""):
        return await self.boot.carry_out(self.console, 1, Request(operation, 0, 512, data))


def empty_state(*enqueued):
    return State([{}, {}], Promises(enqueued=set(enqueued)))


@pytest.mark.trio
async def test_each_state_is_judged_by_the_promises_of_its_own_time():
    with Guest(Schedule(), [empty_state(), empty_state("job")]) as guest:
        guest.tell(NeedsState())
        guest.tell(Listed(1, {}, 0))
        assert guest.findings.faults == []
        guest.tell(NeedsState())
        guest.tell(Listed(1, {}, 0))
        assert os.read(guest.orders, 100) == b"check\nwork\n"
    assert [fault.kind for fault in guest.findings.faults] == [Kind.LOST]
    assert +guest.findings.counts == {"states": 1, "cuts": 1}


def test_line_that_a_cut_has_torn_promises_nothing():
    with Guest(Schedule(), [empty_state()]) as guest:
        os.write(guest.screen, b"whole\nto")
        assert guest.console.read_lines() == ["whole"]


@pytest.mark.trio
async def test_state_has_the_acknowledgements_before_its_flush_and_no_later_ones(autojump_clock):
    schedule = Schedule(states=frozenset({Moment(Phase.WORK, 1)}))
    with Guest(schedule, [empty_state()]) as guest:
        guest.tell(Entered(Phase.WORK))
        await guest.ask(Operation.WRITE, b"a" * 512)
        await guest.ask(Operation.FLUSH)
        guest.report(Enqueued("before"))
        await guest.ask(Operation.FLUSH)
        guest.tell(Enqueued("after"))
    (state,) = guest.boot.saved
    assert state.promises.enqueued == {"before"}
    assert contents(state.drives[1], 512) == b"a" * 512


@pytest.mark.trio
@pytest.mark.parametrize("cut", [Moment(Phase.WORK, 0), Moment(Phase.START, 99)])
async def test_flush_is_never_answered_once_the_cut_is_due(cut, autojump_clock):
    with Guest(Schedule(cut), [empty_state()]) as guest:
        assert await guest.ask(Operation.FLUSH) == b""
        guest.tell(Entered(Phase.WORK))
        with trio.move_on_after(1000) as waiting:
            await guest.ask(Operation.FLUSH)
    assert waiting.cancelled_caught


@pytest.mark.trio
async def test_failing_write_changes_nothing_and_the_drive_then_works_again():
    with Guest(Schedule(failure=Moment(Phase.WORK, 0), failures=1), [empty_state()]) as guest:
        guest.tell(Entered(Phase.WORK))
        assert await guest.ask(Operation.WRITE, b"a" * 512) is None
        assert await guest.ask(Operation.READ) == bytes(512)
        assert await guest.ask(Operation.WRITE, b"a" * 512) == b""


def test_plan_has_thirty_cuts_and_five_hundred_states_with_any_seed():
    assert sum(len(plan.cuts) for plan in INTACT) >= 30
    states = 0
    for plan in INTACT:
        if plan.trouble is not Trouble.FAILING_WRITES:  # These can end early.
            schedules = [draw_schedule(plan, boot, Random(boot)) for boot in range(len(plan.cuts))]
            states += sum(Moment(Phase.WORK, 0) <= at < each.cut for each in schedules for at in each.states)
    assert states >= 500


def test_rounds_with_trouble_have_one_member():
    assert {plan.members for plan in ROUNDS.values() if plan.trouble} == {1}


@pytest.mark.parametrize("name", REMOVED_SYNCS)
def test_each_removed_sync_is_still_in_the_source(name):
    sync = REMOVED_SYNCS[name]
    (path,) = image.CHECKOUT.glob(f"[a-z]*/{sync.file}")
    edited = sync.applied_to(path.read_text())
    compile(edited, path, "exec")
    with pytest.raises(ValueError, match="adapt REMOVED_SYNCS"):
        sync.applied_to(edited)


def findings_with(*kinds):
    return Findings([Fault(kind, "detail") for kind in kinds], Counter(cuts=2))


def test_campaign_passes_only_if_intact_rounds_lose_nothing_and_each_removed_sync_is_noticed():
    good = run.judge({PLAIN: findings_with(), WITHOUT_SYNC: findings_with(Kind.LOST)})
    assert good.is_good
    assert (good.cuts, good.noticed) == (2, 1)
    assert run.judge({PLAIN: findings_with(Kind.LOST)}).wrong == {"rounds that failed": 1}
    assert not run.judge({PLAIN: findings_with(Kind.UNFINISHED)}).is_good
    assert not run.judge({WITHOUT_SYNC: findings_with()}).is_good
    assert not run.judge({WITHOUT_SYNC: findings_with(Kind.UNFINISHED)}).is_good


def test_round_fails_if_its_trouble_never_happened():
    findings = Findings(counts=Counter(jobs=1, completions=1))
    require_evidence(PLAIN, findings)
    assert findings.faults == []
    require_evidence(replace(PLAIN, trouble=Trouble.FAILING_WRITES), findings)
    assert findings.faults == [Fault(Kind.UNFINISHED, "it had no failed requests")]


def test_guest_has_no_network_device():
    command = kernel_command(image.Image(Path("linux"), Path("root")), Path(), [Path("drive")], {})
    devices = [word for word in command if word.startswith(("eth", "vec", "virtio"))]
    assert devices == ["virtio_uml.device=drive:2"]


def test_campaign_says_what_is_missing_and_does_not_pass(monkeypatch, tmp_path, capsys):
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert run.main([]) == EXIT_USAGE
    printed = capsys.readouterr().err
    assert "the campaign needs root" in printed
    assert "mke2fs on the PATH: install Debian's package e2fsprogs" in printed


def test_package_that_apt_lacks_is_named(monkeypatch, tmp_path):
    apt = tmp_path / "apt-get"
    apt.write_text('#!/bin/sh\ncase "$*" in *install*) echo "Unable to locate package"; exit 100;; esac\n')
    apt.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ConfigurationError, match=r"(?s)cannot download .*user-mode-linux.*Unable to locate"):
        image.build_image(tmp_path)


def test_unknown_round_is_refused(capsys):
    assert run.main(["--only", "zfs"]) == EXIT_USAGE
    assert "no round has 'zfs' in its name: choose from ext4-one-member" in capsys.readouterr().err
