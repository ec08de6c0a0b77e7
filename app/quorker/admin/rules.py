"""Reads and changes rules: the settings of tenants and limit keys that override the code.

The store writes 0 for a setting that a rule lacks. Users see None instead, and cannot set 0,
because they would expect `concurrency=0` to stop the jobs and not to remove their limit.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, TypeVar

from quorker.admin import reads
from quorker.admin.changes import page_of
from quorker.admin.kinds import Kind
from quorker.admin.rows import Row
from quorker.client.audit import audited
from quorker.client.gateway import QueryRequest, Submit
from quorker.client.operations import Operation
from quorker.limits import TENANT_NAME, read_rate
from quorker.records import Page
from quorker.values.checks import UNIT_MS, checked_option, milliseconds
from quorker_core.errors import InvalidInput, Rejected
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.tenants.commands import RULE_KIND, SetRule

T = TypeVar("T")


def _key_or_group(name: Any) -> str:
    key = bounds.KEY(name)
    if "*" in key.partition("/")[0] or key.endswith("/*"):
        bounds.refuse("name", "cannot be a pattern: the name of a task or group stands for all its keys")
    return key


TENANT: Final = Kind(noun="tenant", command="tenant", path="/tenants", check=TENANT_NAME)
LIMIT: Final = Kind(noun="limit", command="limit", path="/limits", check=_key_or_group)
SETTINGS: Final = {
    TENANT: ("weight", "concurrency", "waiting_max"),
    LIMIT: ("concurrency", "rate", "burst", "paused"),
}
_IN_STORE: Final[Mapping[Kind, RULE_KIND]] = {TENANT: "tenant", LIMIT: "limit"}
_CHECKS: Final[Mapping[str, bounds.Check[Any]]] = {
    "weight": bounds.WEIGHT,
    "concurrency": bounds.whole("concurrency", 1, bounds.START_LIMIT_MAX),
    "waiting_max": bounds.whole("waiting_max", 1, bounds.INT64_MAX),
    "paused": bounds.flag("paused"),
}


@dataclass(frozen=True, kw_only=True)
class TenantRow(Row):
    """A tenant with the settings that apply to it. `waiting` counts its jobs that have never
    started."""

    name: str
    waiting: int
    running: int
    waiting_since_wt: int
    weight: int
    concurrency: int | None
    waiting_max: int | None
    has_rule: bool

    @property
    def is_at_quota(self) -> bool:
        return self.waiting_max is not None and self.waiting >= self.waiting_max


@dataclass(frozen=True, kw_only=True)
class RuleRow(Row):
    """The rule of a limit key or of a group of keys."""

    name: str
    concurrency: int | None
    rate: str | None
    burst: int | None
    paused: bool


@dataclass(frozen=True, kw_only=True)
class HeldKeyRow(Row):
    """An ordered key whose first job has failed or is quarantined."""

    key: str
    job_id: str
    state: str
    waiting: int


# Reading ----------------------------------------------------------------------------------------


def tenants(limit: int | None = None, after: str = "") -> Operation[Page[TenantRow]]:
    """Return the tenants that have unfinished jobs or a rule, by name."""
    return _page("tenants", _tenant_row, limit, after)


def tenant(name: str) -> Operation[TenantRow]:
    """Return a tenant. One that the store does not know has no jobs and the default settings."""
    TENANT.checked([name])
    return _tenant_row((yield QueryRequest("tenant", {"name": name})))


def limit_rules(limit: int | None = None, after: str = "") -> Operation[Page[RuleRow]]:
    """Return the rules of limit keys and groups, by name."""
    return _page("rules", _rule_row, limit, after, kind="limit")


def held_keys(limit: int | None = None, after: str = "") -> Operation[Page[HeldKeyRow]]:
    """Return the ordered keys whose jobs wait until an operator requeues or deletes a job."""
    return _page("held_keys", HeldKeyRow.of, limit, after)


def own_settings(kind: Kind, name: str) -> Operation[dict[str, Any]]:
    """Return the settings that the rule of this name has, without any defaults."""
    kind.checked([name])
    found = yield QueryRequest("rule", {"kind": _IN_STORE[kind], "name": name})
    return _settings(kind, found["rule"])


def why_unused(kind: Kind, name: str) -> Operation[str]:
    """Return a warning if a limit rule of this name reaches no job now, or else ""."""
    if kind is TENANT or (yield QueryRequest("rule", {"kind": "limit", "name": name}))["is_used"]:
        return ""
    return (
        f"no job is waiting or running under the limit {name!r}. Check the name: rules apply only to "
        f"jobs with concurrency, mutex, rate or ordered"
    )


def _page(
    query: str, convert: Callable[[Any], T], limit: int | None, after: str, **args: Any
) -> Operation[Page[T]]:
    reads.position(after)
    try:
        return (yield from reads.by_rank(query, convert, limit, after, **args))
    except (InvalidInput, Rejected):  # members before 0.3.0 have neither the query nor such rows
        return Page((), "")


def _tenant_row(reply: Mapping[str, Any]) -> TenantRow:
    fields = {name: value for name, value in reply.items() if name != "rule"}
    limits = {name: reply[name] or None for name in ("concurrency", "waiting_max")}
    return TenantRow.of(fields | limits, has_rule=reply["rule"] is not None)


def _rule_row(reply: Mapping[str, Any]) -> RuleRow:
    unset = {"name": reply["name"], **dict.fromkeys(SETTINGS[LIMIT]), "paused": False}
    return RuleRow.of(unset | _settings(LIMIT, reply))


def _settings(kind: Kind, rule: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the settings of a stored rule as users write them."""
    if rule is None:
        return {}
    found = {name: rule[name] for name in SETTINGS[kind] if rule[name]}
    if "rate" in found:
        unit = next(each for each in ("d", "h", "m", "s", "ms") if rule["rate_ms"] % UNIT_MS[each] == 0)
        count = rule["rate_ms"] // UNIT_MS[unit]
        found["rate"] = f"{rule['rate']}/{count if count > 1 else ''}{unit}"
    return found


