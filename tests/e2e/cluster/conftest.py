"""Three members in this process, and their operator."""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from quorker_core.member.findings import KINDS
from quorker_transport import status_log
from quorker_transport.directory.disk import RealFileSystem
from tests.support.local_cluster import LocalCluster, local_cluster
from tests.support.operator import Operator


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    async with local_cluster(tmp_path) as running:
        await running.elect(1)
        yield running


@pytest.fixture
def operator(capsys, caplog, monkeypatch):
    at_once = {code: replace(kind, log_after_seconds=0) for code, kind in KINDS.items()}
    monkeypatch.setattr(status_log, "KINDS", at_once)
    monkeypatch.setattr("quorker_transport.member.driver.CHECKS_MS", 50)
    monkeypatch.setattr(RealFileSystem, "free_bytes", lambda _: 1 << 40)
    return Operator(capsys, caplog)


@pytest.fixture
async def three(operator, cluster):
    operator.cluster = cluster
    return cluster
