"""Cases as tables and tokens: any case survives both unchanged, also with new knobs."""

import base64
import types
import zlib
from dataclasses import is_dataclass
from enum import Enum
from pathlib import Path
from types import SimpleNamespace
from typing import Any, get_args, get_origin

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cases.units import CHANCE, FRACTION, WHOLE
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import IN_DEPLOYMENTS, RECORDS, Op, OpKind, op_with
from quorker_sim.cluster.cases.subjects import (
    BareRaft,
    Deployment,
    JobsOnCore,
    JobsOnStack,
    SimulationOnCore,
    SimulationOnStack,
    StoreAlone,
)
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.cluster.files.codec import (
    changed_options,
    from_table,
    slots_of_all_ops,
    slots_of_op,
    to_table,
)
from quorker_sim.scenario_files.case_codec import RAW, READABLE, FieldSpec, slots_of
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.scenario_files.replay_tokens import CASE_BYTES_MAX, PREFIX, case_of, code_hash, token_of
from quorker_sim.workloads.profiles import PROFILES, expand
from quorker_sim.world.process_ids import ProcessId
from tests.support.changed_cases import changed


def made_of(cls: type[Any]) -> st.SearchStrategy[Any]:
    """Any object of a schema dataclass. The amount of a fault fits every kind."""
    if cls is Op:
        return st.sampled_from(OpKind).flatmap(ops_of)
    return st.builds(cls, **{slot.attribute: values_of(slot) for slot in slots_of(cls)})


def ops_of(kind: OpKind) -> st.SearchStrategy[Op]:
    """Only an operation that has an option of deployments gets their record."""
    own = {slot.attribute: values_of(slot) for slot in slots_of_op(kind)}
    values = {"at_ns": st.integers(0, 1 << 62), "kind": st.just(kind), "node": st.integers(0, 9), **own}

    def made(values: dict[str, Any]) -> Op:
        usual, widest = op_with(RECORDS[kind], values), op_with(IN_DEPLOYMENTS[kind], values)
        return usual if changed_options(usual) == changed_options(widest) else widest

    return st.fixed_dictionaries(values).map(made)


def values_of(slot: FieldSpec) -> st.SearchStrategy[Any]:
    if slot.words:
        return st.sampled_from(slot.words)
    if slot.attribute == "amount":
        return st.integers(0, (1 << 20) - 1)
    if slot.unit in (CHANCE, FRACTION):
        return st.integers(0, 1_000_000)
    return values_of_kind(slot.kind)


def values_of_kind(kind: Any) -> st.SearchStrategy[Any]:
    if get_origin(kind) is tuple:
        return st.lists(values_of_kind(get_args(kind)[0]), max_size=4).map(tuple)
    if get_origin(kind) is types.UnionType:
        return st.one_of(
            *(st.none() if each is types.NoneType else values_of_kind(each) for each in get_args(kind))
        )
    if is_dataclass(kind) and isinstance(kind, type):
        return made_of(kind)
    if isinstance(kind, type) and issubclass(kind, Enum):
        return st.sampled_from(list(kind))
    if kind is bool:
        return st.booleans()
    return st.text().map(kind) if kind in (str, ProcessId) else st.integers(-(1 << 62), 1 << 62)


@pytest.mark.slow
@pytest.mark.parametrize("form", [READABLE, RAW], ids=["readable", "raw"])
@settings(max_examples=60, deadline=None)
@given(case=made_of(CaseKeys))
def test_case_survives_conversion_to_a_table_and_back(form: bool, case: CaseKeys) -> None:
    assert from_table(CaseKeys, to_table(case, form), "case", form) == case


@pytest.mark.slow
@pytest.mark.parametrize("profile", PROFILES.values(), ids=lambda profile: profile.name)
def test_generated_case_is_within_the_limits_and_survives_conversion_to_a_replay_token(profile: Any) -> None:
    for seed in range(4):
        case = expand(seed, profile)
        check_case(case, "case")
        assert case_of(token_of(case)) == (case, "")


def test_scenario_keys_stay_distinct_when_their_unit_suffixes_are_removed() -> None:
    """`late_ppm` and a `late_ns` would both be `late`."""
    waiting: list[type[Any]] = [CaseKeys, *IN_DEPLOYMENTS.values()]
    while waiting:
        slots = slots_of(waiting.pop())
        assert len({slot.key for slot in slots}) == len(slots)
        kinds = [each for slot in slots for each in (slot.kind, *get_args(slot.kind))]
        waiting.extend(kind for kind in kinds if isinstance(kind, type) and is_dataclass(kind))


