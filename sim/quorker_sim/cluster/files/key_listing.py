"""Lists the keys of scenario files and their allowed values, for `quorker sim keys`. The list is
built from the vocabulary of deployments, and from the dataclasses and enums that define a case."""

import inspect
import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import MISSING, dataclass, is_dataclass
from enum import Enum, EnumType
from typing import Final, get_args, get_origin

from quorker_sim.cases.fault_table import KINDS, rule_of
from quorker_sim.cases.faults import FaultKind, Point, Step, Target
from quorker_sim.cases.units import WHOLE, Unit
from quorker_sim.cluster.cases import operations
from quorker_sim.cluster.cases.deployments.vocabulary import (
    CHANGES,
    CLUSTER,
    FAULT_KEYS,
    FAULTS,
    OP_KEYS,
    OPS,
    Key,
    Word,
)
from quorker_sim.cluster.cases.operations import Op, OpKind
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.cluster.files.codec import slots_of_all_ops, slots_of_op
from quorker_sim.scenario_files.case_codec import FieldSpec, slots_of
from quorker_sim.scenario_files.heading import Heading
from quorker_sim.world.process_ids import ProcessId

NOTES: Final = (
    'Durations have a unit: "1.2s", "400ms", "250us", "10m". Finer values than a key allows are refused.',
    "`times` repeats a fault, operation or custom step, each `every` after the last.",
)
_OF_KEYS = ("KEY", "DEFAULT", "MEANING")
_OF_KINDS = ("KIND", "WITH", "MEANING")
_COMMENT: Final = re.compile(r"^ {4}(\w+)\b[^#\n]*  # (.+)$", re.MULTILINE)
_SPECIAL: Final = (
    *("failing-task", "crashing-task", "error"),
    *("without", "lossy-link", "share", "damaged-disk", "clock-rate", "rate"),
)


@dataclass(frozen=True, slots=True)
class Section:
    """Documents the keys of one table of a scenario file, or the allowed values of one key."""

    title: str
    meaning: str
    rows: tuple[tuple[str, ...], ...]
    heads: tuple[str, ...] = ("KEY", "VALUE", "DEFAULT", "MEANING")


def deployment_sections() -> Iterator[Section]:
    """Yield the vocabulary of a file with `[cluster]`."""
    of_heading = (
        ("description", "", "what the file asks"),
        (
            "seeds.count",
            "1",
            "how many seeds `quorker sim run` tries; a seed decides elections and small delays",
        ),
    )
    yield Section("at the top", "", of_heading, _OF_KEYS)
    yield Section(
        "[cluster]", "At time zero, it is healthy and has a leader.", _rows_of_keys(CLUSTER), _OF_KEYS
    )
    faults = tuple(
        (name, ", ".join(word.keys), word.meaning if word.of_workers else f"{word.meaning} (members only)")
        for name, word in FAULTS.items()
    )
    yield Section(
        "[[plan]]",
        "Each line has `at` and `kind`, and a fault has a target.",
        faults + _rows_of_kinds(CHANGES),
        _OF_KINDS,
    )
    yield Section("", "", _rows_of_keys(FAULT_KEYS), _OF_KEYS)
    yield Section(
        "[[ops]]", "Each line has `at` and `kind`, and may have `worker`.", _rows_of_kinds(OPS), _OF_KINDS
    )
    yield Section("", "", _rows_of_keys(OP_KEYS), _OF_KEYS)


def common_sections() -> tuple[list[Section], list[str]]:
    """Return the vocabulary without the words for an App or a lesson, and then those words."""
    common: list[Section] = []
    others: list[str] = []
    for section in deployment_sections():
        special = [row for row in section.rows if row[0] in _SPECIAL or row[-1].startswith("with `app`")]
        rows = tuple(row for row in section.rows if row not in special)
        common.append(Section(f"{section.title}  {section.meaning}".strip(), "", rows, section.heads))
        others += [row[0] for row in special]
    return common, [*dict.fromkeys(others)]


