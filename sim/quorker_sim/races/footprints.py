"""Finds the tables that a statement may read or write, without a parser.

Every word that is the name of a table counts. The catalog adds what stands behind a name: the text
of a view, function, trigger, rule or policy, and the tables that foreign keys and partitions link.
The result may be too large, which only costs trials.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple

from quorker_sim.programs.databases.postgres.sql_rewriting import tokens_of
from quorker_sim.races.change_log import OF_USER

WRITING: Final = frozenset(
    ("insert", "update", "delete", "merge", "truncate", "copy", "lock", "share", "refresh")
)
ADVISORY: Final = "advisory locks"  # They conflict like one more table.
NAME_BYTES_MAX: Final = 63
TABLES: Final = (
    f"SELECT relname::text FROM pg_class WHERE relkind IN ('r', 'p', 'm') AND relnamespace{OF_USER}"
)
# Each row has a name, when its text applies, and the text. An alias is used as its name is.
LINKS: Final = f"""
SELECT relname::text, kind, text FROM pg_class JOIN (
    SELECT oid, 'alias', pg_get_viewdef(oid) FROM pg_class WHERE relkind IN ('v', 'm') AND relnamespace{OF_USER}
    UNION ALL SELECT inhparent, 'alias', inhrelid::regclass::text FROM pg_inherits
    UNION ALL SELECT inhrelid, 'alias', inhparent::regclass::text FROM pg_inherits
    UNION ALL SELECT polrelid, 'always',
        concat_ws(' ', pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid)) FROM pg_policy
    UNION ALL SELECT ev_class, 'write', pg_get_ruledef(oid) FROM pg_rewrite WHERE ev_type <> '1'
    UNION ALL SELECT tgrelid, 'write', tgfoid::regproc::text FROM pg_trigger WHERE tgname !~ '^quorker_'
    UNION ALL SELECT adrelid, 'write', pg_get_expr(adbin, adrelid) FROM pg_attrdef
    UNION ALL SELECT conrelid, 'write', pg_get_expr(conbin, conrelid) FROM pg_constraint WHERE contype = 'c'
    UNION ALL SELECT conrelid, 'write', confrelid::regclass::text FROM pg_constraint WHERE contype = 'f'
    UNION ALL SELECT confrelid, 'write', 'update ' || conrelid::regclass::text FROM pg_constraint
        WHERE confdeltype IN ('c', 'n', 'd') OR confupdtype IN ('c', 'n', 'd')
) link (rel, kind, text) ON rel = oid WHERE relnamespace{OF_USER}
UNION ALL SELECT proname::text, 'always', CASE
    WHEN lanname IN ('sql', 'plpgsql') THEN coalesce(pg_get_function_sqlbody(pg_proc.oid), prosrc) ELSE 'execute' END
FROM pg_proc JOIN pg_language ON pg_language.oid = prolang
WHERE pronamespace{OF_USER} AND lanname NOT IN ('c', 'internal')
"""


class Footprint(NamedTuple):
    used: frozenset[str] = frozenset()
    written: frozenset[str] = frozenset()  # or locked; they are also in `used`

    def conflicts_with(self, other: Footprint) -> bool:
        return bool(self.used & other.written or self.written & other.used)


def joined(footprints: Iterable[Footprint]) -> Footprint:
    return Footprint(*(frozenset[str]().union(*side) for side in zip(*footprints, strict=True)))


def words_of(sql: str) -> Iterator[str]:
    """Yield the keywords and names of a statement, including those of a body between dollars."""
    for kind, text, _ in tokens_of(sql):
        if kind == "word":
            yield text.lower()
        elif kind == "name":
            yield text[1:-1].replace('""', '"').lower()
        elif kind == "dollars":
            tag = text[: text.index("$", 1) + 1]
            yield from words_of(text.removeprefix(tag).removesuffix(tag))


class Schema:
    """Knows the names of one database. `ask` runs a query there."""

    def __init__(self, ask: Callable[[str], list[tuple[Any, ...]]]) -> None:
        self._tables = frozenset([ADVISORY, *(name.lower() for (name,) in ask(TABLES))])
        self._links = defaultdict[str, list[tuple[str, frozenset[str]]]](list)
        for name, kind, text in ask(LINKS):
            self._links[name.lower()].append((kind, frozenset(words_of(text))))
        self._known: dict[frozenset[str], Footprint] = {}

    def footprint(self, words: frozenset[str]) -> Footprint:
        if words not in self._known:
            reached = self._reached(words)
            used = {name for name, _ in reached}
            written = {name for name, writes in reached if writes}
            if "execute" in used:  # Its SQL is unknown.
                used = written = {*self._tables}
            self._known[words] = Footprint(self._tables & used, self._tables & written)
        return self._known[words]

    def _reached(self, words: frozenset[str]) -> set[tuple[str, bool]]:
        """Return all names behind these words, each with whether it may be written."""
        reached = set[tuple[str, bool]]()
        pending = [*_uses(words, writes=False)]
        while pending:
            name, writes = use = pending.pop()
            if use in reached:
                continue
            reached.add(use)
            for kind, more in self._links.get(name, ()):
                if writes or kind != "write":
                    pending += _uses(more, writes=writes and kind == "alias")
        return reached


def _uses(words: frozenset[str], *, writes: bool) -> Iterator[tuple[str, bool]]:
    writes |= not WRITING.isdisjoint(words)
    for word in words:
        if word.startswith(("pg_advisory_", "pg_try_advisory_")):
            yield ADVISORY, True
        else:
            yield word.encode(errors="replace")[:NAME_BYTES_MAX].decode(errors="ignore"), writes