def test_option_has_the_same_values_in_all_operations_because_the_reference_lists_it_once() -> None:
    assert {slot for kind in OpKind for slot in slots_of_op(kind)} | {*slots_of(Op)} == {*slots_of_all_ops()}


def test_every_kind_of_fault_can_be_read_from_a_scenario_table() -> None:
    for kind in FaultKind:
        table = {"at": "1ms", "kind": kind.value, "for": "1ms"}
        case = from_table(CaseKeys, {"seed": 1, "plan": [table]}, "case")
        assert case.plan[0].kind is kind


def test_table_of_a_case_omits_default_values() -> None:
    assert to_table(CaseKeys.of(Case(BareRaft(), seed=4))) == {"seed": 4}


def test_replay_token_from_another_source_version_runs_with_a_warning(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    here, case = code_hash(expand(3)), expand(3)
    monkeypatch.setattr("quorker_sim.scenario_files.replay_tokens.code_hash", lambda _: "000000000000")
    token = token_of(case)
    monkeypatch.undo()
    found, warning = case_of(token)
    assert found == case
    assert warning.startswith(f"this token was made by other sources (000000000000, here {here})")


@pytest.mark.parametrize("package", ["quorker_core", "quorker_sim", "quorker_transport", "quorker"])
def test_any_change_of_the_sources_changes_their_hash(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, package: str
) -> None:
    specs = {package: SimpleNamespace(submodule_search_locations=[tmp_path])}
    monkeypatch.setattr("quorker_sim.scenario_files.replay_tokens.find_spec", specs.get)
    names = [code_hash(Case(JobsOnStack()))]
    for text in ("a = 1\n", "a = 2\n"):
        (tmp_path / "rules.py").write_text(text)
        names.append(code_hash(Case(JobsOnStack())))
    assert len(set(names)) == 3
    (tmp_path / "rules.py").write_bytes(b"a = 2\r\n")
    assert code_hash(Case(JobsOnStack())) == names[-1]


def bomb() -> str:
    """Small, but larger than memory when unpacked."""
    return PREFIX + base64.b85encode(zlib.compress(bytes(CASE_BYTES_MAX + 1))).decode()


@pytest.mark.parametrize(
    "token", ["", "rs2:abc", PREFIX, f"{PREFIX}abc", f"{PREFIX}\u00e9", token_of(expand(1))[:-3], "rs1:" + "0" * 50, bomb()]
)  # fmt: skip
def test_damaged_replay_token_is_refused(token: str) -> None:
    with pytest.raises(InvalidInput, match=r"token"):
        case_of(token)


def test_replay_token_of_an_invalid_case_is_refused() -> None:
    with pytest.raises(InvalidInput, match=r"token.voters: 99 must be from 1 to 16"):
        case_of(token_of(changed(expand(1), voters=99)))


def test_count_of_voters_is_a_plain_number_without_a_unit() -> None:
    assert {slot.key: slot.unit for slot in slots_of(CaseKeys)}["voters"] is WHOLE


def test_every_key_of_a_file_belongs_to_the_world_or_a_subject_with_the_same_default() -> None:
    subjects = (
        BareRaft,
        JobsOnCore,
        StoreAlone,
        JobsOnStack,
        Deployment,
        SimulationOnCore,
        SimulationOnStack,
    )
    cases = [Case(kind()) for kind in subjects]
    for slot in slots_of(CaseKeys):
        records = [each for case in cases for each in (case, case.subject)]
        defaults = {getattr(each, slot.attribute, None) for each in records} - {None}
        if slot.attribute not in ("real", "application", "store"):  # These only choose the subject.
            assert defaults == {slot.default} or (slot.default is None and len(defaults) == 1), slot.key


def test_simulation_of_programs_has_no_settings_of_raft() -> None:
    keys = CaseKeys(simulation="shop.py", real=True, jobs=JobsKnobs())
    assert keys.case == Case(SimulationOnStack(simulation="shop.py"))
    assert not hasattr(keys.case.subject, "raft")
    assert CaseKeys.of(keys.case) == keys
