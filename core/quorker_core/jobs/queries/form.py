"""Defines how a query is declared: a function of the tables and of arguments whose types name their
bounds.

Queries change nothing. They return what msgpack can pack, usually the classes of `rows`, or raise
`QueryError`.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields
from inspect import Parameter, signature
from itertools import islice
from typing import Annotated, Final, NamedTuple, TypeAlias, get_type_hints

from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import BadCommand, Check
from quorker_core.jobs.records.ordered import OrderedIds
from quorker_core.jobs.tables import Tables
from quorker_core.packing import Decoded

PAGE_ROWS_MAX: Final = 10_000
EXAMINED_BYTES_MAX: Final = 16 << 20  # bytes of jobs that one call of a scanning query may decode


class QueryError(InvalidInput):
    """The query is not known, or an argument is out of its bounds. `reason` says which and why."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


Start: TypeAlias = Annotated[int, bounds.whole("start", 0, 2**62)]
Count: TypeAlias = Annotated[int, bounds.whole("count", 0, bounds.INT64_MAX)]
AnyJobId: TypeAlias = Annotated[str, bounds.text("job id", 1, 64)]
AnyQueue: TypeAlias = Annotated[str, bounds.text("queue name", 1, bounds.WIDE_QUEUE_CHARS_MAX)]


@dataclass(frozen=True, slots=True)
class PageChoice:
    """Selects a page by rank (`start`), which changes may shift, or by cursor (`after`, the
    previous page's `next`)."""

    start: Start = 0
    count: Count = 20
    newest_first: Annotated[bool, bounds.flag("newest_first")] = True
    after: Annotated[int | None, bounds.maybe(bounds.whole("after", 0, bounds.INT64_MAX))] = None

    @property
    def rows(self) -> int:
        """Return the number of rows of a full page."""
        return page_end(0, self.count)

    def ids_in(self, listing: OrderedIds) -> list[str]:
        if self.after is None:
            return listing.page(self.start, page_end(self.start, self.count), self.newest_first)
        rows = listing.before(self.after) if self.newest_first else listing.after(self.after)
        return [found for _, found in islice(rows, self.rows)]


REQUIRED: Final = Parameter.empty


class Argument(NamedTuple):
    """Describes one argument of a query. `default` is REQUIRED if callers must give the
    argument."""

    check: Check[object]
    default: object


class DeclaredQuery(NamedTuple):
    """Holds the function that answers a query, and the query's arguments. If `has_page` is true,
    the last four arguments are passed to the function as one `PageChoice`."""

    answer: Callable[..., object]
    arguments: Mapping[str, Argument]
    has_page: bool


def query(answer: Callable[..., object]) -> DeclaredQuery:
    """Declare a query, whose arguments, checks and defaults come from the signature of `answer`."""
    hints = get_type_hints(answer, include_extras=True)
    _, *parameters = signature(answer).parameters.values()
    has_page = bool(parameters) and hints[parameters[-1].name] is PageChoice
    if has_page:
        parameters.pop()
    arguments = {each.name: Argument(hints[each.name].__metadata__[0], each.default) for each in parameters}
    if has_page:
        types = get_type_hints(PageChoice, include_extras=True)
        arguments |= {
            each.name: Argument(types[each.name].__metadata__[0], each.default) for each in fields(PageChoice)
        }
    return DeclaredQuery(answer, arguments, has_page)


def run(tables: Tables, declared: DeclaredQuery, given: object) -> Decoded:
    """Return the value of a query. Raises `QueryError` for wrong arguments, and nothing else."""
    values = checked_arguments(declared, given)
    return (
        declared.answer(tables, *values[:-4], PageChoice(*values[-4:]))
        if declared.has_page
        else declared.answer(tables, *values)
    )


def checked_arguments(declared: DeclaredQuery, given: Decoded) -> list[Decoded]:
    """Check the untrusted arguments in `given`, and return their values in the declared order.
    Raises `QueryError`."""
    if not _is_dict(given):
        raise QueryError("arguments: must be a mapping of names to values")
    unknown = [name for name in given if name not in declared.arguments]
    if unknown:
        raise QueryError(f"arguments: {str(unknown[0])[:100]!r} is not known here")
    return [_checked(name, argument, given) for name, argument in declared.arguments.items()]


def _is_dict(value: object) -> bool:
    return isinstance(value, dict)


def _checked(name: str, argument: Argument, given: Mapping[str, object]) -> object:
    if name not in given:
        if argument.default is REQUIRED:
            raise QueryError(f"{name}: is missing")
        return argument.default
    try:
        return argument.check(given[name])
    except BadCommand as error:
        raise QueryError(error.reason) from None


def page_end(start: int, count: int) -> int:
    """Return where a page ends (exclusive)."""
    return start + min(count, PAGE_ROWS_MAX)
