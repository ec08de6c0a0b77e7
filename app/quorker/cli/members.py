"""`quorker member` lists, adds and removes the members of the cluster."""

from typing import Annotated, Final, TypeAlias

import trio

from quorker.admin.members import DONE, MemberRow, change_member, leaders_view, member_rows
from quorker.cli.options import ClientOptions, command_group
from quorker.cli.output import Columns, print_note, print_result, print_rows
from quorker.cli.resources import read_back
from quorker.cli.values import AS_DURATION, option, read_members, waiting_time
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, EXIT_TIMEOUT, InvalidInput, Rejected
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_transport.client.client import Client
from quorker_transport.client.operator_requests import check_change
from quorker_transport.connection import Connection, Status

POLL_SECONDS: Final = 0.1
ROLES: Final = {"leader": "leads", "voter": "votes", "learner": "has no vote"}

COLUMNS: Final[Columns[MemberRow]] = {
    "MEMBER": lambda row: row.id,
    "ADDRESS": lambda row: row.address or "unknown",
    "ROLE": lambda row: "learner, will vote" if row.awaits_vote else row.role,
    "CONNECTED": lambda row: "yes" if row.connected else "no",
    "BEHIND": lambda row: "unknown" if row.behind is None else row.behind,
}


member_program = command_group("member")


async def seen_by_leader(client: ClientOptions) -> Status:
    """Return the leader's status, or that of the connected member if the leader does not answer."""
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
    return await _change(
        MemberChange(Action.ADD, *_id_and_address(member), stays_learner=learner), client, wait
    )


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
    """Remove MEMBER (its id) permanently: it stops, and its id cannot be used again.

    The command refuses if too few of the remaining members are running to form a majority. With
    --force, the cluster is unavailable until more members return.
    """
    return await _change(MemberChange(Action.REMOVE, member, force=force), client)


@member_program.command
async def lead(member: int, *, client: ClientOptions = ClientOptions()) -> int:
    """Make MEMBER (its id) the leader, for example before you restart the present one."""
    return await _change(MemberChange(Action.LEAD, member), client)


@member_program.command
async def update(member: str, *, client: ClientOptions = ClientOptions()) -> int:
    """Change the address of MEMBER (ID=HOST:PORT).

    Run this before you start the member at its new address. If another member is down during the
    move, put the new address into its --members. If a majority has moved already, first start all
    members with --moved.
    """
    return await _change(MemberChange(Action.UPDATE, *_id_and_address(member)), client)


def _id_and_address(member: str) -> tuple[int, str]:
    (first, *more) = read_members((member,)).items()
    if more:
        raise InvalidInput(f"{member!r} names {1 + len(more)} members: change one at a time")
    return first


async def _change(change: MemberChange, client: ClientOptions, wait: float = 0.0) -> int:
    check_change(change)
    waiting_time(wait, "--wait")
    node = change.node_id
    done = DONE[change.action]
    row: MemberRow | None = None
    try:
        async with client.connect(writes=True) as connection:
            await _skip_strangers(connection)
            await change_member(connection, client.actor, change)
            # A removed member may be the one that this command is connected to.
            if change.action is not Action.REMOVE:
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


async def _skip_strangers(connection: Client) -> None:
    """Move on to the next address while the connected process is no member yet. --address may list
    the very member that waits to be added, which cannot pass the change on to a leader."""
    for _ in connection.route.addresses[1:]:
        if (await connection.status()).members:
            return
        connection.route.give_up()
        await connection.route.wait_down()


async def _row_of(connection: Connection, node: int, wait: float) -> MemberRow | None:
    """Return the row of a member once it votes or after `wait` seconds, or None if it is no longer
    a member."""
    until = trio.current_time() + wait
    while True:
        row = next((each for each in member_rows(await connection.status()) if each.id == node), None)
        if row is None or not row.awaits_vote or trio.current_time() >= until:
            return row
        await trio.sleep(POLL_SECONDS)
