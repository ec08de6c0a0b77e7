"""`quorker tenant` and `quorker limit` list tenants and limit keys, and change their rules."""

from typing import Annotated, Final, TypeAlias

from quorker.admin import reads, rules
from quorker.admin.kinds import Kind
from quorker.admin.reads import run
from quorker.admin.rows import LimitView
from quorker.admin.rules import RuleView, TenantView
from quorker.admin.text import age_text, duration_text
from quorker.cli.options import ClientOptions, command_group
from quorker.cli.output import Columns, print_note, print_one, print_result
from quorker.cli.resources import add_list_command, read, read_back, write
from quorker.cli.values import option
from quorker.values.hidden import shown_key
from quorker_core.jobs.queries.rows import HeldKeyRow

TenantName: TypeAlias = Annotated[str, option("Name of the tenant, or '*' for the defaults of all tenants.")]
LimitName: TypeAlias = Annotated[
    str, option("A key such as export/acme, or a task or group such as export for each of its keys.")
]
Concurrency: TypeAlias = Annotated[int | None, option("Jobs that may run at a time.")]
Only: TypeAlias = Annotated[str | None, option("Remove only this setting, such as concurrency.")]


async def _set(client: ClientOptions, kind: Kind, name: str, **settings: object) -> None:
    given = {setting: value for setting, value in settings.items() if value is not None}
    change = rules.set_rule(client.actor, kind, name, given)
    async with client.connect(writes=True) as connection:
        changed = await run(connection, change)
        warning = await read_back("the rule is set", lambda: run(connection, rules.why_unused(kind, name)))
    text = f"{kind.noun} {name}: {rules.settings_text(given)}"
    print_result(client.output, {"id": name, "changed": changed}, text)
    if warning:
        print_note(warning)


async def _reset(client: ClientOptions, kind: Kind, name: str, only: str | None) -> None:
    if only is None:
        change = rules.reset_rule(client.actor, kind, name)
    else:
        change = rules.set_rule(client.actor, kind, name, {}, [only.replace("-", "_")])
    changed = await write(client, change)
    what = only or "rule"
    text = f"{kind.noun} {name}: {f'its {what} is removed' if changed else f'it has no {what}'}"
    print_result(client.output, {"id": name, "changed": changed}, text)


def _or_dash(value: object) -> object:
    return "-" if value is None else value


# Tenants ----------------------------------------------------------------------------------------

TENANT_COLUMNS: Final[Columns[TenantView]] = {
    "TENANT": lambda row: row.name,
    "WAITING": lambda row: row.waiting,
    "RUNNING": lambda row: row.running,
    "OLDEST": lambda row: age_text(row.waiting_since_wt),
    "WEIGHT": lambda row: row.weight,
    "CONCURRENCY": lambda row: _or_dash(row.concurrency),
    "WAITING MAX": lambda row: _or_dash(row.waiting_max),
}
tenant_program = command_group("tenant")
add_list_command(
    tenant_program,
    "ls",
    rules.tenants_and_defaults,
    TENANT_COLUMNS,
    "List the tenants that have unfinished jobs or a rule. The tenant * has the defaults.\n\n"
    "WAITING counts the jobs that have never started. OLDEST is the longest wait of a ready job.",
)


@tenant_program.command(name="show")
async def show_tenant(name: TenantName, /, *, client: ClientOptions = ClientOptions()) -> None:
    """Show the jobs and settings of one tenant, or the defaults."""
    found = await read(client, rules.tenant(name))
    print_one(
        client.output, found, lambda row: {head.lower(): of(row) for head, of in TENANT_COLUMNS.items()}
    )


@tenant_program.command(name="set")
async def set_tenant(
    name: TenantName,
    /,
    *,
    weight: Annotated[int | None, option("Share of the slots: 3 gets three times as many as 1.")] = None,
    concurrency: Concurrency = None,
    waiting_max: Annotated[int | None, option("Refuse new jobs while this many wait to start.")] = None,
    client: ClientOptions = ClientOptions(),
) -> None:
    """Change settings of a tenant, also for the jobs that wait. Other settings are kept."""
    await _set(client, rules.TENANT, name, weight=weight, concurrency=concurrency, waiting_max=waiting_max)


@tenant_program.command(name="reset")
async def reset_tenant(
    name: TenantName, /, *, only: Only = None, client: ClientOptions = ClientOptions()
) -> None:
    """Remove the rule of a tenant, so that the defaults apply."""
    await _reset(client, rules.TENANT, name, only)


# Limits -----------------------------------------------------------------------------------------


def _next_start(row: LimitView) -> str:
    if row.paused or row.held_by:
        return "paused" if row.paused else f"held by {row.held_by}"
    return f"in {duration_text(row.next_start_in_ms)}" if row.next_start_in_ms else "now"


LIMIT_COLUMNS: Final[Columns[LimitView]] = {
    "KEY": shown_key,
    "RUNNING": lambda row: row.holders,
    "WAITING": lambda row: row.waiting,
    "NEXT START": _next_start,
}
RULE_COLUMNS: Final[Columns[RuleView]] = {
    "NAME": lambda row: row.name,
    "CONCURRENCY": lambda row: _or_dash(row.concurrency),
    "RATE": lambda row: _or_dash(row.rate),
    "BURST": lambda row: _or_dash(row.burst),
    "PAUSED": lambda row: "yes" if row.paused else "no",
}
HELD_COLUMNS: Final[Columns[HeldKeyRow]] = {
    "KEY": shown_key,
    "HELD BY": lambda row: row.job_id,
    "WAITING": lambda row: row.waiting,
}
limit_program = command_group("limit")
add_list_command(
    limit_program,
    "ls",
    reads.limits,
    LIMIT_COLUMNS,
    "List limit keys with their running and waiting jobs.\n\n"
    "NEXT START is when the rate allows another job. Jobs may still wait for a running one.",
)
add_list_command(
    limit_program,
    "rules",
    rules.limit_rules,
    RULE_COLUMNS,
    "List the rules that override the limits in the code.",
)
add_list_command(
    limit_program,
    "held",
    rules.held_keys,
    HELD_COLUMNS,
    "List the ordered keys that wait until a failed job is requeued or deleted.",
)


@limit_program.command(name="set")
async def set_limit(
    name: LimitName,
    /,
    *,
    concurrency: Concurrency = None,
    rate: Annotated[str | None, option("Starts in a period: 10/s, 100/m, 1/30s.")] = None,
    burst: Annotated[int | None, option("With --rate: jobs that may start at once. Default: 1.")] = None,
    client: ClientOptions = ClientOptions(),
) -> None:
    """Override the limits in the code, also for the jobs that wait, until `limit reset`."""
    await _set(client, rules.LIMIT, name, concurrency=concurrency, rate=rate, burst=burst)


@limit_program.command
async def pause(name: LimitName, /, *, client: ClientOptions = ClientOptions()) -> None:
    """Start no more jobs of a key or group. Running jobs finish."""
    await _set(client, rules.LIMIT, name, paused=True)


@limit_program.command
async def resume(name: LimitName, /, *, client: ClientOptions = ClientOptions()) -> None:
    """Let the jobs of a paused key or group start again."""
    await _set(client, rules.LIMIT, name, paused=False)


@limit_program.command(name="reset")
async def reset_limit(
    name: LimitName, /, *, only: Only = None, client: ClientOptions = ClientOptions()
) -> None:
    """Remove a rule and its pause, so that the limits in the code apply again."""
    await _reset(client, rules.LIMIT, name, only)
