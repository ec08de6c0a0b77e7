"""Reads the arguments of `inject` with the reader of scenario files."""

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from math import isfinite
from typing import SupportsFloat, TypeAlias

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case
from quorker_sim.cases.fault_table import KINDS, OF_CLIENTS, OF_SIDES, advice_on_kind, rule_of
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cases.units import FRACTION, BadValue, Table, duration_ns
from quorker_sim.harness.evidence import Demands
from quorker_sim.scenario_files.case_codec import CODEC, as_toml
from quorker_sim.scenario_files.doubtful_cases import doubts_of_amount
from quorker_sim.scenario_files.formats import check_fault
from quorker_sim.world.units import MS, SECOND

Duration: TypeAlias = float | str | timedelta
"""Seconds, a `timedelta`, or a text such as "400ms", "10s" or "2m"."""


def fault_kind(name: str) -> FaultKind:
    """Return the built-in fault of this name, or raise `InvalidInput`."""
    if name not in KINDS:
        raise InvalidInput(f"{name!r} is not a built-in fault; {advice_on_kind(name)}")
    return FaultKind(name)


def read_duration(value: object, where: str, unit_ns: int = SECOND) -> int:
    """Return the nanoseconds of a `Duration`. Raises `InvalidInput`."""
    if isinstance(value, timedelta):
        return round(value.total_seconds() * SECOND)
    if isinstance(value, SupportsFloat) and isfinite(value):
        return round(float(value) * unit_ns)
    try:
        return duration_ns(value)
    except BadValue as wrong:
        raise InvalidInput(f"{where}: {value!r} {wrong}") from None


class Injection:
    """Turns one call of `inject` into a fault. `demands` says whether it can have an effect."""

    def __init__(self, case: Case, kind: str, member: object, step: object, nth: object) -> None:
        self._step: Table = {"step": step, "nth": as_toml(nth)}
        self._case = case
        self._kind = fault_kind(kind)
        self._member = as_toml(member)
        self.call = f"inject({str(kind)!r}, {member!r})"
        self.demands = Demands()

    def length_ns(self, ms: object, duration: object) -> int:
        if ms is not None and duration is not None:
            raise InvalidInput(f"{self.call}: ms is {ms!r} and duration is {duration!r}; leave one out")
        if ms is not None:
            return read_duration(ms, f"{self.call}: ms", MS)
        if duration is None and rule_of(self._kind).lasts:
            raise InvalidInput(f'{self.call}: say how long it lasts, as in duration="2s" or ms=200')
        return read_duration(duration or 0, f"{self.call}: duration")

    def fault(self, for_ns: int, amount: object, peer: object, resolve: Callable[[Fault], Fault]) -> Fault:
        """Return the fault. Raises `InvalidInput`."""
        table = {"kind": self._kind.value, "at": "0s", "for": f"{for_ns}ns", "peer": as_toml(peer or 0)}
        table |= self._target() | self._step | {"amount": self._amount(as_toml(amount))}
        case = self._case
        fault = resolve(CODEC.from_table(Fault, table, self.call))
        if rule_of(self._kind).of == "losses":  # Whether the disks have files depends on the seed.
            case = replace(case, disk=replace(case.disk, files=False))
        if rule_of(self._kind).of == "files" and not (case.disk.files or fault.host):
            raise InvalidInput(f"{self.call}: these disks have no files; name this kind in faults=[...] too")
        check_fault(fault, case, self.call)
        for doubt in doubts_of_amount(replace(fault, amount=0)):  # A drawn amount may be 0 by chance.
            self.demands.expect(f"{self.call}: {doubt}", met=bool(fault.amount))
        return fault

    def _target(self) -> Table:
        member = self._member
        nodes = self._case.nodes
        clients = self._case.subject.clients
        if isinstance(member, str):
            return {"host": member}
        whom, count = ("clients", clients) if self._kind in OF_CLIENTS else ("nodes", len(nodes))
        if not isinstance(member, int) or not 1 <= member <= count:
            raise InvalidInput(f"{self.call}: {member!r} must be one of the {whom} 1 to {count}")
        return {"client" if self._kind in OF_CLIENTS else "node": member}

    def _amount(self, amount: object) -> object:
        """Return the amount as a file has it. A plain number is in the unit in which cases store
        it, unless it is a fraction."""
        unit = rule_of(self._kind).unit
        if isinstance(amount, timedelta):
            return f"{read_duration(amount, self.call)}ns"
        if not isinstance(amount, int | float) or not isfinite(amount):
            return amount
        if unit is FRACTION and isinstance(amount, float) and abs(amount) <= 1:
            return round(amount, 6)
        if self._kind in OF_SIDES and amount:
            raise InvalidInput(f"{self.call}: amount is {amount}: give one side as a list, such as [1, 2]")
        if amount != round(amount):
            meaning = unit.write(round(amount))
            raise InvalidInput(f"{self.call}: amount={amount} means {meaning!r}; give a {unit.hint}")
        return unit.write(round(amount))
