"""Plants bugs in how a real member treats its log, its snapshots and its directory."""

# pyright: reportPrivateUsage=false
from contextlib import suppress
from dataclasses import replace
from typing import Final

from quorker_core.errors import StorageFailed
from quorker_sim.cases.case import Case
from quorker_sim.verification.mutants.mutant import Argument, Original, always, around, bug, instead
from quorker_sim.verification.mutants.on_stack import WRITER
from quorker_sim.workloads.trials.disks import Trial, trial

START: Final = "quorker_transport.member.start"
DRIVER: Final = "quorker_transport.member.driver"
RECEIVER: Final = "quorker_transport.directory.snapshot_receiver"


def lost_data(seed: int) -> Case:
    return trial(seed, Trial.older_directory, Trial.damaged_file, Trial.unexpected_empty_directory)


def failed_disk(seed: int) -> Case:
    return trial(seed, Trial.failed_disk)


def no_space(seed: int) -> Case:
    return trial(seed, Trial.low_disk, Trial.full_disk)


def stalled_disk(seed: int) -> Case:
    return trial(seed, Trial.stalled_disk)


def troubled_transfer(seed: int) -> Case:
    return trial(seed, Trial.interrupted_snapshot, Trial.refused_snapshot)


def diverged_member(seed: int) -> Case:
    return trial(seed, Trial.diverged_member, Trial.differing_replay)


def _ignore_failure(original: Original, writer: Argument) -> object:
    with suppress(StorageFailed):
        return original(writer)
    return False


# fmt: off
REAL_DISKS: Final = (
    bug("real-member-ignores-rejoin", "A member that starts with --rejoin trusts its directory.",
        around(START, "_read", lambda read, config, files, book: read(replace(config, rejoin=False), files, book)),
        oracles=("no say",), budget=3, case=lost_data),
    bug("real-member-forgets-to-seal", "A member does not seal its log, so damage looks like a torn write.",
        instead(WRITER, "_seal_on_loop", always(None)),
        oracles=("writes are sealed in time",), budget=6, case=no_space),
    bug("real-member-seals-late", "A member seals its log 1.1 seconds after a write.",
        instead("quorker_transport.member.log_writer", "SEAL_WITHIN_MS", 1_100),
        oracles=("writes are sealed in time",), budget=6, case=no_space),
    bug("real-member-survives-failed-fsync", "A member keeps running after an fsync has failed.",
        around(WRITER, "write", _ignore_failure),
        oracles=("a failed fsync is final [D4]",), budget=3, case=failed_disk),
    bug("real-member-ignores-free-space", "A leader takes new jobs until its disk is completely full.",
        instead(WRITER, "check_space", always(None)),
        oracles=("a full leader makes no jobs",), budget=3, case=no_space),
    bug("real-stalled-member-stops-writing", "A member writes nothing more after one slow write.",
        around(WRITER, "write", lambda write, writer: not writer._has_stalled and write(writer)),
        oracles=("members look after their disks",), budget=3, case=stalled_disk),
    bug("real-receiver-confirms-nothing", "A large snapshot never arrives, because its sender waits for a confirmation.",
        instead(RECEIVER, "CONFIRM_BYTES", 1 << 60),
        oracles=("liveness",), budget=3, case=troubled_transfer),
    bug("real-diverged-member-continues", "A member keeps running although its state differs from the majority's.",
        instead(DRIVER, "_raise_diverged", always(None)),
        oracles=("members agree on their state [C5]",), budget=3, case=diverged_member),
    bug("real-replay-raises-no-alarm", "A member does not compare its replay with the state that it had before.",
        instead("quorker_transport.member.replay_watch.ReplayWatch", "tick", always(None)),
        oracles=("members agree on their state [C5]",), budget=3, case=diverged_member),
)
# fmt: on
