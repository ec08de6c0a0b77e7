"""Encodes the operations and settings of quorker's cluster as tables.

The levels of the job store are written even if they have their default. That is the newest level,
which changes between versions, and a saved run must keep the rules that it had.
"""

from collections.abc import Mapping, Sequence
from dataclasses import MISSING
from functools import cache
from typing import Final, cast

from quorker_core.errors import InvalidInput
from quorker_sim.cases.fields import DRAW_MAX
from quorker_sim.cases.units import WHOLE, Table
from quorker_sim.cluster.cases.knobs import JobsKnobs, StoreKnobs
from quorker_sim.cluster.cases.numbered_ops import FORMER_KEYS, OF_DEPLOYMENTS, op_from_number, parts_of
from quorker_sim.cluster.cases.operations import Op, OpKind
from quorker_sim.scenario_files.case_codec import READABLE, Codec, FieldSpec, read_number, slots_of, values_of


@cache
def slots_of_op(kind: OpKind, form: bool = READABLE) -> tuple[FieldSpec, ...]:
    """Return the optional fields that operations of this kind have."""
    return tuple(slot for slot in slots_of(Op, form) if slot.attribute in parts_of(kind))


def _required_slots(form: bool) -> list[FieldSpec]:
    return [slot for slot in slots_of(Op, form) if slot.default is MISSING]


class ClusterCodec(Codec):
    def to_table(self, item: object, form: bool = READABLE) -> Table:
        table = super().to_table(item, form)
        if isinstance(item, JobsKnobs):
            table |= {"supports": item.supports, "upgrades_to": item.upgrades_to}
        if isinstance(item, StoreKnobs):
            table["level"] = item.level
        return table

    def _written_slots(self, item: object, form: bool) -> list[FieldSpec]:
        if not isinstance(item, Op):
            return super()._written_slots(item, form)
        options = slots_of_op(item.kind, form)
        given = [slot for slot in options if getattr(item, slot.attribute) != slot.default]
        # Write one option even though it has its default value. An operation without any option
        # would be read back as `amount = 1`, which may mean other values.
        usual = [slot for slot in options if (item.kind, slot.attribute) not in OF_DEPLOYMENTS]
        return [*_required_slots(form), *(given or usual[-1:])]

    def _allowed_slots(self, cls: type, given: Table, form: bool) -> Sequence[FieldSpec]:
        if cls is Op and given.get("kind") in values_of(OpKind):
            return [*_required_slots(form), *slots_of_op(OpKind(given["kind"]), form)]
        return super()._allowed_slots(cls, given, form)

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
