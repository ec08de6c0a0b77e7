"""Messages as real bytes: they arrive whole, and a torn one does not arrive."""

from typing import Any

import pytest

from quorker_core.jobs.commands.batch import encode_group
from quorker_core.raft.messages import (
    AppendEntries,
    ConfState,
    Entry,
    Heartbeat,
    InstallSnapshot,
    SnapshotMeta,
)
from quorker_core.wire.frames import HEADER_BYTES, FrameReader
from quorker_core.wire.requests import ProposeRefused
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import NetworkKnobs
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.operations import ProposeOp
from quorker_sim.cluster.cases.subjects import BareRaft
from quorker_sim.cluster.stories.words import Forwarded
from quorker_sim.core_engine.network.wire import FLIPPED_EVERY, LIMITS, Wire, pieces, size_of
from quorker_sim.runner.any_case import run_case
from quorker_sim.sans_io.links import Network
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.bare_raft.run import Cluster
from quorker_sim.world.kernel import Callback, SimKernel
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation

pytestmark = pytest.mark.slow

ENTRIES = tuple(Entry(3, index, b"x" * index) for index in range(7, 40))
SAID: tuple[tuple[Any, Any], ...] = (
    (AppendEntries(1, 2, 3, 6, 3, ENTRIES, 5, 1), None),
    (Heartbeat(1, 2, 3, 5, 1, 1), None),
    (InstallSnapshot(1, 2, 3, SnapshotMeta(9, 3, ConfState(voters=(1, 2))), 1), b"s" * 600_000),
    (InstallSnapshot(1, 2, 3, SnapshotMeta(9, 3, ConfState(voters=(1, 2))), 1), 1 << 60),
    (Forwarded(1, encode_group(7, 1, [(2, [66])])), None),
    (ProposeRefused(7, (2, 3), "DISK_FULL", 0, 50), None),
)


@pytest.mark.parametrize("item", SAID, ids=lambda item: type(item[0]).__name__)
@pytest.mark.parametrize("word", [0, 1, 0x123456789ABCDEF0, (1 << 64) - 1])
def test_messages_arrive_as_they_were_sent(item: tuple[Any, Any], word: int) -> None:
    wire = Wire()
    for _ in range(2):
        wire.read(wire.write(item), item, word)


def test_oracle_rejects_a_reader_that_ignores_the_checksum(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FrameReader, "_open", lambda _, frame: frame[HEADER_BYTES:])
    wire, item = Wire(), SAID[1]
    with pytest.raises(Violation, match="flipped bit in byte 12"):
        wire.read(wire.write(item), item, FLIPPED_EVERY * (12 << 3))


def test_message_that_differs_from_what_was_sent_is_rejected() -> None:
    wire, (item, other) = Wire(), SAID[:2]
    with pytest.raises(Violation, match=r"^wire: "):
        wire.read(wire.write(item), other, 0)


@pytest.mark.parametrize("item", SAID, ids=lambda item: type(item[0]).__name__)
@pytest.mark.parametrize("word", [0, 1, 5, 8, 9, 0x123456789ABCDEF0])
def test_truncated_message_is_not_delivered(item: tuple[Any, Any], word: int) -> None:
    wire = Wire()
    wire.tear(wire.write(item), word)


def test_oracle_rejects_a_reader_that_delivers_an_incomplete_frame(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def careless(_: FrameReader, data: bytes) -> list[Any]:
        return [(16, memoryview(data))]

    monkeypatch.setattr(FrameReader, "feed", careless)
    wire = Wire()
    with pytest.raises(Violation, match=r"^wire: "):
        wire.tear(wire.write(SAID[0]), 20)


def test_randomly_split_chunks_join_to_the_original_bytes() -> None:
    for word in range(0, 1 << 62, (1 << 62) // 97):
        assert b"".join(pieces(b"0123456789", word)) == b"0123456789"


def test_estimated_message_size_is_close_to_the_encoded_size() -> None:
    for item in SAID:
        real = len(Wire().write(item))
        assert real // 3 <= size_of(item) <= 2 * real + 64
    assert size_of(SAID[2]) > LIMITS.snapshot_chunk_bytes


def test_connection_reset_truncates_the_first_message_in_flight_and_loses_all_of_them() -> None:
    heard: list[Any] = []

    def deliver(call: Callback) -> None:
        heard.append(call.payload[2])

    kernel = SimKernel()
    network = Network(kernel, 1, NetworkKnobs(wire_bytes=True), deliver)
    network.codec_of = Wire
    for name, item in enumerate(SAID[:3]):
        network.send(1, 2, name, item)
    network.reset([(1, 2)])
    network.send(1, 2, 9, SAID[4])
    kernel.run(until=1_000 * MS)
    assert heard == [SAID[4]]
    assert (network.torn, network.lost) == (1, 3)


def test_encoding_messages_as_real_bytes_does_not_change_a_run() -> None:
    """Nothing else in a run depends on the encoded bytes."""
    ops = tuple(ProposeOp(at * MS, 0) for at in range(150, 600, 5))
    plan = (Fault(300 * MS, FaultKind.CRASH, 20 * MS),)
    case = Case(BareRaft(ops=ops), seed=5, chaos_ns=600 * MS, plan=plan)
    plain, real = (
        run_case(
            Case(
                BareRaft(ops=ops),
                seed=case.seed,
                chaos_ns=case.chaos_ns,
                plan=plan,
                network=NetworkKnobs(wire_bytes=wire_bytes),
            )
        )
        for wire_bytes in (False, True)
    )
    assert plain.digest == real.digest
    assert real.violation is None


def test_run_with_resets_recovers() -> None:
    ops = tuple(ProposeOp(at * MS, 0) for at in range(150, 600, 2))
    plan = tuple(
        Fault(at * MS, FaultKind.CONNECTION_RESET, MS, node=1 + at % 3) for at in range(200, 600, 20)
    )
    case = Case(
        BareRaft(ops=ops), seed=5, chaos_ns=600 * MS, plan=plan, network=NetworkKnobs(wire_bytes=True)
    )
    cluster = Cluster(case, Trace())
    cluster.run()
    assert cluster.world.network.torn > 3
