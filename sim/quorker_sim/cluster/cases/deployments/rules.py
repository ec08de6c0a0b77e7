"""Reads an operator's rules for tenants and limits. A case keeps each rule as JSON.

The values are checked before a run, by the code of `quorker tenant set` and `quorker limit set`.
"""

import json
from collections.abc import Iterator
from typing import Any, Final, NamedTuple, cast

from quorker_core.errors import InvalidInput
from quorker_sim.cases.units import Table
from quorker_sim.cluster.cases.deployments.values import Values, table_at
from quorker_sim.cluster.cases.deployments.vocabulary import OP_KEYS, RULE_SETTINGS

NOUNS: Final = ("tenant", "limit")


class Rule(NamedTuple):
    """Changes the `settings` of a tenant or a limit, or removes its rule if there are none. `where`
    is its place in the file."""

    noun: str
    name: str
    settings: dict[str, Any]
    where: str

    def encoded(self) -> str:
        return json.dumps(self, default=str)

    @classmethod
    def of(cls, encoded: str) -> Rule:
        """Decode a rule. Raises `InvalidInput`."""
        try:
            rule = cls(*json.loads(encoded))
        except ValueError, TypeError:
            rule = None
        if rule is None or [*map(type, rule)] != [str, str, dict, str] or rule.noun not in NOUNS:
            raise InvalidInput(f"rule: {encoded!r:.80} is damaged; save the run again from its file")
        return rule


def rule_in(values: Values) -> Rule:
    """Return the rule of a line `set-rule`."""
    nouns = [noun for noun in NOUNS if noun in values]
    if len(nouns) != 1:
        values.refuse("kind", 'needs either a tenant or a limit, as tenant = "acme" or limit = "export"')
    (noun,) = nouns
    if not isinstance(name := values[noun], str):
        values.refuse(noun, "must be a name, in quotes")
    settings = {key: values[key] for key in RULE_SETTINGS if key in values}
    if values.flag("reset") == bool(settings):
        values.refuse("kind", f"needs either reset = true, or some of: {', '.join(RULE_SETTINGS)}")
    return Rule(noun, name, settings, values.where)


def rules_at_start(cluster: Values) -> Iterator[Rule]:
    """Yield the rules in `tenants` and `limits` of `[cluster]`."""
    keys = {key: OP_KEYS[key] for key in RULE_SETTINGS}
    for noun in NOUNS:
        key = f"{noun}s"
        for name, settings in table_at(cluster.given.get(key, {}), f"{cluster.where}.{key}").items():
            if not settings or type(settings) is not dict:
                cluster.refuse(
                    key, f"must give settings for each {noun}, as {{ acme = {{ concurrency = 1 }} }}"
                )
            where = f"{cluster.where}.{key}.{name}"
            checked = Values(cast("Table", settings), where, keys)
            yield Rule(noun, str(name), dict(checked.given), where)