def settings_text(settings: Mapping[str, Any]) -> str:
    """Return text such as `weight=3, concurrency=20`."""
    return ", ".join(f"{name}={value}" for name, value in settings.items())


# Changing ---------------------------------------------------------------------------------------


def set_rule(actor: str, kind: Kind, name: str, settings: Mapping[str, Any]) -> Operation[bool]:
    """Change some `SETTINGS` of a rule, and return whether the rule changed. Raises `InvalidInput`
    at once, and changes nothing, if any value is wrong."""
    kind.checked([name])
    if not settings:
        raise InvalidInput(f"no setting was given: give at least one of {', '.join(SETTINGS[kind])}")
    fields = {
        each: checked_option(each, settings[each], _CHECKS[each]) for each in _CHECKS if each in settings
    }
    command = SetRule(_IN_STORE[kind], name, **fields, **_rate_fields(settings))
    what = f"Set: {kind.noun} {name} ({settings_text(settings)})"
    return audited(_submit(command), actor, what, page_of(kind, name), is_change=bool)


def reset_rule(actor: str, kind: Kind, name: str) -> Operation[bool]:
    """Remove a rule, and return whether it existed."""
    kind.checked([name])
    change = _submit(SetRule(_IN_STORE[kind], name, reset=True))
    return audited(change, actor, f"Reset: {kind.noun} {name}", page_of(kind, name), is_change=bool)


def _rate_fields(settings: Mapping[str, Any]) -> dict[str, Any]:
    if "rate" not in settings:
        if "burst" in settings:
            raise InvalidInput("a burst goes with a rate: give both")
        return {}
    rate = read_rate(settings["rate"])
    if rate.key or rate.group:
        raise InvalidInput(
            "the rate of a rule cannot have a key or group: the name of the rule selects the jobs"
        )
    rate = replace(rate, burst=settings.get("burst", rate.burst))
    return {"rate": rate.n, "rate_ms": milliseconds(rate.per, "per"), "burst": rate.burst}


def _submit(command: SetRule) -> Operation[bool]:
    """Change a rule. Resuming a key whose group is paused raises `Rejected`, because its jobs would
    go on waiting."""
    group, slash, _ = command.name.partition("/")
    if command.paused is False and slash and (yield from own_settings(LIMIT, group)).get("paused"):
        raise Rejected("group_paused", f"all keys of {group!r} are paused: resume the limit {group!r} first")
    return bool((yield Submit(command)))
