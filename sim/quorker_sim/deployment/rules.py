"""Sets the rules of a deployment with the code of `quorker tenant` and `quorker limit`."""

from collections.abc import Iterable, Iterator
from typing import Final

from quorker.admin import rules
from quorker.client.operations import ConnectionHost, Operation, run_operation
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.bounds import ALL_TENANTS
from quorker_core.jobs.commands.new_job import StartOptions
from quorker_core.jobs.tenants.rule_table import GROUP_END
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.deployments.rules import Rule
from quorker_sim.cluster.cases.deployments.task_calls import AppRefused
from quorker_sim.cluster.cases.operations import RuleOp
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_transport.connection import Connection

KINDS: Final = {kind.noun: kind for kind in rules.SETTINGS}
ACTOR: Final = "operator"


def rules_of(case: Case[Deployment]) -> list[Rule]:
    of_ops = (op.call for op in case.subject.ops_of(RuleOp))
    return [*map(Rule.of, dict.fromkeys([*case.subject.deployment.rules, *of_ops]))]


def change_by(rule: Rule) -> Operation[bool]:
    """Return the operation that sets a rule. Raises `AppRefused` at once if a value is wrong."""
    kind = KINDS[rule.noun]
    allowed = rules.SETTINGS[kind]
    for key in (each for each in rule.settings if each not in allowed):
        raise AppRefused(f"{rule.where}: a {rule.noun} has no {key!r}; allowed: {', '.join(allowed)}")
    try:
        if rule.settings:
            return rules.set_rule(ACTOR, kind, rule.name, rule.settings)
        return rules.reset_rule(ACTOR, kind, rule.name)
    except InvalidInput as error:
        raise AppRefused(f"{rule.where}: {error}") from None


async def set_rule(connection: Connection, rule: Rule) -> None:
    await run_operation(change_by(rule), ConnectionHost(connection))


def rule_words(rule: Rule) -> str:
    """Return words such as "the rule weight=3 for the tenant acme"."""
    settings = f"the rule {rules.settings_text(rule.settings)}" if rule.settings else "no rule"
    return f"{settings} for the {rule.noun} {rule.name}"


def unused(given: Iterable[Rule], starts: Iterable[StartOptions]) -> Iterator[str]:
    """Yield a sentence for each rule that concerns none of the jobs with these options."""
    used = set[tuple[str, str]]()
    for start in starts:
        used |= {("limit", start.key), ("limit", start.key.partition(GROUP_END)[0])}
        if start.tenant:
            used |= {("tenant", start.tenant), ("tenant", ALL_TENANTS)}
    for noun, name in dict.fromkeys((rule.noun, rule.name) for rule in given):
        if (noun, name) not in used:
            yield f"No job has the {noun} {name}, so its rule has no effect."
