"""Runs three members whose power can fail, and which can be replaced."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from quorker_jepsen_like.real.cluster import LinkedCluster
from quorker_jepsen_like.waiting import NotReached

VOTERS: Final = 3
SYNC_SECONDS: Final = 30.0


class ChaosCluster(LinkedCluster):
    """Runs three members, with network proxies for `spares` members that may join later."""

    def __init__(self, directory: Path, spares: int, seed: int) -> None:
        super().__init__(directory, VOTERS, spares, seed)

    async def cut_power(self, nodes: Sequence[int]) -> int:
        """Kill these members when one of them is in the middle of a sync. Return how many bytes
        they reported as lost."""
        if not (lost_bytes := await self.freeze_in_sync(nodes, SYNC_SECONDS)):
            raise NotReached(f"a member syncs its log: not within {SYNC_SECONDS} s")
        await self.kill(*nodes)
        return lost_bytes

    async def replace(self, old: int) -> int:
        """Add a new member, and remove `old` once the new one votes. Return the new id."""
        new = max(self.addresses) + 1
        await self.add(new)
        await self.remove(old)
        return new
