"""Computing functions run in child processes, so their member stays leader."""

import tempfile
from pathlib import Path

import pytest

from quorker_jepsen_like.busy_members import MEMBERS, keep_leader_busy

IN_MEMORY = (
    "/dev/shm" if Path("/dev/shm").is_dir() else None
)  # a slow disk also causes elections, which this test is not about
SECONDS = 4.0


@pytest.mark.slow
@pytest.mark.trio
async def test_eight_cpu_bound_tasks_do_not_cost_the_member_its_leadership() -> None:
    """If they ran in threads of the member, every other run would elect another leader."""
    with tempfile.TemporaryDirectory(prefix="quorker-busy-", dir=IN_MEMORY) as directory:
        busy = await keep_leader_busy(Path(directory), SECONDS)
    before, after = busy.terms
    assert after == before
    assert len(busy.late_ms) == MEMBERS
