"""Moves a cluster to the newest version of a user's state machine that all members have.

A `SwitchCode` in the log binds every member: each replay needs the class that it names, and the
same outcome. So the leader proposes one only after a trial (decision 71):

1. Each member reports the versions of its classes. The newest that all have is the target.
2. Each member passes a copy of its state through all classes up to the target, and reports the
   outcome. A failed trial leaves nothing in the log that needs the new class.
3. Once all trials have passed, the leader proposes one version after the other.

While any member reports a failure, no member tries. A failure stands until its member restarts,
perhaps with other code, or an operator deletes it. So a rolling deploy of a repaired class ends
with one trial by all members.

A new cluster takes the same steps with the empty state, and its first command waits for them.
"""

from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from quorker_core.jobs.capacity import LEVEL_KEY
from quorker_core.jobs.commands.batch import BadEntry, decode_group, decode_numbered
from quorker_core.member.findings import MIGRATION_FAILED, Finding
from quorker_core.member.replica import Replica
from quorker_core.member.state_machine import MachineCommand, SwitchCode
from quorker_core.member.upgrade import HOLD
from quorker_core.raft.messages import NOBODY, NodeId
from quorker_transport.loggers import get_logger
from quorker_transport.machine import this_machine
from quorker_transport.member.machine_reports import TRIAL, VERSIONS, Reports

log = get_logger("quorker.transport.node")

FIRST_CALL_ELECTIONS: Final = 3
"""The first call of a new cluster waits for at most this many election timeouts, which a session
outlasts."""


class Trial(NamedTuple):
    """Says how a migration to `target` went in one `process`. `error` is "" if it has passed."""

    target: str = ""
    process: str = ""
    error: str = ""

    @classmethod
    def parse(cls, report: str) -> Trial:
        return cls(*report.split(" ", 2))

    def __str__(self) -> str:
        return " ".join(self).strip()


