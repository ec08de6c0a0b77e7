"""Reads and writes what members report about a user's state machine.

A report is the field "TOPIC NODE" of the replicated hash `MACHINE_KEY`. It is written outside any
session, so that it never waits behind a user's command. Such a write can be lost, so its author
repeats it until the hash has it.
"""

from collections.abc import Callable, Iterable
from typing import Final

from quorker_core.jobs.commands.catalogue import Command, SetRangeInHash
from quorker_core.member.machine_store import MachineStore
from quorker_core.member.replica import Replica, submit_own
from quorker_core.member.state_machine import MACHINE_KEY
from quorker_core.raft.messages import NOBODY, NodeId

VERSIONS: Final = "versions"  # the versions of the member's classes
TRIAL: Final = "trial"  # the outcome of its last trial of a migration
STATE: Final = "state"  # the log index of the last comparison, and its digest there


def write_reports(topic: str, nodes: Iterable[NodeId], text: str) -> SetRangeInHash:
    return SetRangeInHash(MACHINE_KEY, tuple((f"{topic} {node}", text) for node in nodes))


class Reports:
    """Gives one member access to the reports of all members."""

    def __init__(self, replica: Replica, wake: Callable[[], None]) -> None:
        self._replica = replica
        self._wake = wake

    @property
    def store(self) -> MachineStore:
        assert isinstance(self._replica.store, MachineStore)
        return self._replica.store

    def of(self, node: NodeId, topic: str) -> str:
        return self.store.collections.hashes.field(MACHINE_KEY, f"{topic} {node}") or ""

    def of_all(self, topic: str) -> dict[NodeId, str]:
        return {node: self.of(node, topic) for node in sorted(self._replica.raft.configuration.members())}

    def write(self, node: NodeId, topic: str, text: str) -> bool:
        """Return True if the hash has this report. Otherwise propose it."""
        is_written = self.of(node, topic) == text
        if not is_written and self._replica.raft.leader != NOBODY:
            self.propose(write_reports(topic, [node], text))
        return is_written

    def propose(self, command: Command) -> None:
        submit_own(self._replica, command)
        self._wake()
