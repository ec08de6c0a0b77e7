"""Defines what the tools of operators and the members both must know about their requests."""

from typing import Final

from quorker_core.errors import InvalidInput
from quorker_core.member.membership_changes import MEMBER_ID_MAX, Action, MemberChange
from quorker_transport.network.endpoint import parse_endpoint

LOG_QUERY: Final = "log_entries"


def check_change(asked: MemberChange) -> None:
    """Raise `InvalidInput` for a change that is invalid in any cluster."""
    if not 1 <= asked.node_id <= MEMBER_ID_MAX:
        raise InvalidInput(f"node id {asked.node_id} is outside 1..{MEMBER_ID_MAX}: give each member its own")
    if asked.action in (Action.ADD, Action.UPDATE):
        parse_endpoint(asked.address, what=f"address of node {asked.node_id}")
