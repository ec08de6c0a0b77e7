"""`app.tenants` and `app.limits` change the rules of tenants and limit keys while jobs wait. Their
changes are recorded in the audit trail."""

import builtins
from datetime import datetime
from typing import TypedDict, Unpack

from quorker.client.operations import Operation, OperationHost, converted, run_async, run_sync
from quorker.limits import Rate
from quorker.options import known_options
from quorker.records import instant
from quorker.values.checks import author_or_default
from quorker_core.frozen import record
lazy from quorker.admin import rules
lazy from quorker_core.jobs.queries.rows import HeldKeyRow


class TenantSettings(TypedDict, total=False):
    """The settings that `app.tenants.set` accepts."""

    weight: int
    """The tenant's share of the slots. Default: 1."""
    concurrency: int
    """How many of the tenant's jobs may run at a time."""
    waiting_max: int
    """How many of the tenant's jobs may wait for their first start. Beyond that, enqueueing raises
    `Rejected` with the reason "over_quota"."""


class LimitSettings(TypedDict, total=False):
    """The settings that `app.limits.set` accepts."""

    concurrency: int
    """How many jobs of each key may run at a time."""
    rate: Rate | str
    """How many jobs of each key may start in a period: `"10/s"`, or a `Rate` without a key."""
    paused: bool
    """Whether the jobs must wait. Running jobs finish."""


@record
class TenantInfo:
    """Describes a tenant, with the settings that apply to it. None means no limit.

    `waiting` counts the jobs that have never started. `waiting_since` is when the oldest job became
    ready to start. `has_rule` is False if all settings are defaults.
    """

    name: str
    waiting: int
    running: int
    waiting_since: datetime | None
    weight: int
    concurrency: int | None
    waiting_max: int | None
    has_rule: bool


@record
class LimitRule:
    """The rule of a limit key or of a group of keys. A setting that it does not override is None.
    `rate` is text such as "10/s"."""

    name: str
    concurrency: int | None
    rate: str | None
    burst: int | None
    paused: bool


@record
class HeldKey:
    """An ordered key whose `waiting` jobs cannot start until the failed or quarantined job `job_id`
    is requeued or deleted."""

    key: str
    job_id: str
    waiting: int


class Tenants:
    """The tenants of the cluster, by name. The name "*" stands for the defaults of all tenants.
    Methods that begin with `a` are for async code.

    A quota never refuses retries and recurring jobs. An `enqueue_many` is refused as a whole, even
    if it has jobs of other tenants. Even without a quota, one tenant cannot fill the store. When
    unfinished jobs take 90 % of it, a tenant that has more than half of them is refused.
    """

    def __init__(self, host: OperationHost) -> None:
        self._host = host

    def list(self) -> builtins.list[TenantInfo]:
        """Return the tenants that have unfinished jobs or a rule, by name."""
        return run_sync(self._host, "app.tenants.alist()", converted(_tenant_info, rules.tenants()))

    async def alist(self) -> builtins.list[TenantInfo]:
        """Like `list`, for async code."""
        return await run_async(self._host, converted(_tenant_info, rules.tenants()))

    def set(self, name: str, **settings: Unpack[TenantSettings]) -> None:
        """Change the given settings of a tenant, and keep its other settings. They also apply to
        the jobs that already wait. Raises `InvalidInput`."""
        run_sync(self._host, "app.tenants.aset(...)", self._set(name, settings))

    async def aset(self, name: str, **settings: Unpack[TenantSettings]) -> None:
        """Like `set`, for async code."""
        await run_async(self._host, self._set(name, settings))

    def reset(self, name: str) -> bool:
        """Remove the rule of a tenant, so that the defaults apply. Returns whether it had one."""
        return run_sync(self._host, "app.tenants.areset(...)", self._reset(name))

    async def areset(self, name: str) -> bool:
        """Like `reset`, for async code."""
        return await run_async(self._host, self._reset(name))

    def _set(self, name: str, settings: TenantSettings) -> Operation[bool]:
        given = known_options("Tenants.set", settings, TenantSettings)
        return rules.set_rule(author_or_default(None), rules.TENANT, name, given)

    def _reset(self, name: str) -> Operation[bool]:
        return rules.reset_rule(author_or_default(None), rules.TENANT, name)


class Limits:
    """The rules that override the concurrency and rate of tasks at run time. Methods that begin
    with `a` are for async code.

    A name is a limit key such as "export/acme", or a task or group such as "export" for each of its
    keys. Only jobs with `concurrency`, `mutex`, `rate` or `ordered` have a limit key.

    A key is the name of the task or group, followed by `/` and the value of `key=` if there is one.
    The rule of a key overrides the rule of its task or group.
    """

    def __init__(self, host: OperationHost) -> None:
        self._host = host

    def list(self) -> builtins.list[LimitRule]:
        """Return the rules, by name. `app.monitoring.limits()` returns the keys in use."""
        return run_sync(self._host, "app.limits.alist()", converted(_limit_rule, rules.limit_rules()))

    async def alist(self) -> builtins.list[LimitRule]:
        """Like `list`, for async code."""
        return await run_async(self._host, converted(_limit_rule, rules.limit_rules()))

    def held(self) -> builtins.list[HeldKey]:
        """Return the ordered keys whose later jobs are blocked by a failed or quarantined job."""
        return run_sync(self._host, "app.limits.aheld()", converted(_held_key, rules.held_keys()))

    async def aheld(self) -> builtins.list[HeldKey]:
        """Like `held`, for async code."""
        return await run_async(self._host, converted(_held_key, rules.held_keys()))

    def set(self, name: str, **settings: Unpack[LimitSettings]) -> None:
        """Change the given settings of a rule, and keep its other settings. They also apply to the
        jobs that already wait, and last until `reset`. Raises `InvalidInput`."""
        run_sync(self._host, "app.limits.aset(...)", self._set(name, settings))

    async def aset(self, name: str, **settings: Unpack[LimitSettings]) -> None:
        """Like `set`, for async code."""
        await run_async(self._host, self._set(name, settings))

    def reset(self, name: str) -> bool:
        """Remove a rule, including its pause. Returns whether the rule existed."""
        return run_sync(self._host, "app.limits.areset(...)", self._reset(name))

    async def areset(self, name: str) -> bool:
        """Like `reset`, for async code."""
        return await run_async(self._host, self._reset(name))

    def _set(self, name: str, settings: LimitSettings) -> Operation[bool]:
        given = known_options("Limits.set", settings, LimitSettings)
        return rules.set_rule(author_or_default(None), rules.LIMIT, name, given)

    def _reset(self, name: str) -> Operation[bool]:
        return rules.reset_rule(author_or_default(None), rules.LIMIT, name)


def _tenant_info(row: rules.TenantView) -> TenantInfo:
    return TenantInfo(
        name=row.name,
        waiting=row.waiting,
        running=row.running,
        waiting_since=instant(row.waiting_since_wt),
        weight=row.weight,
        concurrency=row.concurrency,
        waiting_max=row.waiting_max,
        has_rule=row.has_rule,
    )


def _limit_rule(row: rules.RuleView) -> LimitRule:
    return LimitRule(row.name, row.concurrency, rate=row.rate, burst=row.burst, paused=row.paused)


def _held_key(row: HeldKeyRow) -> HeldKey:
    return HeldKey(row.key, row.job_id, row.waiting)
