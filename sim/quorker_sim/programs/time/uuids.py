"""Makes the UUIDs that contain a time."""

from __future__ import annotations

import uuid

from quorker_sim.programs.processes.process import here


def uuid1(node: int | None = None, clock_seq: int | None = None) -> uuid.UUID:
    return here().uuids.uuid1(node, clock_seq)


def uuid6(node: int | None = None, clock_seq: int | None = None) -> uuid.UUID:
    return here().uuids.uuid6(node, clock_seq)


def uuid7() -> uuid.UUID:
    return here().uuids.uuid7()
