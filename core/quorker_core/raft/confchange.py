"""Encodes configuration changes, and computes the configuration that results from one.

The functions are pure: they take a configuration and the followers' progress, and return new ones.
`membership` decides when a change takes effect.

This module follows the package `confchange` of etcd's Raft library, function by function.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import Enum, IntEnum
from typing import Final, TypeAlias, cast

from quorker_core import packing
from quorker_core.raft.messages import CONFIG_KINDS, ConfState, EntryKind, NodeId
from quorker_core.raft.progress import ProgressMap, ProgressTemplate
from quorker_core.raft.quorum import JointVoters, id_set

STEPS_MAX: Final = 1024
NODE_ID_MAX: Final = (1 << 63) - 1
NO_VOTERS: Final = JointVoters()


class ChangeKind(IntEnum):
    """Says what one step of a configuration change does to a node. The numbers are stored in the
    log."""

    ADD_VOTER = 0  # add as a voter, or promote a learner
    REMOVE = 1
    UPDATE = 2  # changes nothing in Raft, and only carries context for the application
    ADD_LEARNER = 3  # add as a learner, or demote a voter


class Transition(IntEnum):
    """Says whether a change uses a joint configuration, and how the joint configuration ends. The
    numbers are stored in the log."""

    AUTO = 0  # joint consensus only if there are several steps; it ends automatically
    IMPLICIT = 1  # always joint consensus, which ends automatically
    EXPLICIT = 2  # joint consensus, which lasts until an empty change is proposed


@dataclass(frozen=True, slots=True)
class ChangeStep:
    kind: ChangeKind
    node_id: NodeId  # 0: the step is ignored

    def __post_init__(self) -> None:
        if not 0 <= self.node_id <= NODE_ID_MAX:
            raise ValueError(f"{self.node_id} is not a node id: they go from 1 to {NODE_ID_MAX}")


@dataclass(frozen=True, slots=True)
class ConfigChange:
    """Describes a proposed change of the members. A change without steps leaves the joint
    configuration.

    An `entry_kind` of CONFIG carries exactly one step, and no joint configuration. Raises
    ValueError otherwise.
    """

    changes: tuple[ChangeStep, ...] = ()
    transition: Transition = Transition.AUTO
    context: bytes = b""
    entry_kind: EntryKind = EntryKind.CONFIG_V2

    def __post_init__(self) -> None:
        if len(self.changes) > STEPS_MAX:
            raise ValueError(f"{len(self.changes)} steps in one change: at most {STEPS_MAX}")
        if self.entry_kind not in CONFIG_KINDS:
            raise ValueError(f"an entry of kind {self.entry_kind.name} cannot change the members")
        if self.entry_kind is EntryKind.CONFIG and (len(self.changes) != 1 or self.enters_joint):
            raise ValueError("a change of kind CONFIG has one step and is never joint")

    @property
    def leaves_joint(self) -> bool:
        return not self.changes and self.transition is Transition.AUTO

    @property
    def enters_joint(self) -> bool:
        return self.transition is not Transition.AUTO or len(self.changes) > 1

    @property
    def leaves_by_itself(self) -> bool:
        return self.transition is not Transition.EXPLICIT


@dataclass(frozen=True, slots=True)
class Configuration:
    """Lists the voters and learners of a cluster. A voter that is demoted in a joint configuration
    waits in `learners_next`."""

    voters: JointVoters = NO_VOTERS
    learners: tuple[NodeId, ...] = ()
    learners_next: tuple[NodeId, ...] = ()
    auto_leave: bool = False

    @property
    def is_joint(self) -> bool:
        return self.voters.is_joint

    def members(self) -> tuple[NodeId, ...]:
        """Return all members that are sent the log, sorted."""
        learners = self.learners + self.learners_next
        return id_set(self.voters.ids() + learners) if learners else self.voters.ids()


class ChangeRefusal(Enum):
    """Says why a change cannot be made to a configuration."""

    ALREADY_JOINT = "the configuration is already joint"
    NOT_JOINT = "the configuration is not joint"
    SIMPLE_IN_JOINT = "a joint configuration must be left before another change"
    NO_VOTERS_YET = "a configuration without voters cannot become joint"
    NO_VOTERS_LEFT = "the change leaves no voter"
    NEEDS_JOINT = "more than one voter would change at once"
    INCONSISTENT = "the configuration contradicts itself"


class ConfigRefusedError(ValueError):
    """Raised if a configuration change or a stored configuration is invalid."""

    def __init__(self, reason: ChangeRefusal, detail: str = "") -> None:
        super().__init__(f"{reason.value}: {detail}" if detail else reason.value)
        self.reason = reason


Members: TypeAlias = tuple[Configuration, ProgressMap]


def encode_change(change: ConfigChange) -> bytes:
    """Return the change as the data of a log entry. The empty change is encoded as empty bytes, so
    that no size limit refuses it."""
    if change.leaves_joint and not change.context:
        return b""
    steps = [(int(step.kind), step.node_id) for step in change.changes]
    return packing.packb((int(change.transition), steps, change.context))


def decode_change(data: bytes, entry_kind: EntryKind = EntryKind.CONFIG_V2) -> ConfigChange:
    """Decode what `encode_change` returned. Any other bytes raise `ValueError`, and no other
    error."""
    if not data and entry_kind is EntryKind.CONFIG_V2:
        return ConfigChange()
    change = _change_from(_unpacked(data), entry_kind)
    if encode_change(change) != data:
        raise ValueError("not the canonical bytes of a configuration change")
    return change


def _unpacked(data: bytes) -> object:
    try:
        value: object = packing.unpackb(data, use_list=False, max_array_len=STEPS_MAX)
    except Exception as error:  # malformed bytes can make msgpack raise errors with no common base
        raise ValueError("not a configuration change: not msgpack") from error
    return value


def _change_from(value: object, entry_kind: EntryKind) -> ConfigChange:
    match value:
        case (int(transition), tuple(), bytes(context)):
            steps = cast("tuple[object, object, object]", value)[1]
            changes = tuple(_step_from(step) for step in cast("tuple[object, ...]", steps))
            return ConfigChange(changes, Transition(transition), context, entry_kind)
        case _:
            raise ValueError("not a configuration change: wrong shape")


def _step_from(value: object) -> ChangeStep:
    match value:
        case (int(kind), int(node_id)):
            return ChangeStep(ChangeKind(kind), node_id)
        case _:
            raise ValueError("not a configuration change: bad step")


def apply_change(members: Members, change: ConfigChange, template: ProgressTemplate) -> Members:
    """Return the members after `change`, directly or through a joint configuration."""
    if change.leaves_joint:
        return leave_joint(members)
    if change.enters_joint:
        return enter_joint(members, change.changes, template, auto_leave=change.leaves_by_itself)
    return simple(members, change.changes, template)


def simple(members: Members, steps: Sequence[ChangeStep], template: ProgressTemplate) -> Members:
    """Apply the steps without a joint configuration. They may change at most one voter, so that the
    old and the new majorities overlap (§4.1)."""
    config, _ = check_members(members)
    if config.is_joint:
        raise ConfigRefusedError(ChangeRefusal.SIMPLE_IN_JOINT)
    changed = _with_steps(members, steps, template)
    before, after = config.voters.incoming, changed[0].voters.incoming
    if sum(voter not in after for voter in before) + sum(voter not in before for voter in after) > 1:
        raise ConfigRefusedError(ChangeRefusal.NEEDS_JOINT)
    return check_members(changed)


def enter_joint(
    members: Members, steps: Sequence[ChangeStep], template: ProgressTemplate, *, auto_leave: bool = False
) -> Members:
    """Return a joint configuration, in which both the voters after `steps` and the current voters
    must agree (§4.3)."""
    config, progress = check_members(members)
    if config.is_joint:
        raise ConfigRefusedError(ChangeRefusal.ALREADY_JOINT)
    if not config.voters.incoming:
        raise ConfigRefusedError(ChangeRefusal.NO_VOTERS_YET)
    voters = JointVoters(config.voters.incoming, config.voters.incoming)
    changed, changed_progress = _with_steps((replace(config, voters=voters), progress), steps, template)
    return check_members((replace(changed, auto_leave=auto_leave), changed_progress))


def leave_joint(members: Members) -> Members:
    """End the joint configuration. Demoted voters become learners, and the other outgoing voters
    leave."""
    config, progress = check_members(members)
    if not config.is_joint:
        raise ConfigRefusedError(ChangeRefusal.NOT_JOINT)
    settled = Configuration(
        JointVoters(config.voters.incoming), id_set(config.learners + config.learners_next)
    )
    kept = settled.members()
    remaining = {node_id: known for node_id, known in progress.items() if node_id in kept}
    for node_id in config.learners_next:
        remaining[node_id] = progress[node_id].with_learner(True)
    return check_members((settled, remaining))


def _with_steps(members: Members, steps: Sequence[ChangeStep], template: ProgressTemplate) -> Members:
    edit = _Edit(members, template)
    for step in steps:
        if step.node_id:
            edit.make(step)
    if not edit.voters:
        raise ConfigRefusedError(ChangeRefusal.NO_VOTERS_LEFT)
    return edit.result()


class _Edit:
    """Holds a working copy of a configuration. Steps always change the new (incoming) voters, never
    the outgoing voters of a joint configuration."""

    def __init__(self, members: Members, template: ProgressTemplate) -> None:
        config, progress = members
        self._config = config
        self._template = template
        self.voters = list(config.voters.incoming)
        self.learners = list(config.learners)
        self.learners_next = list(config.learners_next)
        self.progress = dict(progress)

    def make(self, step: ChangeStep) -> None:
        match step.kind:
            case ChangeKind.ADD_VOTER:
                self._make_voter(step.node_id)
            case ChangeKind.ADD_LEARNER:
                self._make_learner(step.node_id)
            case ChangeKind.REMOVE:
                self._remove(step.node_id)
            case ChangeKind.UPDATE:
                pass

    def result(self) -> Members:
        voters = JointVoters(id_set(self.voters), self._config.voters.outgoing)
        learners, waiting = id_set(self.learners), id_set(self.learners_next)
        return Configuration(voters, learners, waiting, self._config.auto_leave), self.progress

    def _make_voter(self, node_id: NodeId) -> None:
        self._forget(node_id)
        self.voters.append(node_id)
        self._track(node_id, is_learner=False)

    def _make_learner(self, node_id: NodeId) -> None:
        if node_id in self.learners:
            return
        self._forget(node_id)
        waits = node_id in self._config.voters.outgoing  # a member cannot be a voter and a learner at once
        (self.learners_next if waits else self.learners).append(node_id)
        self._track(node_id, is_learner=not waits)

    def _remove(self, node_id: NodeId) -> None:
        self._forget(node_id)
        if node_id not in self._config.voters.outgoing:
            self.progress.pop(node_id, None)

    def _forget(self, node_id: NodeId) -> None:
        for ids in (self.voters, self.learners, self.learners_next):
            if node_id in ids:
                ids.remove(node_id)

    def _track(self, node_id: NodeId, *, is_learner: bool) -> None:
        known = self.progress.get(node_id)
        if known is None:
            self.progress[node_id] = self._template.new(is_learner=is_learner)
        elif known.is_learner is not is_learner:
            self.progress[node_id] = known.with_learner(is_learner)


def restore(conf_state: ConfState, template: ProgressTemplate) -> Members:
    """Return the members that a snapshot names, with fresh progress. Raises ConfigRefusedError."""
    config = Configuration(
        JointVoters(id_set(conf_state.voters), id_set(conf_state.voters_outgoing)),
        id_set(conf_state.learners),
        id_set(conf_state.learners_next),
        conf_state.auto_leave,
    )
    members = config.members()
    if members and not config.voters.incoming:
        raise ConfigRefusedError(ChangeRefusal.NO_VOTERS_LEFT)
    if members and members[0] <= 0:
        raise ConfigRefusedError(ChangeRefusal.INCONSISTENT, f"{members[0]} is not a node id")
    progress = {node_id: template.new(is_learner=node_id in config.learners) for node_id in members}
    return check_members((config, progress))


def to_conf_state(config: Configuration) -> ConfState:
    """Return the configuration in the form that snapshots and messages use. `restore` converts it
    back."""
    return ConfState(
        voters=config.voters.incoming,
        learners=config.learners,
        voters_outgoing=config.voters.outgoing,
        learners_next=config.learners_next,
        auto_leave=config.auto_leave,
    )


def check_members(members: Members) -> Members:
    """Return `members` if they are consistent. Otherwise raise `ConfigRefusedError`."""
    config, progress = members
    for node_id in config.members():
        known = progress.get(node_id)
        why = "has no progress" if known is None else _contradiction(config, node_id, known.is_learner)
        if why:
            raise ConfigRefusedError(ChangeRefusal.INCONSISTENT, f"{node_id} {why}")
    if not config.is_joint and config.auto_leave:
        raise ConfigRefusedError(ChangeRefusal.INCONSISTENT, "auto_leave without a joint configuration")
    return members


def _contradiction(config: Configuration, node_id: NodeId, is_learner: bool) -> str:
    if (node_id in config.learners) is not is_learner:
        return "is tracked as what it is not"
    if node_id in config.learners and node_id in config.voters:
        return "is learner and voter"
    if node_id in config.learners_next and node_id not in config.voters.outgoing:
        return "waits to be a learner without being an outgoing voter"
    return ""