class CodeSwitch:
    """Does one member's part in a change of the code. Call `advance` at intervals."""

    def __init__(self, replica: Replica, reports: Reports) -> None:
        self._replica = replica
        self._reports = reports
        self._process = this_machine().instance.hex()
        self._unwritten: Trial | None = None  # this member's trial, until the hash has it
        self._first_call_ms: int | None = None
        self._logged_version = 0

    def start(self) -> None:
        self._logged_version = self._reports.store.hosted.version
        self._replica.is_early = self._is_early if self.is_founding else None

    def advance(self, connected: Collection[NodeId]) -> None:
        replica = self._replica
        hosted = self._reports.store.hosted
        if hosted.version != self._logged_version:
            self._logged_version = hosted.version
            log.info("node %s runs %s with code_version %s", replica.node_id, hosted.name, hosted.version)
        if not self._reports.write(replica.node_id, VERSIONS, " ".join(map(str, sorted(hosted.classes)))):
            return
        self._unwritten = self._unwritten or self._next_trial()
        if self._unwritten and self._reports.write(replica.node_id, TRIAL, str(self._unwritten)):
            self._unwritten = None
        if replica.is_leader and replica.has_applied_own_term:
            self._lead({replica.node_id, *connected})

    def findings(self) -> Iterator[Finding]:
        if self._unwritten:
            return  # This member would repeat its report if an operator deleted it now.
        hosted = self._reports.store.hosted
        for node, trial in self._failures().items():
            yield MIGRATION_FAILED.found(
                f"{hosted.name} cannot switch to code_version {trial.target}, and keeps its old code: "
                f"at member {node}, {trial.error}"
            )

    # ------------------------------------------------------------------ what members have reported

    def _target(self) -> int:
        """Return the newest version that all members can reach by the same steps, or 0."""
        hosted = self._reports.store.hosted
        reports = [text.split() for text in self._reports.of_all(VERSIONS).values()]
        known = {int(word) for words in reports for word in words if word.isdecimal()}
        target = 0
        for version in sorted(each for each in known if each >= (hosted.version or min(hosted.classes))):
            if version not in hosted.classes or not all(str(version) in words for words in reports):
                break
            target = version
        return target

    def _trials(self) -> dict[NodeId, Trial]:
        return {node: Trial.parse(text) for node, text in self._reports.of_all(TRIAL).items()}

    def _failures(self) -> dict[NodeId, Trial]:
        return {node: trial for node, trial in self._trials().items() if trial.error}

    @property
    def _is_stopped(self) -> bool:
        """Return whether an operator holds upgrades, or a migration has failed."""
        return bool(self._reports.store.collections.hashes.field(LEVEL_KEY, HOLD) or self._failures())

    # ------------------------------------------------------------------ trials

    def _next_trial(self) -> Trial | None:
        """Return what this member must report: a new outcome, an empty `Trial` that withdraws its
        report, or None."""
        hosted = self._reports.store.hosted
        target = self._target()
        own = Trial.parse(self._reports.of(self._replica.node_id, TRIAL))
        error, hosted.switch_error = hosted.switch_error, ""
        if error and hosted.steps_to(target):  # The state has changed since the trial.
            return Trial(str(target), self._process, error)
        is_due = bool(hosted.steps_to(target)) and not self._is_stopped
        if not own.target:
            return Trial(str(target), self._process, hosted.try_migration(target)) if is_due else None
        is_current = own[:2] == (str(target), self._process) and (is_due or own.error)
        return None if is_current else Trial()

    def _lead(self, connected: Collection[NodeId]) -> None:
        """Propose the next version, if every member has passed its trial."""
        hosted = self._reports.store.hosted
        target = self._target()
        trials = self._trials()
        for node, trial in trials.items():
            if node not in connected and not trial.error:
                self._reports.write(node, TRIAL, "")  # It may return with other code.
        if target and not hosted.version and self._failures():
            target = min(hosted.classes)  # The old class stays, and `status` shows only a named one.
        elif target <= hosted.version or self._is_stopped or self._unwritten:
            return
        steps = hosted.steps_to(target)
        have_passed = all(node in connected and each.target == str(target) for node, each in trials.items())
        if not steps:
            self._reports.propose(SwitchCode(target))  # This only names the class that runs.
        elif have_passed:
            self._reports.propose(SwitchCode(steps[0]))

    # ------------------------------------------------------------------ a new cluster

    @property
    def is_founding(self) -> bool:
        """Return whether the machine has had no command, and can still switch to a newer class."""
        store = self._reports.store
        if not store.is_unused or not store.hosted.steps_to(max(store.hosted.classes)) or self._is_stopped:
            return False
        target = self._target()
        return not target or bool(store.hosted.steps_to(target))

    def delays_call(self) -> bool:
        """Return whether a call must wait for the newest class. The first call starts the wait."""
        replica = self._replica
        hosted = self._reports.store.hosted
        if replica.is_early is None or replica.raft.leader == NOBODY or not self.is_founding:
            return False
        self._first_call_ms = self._first_call_ms or replica.now_ms
        wait_ms = FIRST_CALL_ELECTIONS * replica.config.raft.election_timeout
        if replica.now_ms < self._first_call_ms + wait_ms:
            return True
        replica.is_early = None
        log.warning(
            "node %s: this new cluster answers with code_version %s of %s, because a switch to %s needs all "
            "members. Start the missing members, or see `quorker upgrade status`",
            *(replica.node_id, hosted.machine.code_version, hosted.name, max(hosted.classes)),
        )
        return False

    def _is_early(self, group: bytes) -> bool:
        return self.is_founding and _has_machine_command(group) and self.delays_call()


def _has_machine_command(group: bytes) -> bool:
    try:
        wires = [wire for _, wire in decode_numbered(decode_group(group).commands)]
    except BadEntry:
        return False
    return any(isinstance(wire, list | tuple) and MachineCommand.OP in wire[:1] for wire in wires)
