"""`quorker upgrade` shows the level of the cluster, and controls when it rises."""

from typing import Annotated, Final

import trio

from quorker.admin.changes import submit_audited
from quorker.admin.reads import run
from quorker.cli.members import seen_by_leader
from quorker.cli.options import ClientOptions, command_group
from quorker.cli.output import Fields, print_note, print_one, print_result
from quorker.cli.resources import write
from quorker.cli.status import raise_text
from quorker.cli.values import option
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, EXIT_TIMEOUT, InvalidInput
from quorker_core.jobs.commands.bounds import NAME_CHARS_MAX
from quorker_core.jobs.levels import OLDEST_SERVED
from quorker_core.member.upgrade import finish as finish_raise
from quorker_core.member.upgrade import hold as hold_level
from quorker_transport.connection import Connection, Status
from quorker_transport.member.machine_reports import TRIAL, write_reports

LOOK_SECONDS: Final = 0.1
FINISH_SECONDS: Final = 10.0

upgrade_program = command_group("upgrade")


def _document(found: Status) -> dict[str, object]:
    known = dict(found.supports)
    versions = {str(node): [*map(int, text.split())] for node, text in found.code_versions}
    machine = {"code_version": found.code_version, "code_versions": versions}
    return {
        "level": found.level,
        "members": [{"id": node, "supports": known.get(node)} for node, _ in found.addresses],
        "raise_in_ms": found.raise_in_ms,
        "raise_waits_for": found.raise_waits_for,
        **(machine if found.code_versions else {}),
    }


def _fields(found: Status) -> Fields:
    known = dict(found.supports)
    supported: list[str] = []
    for node, _ in found.addresses:
        if node in known:
            supported.append(f"level {known[node]} by {node}")
        elif node in found.connected:
            supported.append(f"unknown of {node}")
        else:
            supported.append(f"{node} is not connected")
    return {
        "level": found.level,
        "supported": ", ".join(supported),
        "next level": raise_text(found) or "none",
        "machine": f"code {found.code_version}" if found.code_version else "",
        "classes": "; ".join(
            f"member {node} has {text.replace(' ', ', ') or 'not reported'}"
            for node, text in found.code_versions
        ),
    }


@upgrade_program.command
async def status(*, client: ClientOptions = ClientOptions()) -> None:
    """Show the cluster's format level, each member's newest level, and what delays an upgrade.

    The level cannot rise while a member is unreachable, so start or remove that member.
    """
    found = await seen_by_leader(client)
    print_one(client.output, _document(found), lambda _: _fields(found))


@upgrade_program.command
async def hold(
    *,
    reason: Annotated[str, option("Why, for others to read.")] = "by an operator",
    client: ClientOptions = ClientOptions(),
) -> None:
    """Keep the current format level, so that every member can go back to the previous version."""
    if not 0 < len(reason) <= NAME_CHARS_MAX:
        raise InvalidInput(f"--reason has {len(reason)} characters: give 1 to {NAME_CHARS_MAX}")
    await write(client, submit_audited(client.actor, hold_level(reason), f"Hold the level: {reason}"))
    if (level := (await seen_by_leader(client)).level) < OLDEST_SERVED:
        print_note(f"level {level} cannot be held: an upgraded leader raises it to {OLDEST_SERVED} at once")
    print_result(client.output, {"held": reason}, "the level is held: `quorker upgrade release` ends that")


@upgrade_program.command
async def release(*, client: ClientOptions = ClientOptions()) -> None:
    """End `hold`: the format level rises once all members have supported the next for 5 minutes.

    A state machine also tries a failed migration again.
    """
    await write(client, submit_audited(client.actor, hold_level(""), "Release the level"))
    async with client.connect(writes=True) as connection:
        if members := dict((await connection.status()).code_versions):
            await connection.submit(write_reports(TRIAL, members, ""))
    print_result(client.output, {"held": ""}, "the level is not held any more")


@upgrade_program.command
async def finish(*, client: ClientOptions = ClientOptions()) -> int:
    """Raise the format level now instead of after 5 minutes. Needs every member.

    Afterwards, no member can go back to the previous version.
    """
    found = await seen_by_leader(client)
    newest = min(dict(found.supports).values(), default=found.level)
    if found.raise_waits_for or (found.raise_in_ms is None and raise_text(found)):
        print_note(f"the cluster stays at level {found.level}: {raise_text(found)}")
        return EXIT_REFUSED
    async with client.connect(writes=True) as connection:
        if found.raise_in_ms is not None:
            await run(
                connection, submit_audited(client.actor, finish_raise(newest), f"Raise the level to {newest}")
            )
        with trio.move_on_after(FINISH_SECONDS):
            level = await _wait_level(connection, newest)
            print_result(client.output, {"level": level}, f"the cluster is at level {level}")
            return EXIT_OK
    print_note(f"the level did not rise within {FINISH_SECONDS:g} s: `quorker upgrade status` shows why")
    return EXIT_TIMEOUT


async def _wait_level(connection: Connection, newest: int) -> int:
    while True:
        level = (await connection.status()).level
        if level >= newest:
            return level
        await trio.sleep(LOOK_SECONDS)
