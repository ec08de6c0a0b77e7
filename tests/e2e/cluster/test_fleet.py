"""Many clients at three real members. `make fleet` runs it with 2,000."""

import pytest

from quorker_jepsen_like.fleet import fleet


@pytest.mark.slow
@pytest.mark.trio
async def test_idle_clients_write_nothing_and_survive_the_loss_of_the_leader() -> None:
    verdict = await fleet(100, seed=1, say=print)
    assert verdict.is_good, verdict.wrong
    assert verdict.clients == 100
