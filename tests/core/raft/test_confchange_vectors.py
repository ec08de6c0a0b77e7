"""etcd's data-driven tests of configuration changes, run against ours."""

from pathlib import Path

from quorker_core.raft.confchange import (
    ChangeRefusal,
    ConfigChange,
    ConfigRefusedError,
    Configuration,
    Members,
    Transition,
    apply_change,
    apply_steps,
    restore,
    to_conf_state,
)
from quorker_core.raft.progress import ProgressTemplate
from tests.support.transcript.format import format_configuration, format_progress_map, parse_steps
from tests.support.transcript.parser import Directive, parse_transcript

WORDING = {  # etcd's wording of each refusal
    ChangeRefusal.ALREADY_JOINT: "config is already joint",
    ChangeRefusal.NOT_JOINT: "can't leave a non-joint config",
    ChangeRefusal.SIMPLE_IN_JOINT: "can't apply simple config change in joint config",
    ChangeRefusal.NO_VOTERS_YET: "can't make a zero-voter config joint",
    ChangeRefusal.NO_VOTERS_LEFT: "removed all voters",
    ChangeRefusal.NEEDS_JOINT: "more than one voter changed without entering joint config",
}


def test_configuration_changes_match_the_etcd_test_vectors(confchange_vector: Path) -> None:
    directives = parse_transcript(confchange_vector.read_text()).directives
    assert directives
    members: Members = (Configuration(), {})
    for last_index, directive in enumerate(directives):
        try:
            members = after(directive, members, ProgressTemplate(last_index, max_inflight_messages=10))
            output = f"{format_configuration(members[0])}\n{format_progress_map(members[1])}"
        except ConfigRefusedError as error:
            output = WORDING[error.reason] + "\n"
        assert output == directive.expected, f"{confchange_vector.name}:{directive.line}"
        assert_restorable(members)


def after(directive: Directive, members: Members, template: ProgressTemplate) -> Members:
    steps = parse_steps(directive.input)
    match directive.name:
        case "simple":
            return apply_steps(members, steps, None, template)
        case "enter-joint":
            auto_leave = directive.get("autoleave")
            transition = Transition.IMPLICIT if auto_leave and auto_leave.flag() else Transition.EXPLICIT
            return apply_change(members, ConfigChange(steps, transition), template)
        case "leave-joint":
            return apply_change(members, ConfigChange(), template)
        case unknown:
            raise AssertionError(f"no such directive: {unknown}")


def assert_restorable(members: Members) -> None:
    """Check that the configuration can be restored from what a snapshot says about it."""
    config, progress = members
    again, fresh = restore(to_conf_state(config), ProgressTemplate(1, max_inflight_messages=1))
    assert again == config
    assert {node_id: known.is_learner for node_id, known in progress.items()} == {
        node_id: known.is_learner for node_id, known in fresh.items()
    }
