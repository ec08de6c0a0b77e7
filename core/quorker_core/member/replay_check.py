"""Checks that a member's replay of its log leads to the state that it had before its restart.

A member stores the index and the chain digest of its last applied entry (decision 6). If the digest
at that index differs after the restart, the member has answered some command differently, and may
have lost jobs. A cluster of one has no other way to notice that.
"""

from dataclasses import dataclass

from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.store import JobStore


@dataclass(slots=True)
class ReplayCheck:
    """Checks that replaying the log up to `last_index` after a restart rebuilds the same state.
    `digest` is the digest that the member had at `index` before the restart. `index` is 0 if an
    older version wrote the data. `alarm` describes a difference."""

    index: int = 0
    digest: bytes = b""
    last_index: int = 0
    alarm: str = ""
    delays_snapshots: bool = False  # whether a snapshot must wait until the replay has been checked
    doubtful_refusals: int = 0  # see `_is_doubtful`

    def on_applied(self, store: JobStore, outcome: ApplyResult) -> None:
        if store.applied_index == self.index and store.chain != self.digest:
            self.alarm = (
                f"the replay of the log differs from what this member had answered: at index {self.index} it "
                f"had digest {self.digest.hex()}, and now has {store.chain.hex()}"
            )
        if self._is_doubtful(store):
            self.doubtful_refusals += sum(reply[:2] == (1, "over_quota") for _, _, reply in outcome.replies)

    def _is_doubtful(self, store: JobStore) -> bool:
        """Return whether an enqueue that a quota refuses in this replay may have been accepted
        originally, by version 0.3.0. That version could miscount quotas, and stored no digest to
        compare with."""
        return not self.index and not store.at_level.has_exact_quotas
