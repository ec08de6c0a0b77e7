"""The recording of a killed member process can be replayed."""

from collections.abc import Mapping
from pathlib import Path

import pytest

from quorker_core.wire.recording import read_recording
from quorker_jepsen_like.processes import ProcessCluster
from quorker_sim.stories.events import EventKind
from quorker_sim.stories.recordings.story import ending_of, merged, tell
from quorker_transport.client.client import open_client
from tests.support.calls import count_up

pytestmark = pytest.mark.trio


class RecordedProcesses(ProcessCluster):
    """Every member records its inputs."""

    def recording(self, node: int) -> Path:
        return self.ledger / f"n{node}.rec"

    def environment(self, node: int) -> Mapping[str, str]:
        return {**super().environment(node), "QUORKER_RECORD": str(self.recording(node))}


async def count(cluster: RecordedProcesses, *nodes: int) -> None:
    async with open_client([cluster.addresses[node] for node in nodes], name="counter") as client:
        for _ in range(5):
            await count_up(client)


async def live(cluster: RecordedProcesses) -> int:
    """Kill and restart the leader; returns its id."""
    await cluster.start_all()
    killed = await cluster.wait_leader()
    await count(cluster, 1, 2, 3)
    await cluster.kill(killed)
    await cluster.wait_leader(killed)
    await count(cluster, *({1, 2, 3} - {killed}))
    await cluster.start(killed)
    await cluster.wait_applied_equally()
    return killed


@pytest.mark.slow
async def test_recording_of_a_killed_member_can_be_replayed(tmp_path: Path) -> None:
    cluster = RecordedProcesses(tmp_path, 3, options=("--workers", "0"))
    try:
        killed = await live(cluster)
    finally:
        await cluster.stop_all()
    files = sorted(cluster.ledger.glob("*.rec*"))
    assert [path.name for path in files if path.name.startswith(f"n{killed}")] == [
        f"n{killed}.rec",
        f"n{killed}.rec.2",
    ]
    recordings = [read_recording(path.read_bytes(), path.name) for path in files]
    parts = [tell(recording) for recording in recordings]
    assert [part.difference for part in parts] == [None] * 4
    endings = {recording.name: ending_of(recording) for recording in recordings}
    assert endings.pop(f"n{killed}.rec").endswith("the process was killed")
    assert set(endings.values()) == {"the member stopped: as asked"}
    story = merged(parts)
    deliveries = [event for event in story.events if event.kind is EventKind.DELIVER]
    matched = [event for event in deliveries if "sent" in event.details]
    assert len(matched) > 50
    missing = {event.text.split()[1] for event in deliveries if "sent" not in event.details}
    assert missing <= {f"n{killed}"}  # the killed member may have sent its last message before recording it
