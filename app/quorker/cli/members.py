"""The commands `member` and `status`: who belongs to the cluster, and how it is doing."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from typing import Annotated, Final, TypeAlias

import trio

from quorker.admin import reads
from quorker.admin.members import DONE, MemberRow, change_member, leaders_view, member_rows
from quorker.admin.reads import run
from quorker.admin.text import age_text, count_text
from quorker.cli.options import ClientOptions, client_program
from quorker.cli.output import (
    Columns,
    Fields,
    print_fields,
    print_json,
    print_note,
    print_result,
    print_rows,
    print_table,
)
from quorker.cli.resources import read_back
from quorker.cli.values import AS_DURATION, option, read_members, waiting_time
from quorker_core.errors import (
    EXIT_NO_QUORUM,
    EXIT_OK,
    EXIT_REFUSED,
    EXIT_TIMEOUT,
    InvalidInput,
    NotApplied,
    Rejected,
)
from quorker_core.jobs.levels import NEWEST
from quorker_core.member.changes import Action, MemberChange
from quorker_core.member.restore import PLACEHOLDER_INDEX
from quorker_transport.connection import Connection, Status
from quorker_transport.member.membership import check_change
from quorker_transport.network.reachability import out_of_reach
from quorker_transport.status_log import difference_text

NOBODY: Final = 0
LOOK_SECONDS: Final = 0.1
COUNTS_SHOWN: Final = (
    *("enqueued", "scheduled", "processing", "awaiting"),
    *("failed", "quarantined", "succeeded", "deleted"),
)
ROLES: Final = {"leader": "leads", "voter": "votes", "learner": "has no vote"}

COLUMNS: Final[Columns[MemberRow]] = {
    "MEMBER": lambda row: row.id,
    "ADDRESS": lambda row: row.address or "unknown",
    "ROLE": lambda row: "learner, will vote" if row.awaits_vote else row.role,
    "CONNECTED": lambda row: "yes" if row.connected else "no",
    "BEHIND": lambda row: "unknown" if row.behind is None else row.behind,
}


member_program = client_program("member", "List, add and remove members of the cluster.")


async def seen_by_leader(client: ClientOptions) -> Status:
    """What the leader knows of the others; if it does not answer, what the asked member knows."""
    async with client.connect() as connection:
        found = await connection.status()
    return await leaders_view(client, found)


@member_program.command(name="ls")
async def list_members(*, client: ClientOptions = ClientOptions()) -> None:
    """List members: address, role, connection to the leader, and missing log entries."""
    print_rows(client.output, member_rows(await seen_by_leader(client)), COLUMNS)


Wait: TypeAlias = Annotated[float, option("Time to wait until it votes: 30, 90s, 2m."), AS_DURATION]


@member_program.command
async def add(
    member: str,
    *,
    learner: Annotated[bool, option("Give it no vote until it is promoted.")] = False,
    wait: Wait = 0.0,
    client: ClientOptions = ClientOptions(),
) -> int:
    """Add MEMBER (ID=HOST:PORT). It gets all data first, then a vote.

    Start it before or after with `quorker node ... --id ID --join ADDRESS` and an empty data
    directory.
    """
    return await _change(MemberChange(Action.ADD, *_placed(member), stays_learner=learner), client, wait)


@member_program.command
async def promote(member: int, *, wait: Wait = 0.0, client: ClientOptions = ClientOptions()) -> int:
    """Give the learner MEMBER (its id) a vote, once it has caught up."""
    return await _change(MemberChange(Action.PROMOTE, member), client, wait)


@member_program.command
async def remove(
    member: int,
    *,
    force: Annotated[bool, option("Also if the remaining members cannot reach a majority.")] = False,
    client: ClientOptions = ClientOptions(),
) -> int:
    """Remove MEMBER (its id) permanently: it stops, and its id cannot be used again."""
    return await _change(MemberChange(Action.REMOVE, member, force=force), client)


@member_program.command
async def lead(member: int, *, client: ClientOptions = ClientOptions()) -> int:
    """Make MEMBER (its id) the leader, for example before you restart the present one."""
    return await _change(MemberChange(Action.LEAD, member), client)


@member_program.command
async def update(member: str, *, client: ClientOptions = ClientOptions()) -> int:
    """Change the address of MEMBER (ID=HOST:PORT)."""
    return await _change(MemberChange(Action.UPDATE, *_placed(member)), client)


def _placed(member: str) -> tuple[int, str]:
    (first, *more) = read_members((member,)).items()
    if more:
        raise InvalidInput(f"{member!r} names {1 + len(more)} members: change one at a time")
    return first


async def _change(change: MemberChange, client: ClientOptions, wait: float = 0.0) -> int:
    check_change(change)
    waiting_time(wait, "--wait")
    node, done = change.node_id, DONE[change.action]
    row: MemberRow | None = None
    try:
        async with client.connect(writes=True) as connection:
            await change_member(connection, client.actor, change)
            if change.action is not Action.REMOVE:  # the removed one may be the member that we ask
                row = await read_back(
                    f"member {node} is {done}", lambda: _row_of(connection, node, wait), wait
                )
    except Rejected as refused:
        print_note(f"member {node} was not {done}: {refused.detail}")
        return EXIT_REFUSED
    text = f"{node}  {done}"
    if row is not None:
        votes = "votes once it has caught up" if row.awaits_vote else ROLES[row.role]
        text += f": at {row.address}, {votes}"
    role = "removed" if change.action is Action.REMOVE else "unknown"
    print_result(client.output, row or {"id": node, "role": role}, text)
    if not wait or (row is not None and (row.role != "learner" or change.stays_learner)):
        return EXIT_OK
    if row is not None:
        print_note(f"member {node} has no vote after {wait:g} s: `quorker member ls` shows why")
    return EXIT_TIMEOUT


async def _row_of(connection: Connection, node: int, wait: float) -> MemberRow | None:
    """The member, once it votes or after `wait` seconds; None if it is no member any more."""
    until = trio.current_time() + wait
    while True:
        row = next((each for each in member_rows(await connection.status()) if each.id == node), None)
        if row is None or not row.awaits_vote or trio.current_time() >= until:
            return row
        await trio.sleep(LOOK_SECONDS)


# Status -----------------------------------------------------------------------------------------

status_program = client_program("status")


@status_program.default
async def status(*, client: ClientOptions = ClientOptions()) -> int:
    """Show the member that answers, its cluster, and the jobs by state and queue.

    Exit code 4 means that this member knows no leader.
    """
    async with client.connect() as connection:
        _require_restored_state(await connection.status())
        counts = (await connection.query("statistics", {})).value
        queues = (await connection.query("queues", {"count": 100, "first": 0})).value
        untaken = await run(connection, reads.untaken_tasks())
        found = await connection.status()
    if client.output != "table":
        document = {"member": asdict(found), "jobs": counts, "queues": queues, "untaken_tasks": untaken}
        print_json(document, client.output)
    else:
        print_status(found, counts, queues, untaken)
    return EXIT_OK if found.leader != NOBODY else EXIT_NO_QUORUM


def _require_restored_state(found: Status) -> None:
    """Explain why a restored member answers no query before it has received the jobs."""
    if found.applied_index == PLACEHOLDER_INDEX and found.node_id in found.learners:
        raise NotApplied(
            f"member {found.node_id} was restored and waits for the jobs, which member {min(found.members)} "
            "holds: start that member and a majority of all members"
        )


def jobs_text(counts: Fields) -> str:
    """How many jobs are in each state."""
    return ", ".join(f"{counts[name]} {name}" for name in COUNTS_SHOWN if counts[name]) or "none"


def raise_text(found: Status) -> str:
    """When the leader raises the level, or what that waits for; "" at the newest one."""
    if found.raise_in_ms is not None:
        return found.raise_waits_for or f"in {found.raise_in_ms // 1000} s"
    supports = dict(found.supports).get(found.node_id, found.level)
    if found.node_id != found.leader:
        return "`quorker upgrade status` says when" if supports > found.level else ""
    return f"waits for node {found.node_id}, the leader" if 0 < supports < NEWEST else ""


def print_status(found: Status, counts: Fields, queues: list[Fields], untaken: Mapping[str, int]) -> None:
    age_ms = found.leader_contact_age_ms
    missing = sum(node in found.members for node, _ in found.unreachable)
    spare = max(0, (len(found.members) - 1) // 2 - missing)
    rejoining = (
        found.rejoining and f", rejoins without a vote: may have lost its {found.rejoining.replace('_', ' ')}"
    )
    heard = "" if age_ms is None else f", heard {age_ms} ms ago"
    behind = "unknown without a leader" if found.lag is None else found.lag
    print_fields(
        {
            "member": f"{found.node_id} ({found.role}, term {found.term}){rejoining}"
            + (found.faulted and f", {found.faulted}"),
            "cluster": found.cluster_id,
            "version": found.version and f"{found.version}, level {found.level}",
            "upgrade": raise_text(found),
            "leader": "none known" if found.leader == NOBODY else f"{found.leader}{heard}",
            "members": f"{', '.join(map(str, found.members))}: {len(found.members)} vote, {spare} may fail",
            "learners": ", ".join(map(str, found.learners)),
            "missing": out_of_reach(found),
            "log": f"applied {found.applied_index}, committed {found.commit_index}, last {found.last_index}, "
            f"behind by {behind}",
            "others": ", ".join(f"{node} behind by {lacks}" for node, lacks in found.followers),
            "clocks": ", ".join(
                f"{node} {difference_text(ms)} {found.leader}, the leader" for node, ms in found.clocks
            ),
            "alarm": found.contradiction,
            "jobs": jobs_text(counts),
            "no server has": ", ".join(
                f"{task} ({count_text(count, 'job')})" for task, count in untaken.items()
            ),
        }
    )
    if queues:
        print()
        rows = [
            (
                row["name"],
                row["length"],
                age_text(row.get("waiting_since_wt")),
                row["fetched"],
                f"yes: {row['reason']}" if row["paused"] else "no",
            )
            for row in queues
        ]
        print_table(("QUEUE", "WAITING", "OLDEST", "RUNNING", "PAUSED"), rows)
