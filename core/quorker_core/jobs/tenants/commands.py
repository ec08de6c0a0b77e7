"""Declares the commands that change the rule of a tenant or limit key, or lend a running job's
share of a limit to another job."""

from typing import Annotated, Final, Literal, TypeAlias

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import Flag, JobId, Key, Token
from quorker_core.jobs.commands.declaration import Command, Urgency, declare

RULE_KIND: TypeAlias = Literal["tenant", "limit"]
RuleKind: TypeAlias = Annotated[RULE_KIND, bounds.word("kind", RULE_KIND)]
RULES_MAX: Final = 100_000


def _setting(what: str, high: int) -> bounds.Check[int | None]:
    return bounds.maybe(bounds.whole(what, 0, high))


@declare(130, level=5, urgency=Urgency.CLEANUP)
class SetRule(Command):
    """Changes the rule of a tenant, a limit key or a group of keys. The reply says whether the rule
    changed.

    A setting of None stays as it is, and 0 or False removes the setting. `reset` first removes all
    settings. Tenants have `concurrency`, `weight` and `waiting_max`, and the tenant `*` has their
    defaults. Limits have `concurrency`, `paused`, and `rate` with `rate_ms` and `burst`.
    """

    kind: RuleKind
    name: Key
    concurrency: Annotated[int | None, _setting("concurrency", bounds.START_LIMIT_MAX)] = None
    weight: Annotated[int | None, _setting("weight", bounds.WEIGHT_MAX)] = None
    waiting_max: Annotated[int | None, _setting("waiting_max", bounds.INT64_MAX)] = None
    rate: Annotated[int | None, _setting("rate", bounds.START_LIMIT_MAX)] = None
    rate_ms: Annotated[int | None, _setting("rate time", bounds.RATE_MS_MAX)] = None
    burst: Annotated[int | None, _setting("burst", bounds.BURST_MAX)] = None
    paused: Annotated[bool | None, bounds.maybe(bounds.flag("paused"))] = None
    reset: Flag = False


@declare(150, level=6, makes_tokens=True)
class LendPlace(Command):
    """Start the job `borrower_id` although a concurrency limit is reached, because a running job
    that counts against the same limit waits for it. Return the borrower's token, or None if the
    borrower cannot start or is not blocked by such a limit."""

    job_id: JobId
    token: Token
    borrower_id: JobId
