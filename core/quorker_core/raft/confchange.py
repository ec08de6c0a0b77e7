"""Encodes configuration changes, and computes the configuration that results from one.

The functions are pure: they take a configuration and the followers' progress, and return new ones.
`membership` decides when a change takes effect.

The kinds of step and of transition, and the four lists of a configuration, are a design of etcd's
Raft library.
"""

from collections.abc import Sequence
from dataclasses import dataclass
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
    """Return the members after `change`. Raises ConfigRefusedError."""
    if change.leaves_joint:
        config, progress = members
        return _with_progress(settled(config), progress, template)
    return apply_steps(members, change.changes, change.transition if change.enters_joint else None, template)


def apply_steps(
    members: Members, steps: Sequence[ChangeStep], joint: Transition | None, template: ProgressTemplate
) -> Members:
    """Return the `changed` configuration with its progress."""
    config, progress = members
    after = changed(config, steps, joint)
    # The leader forgets the log of a removed member, even if a later step adds that member again.
    removed = [step.node_id for step in steps if step.kind is ChangeKind.REMOVE]
    kept = {
        node: known
        for node, known in progress.items()
        if node not in removed or node in after.voters.outgoing
    }
    return _with_progress(after, kept, template)


def changed(config: Configuration, steps: Sequence[ChangeStep], joint: Transition | None) -> Configuration:
    """Return the configuration in which each node is what its last step says.

    With `joint`, the present voters remain as the outgoing half (§4.3). Without it, the old and the
    new majorities must overlap, so they may differ by only one voter (§4.1).
    """
    kinds = dict.fromkeys(config.voters.incoming, ChangeKind.ADD_VOTER)
    kinds |= dict.fromkeys(config.learners, ChangeKind.ADD_LEARNER)
    kinds |= {
        step.node_id: step.kind for step in steps if step.node_id and step.kind is not ChangeKind.UPDATE
    }
    voters = JointVoters(
        id_set(node for node, kind in kinds.items() if kind is ChangeKind.ADD_VOTER),
        () if joint is None else config.voters.incoming,
    )
    if refusal := _refusal(config, voters, is_joint=joint is not None):
        raise ConfigRefusedError(refusal)
    learners = [node for node, kind in kinds.items() if kind is ChangeKind.ADD_LEARNER]
    return Configuration(
        voters,
        learners=id_set(node for node in learners if node not in voters),
        learners_next=id_set(node for node in learners if node in voters),
        auto_leave=joint in (Transition.AUTO, Transition.IMPLICIT),
    )


def _refusal(config: Configuration, voters: JointVoters, *, is_joint: bool) -> ChangeRefusal | None:
    """Return why `voters` cannot follow `config`, if there is a reason."""
    if config.is_joint:
        return ChangeRefusal.ALREADY_JOINT if is_joint else ChangeRefusal.SIMPLE_IN_JOINT
    if is_joint and not voters.outgoing:
        return ChangeRefusal.NO_VOTERS_YET
    if not voters.incoming:
        return ChangeRefusal.NO_VOTERS_LEFT
    differing = set(config.voters.incoming) ^ set(voters.incoming)
    return ChangeRefusal.NEEDS_JOINT if len(differing) > 1 and not is_joint else None


def settled(config: Configuration) -> Configuration:
    """Return the configuration that follows a joint one: the outgoing voters lose their vote."""
    if not config.is_joint:
        raise ConfigRefusedError(ChangeRefusal.NOT_JOINT)
    return Configuration(JointVoters(config.voters.incoming), id_set(config.learners + config.learners_next))


def _with_progress(config: Configuration, progress: ProgressMap, template: ProgressTemplate) -> Members:
    """Pair `config` with a record of progress for each of its members. A member keeps what
    `progress` knows about its log. Raises ConfigRefusedError if `config` contradicts itself."""
    if contradiction := _contradiction(config):
        raise ConfigRefusedError(ChangeRefusal.INCONSISTENT, contradiction)
    tracked: ProgressMap = {}
    for node in config.members():
        is_learner = node in config.learners
        known = progress.get(node) or template.new(is_learner=is_learner)
        tracked[node] = known if known.is_learner is is_learner else known.with_learner(is_learner)
    return config, tracked


def _contradiction(config: Configuration) -> str:
    for node in config.members():
        if node <= 0:
            return f"{node} is not a node id"
        if node in config.learners and node in config.voters:
            return f"{node} is learner and voter"
        if node in config.learners_next and node not in config.voters.outgoing:
            return f"{node} waits to be a learner without being an outgoing voter"
    return "auto_leave without a joint configuration" if config.auto_leave and not config.is_joint else ""


def restore(conf_state: ConfState, template: ProgressTemplate) -> Members:
    """Return the members that a snapshot names, with fresh progress. Raises ConfigRefusedError."""
    config = Configuration(
        JointVoters(id_set(conf_state.voters), id_set(conf_state.voters_outgoing)),
        id_set(conf_state.learners),
        id_set(conf_state.learners_next),
        conf_state.auto_leave,
    )
    if config.members() and not config.voters.incoming:
        raise ConfigRefusedError(ChangeRefusal.NO_VOTERS_LEFT)
    return _with_progress(config, {}, template)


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
