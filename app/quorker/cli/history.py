"""Implements the command `history`."""

from typing import Annotated, Final, Literal

from quorker.admin import history
from quorker.admin.text import duration_text, instant_text
from quorker.cli.options import ClientOptions, command_group
from quorker.cli.output import Fields, print_one
from quorker.cli.resources import confirm_loss, read, write_and_show
from quorker.cli.values import DurationOption, check_range, option
from quorker.client.operations import Operation
from quorker.values.checks import milliseconds
from quorker_core.errors import InvalidInput
from quorker_core.jobs.queries.rows import HistoryStatusRow, RetentionRow

LIMIT_MAX: Final = 10**9

history_program = command_group("history")


def _fields(found: HistoryStatusRow) -> Fields:
    return {
        "member": found.member,
        "jobs on disk": found.jobs,
        "size": f"{found.bytes / 2**20:.1f} of {found.max_bytes >> 20} MiB",
        "finished jobs in memory": f"up to {found.memory_jobs}",
        "gaps": f"up to {found.missing} jobs are missing" if found.missing else "none",
        "failed jobs removed": _removals_text(found),
        **{f"rule {number}": _rule_text(rule) for number, rule in enumerate(found.rules, 1)},
    }


def _removals_text(found: HistoryStatusRow) -> str:
    if not found.failed_removed:
        return "none"
    return (
        f"{found.failed_removed} by the size limit, last at {instant_text(found.failed_removed_wt, ' UTC')}"
    )


def _rule_text(rule: RetentionRow) -> str:
    limits = [f"kept {duration_text(rule.keep_ms)}"] if rule.keep_ms else []
    limits += [f"at most {rule.max_bytes >> 20} MiB"] if rule.max_bytes else []
    return f"{rule.scope} {rule.name}: {', '.join(limits)}"


@history_program.command
async def show(*, client: ClientOptions = ClientOptions()) -> None:
    """Show one member's history: its size, limits, gaps and removed failed jobs."""
    print_one(client.output, await read(client, history.status()), _fields)


@history_program.command(name="set")
async def set_limits(
    *,
    max_mib: Annotated[
        int | None, option("Disk space on each member, in MiB. 0 deletes and disables it.")
    ] = None,
    memory_jobs: Annotated[int | None, option("Succeeded and deleted jobs that stay in memory.")] = None,
    client: ClientOptions = ClientOptions(),
) -> None:
    """Change the limits of the history for the whole cluster.

    `quorker store set` changes how long jobs are kept.

    --memory-jobs is the number of the newest succeeded and deleted jobs that stay in memory. While
    all jobs together take more than 64 MiB, at most 100 stay. Some finished jobs never move to
    disk: quarantined jobs, jobs that hold a unique key, jobs that a continuation or a batch still
    needs, jobs that were deleted with their parent, and durable jobs with more than 1 MiB of
    records. Failed jobs move after `quorker store set --keep-failed`.

    A job counts towards --max-mib with its arguments, result and log, plus about 400 bytes.
    `--max-mib 0` deletes the history and turns it off. Finished jobs then stay in memory until they
    expire or the store is full.
    """
    if max_mib is None and memory_jobs is None:
        raise InvalidInput("no limit was given: give --max-mib or --memory-jobs")
    limits = _checked("--memory-jobs", memory_jobs), _checked("--max-mib", max_mib, 2**20)
    await confirm_loss(client, history.limit_loss(limits[1]))
    await _change(client, history.set_limits(client.actor, *limits))


@history_program.command
async def retain(
    scope: Literal["queue", "task"],
    name: str,
    /,
    *,
    keep: Annotated[
        DurationOption, option("Keep its succeeded and deleted jobs this long: 12h, 30d.")
    ] = None,
    max_mib: Annotated[
        int | None, option("Disk space for its succeeded and deleted jobs on each member, in MiB.")
    ] = None,
    client: ClientOptions = ClientOptions(),
) -> None:
    """Set the retention of one queue or task. With 0, the cluster's limit applies again.

    The `retention=` of a task or job takes precedence. Jobs that have finished keep their expiry.
    Neither limit counts or removes failed jobs.
    """
    if keep is None and max_mib is None:
        raise InvalidInput("no limit was given: give --keep or --max-mib")
    limits = None if keep is None else milliseconds(keep, "--keep"), _checked("--max-mib", max_mib, 2**20)
    await confirm_loss(client, history.limit_loss(limits[1], f"{scope} {name}"))
    await _change(client, history.set_retention(client.actor, scope, name, *limits))


@history_program.command
async def forget_gaps(
    *,
    force: Annotated[bool, option("Give the jobs up even if a member has them, or does not answer.")] = False,
    client: ClientOptions = ClientOptions(),
) -> None:
    """Accept that the jobs missing from the history are lost. All members stop looking for them.

    This cannot be undone, so without --force the command refuses while a member has the jobs or
    does not answer.
    """
    await _change(client, history.forget_gaps(client.actor, force=force))


def _checked(flag: str, given: int | None, unit: int = 1) -> int | None:
    check_range(flag, given, 0, LIMIT_MAX)
    return None if given is None else given * unit


async def _change(client: ClientOptions, change: Operation[None]) -> None:
    await write_and_show(client, change, "the change is made", history.status(), _fields)
