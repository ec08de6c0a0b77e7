"""Reads the lines of a scenario file that have a time, which `every` and `times` can repeat."""

from collections.abc import Iterable, Sequence
from typing import Final, cast

from quorker_core.errors import InvalidInput
from quorker_sim.cases.fault_table import rule_of
from quorker_sim.cases.faults import DURATION_MAX_NS, Fault
from quorker_sim.cases.units import BadValue, Table, duration_ns, duration_text, is_list
from quorker_sim.scenario_files.heading import REPEATS_MAX
from quorker_sim.world.units import MS

REPEATED: Final = ("plan", "ops", "custom")
COPIES_MAX: Final = 100_000  # the most items that `times` may add to one list


def with_repetitions(body: Table, where: str) -> Table:
    """Return the keys of a case, with all items of its lists written out and sorted by time."""
    return body | {key: _repeated(body[key], f"{where}.{key}") for key in REPEATED if key in body}


def fitting_chaos_ns(chaos_ns: int, plan: Sequence[Fault], starts_ns: Iterable[int]) -> int:
    """Return at least `chaos_ns`, and enough that all faults end and all requests begin."""
    ends_ns = (fault.at_ns + (fault.for_ns if rule_of(fault.kind).lasts else 0) for fault in plan)
    times = [*(fault.at_ns for fault in plan), *ends_ns, *starts_ns]
    return max((ns + MS for ns in times if chaos_ns < ns <= DURATION_MAX_NS), default=chaos_ns)


def _repeated(items: object, where: str) -> list[object]:
    """Return the items sorted by time, with copies of each item that has the keys `every` and
    `times`."""
    return sorted((item for _, item in with_places(items, where)), key=_when)


def with_places(items: object, where: str) -> list[tuple[str, object]]:
    """Return the items and their copies, each after the place of its original in the file."""
    if not is_list(items):
        key = where.rpartition(".")[2]
        raise InvalidInput(
            f"{where}: {items!r:.80} is not a list; begin each line of it with [[{key}]], in two brackets"
        )
    copies: list[tuple[str, object]] = []
    for number, item in enumerate(items):
        copies += [(f"{where}[{number}]", each) for each in _copies(item, f"{where}[{number}]")]
        if len(copies) > len(items) + COPIES_MAX:
            raise InvalidInput(
                f"{where}[{number}].times: the repetitions so far add more than {COPIES_MAX} items; lower `times`"
            )
    return copies


def _copies(item: object, where: str) -> list[object]:
    if not isinstance(item, dict) or not {"every", "times"} & item.keys():
        return [item]
    table = dict(cast("Table", item))
    every = table.pop("every", None)
    times = table.pop("times", None)
    if times is None:
        raise InvalidInput(f"{where}.times: must be from 1 to {REPEATS_MAX}, together with `every`")
    if type(times) is not int:
        raise InvalidInput(f"{where}.times: {times!r} must be a whole number without quotes, such as 10")
    if not 1 <= times <= REPEATS_MAX:
        raise InvalidInput(f"{where}.times: must be from 1 to {REPEATS_MAX}, and is {times}")
    if every is None:
        raise InvalidInput(f'{where}.every: `times` needs `every`, such as every = "1s"')
    try:
        step = duration_ns(every)
        first = duration_ns(table.get("at"))
    except BadValue as wrong:
        given = f"{every!r}, with an `at` of {table.get('at')!r}"
        raise InvalidInput(f"{where}.every: {given}, {wrong}") from None
    return [{**table, "at": duration_text(first + step * number)} for number in range(times)]


def _when(item: object) -> int:
    try:
        return duration_ns(cast("Table", item).get("at")) if isinstance(item, dict) else 0
    except BadValue:
        return 0  # `from_table` reports the bad value later
