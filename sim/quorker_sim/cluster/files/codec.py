"""Encodes the operations and settings of quorker's cluster as tables.

The levels of the job store are written even if they have their default. That is the newest level,
which changes between versions, and a saved run must keep the rules that it had.
"""

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Final, cast

from quorker_core.errors import InvalidInput
from quorker_sim.cases.fields import DRAW_MAX
from quorker_sim.cases.units import WHOLE, Table
from quorker_sim.cluster.cases.knobs import JobsKnobs, StoreKnobs
from quorker_sim.cluster.cases.numbered_ops import FORMER_KEYS, op_from_number
from quorker_sim.cluster.cases.operations import IN_DEPLOYMENTS, RECORDS, Op, OpKind, op_with
from quorker_sim.scenario_files.case_codec import READABLE, Codec, FieldSpec, read_number, slots_of, values_of

OF_DEPLOYMENTS: Final = {
    (OpKind.ENQUEUE, "work_ms"): "work",
    (OpKind.ENQUEUE, "call"): "task",
    (OpKind.LOCK, "lock_name"): "name",
    (OpKind.OFFER, "patience_ms"): "wait_for",
    (OpKind.SET_RULE, "call"): "tenant",
}
"""Maps the fields that only a file with [cluster] can set to their keys in such a file."""


@cache
def slots_of_op(kind: OpKind, form: bool = READABLE) -> tuple[FieldSpec, ...]:
    """Return the options that a file may give to operations of this kind."""
    return _options_of(IN_DEPLOYMENTS[kind], form)


def _options_of(record: type, form: bool) -> tuple[FieldSpec, ...]:
    return slots_of(record, form)[len(slots_of(Op)) :]


def slots_of_all_ops(form: bool = READABLE) -> list[FieldSpec]:
    """Return each key that some operation has, once."""
    slots = {slot.key: slot for slot in slots_of(Op, form)}
    for kind in OpKind:
        slots |= {slot.key: slot for slot in slots_of_op(kind, form)}
    return [*slots.values()]


def changed_options(op: Op, form: bool = READABLE) -> list[FieldSpec]:
    """Return the options of an operation whose values are not the defaults."""
    return [slot for slot in _options_of(type(op), form) if getattr(op, slot.attribute) != slot.default]


class ClusterCodec(Codec):
    def to_table(self, item: object, form: bool = READABLE) -> Table:
        table = super().to_table(item, form)
        if isinstance(item, JobsKnobs):
            table |= {"supports": item.supports, "upgrades_to": item.upgrades_to}
        if isinstance(item, StoreKnobs):
            table["level"] = item.level
        return table

    def from_table[T](self, cls: type[T], table: object, where: str, form: bool = READABLE) -> T:
        if cls is not Op:
            return super().from_table(cls, table, where, form)
        values = self.values_in(cls, table, where, form)
        kind = values["kind"]
        op = op_with(IN_DEPLOYMENTS[kind], values)
        if not any((kind, slot.attribute) in OF_DEPLOYMENTS for slot in changed_options(op)):
            op = op_with(RECORDS[kind], values)
        assert isinstance(op, cls)
        return op

    def _written_slots(self, item: object, form: bool) -> list[FieldSpec]:
        if not isinstance(item, Op):
            return super()._written_slots(item, form)
        # Write one option even though it has its default value. An operation without any option
        # would be read back as `amount = 1`, which may mean other values.
        options = slots_of_op(item.kind, form)
        usual = [slot for slot in options if (item.kind, slot.attribute) not in OF_DEPLOYMENTS]
        return [*slots_of(Op, form), *(changed_options(item, form) or usual[-1:])]

    def _allowed_slots(self, cls: type, given: Table, form: bool) -> Sequence[FieldSpec]:
        if cls is Op and given.get("kind") in values_of(OpKind):
            return [*slots_of(Op, form), *slots_of_op(OpKind(given["kind"]), form)]
        return slots_of_all_ops(form) if cls is Op else super()._allowed_slots(cls, given, form)

    def _with_usual_keys(self, cls: type, given: Table, where: str, form: bool) -> Table:
        if cls is JobsKnobs and "housed" in given:  # version 0.1.0 called `colocated` "housed"
            given["colocated"] = given.pop("housed")
        if cls is Op and given.get("kind") in values_of(OpKind):
            return self._with_options(given, OpKind(given["kind"]), where, form)
        return super()._with_usual_keys(cls, given, where, form)

    def _with_options(self, given: Table, kind: OpKind, where: str, form: bool) -> Table:
        """Return an operation's table with a key for each option. Files of version 0.1.0 store the
        options in `amount`, as a table or encoded in a number."""
        own = {slot.key for slot in slots_of_op(kind, form)}
        amount = given.pop("amount", None)
        if isinstance(amount, Mapping):
            named = cast("Table", amount)
            return {**given, **{FORMER_KEYS.get(key, key): value for key, value in named.items()}}
        if amount is None and own & given.keys():
            return given
        number = read_number(WHOLE, 1 if amount is None else amount, f"{where}.amount")
        if not 0 <= number <= DRAW_MAX:
            raise InvalidInput(f"{where}.amount: {number} must be from 0 to {DRAW_MAX}")
        said = self.to_table(op_from_number(0, kind, 0, number), form)
        return {**{key: value for key, value in said.items() if key in own}, **given}


_CODEC: Final = ClusterCodec()
to_table: Final = _CODEC.to_table
from_table: Final = _CODEC.from_table
