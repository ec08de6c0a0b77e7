"""Says which unique keys are the same key (decision 158).

A key is *scoped* if its job has `UNIQUE_HEADER` and the level has scopes. It then belongs to the
group that the header names, and to the job's tenant. Any other key is *global*.

Two keys *meet*, so that one job stands for both, if they have the same text, and either the same
scope or one of them is global. A client that knows no scopes and one that does therefore never
create two jobs for one call, whichever comes first.
"""

from collections.abc import Iterator
from itertools import islice, takewhile
from typing import Final, NamedTuple, TypeAlias

from quorker_core.jobs.commands.new_job import UNIQUE_HEADER, NewJob
from quorker_core.jobs.records.level import Level
from quorker_core.jobs.records.ordered import OrderedRows

SCOPES_MAX: Final = 64
"""An enqueue with a global key examines this many other scopes, which bounds its work. It passes
over a scope only if that key has just expired, or its job is debounced."""


class ScopedKey(NamedTuple):
    """Names a unique key that belongs to a tenant ("" for none) and a group."""

    text: str
    tenant: str
    group: str


KeyName: TypeAlias = str | ScopedKey
"""The name of a global key is its text."""


def parts_of(name: KeyName) -> tuple[str, str, str]:
    """Return the text, the tenant and the group of a key, in which form all keys can be sorted."""
    return (name.text, name.tenant, name.group) if isinstance(name, ScopedKey) else (name, "", "")


def name_of(text: str, tenant: str, group: str) -> KeyName:
    return ScopedKey(text, tenant, group) if group else text


def tenant_of(spec: NewJob) -> str:
    return spec.start.tenant if spec.start else ""


def key_name(level: Level, spec: NewJob) -> KeyName:
    """Return the name under which a job takes its unique key, or "" if it has none."""
    if spec.unique_key and level.scopes_keys:
        for header, group in spec.headers:
            if header == UNIQUE_HEADER and group:
                return ScopedKey(spec.unique_key, tenant_of(spec), group)
    return spec.unique_key


def remoteness(spec: NewJob, name: KeyName) -> tuple[object, ...]:
    """Order the keys that a job's global key meets: the global one, that of the job's task and
    tenant, the others of its tenant, and then the rest."""
    _, tenant, group = parts_of(name)
    return (
        bool(group),
        tenant != tenant_of(spec),
        (tenant, group) != (tenant_of(spec), spec.task),
        tenant,
        group,
    )


class KeyMap[T](dict[KeyName, T]):
    """Maps the names of unique keys to values, and finds the keys that a job's key meets. Change it
    only with `put` and `drop`."""

    def __init__(self) -> None:
        self._scoped: OrderedRows[ScopedKey] = OrderedRows()

    def put(self, name: KeyName, value: T) -> None:
        if isinstance(name, ScopedKey) and name not in self:
            self._scoped.add(name)
        self[name] = value

    def drop(self, name: KeyName) -> T:
        if isinstance(name, ScopedKey):
            self._scoped.remove(name)
        return self.pop(name)

    def scopes_of(self, text: str, tenant: str | None = None) -> Iterator[ScopedKey]:
        """Yield the scoped keys that have this text, of one tenant or of all."""
        names = self._scoped.since(ScopedKey(text, tenant or "", ""))
        return takewhile(lambda name: name.text == text and tenant in (None, name.tenant), names)

    def met_by(self, level: Level, spec: NewJob) -> list[KeyName]:
        """Return the keys that the job's key meets, the closest first. A name may be repeated."""
        text = spec.unique_key
        names = [key_name(level, spec)]
        if isinstance(names[0], ScopedKey):
            names.append(text)
        elif text and self._scoped.size:
            names.append(ScopedKey(text, tenant_of(spec), spec.task))
            names += islice(self.scopes_of(text, tenant_of(spec)), SCOPES_MAX)
            names += islice(self.scopes_of(text), SCOPES_MAX)
        return [name for name in names if name in self]
