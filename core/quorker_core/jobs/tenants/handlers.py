"""Changes the rules of tenants and limit keys, and applies them to jobs that wait or start."""

from itertools import islice
from typing import Final

from quorker_core.jobs.commands.bounds import ALL_TENANTS, NAME_CHARS_MAX
from quorker_core.jobs.commands.outcome import NO, YES, Reply, rejected
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.sessions import Lease
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.tenants.commands import RULES_MAX, SetRule
from quorker_core.jobs.tenants.rule_table import GROUP_END, NO_RULE, Rule

SWEPT_MAX: Final = 500  # tenants or limit keys that one call of `sweep` updates
SETTINGS: Final = {
    "tenant": ("concurrency", "weight", "waiting_max"),
    "limit": ("concurrency", "rate", "rate_ms", "burst", "paused"),
}


@handles(SetRule)
def set_rule(tables: Tables, command: SetRule) -> Reply:
    """Change a rule. The number of rules is limited, so even a full store accepts a new rule."""
    kind = command.kind
    name = command.name
    rules = tables.run_rules
    if problem := _problem(command):
        return rejected("bad_command", problem)
    old = rules.get((kind, name), NO_RULE)
    new = _changed(NO_RULE if command.reset else old, command)
    if new == old:
        return NO
    if old == NO_RULE and len(rules) >= RULES_MAX:
        return rejected("store_full", f"there are {len(rules)} rules of {RULES_MAX}: reset one first")
    rules.put(kind, name, new)
    if (kind, name) == ("tenant", ALL_TENANTS):
        rules.sweeps[kind, ""] = ""
    elif kind == "tenant":
        tables.queues.set_tenant_rule(tables.queues.tenants.of(name), rules.effective(kind, name))
    else:
        tables.queues.update_rule(kind, name)
        if GROUP_END not in name:
            rules.sweeps[kind, name + GROUP_END] = name + GROUP_END
    sweep(tables)
    return YES


def _problem(command: SetRule) -> str:
    allowed = SETTINGS[command.kind]
    for setting in Rule._fields:
        if getattr(command, setting) is not None and setting not in allowed:
            return f"{setting}: a {command.kind} only has {', '.join(allowed)}"
    if command.kind == "tenant" and len(command.name) > NAME_CHARS_MAX:
        return f"tenant: has {len(command.name)} characters, and at most {NAME_CHARS_MAX} are allowed"
    if not command.rate and (command.rate_ms or command.burst):
        return "rate: must be given with its time and burst"
    if (command.rate or 0) > (command.rate_ms or 0):
        return "rate: must be from 1 to as many starts as its time has milliseconds"
    return ""


def _changed(rule: Rule, command: SetRule) -> Rule:
    """Return a rule with the settings of a command. `rate_ms` and `burst` change only if the
    command sets `rate`."""
    given = {name: getattr(command, name) for name in Rule._fields if name not in ("rate_ms", "burst")}
    if command.rate is not None:
        given |= {"rate_ms": command.rate_ms or 0, "burst": command.rate and (command.burst or 1)}
    return rule._replace(**{name: value for name, value in given.items() if value is not None})


def sweep(tables: Tables) -> None:
    """Apply a changed rule to up to `SWEPT_MAX` more of the tenants or limit keys that it covers,
    if any are left."""
    sweeps = tables.run_rules.sweeps
    queues = tables.queues
    if not sweeps:
        return
    kind, prefix = next(iter(sweeps))
    in_use = queues.tenants.names if kind == "tenant" else queues.limiters.sorted_keys
    following = islice(in_use.since((sweeps.pop((kind, prefix)),)), SWEPT_MAX + 1)
    names = [name for (name,) in following if name.startswith(prefix)]
    if len(names) > SWEPT_MAX:
        sweeps[kind, prefix] = names.pop()
    for name in names:
        queues.update_rule(kind, name)


def check_limits(tables: Tables, job: Job, queue_name: str) -> bool:
    """Return whether the limits of a job that was just taken from its queue allow it to start. If
    not, queue the job again. That can happen if the storage API queued the id before the job
    existed."""
    if job.spec.start is None or tables.queues.admits(job, job.spec.start):
        return True
    tables.append_to_queue(queue_name, job.spec.priority, job.id)
    return False


def count_start(tables: Tables, job: Job, lease: Lease) -> Lease:
    """Count a job's start against its rate limit. Return its lease with the limit key and the
    tenant filled in."""
    options = job.spec.start
    assert options is not None
    if options.key and tables.run_rules:
        options = tables.run_rules.effective("limit", options.key).applied_to(options)
    if options.rate and not job.is_woken:
        tables.queues.limiters.spend(options, tables.lt)
    return lease._replace(limit_key=options.key, tenant=options.tenant)
