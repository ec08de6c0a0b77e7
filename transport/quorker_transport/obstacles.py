"""Explains from a member's status why a call has run out of time.

A session knows only that it got no answer, and blames a missing leader. But a leader whose log is
blocked by a full disk cannot answer either, because even opening a session needs a log entry.
"""

from typing import NamedTuple

from quorker_core.errors import NotApplied, OutOfSpace, QuorkerError, Unknown
from quorker_transport.connection import Status
from quorker_transport.network.reachability import out_of_reach


class Obstacles(NamedTuple):
    """Holds what may keep a call from succeeding, as parts of an error message."""

    unreachable: str = ""  # the members that cannot be reached
    blocked_log: str = ""  # the full disk that takes no writes, and the remedy
    refusal: str = ""  # why the leader refuses new jobs, if deleting jobs would not help


def obstacles_in(status: Status) -> Obstacles:
    disk = full_disk(status)
    trouble = disk and f"{disk}: {full_disk_remedy(status)}"
    return Obstacles(
        unreachable=out_of_reach(status),
        blocked_log=trouble if status.is_log_blocked else "",
        refusal=trouble if status.leader == status.node_id else "",
    )


def full_disk(status: Status) -> str:
    """Describe a full disk that deleting jobs cannot free. Return "" for any other disk."""
    disk = f"the disk of member {status.node_id} is full"
    if status.lacks_inodes:
        disk += " (no inode is free)"
    if status.is_log_blocked:
        return f"{disk}, so that member cannot write its log"
    return f"{disk}, so that member cannot create files" if status.lacks_inodes else ""


def full_disk_remedy(status: Status) -> str:
    return "remove other files from that disk" if status.lacks_inodes else "free space on that disk"


def may_have_obstacle(error: QuorkerError) -> bool:
    """Return whether `explained` can improve this error. The other errors name their reason."""
    return type(error) in (NotApplied, OutOfSpace, Unknown)


def explained(error: QuorkerError, obstacles: Obstacles) -> QuorkerError:
    """Return an error of the same type that names the obstacles, if there are any."""
    unreachable = obstacles.unreachable and f"; {obstacles.unreachable}"
    if type(error) is OutOfSpace and obstacles.refusal:
        return OutOfSpace(f"the request was refused, because {obstacles.refusal}")
    if type(error) is Unknown and obstacles.blocked_log:
        return Unknown(f"{error}; {obstacles.blocked_log}")
    if type(error) is NotApplied and obstacles.blocked_log:
        return NotApplied(f"the request was not carried out, because {obstacles.blocked_log}{unreachable}")
    if type(error) is NotApplied and unreachable:
        return NotApplied(f"{error}{unreachable}")
    return error