def _rows_of_keys(keys: Mapping[str, Key]) -> tuple[tuple[str, ...], ...]:
    return tuple(
        (name, "" if key.default is None else json.dumps(key.default), key.meaning)
        for name, key in keys.items()
    )


def _rows_of_kinds(words: Mapping[str, Word]) -> tuple[tuple[str, ...], ...]:
    return tuple((name, ", ".join(word.keys), word.meaning) for name, word in words.items())


def sections() -> Iterator[Section]:
    """Yield the sections in the order of a scenario file, followed by the lists of allowed
    words."""
    nested = [
        (slot, cls) for top in (Heading, CaseKeys) for slot in slots_of(top) if (cls := _record_in(slot.kind))
    ]
    yield Section("at the top", "", (*_rows_of(Heading), *_rows_of(CaseKeys)))
    for slot, cls in nested:
        title = f"[[{slot.key}]]" if get_origin(slot.kind) is tuple else f"[{slot.key}]"
        yield Section(title, _meaning(cls), tuple(_rows_of(cls)))
    words_of = {
        "plan.kind": FaultKind,
        "plan.target": Target,
        "plan.step": Step,
        "traps.point": Point,
        "ops.kind": OpKind,
    }
    for key, words in words_of.items():
        yield Section(key, _meaning(words), tuple(_rows_of_words(words)), ("WORD", "WITH", "MEANING"))


def _record_in(kind: object) -> type | None:
    kinds = (kind, *get_args(kind))
    return next((each for each in kinds if isinstance(each, type) and is_dataclass(each)), None)


def _meaning(cls: type) -> str:
    return " ".join((cls.__doc__ or "").split())


def _rows_of(cls: type) -> Iterator[tuple[str, ...]]:
    source = inspect.getsource(operations if cls is Op else cls)
    comments = dict(reversed(_COMMENT.findall(source)))
    for slot in slots_of_all_ops() if cls is Op else slots_of(cls):
        if _record_in(slot.kind) is None:
            yield slot.key, _value(slot), _default(slot), comments.get(slot.attribute, "")


def _value(slot: FieldSpec) -> str:
    words = tuple(map(str, slot.kind)) if isinstance(slot.kind, EnumType) else slot.words
    if words:
        return " or ".join(f'"{word}"' for word in words) if len(words) < 7 else "a word, below"
    if slot.kind in (bool, str, ProcessId):
        return "true or false" if slot.kind is bool else "text"
    if slot.kind is not int:
        return "list of texts"
    if slot.range is None:
        return slot.unit.hint
    return f"{slot.unit.hint}, {slot.unit.write(slot.range[0])} to {slot.unit.write(slot.range[1])}"


def _default(slot: FieldSpec) -> str:
    if slot.default is MISSING:
        return "must be given"
    if isinstance(slot.default, bool):
        return str(slot.default).lower()
    value = slot.unit.write(slot.default) if isinstance(slot.default, int) else slot.default
    if isinstance(value, str):
        return f'"{value}"'
    return "" if value == () else str(value)


def _rows_of_words(words: type[Enum]) -> Iterator[tuple[str, ...]]:
    comments = dict(_COMMENT.findall(inspect.getsource(words)))
    for word in KINDS if words is FaultKind else words:
        meaning = rule_of(word).effect if isinstance(word, FaultKind) else comments.get(word.name, "")
        yield str(word.value), _keys_of(word), meaning


def _keys_of(word: Enum) -> str:
    """Return the further scenario keys that this kind of operation or fault takes, as text."""
    if isinstance(word, OpKind):
        return ", ".join(slot.key for slot in slots_of_op(word))
    unit: Unit = rule_of(word).unit if isinstance(word, FaultKind) else WHOLE
    return "" if unit is WHOLE else f"amount: {unit.hint}"
